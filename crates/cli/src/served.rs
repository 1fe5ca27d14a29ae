//! Which files of a volume lie behind a gateway, for the commands that must treat them as in use (design 11.8).
//!
//! It reads the definitions, so the answer is the same while the clients are idle or no gateway runs.

use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::path::Path;
use weft_backup::TreePath;
use weft_command::{Failure, Outcome, While};
use weft_gateway::luns::{History, LABEL_ATTRIBUTE, OwnLabel};
use weft_gateway::service::{Protocol, Service};
use weft_gateway::store::Record;
use weft_proto::snapshots::SNAPSHOTS_DIRECTORY;
use weft_types::InodeNumber;
use weft_volume::{Error, GATEWAYS_DIRECTORY, Volume, XattrMode};

/// For commands that replace, move or delete files.
#[derive(Clone, Copy, clap::Args)]
pub struct Exported {
    /// Go on although an NFS service exports the path; stop the VMs of its clients first
    #[arg(long)]
    even_if_exported: bool,
}

/// The services of a volume, by name.
pub struct Served(Vec<(String, Service)>);

fn overlaps(served: &str, path: &Path) -> bool {
    path.starts_with(served) || Path::new(served).starts_with(path)
}

impl Served {
    /// # Errors
    /// When the cluster does not answer.
    pub async fn read(volume: &Volume) -> Outcome<Self> {
        let read = async {
            let (mut entries, mut names) = (volume.list(GATEWAYS_DIRECTORY).await?, Vec::new());
            while let Some(entry) = entries.next().await? {
                names.push(entry.name().to_owned());
            }
            let reads = names.iter().map(|name| volume.xattrs(Path::new(GATEWAYS_DIRECTORY).join(name)));
            let mut all = Vec::new();
            for (name, read) in names.iter().zip(join_all(reads).await) {
                let attributes = match read {
                    Err(Error::NotFound | Error::Stale) => continue,
                    read => read?,
                };
                let service = attributes.get(Service::ATTRIBUTE).and_then(|stored| serde_json::from_slice(stored).ok());
                all.extend(service.map(|service| (name.as_encoded_bytes().escape_ascii().to_string(), service)));
            }
            Ok(all)
        };
        match read.await {
            Err(Error::NotFound | Error::NotDirectory) => Ok(Self(Vec::new())),
            read => read.map(Self).doing("read the services of gateways"),
        }
    }

    fn find(&self, holds: impl Fn(&Service) -> bool) -> Option<&str> {
        self.0.iter().find(|(_, service)| holds(service)).map(|(name, _)| name.as_str())
    }

    /// The service that has a LUN at or below the path.
    #[must_use]
    pub fn with_lun(&self, path: &Path) -> Option<&str> {
        self.find(|service| service.units().iter().any(|unit| Path::new(&unit.path).starts_with(path)))
    }

    fn exporting(&self, path: &Path) -> Option<&str> {
        self.find(|service| service.writable_export().is_some_and(|export| overlaps(export, path)))
    }

    /// A service whose clients may write at or below the path at any time.
    #[must_use]
    pub fn writing(&self, path: &Path) -> Option<&str> {
        self.with_lun(path).or_else(|| self.exporting(path))
    }

    /// A service whose client may be the one that has a lock on this file.
    #[must_use]
    pub fn locking(&self, path: &Path) -> Option<&str> {
        let offers =
            |service: &Service| matches!(&service.protocol, Protocol::Nbd { path: top, .. } if path.starts_with(top));
        self.writing(path).or_else(|| self.find(offers))
    }

    /// # Errors
    /// When a service serves the snapshot, or a part of it.
    pub fn check_snapshot_unused(&self, volume: &str, snapshot: &str) -> Outcome {
        let top = Path::new(SNAPSHOTS_DIRECTORY).join(snapshot);
        let found = self.0.iter().find_map(|(name, service)| match &service.protocol {
            Protocol::Nfs { path, .. } if Path::new(path).starts_with(&top) => Some((name, format!("delete {name}"))),
            _ => (service.units().iter().find(|unit| Path::new(&unit.path).starts_with(&top)))
                .map(|unit| (name, format!("set {name} --remove {volume}/{}", unit.path.escape_debug()))),
        });
        found.map_or(Ok(()), |(name, remedy)| {
            Err(Failure::input(format!(
                "snapshot `{snapshot}` is in use by the gateway service {name}: run `weft gateway {remedy}` first"
            )))
        })
    }

