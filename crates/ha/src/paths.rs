//! Follows a path within a volume by asking the metadata leader, and pins what a VM's paths lead through (design 17.1).
//!
//! Guarantees: it asks for no file's size, so it neither waits for a silent host nor evicts one.

use crate::phase::Phase;
use crate::record::Vm;
use crate::store::{self, Ask, Record as _, query};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use weft_client::Client;
use weft_proto::namespace::{NamespaceReply, Query};
use weft_proto::pins::{PinKind, Pins};
use weft_proto::snapshots::HA_DIRECTORY;
use weft_types::{ErrorKind, FileKind, InodeNumber, Timestamp, VolumeId};

pub(crate) const MOST_LINKS: usize = 40;

#[derive(PartialEq, Eq, Debug)]
pub enum End {
    Found,
    Missing,
    /// A symbolic link leads there.
    Outside(PathBuf),
}

pub struct Walk {
    /// The directories and links on the way, and then what was found.
    pub inodes: Vec<InodeNumber>,
    pub end: End,
    /// The modification time of the last of `inodes`.
    pub modified: Timestamp,
}

/// An absolute link is followed if it leads to `mount_point`.
///
/// # Errors
/// Those of `ask`.
pub async fn walk(
    ask: &impl Ask,
    volume: VolumeId,
    mount_point: Option<&Path>,
    path: &Path,
) -> Result<Walk, ErrorKind> {
    let (mut parent, mut inodes, mut ahead, mut links) = (InodeNumber::ROOT, Vec::new(), path.to_owned(), 0);
    let mut modified = Timestamp::default();
    let end = loop {
        let mut names = ahead.iter();
        let Some(name) = names.next() else { break End::Found };
        if name == "/" || name == ".." && parent == InodeNumber::ROOT {
            match mount_point.and_then(|point| ahead.strip_prefix(point).ok()) {
                Some(within) => (parent, ahead) = (InodeNumber::ROOT, within.to_owned()),
                None => break End::Outside(mount_point.unwrap_or(Path::new("")).join(ahead)),
            }
            continue;
        }
        let found = match query(ask, volume, Query::Lookup { parent, name: name.as_bytes().to_vec() }).await {
            Ok(NamespaceReply::Record(record)) if links <= MOST_LINKS => record.attributes,
            Ok(_) | Err(ErrorKind::NotFound | ErrorKind::NotDirectory | ErrorKind::NameTooLong) => break End::Missing,
            Err(error) => return Err(error),
        };
        inodes.push(found.inode);
        modified = found.modified;
        ahead = names.as_path().to_owned();
        if found.kind != FileKind::Symlink {
            parent = found.inode;
        } else if let NamespaceReply::Target(target) =
            query(ask, volume, Query::ReadLink { inode: found.inode }).await?
        {
            (ahead, links) = (Path::new(OsStr::from_bytes(&target)).iter().chain(&ahead).collect(), links + 1);
        }
    };
    Ok(Walk { inodes, end, modified })
}

/// The pins of a VM, with the inode of its record.
pub type Pinned = (InodeNumber, Pins);

/// Changes nothing if the result is `before`, or while the cluster is not upgraded.
///
/// # Errors
/// What the cluster refuses.
pub async fn pin(
    client: &Client,
    mount_point: &Path,
    (name, vm): (&str, &Vm),
    before: Option<Pinned>,
) -> Result<Option<Pinned>, ErrorKind> {
    let (ask, volume, mut inodes) = (store::asking(client), client.volume().id, BTreeMap::new());
    // Among them is the target of a block job, which may be the only file with the guest's latest writes.
    let side_files =
        vm.evidence.side_files.iter().filter(|_| vm.evidence.copying.is_some() || vm.evidence.doubt.is_some());
    let images =
        vm.disks.iter().chain(side_files).map(Path::new).chain(vm.footprint.bases.iter().map(PathBuf::as_path));
    let others = vm.footprint.files.iter().map(|(path, kind)| (path.as_path(), *kind));
    for (path, kind) in images.map(|path| (path, PinKind::Image)).chain(others) {
        let mut walked = walk(&ask, volume, Some(mount_point), path).await?;
        inodes.extend(walked.inodes.pop_if(|_| walked.end == End::Found).map(|file| (file, kind)));
        for inode in walked.inodes {
            inodes.entry(inode).or_insert(PinKind::Other);
        }
    }
    let record = walk(&ask, volume, None, &Path::new(HA_DIRECTORY).join(format!("{}{name}", Vm::PREFIX))).await?;
    let Some(&record) = record.inodes.last().filter(|_| record.end == End::Found) else { return Ok(None) };
    let running = if let Phase::Started(owner, _) = &vm.phase { Some(owner.session) } else { None };
    let now = (record, Pins { vm: name.to_owned(), running, inodes });
    if before.as_ref() == Some(&now) {
        return Ok(before);
    }
    client.pin(record, now.1.clone()).await.map(|()| Some(now))
}
