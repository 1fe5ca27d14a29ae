//! Which file the name of an export means: `IMAGE`, or `IMAGE@SNAPSHOT`.
//!
//! Guarantees: no name leads out of the service's path, or into a directory that Weft keeps for itself.

use crate::mutants::{Mutant, planted};
use std::rc::Rc;
use weft_export::{Disks, Permission};
use weft_proto::snapshots::{GATEWAYS_DIRECTORY, HA_DIRECTORY, RECEIVING_DIRECTORY, SNAPSHOTS_DIRECTORY, Snapshot};
use weft_types::{ErrorKind, FileKind, InodeNumber};

const MAX_LISTED: usize = 4096;

pub struct Exports {
    pub disks: Rc<Disks>,
    pub path: String,
    pub permission: Permission,
}

pub struct Export {
    pub inode: InodeNumber,
    pub size_bytes: u64,
    pub permission: Permission,
    /// Within the volume, or within the snapshot.
    path: String,
    pub snapshot: Option<Snapshot>,
}

/// Whether the changes since this snapshot, or up to it, can be trusted (design 11.6).
pub fn is_comparable(snapshot: &Snapshot) -> bool {
    !snapshot.doubtful || planted(Mutant::DirtyOfDoubtful)
}

fn is_reserved(path: &str) -> bool {
    let first = path.split('/').find(|name| !name.is_empty() && *name != ".").unwrap_or_default();
    [SNAPSHOTS_DIRECTORY, RECEIVING_DIRECTORY, GATEWAYS_DIRECTORY, HA_DIRECTORY].contains(&first)
}

impl Exports {
    /// Opens nothing, and takes no lock.
    pub async fn find(&self, name: &str) -> Result<Export, ErrorKind> {
        let mut snapshot = None;
        let mut image = name;
        if let Some((before, after)) = name.rsplit_once('@') {
            snapshot = self.snapshots().await?.into_iter().find(|snapshot| snapshot.name == after);
            image = if snapshot.is_some() { before } else { name };
        }
        let path = if self.is_directory().await? {
            format!("{}/{image}", self.path)
        } else if image.is_empty() || self.path.rsplit('/').next() == Some(image) {
            self.path.clone()
        } else {
            return Err(ErrorKind::NotFound);
        };
        if is_reserved(&path) || path.split('/').any(|name| name == "..") {
            return Err(ErrorKind::NotFound);
        }
        let (inode, size_bytes) = self.file(&path, snapshot.as_ref()).await?;
        let permission = if snapshot.is_some() { Permission::ReadOnly } else { self.permission };
        Ok(Export { inode, size_bytes, permission, path, snapshot })
    }

    /// The lock of an NFS client's image ends while its VM is idle. A service for that one file shows that no such VM exists.
    pub async fn check_not_exported(&self, export: &Export) -> Result<(), ErrorKind> {
        if export.snapshot.is_some() || export.path == self.path {
            return Ok(());
        }
        weft_export::claims::exporter_of(self.disks.client(), &export.path).await?.map_or(Ok(()), |service| {
            Err(ErrorKind::Busy(format!("the clients of the NFS service {service} may use it")))
        })
    }

    /// The same image in another snapshot.
    pub async fn find_in(&self, export: &Export, snapshot: &Snapshot) -> Result<InodeNumber, ErrorKind> {
        Ok(self.file(&export.path, Some(snapshot)).await?.0)
    }

    pub async fn snapshots(&self) -> Result<Vec<Snapshot>, ErrorKind> {
        self.disks.client().snapshots().list().await
    }

    async fn is_directory(&self) -> Result<bool, ErrorKind> {
        Ok(self.disks.client().resolve(&self.path).await?.attributes.kind == FileKind::Directory)
    }

    async fn file(&self, path: &str, snapshot: Option<&Snapshot>) -> Result<(InodeNumber, u64), ErrorKind> {
        let top = snapshot.map(|snapshot| format!("{SNAPSHOTS_DIRECTORY}/{}", snapshot.name)).unwrap_or_default();
        let found = self.disks.client().resolve(&format!("{top}/{path}")).await?.attributes;
        match found.kind {
            FileKind::Regular => Ok((found.inode, found.size_bytes)),
            _ => Err(ErrorKind::Invalid("it is not a regular file".to_owned())),
        }
    }

    /// The first [`MAX_LISTED`] names of the live images.
    pub async fn list(&self) -> Result<Vec<String>, ErrorKind> {
        let client = self.disks.client();
        let top = client.resolve(&self.path).await?.attributes;
        if top.kind != FileKind::Directory {
            return Ok(self.path.rsplit('/').take(1).map(str::to_owned).collect());
        }
        let (mut names, mut pages, mut seen) = (Vec::new(), vec![(String::new(), top.inode, 0)], 0);
        while let Some((prefix, directory, after)) = pages.pop().filter(|_| seen < MAX_LISTED) {
            let page = client.read_directory(directory, after, (MAX_LISTED - seen) as u32).await?;
            let last = page.entries.last().filter(|_| !page.complete);
            pages.extend(last.map(|last| (prefix.clone(), directory, last.cookie)));
            seen += page.entries.len();
            for entry in page.entries {
                let Ok(name) = String::from_utf8(entry.name).map(|name| format!("{prefix}{name}")) else { continue };
                match entry.record.attributes.kind {
                    _ if is_reserved(&format!("{}/{name}", self.path)) => {}
                    FileKind::Regular => names.push(name),
                    FileKind::Directory => pages.push((name + "/", entry.record.attributes.inode, 0)),
                    _ => {}
                }
            }
        }
        Ok(names)
    }
}
