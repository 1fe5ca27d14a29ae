//! The files and the record of a flattening, which a client carries out between two holds (design 8.7).
//!
//! Guarantees: a copy is used only if it is closed, and nothing went back in time since it began. Must not know: the links between layers.

use super::tree;
use crate::keys;
use crate::layers::flatten::{self, Flattening};
use crate::mutants::{Mutant, planted};
use crate::records::{InodeBody, InodeRecord};
use crate::space::Space;
use crate::txn::Fault;
use weft_proto::namespace::NamespaceReply;
use weft_proto::snapshots::NewName;
use weft_types::{ErrorKind, FileKind, InodeNumber};

pub(super) fn check_begin(space: &Space<'_, '_>, file: InodeNumber, names: [&NewName; 2]) -> Result<(), Fault> {
    let record = space.load(file)?;
    if record.kind != FileKind::Regular {
        return Err(ErrorKind::Invalid("only a regular file has layers".to_owned()).into());
    }
    if crate::findings::blocks_family(space, record.object)? {
        return Err(ErrorKind::Invalid("its layers are in doubt: see `weft cluster check`".to_owned()).into());
    }
    crate::quota::check_free(space, record.size_bytes.saturating_mul(2))?;
    names.into_iter().try_for_each(|name| tree::check_free(space, name))
}

/// Replaces the record of an earlier flattening in the volume, which then cannot be finished.
pub(super) fn begin(
    space: &mut Space<'_, '_>,
    file: InodeNumber,
    names: [&NewName; 2],
) -> Result<NamespaceReply, Fault> {
    check_begin(space, file, names)?;
    let files = Flattening { file, view: space.new_inode_number()?, flat: space.new_inode_number()? };
    let (objects, source) = (flatten::split(space, files)?, space.load(file)?);
    for ((number, object), name) in [files.view, files.flat].into_iter().zip(objects).zip(names) {
        let record = InodeRecord {
            object,
            mode: 0o600,
            links: 0,
            open_sessions: 0,
            size_cap: None,
            max_size_bytes: source.size_bytes,
            cap_queue: Vec::new(),
            xattrs: 0,
            xattr_bytes: 0,
            body: InodeBody::File { cut: None, size_unknown: false, written: false },
            ..source.clone()
        };
        space.store(number, &record)?;
        tree::give_name(space, name, number)?;
        tree::touch_directory(space, name.parent)?;
    }
    space.txn.put(keys::flattening(space.volume), &files)?;
    Ok(NamespaceReply::Record(space.record(files.flat)?))
}

pub(super) fn check_finish(space: &Space<'_, '_>, file: InodeNumber, flat: InodeNumber) -> Result<Flattening, Fault> {
    let invalid = |why: &str| Fault::from(ErrorKind::Invalid(why.to_owned()));
    let files: Flattening = (space.txn.fetch(&keys::flattening(space.volume))?)
        .filter(|files: &Flattening| (files.file, files.flat) == (file, flat))
        .ok_or_else(|| invalid("the image was replaced, or the cluster recovered, meanwhile"))?;
    let (view, flat) = (space.load(files.view)?, space.load(files.flat)?);
    let is_view_untouched = matches!(view.body, InodeBody::File { written: false, .. });
    if !is_view_untouched || (view.size_bytes, view.generation) != (flat.size_bytes, flat.generation) {
        return Err(invalid("another program has changed the temporary files"));
    }
    let is_settled = matches!(flat.body, InodeBody::File { cut: None, size_unknown: false, .. });
    if (flat.open_sessions > 0 || !is_settled) && !planted(Mutant::FlattenOntoOpenCopy) {
        return Err(ErrorKind::Busy("its copy is still open".to_owned()).into());
    }
    flatten::joint(space, files).map(|_| files)
}

pub(super) fn finish(space: &mut Space<'_, '_>, file: InodeNumber, flat: InodeNumber) -> Result<NamespaceReply, Fault> {
    let files = check_finish(space, file, flat)?;
    flatten::join(space, files)?;
    space.txn.remove(keys::flattening(space.volume));
    Ok(NamespaceReply::Done)
}

/// Data or metadata went back in time, so the copy may lack what was written to it.
pub(super) fn give_up(space: &mut Space<'_, '_>) -> Result<(), Fault> {
    if planted(Mutant::FlattenAfterLoss) {
        return Ok(());
    }
    Ok(space.txn.remove_if_there(keys::flattening(space.volume))?)
}