    /// `place` is the path as people know it, and `what` completes "before it is ...".
    ///
    /// # Errors
    /// When a service has it.
    pub fn check_unused(&self, path: &TreePath, place: &str, what: &str, exported: Exported) -> Outcome {
        if let Some(name) = self.with_lun(path.as_ref()) {
            return Err(Failure::input(format!(
                "{place} is in use by the gateway service {name}: take the LUN offline on its hosts and run `weft gateway set {name} --remove` before it is {what}"
            )));
        }
        match self.exporting(path.as_ref()).filter(|_| !exported.even_if_exported) {
            Some(name) => Err(Failure::input(format!(
                "{place} may be in use by a client of the NFS service {name}: stop the VMs that use it, and add --even-if-exported"
            ))),
            None => Ok(()),
        }
    }
}

/// The labels of images that were LUNs. A rollback gives a file another inode and an older label or none, and must not make another disk of it.
pub struct Labels(Vec<(String, OwnLabel)>);

/// The inode of a file, and its label if it has one.
async fn labelled(volume: &Volume, path: &str) -> Result<Option<(InodeNumber, Option<Vec<u8>>)>, Error> {
    let read = async { Ok((volume.attributes(path).await?.inode, volume.xattrs(path).await?.remove(LABEL_ATTRIBUTE))) };
    match read.await {
        Err(Error::NotFound | Error::NotDirectory) => Ok(None),
        read => read.map(Some),
    }
}

impl Labels {
    /// # Errors
    /// When the cluster does not answer.
    pub async fn below(volume: &Volume, top: &TreePath) -> Outcome<Self> {
        const DOING: &str = "read the identifiers of LUNs";
        let attributes = match volume.xattrs(GATEWAYS_DIRECTORY).await {
            Err(Error::NotFound | Error::NotDirectory) => return Ok(Self(Vec::new())),
            read => read.doing(DOING)?,
        };
        let histories = attributes.iter().filter(|(name, _)| name.starts_with(History::ATTRIBUTE_PREFIX.as_bytes()));
        let used = histories.filter_map(|(_, stored)| serde_json::from_slice::<History>(stored).ok());
        // The image may have been renamed since it was served.
        let named = top.as_ref().to_str().map(str::to_owned);
        let paths: BTreeSet<String> = used.flat_map(|history| history.0).map(|used| used.path).chain(named).collect();
        let mut labels = Vec::new();
        for path in paths.into_iter().filter(|path| !path.is_empty() && Path::new(path).starts_with(top)) {
            if let Some((inode, Some(stored))) = labelled(volume, &path).await.doing(DOING)? {
                labels.extend(OwnLabel::of(&stored, &path, inode).map(|label| (path, label)));
            }
        }
        Ok(Self(labels))
    }

    pub async fn restore(self, volume: &Volume) {
        for (path, label) in self.0 {
            let restore = async {
                let found = labelled(volume, &path).await?;
                if matches!(found, Some((_, None))) {
                    eprintln!(
                        "weft: warning: {path:?} was no LUN in the snapshot, and keeps the identifier of the file that it replaces: if it is another disk, serve a clone of it"
                    );
                }
                match found.and_then(|(inode, own)| label.for_successor(own.as_deref(), inode)) {
                    Some(value) => volume.set_xattr(&path, LABEL_ATTRIBUTE, &value, XattrMode::CreateOrReplace).await,
                    None => Ok(()),
                }
            };
            if let Err(error) = restore.await {
                eprintln!("weft: warning: {path:?} has lost its LUN identifier ({error}): add it with --lun and --id");
            }
        }
    }
}
