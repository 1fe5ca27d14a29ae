//! The files that a partial snapshot lacks, because they can have no further layer.
//!
//! Guarantees: the snapshot names them for as long as it exists, and no rollback to it removes one.

use crate::features::feature_level;
use crate::keys;
use crate::mutants::{Mutant, planted};
use crate::namespace::xattrs;
use crate::replay;
use crate::space::Space;
use crate::txn::Fault;
use std::collections::BTreeSet;
use weft_proto::namespace::XattrMode;
use weft_proto::snapshots::{LEFT_OUT_ATTRIBUTE, Snapshot};
use weft_types::limits::MAX_XATTR_VALUE_BYTES;
use weft_types::{ErrorKind, InodeNumber};

#[derive(Default, serde::Serialize, serde::Deserialize)]
pub(super) struct LeftOut {
    files: BTreeSet<InodeNumber>,
    /// As [`LEFT_OUT_ATTRIBUTE`] has them.
    paths: Vec<u8>,
}

impl LeftOut {
    /// Returns `false` if no further path fits.
    pub fn add(&mut self, file: InodeNumber, path: &[u8]) -> bool {
        self.files.insert(file);
        self.paths.extend([path, b"\0"].concat());
        self.paths.len() <= MAX_XATTR_VALUE_BYTES
    }

    pub fn has(&self, file: InodeNumber) -> bool {
        self.files.contains(&file)
    }

    pub fn of_hold(space: &Space<'_, '_>) -> Result<Self, Fault> {
        Ok(space.txn.fetch(&keys::held_left_out(space.volume))?.unwrap_or_default())
    }

    pub fn store_with_hold(&self, space: &mut Space<'_, '_>) -> Result<(), Fault> {
        if self.files.is_empty() { Ok(()) } else { Ok(space.txn.put(keys::held_left_out(space.volume), self)?) }
    }

    pub fn mark(&self, space: &mut Space<'_, '_>, snapshot: InodeNumber) -> Result<(), Fault> {
        if self.files.is_empty() {
            return Ok(());
        }
        xattrs::set(space, snapshot, LEFT_OUT_ATTRIBUTE, &self.paths, XattrMode::CreateOrReplace).map(drop)
    }
}

pub(super) fn check_roll_back(space: &Space<'_, '_>, snapshot: &Snapshot, path: &[Vec<u8>]) -> Result<(), Fault> {
    if feature_level(space.txn)? < replay::LONG_HISTORY {
        return Ok(());
    }
    let paths: Option<Vec<u8>> = space.txn.fetch(&keys::xattr(space.volume, snapshot.directory, LEFT_OUT_ATTRIBUTE))?;
    let is_below = |file: &&[u8]| {
        let mut names = file.split(|byte| *byte == b'/');
        !file.is_empty() && path.iter().all(|name| names.next() == Some(name))
    };
    let paths = paths.filter(|_| !planted(Mutant::RollBackOverLeftOut)).unwrap_or_default();
    for file in paths.split(|byte| *byte == 0).filter(is_below) {
        let names: Vec<Vec<u8>> = file.split(|byte| *byte == b'/').map(<[u8]>::to_vec).collect();
        match super::tree::resolve(space, InodeNumber::ROOT, &names) {
            Err(Fault::Refused(_)) => continue,
            found => found?,
        };
        let (name, file) = (&snapshot.name, String::from_utf8_lossy(file));
        let why = format!(
            "snapshot {name} lacks {file:?}, which had too many layers: name a path without that file, or move the file away first"
        );
        return Err(ErrorKind::Invalid(why).into());
    }
    Ok(())
}
