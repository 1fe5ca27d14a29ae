//! How a volume keeps a service: as an empty file in `/.weft-gateways`, with its records in extended attributes (ON-DISK.md).

use crate::activity::Activity;
use crate::luns::History;
use crate::proposal::Digest;
use crate::readiness::{Fingerprint, Readiness};
use crate::service::Service;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;
use weft_client::{Access, Client, FileHandle, LockOutcome, LockRequest, OpenContents};
use weft_iscsi::LunNumber;
use weft_proto::control::ControlRequest;
use weft_proto::namespace::{
    DirectoryCursor, DirectoryEntry, EntryDetail, LockWait, NamespaceReply, Query, WantedDetail, XattrMode,
};
use weft_proto::snapshots::GATEWAYS_DIRECTORY;
use weft_types::limits::MAX_LABEL_BYTES;
use weft_types::{ErrorKind, EventKind, FileKind, InodeNumber, LockKind, LockOwner, LockRange, SessionId};

/// Of one volume. Each takes a thread and a session on every gateway.
pub const MAX_SERVICES: usize = 32;
const EVENT_PATIENCE: Duration = Duration::from_secs(5);

/// What one extended attribute of a service's file holds, as JSON.
pub trait Record: Serialize + DeserializeOwned {
    const ATTRIBUTE: &'static [u8];
}

impl Record for Service {
    const ATTRIBUTE: &'static [u8] = b"trusted.weft.service";
}

/// What the last owner has said. It serves only while its session lives.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Ownership {
    pub host: String,
    pub session: SessionId,
    pub is_serving: bool,
    pub troubles: Vec<String>,
    /// Of the secrets with which it has started the server.
    #[serde(default)]
    pub secrets: Option<Fingerprint>,
    /// Of the definition that it serves.
    #[serde(default)]
    pub definition: Option<Digest>,
}

impl Record for Ownership {
    const ATTRIBUTE: &'static [u8] = b"trusted.weft.owner";
}

/// An administrator's request that an owner gives the service up.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Handover {
    pub from: SessionId,
    pub to_host: Option<String>,
}

impl Record for Handover {
    const ATTRIBUTE: &'static [u8] = b"trusted.weft.handover";
}

/// An administrator's request that an owner clears reservations. The owner removes the record when it has done so.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Clearing {
    pub owner: SessionId,
    pub lun: LunNumber,
    /// `None` for those of all initiators.
    pub initiator: Option<String>,
}

impl Record for Clearing {
    const ATTRIBUTE: &'static [u8] = b"trusted.weft.clearing";
}

/// Adds to the cluster's event list.
///
/// # Errors
/// What the leader refuses.
pub async fn record_event(client: &Client, kind: EventKind, what: String) -> Result<(), ErrorKind> {
    client
        .ask_leader(ControlRequest::HostEvent { session: client.session(), kind, what }, EVENT_PATIENCE)
        .await
        .map(drop)
}

fn decode<R: DeserializeOwned>(stored: Result<Vec<u8>, ErrorKind>) -> Result<Option<R>, ErrorKind> {
    match stored {
        Err(ErrorKind::NoAttribute) => Ok(None),
        stored => serde_json::from_slice(&stored?)
            .map(Some)
            .map_err(|error| ErrorKind::Invalid(format!("this release of weft cannot read the service: {error}"))),
    }
}

/// The name becomes part of local paths, so a file with any other name than a label is no service.
fn service_in(entry: &DirectoryEntry) -> Option<(String, InodeNumber)> {
    let (name, file) = (&entry.name, &entry.record.attributes);
    let is_label = name.len() <= MAX_LABEL_BYTES
        && name.first() != Some(&b'.')
        && name.iter().all(|c| c.is_ascii_alphanumeric() || b"-_.".contains(c));
    (is_label && file.kind == FileKind::Regular).then(|| (String::from_utf8_lossy(name).into_owned(), file.inode))
}

/// The file of one service.
#[derive(Clone)]
pub struct ServiceFile {
    client: Client,
    pub inode: InodeNumber,
}

/// An open [`ServiceFile`], whose lock is the ownership.
pub struct OwnerLock(FileHandle);

const LOCK_OWNER: LockOwner = LockOwner(0);

impl ServiceFile {
    #[must_use]
    pub fn new(client: &Client, inode: InodeNumber) -> Self {
        Self { client: client.clone(), inode }
    }

    /// # Errors
    /// What the cluster refuses.
    pub async fn list(client: &Client) -> Result<Vec<(String, InodeNumber)>, ErrorKind> {
        let listed = async { client.read_directory(directory(client).await?, 0, 2 * MAX_SERVICES as u32).await };
        match listed.await {
            Err(ErrorKind::NotFound | ErrorKind::Stale) => Ok(Vec::new()),
            page => Ok(page?.entries.iter().filter_map(service_in).take(MAX_SERVICES).collect()),
        }
    }

    /// # Errors
    /// `Invalid` for a record of a later release, and what the cluster refuses.
    pub async fn read<R: Record>(&self) -> Result<Option<R>, ErrorKind> {
        decode(self.client.get_xattr(self.inode, R::ATTRIBUTE).await)
    }

    /// # Errors
    /// Also when it breaks the rules of [`Service::check`].
    pub async fn definition(&self) -> Result<Service, ErrorKind> {
        checked(self.read().await?)
    }

    /// # Errors
    /// What the cluster refuses.
    pub async fn write<R: Record>(&self, record: &R) -> Result<(), ErrorKind> {
        let value = serde_json::to_vec(record).map_err(|error| ErrorKind::Invalid(error.to_string()))?;
        self.client.set_xattr(self.inode, R::ATTRIBUTE, &value, XattrMode::CreateOrReplace).await
    }

    /// # Errors
    /// What the cluster refuses.
    pub async fn remove(&self, attribute: &[u8]) -> Result<(), ErrorKind> {
        match self.client.remove_xattr(self.inode, attribute).await {
            Err(ErrorKind::NoAttribute) => Ok(()),
            removed => removed,
        }
    }

    /// # Errors
    /// What the cluster refuses.
    pub async fn open(&self) -> Result<OwnerLock, ErrorKind> {
        self.client.open(self.inode, Access::Read, OpenContents::Keep).await.map(OwnerLock)
    }
}

fn checked(service: Option<Service>) -> Result<Service, ErrorKind> {
    let service =
        service.ok_or_else(|| ErrorKind::Invalid("its file has no definition: delete the service".to_owned()))?;
    service.check().map(|()| service).map_err(ErrorKind::Invalid)
}

/// # Errors
/// What the cluster refuses.
pub async fn history(client: &Client, directory: InodeNumber, name: &str) -> Result<History, ErrorKind> {
    let attribute = format!("{}{name}", History::ATTRIBUTE_PREFIX);
    Ok(decode(client.get_xattr(directory, attribute.as_bytes()).await)?.unwrap_or_default())
}

/// # Errors
/// `NotFound` in a volume that never had a service.
pub async fn directory(client: &Client) -> Result<InodeNumber, ErrorKind> {
    Ok(client.lookup(InodeNumber::ROOT, GATEWAYS_DIRECTORY.as_bytes()).await?.attributes.inode)
}

impl OwnerLock {
    /// If the holder is silent, this waits until it is heard again or fenced. The question is what gets it fenced.
    ///
    /// # Errors
    /// What the cluster refuses.
    pub async fn is_held_elsewhere(&self) -> Result<bool, ErrorKind> {
        match self.0.lock_conflict(LOCK_OWNER, LockRange::WHOLE_FILE, LockKind::Exclusive).await {
            Err(ErrorKind::WouldBlock) => Ok(true),
            holder => Ok(holder?.is_some()),
        }
    }

    /// Never waits in line, because the lock could then go to a standby that has died meanwhile. It ends with the session.
    pub(crate) async fn try_take(&self) -> Result<bool, ErrorKind> {
        let request = LockRequest {
            owner: LOCK_OWNER,
            range: LockRange::WHOLE_FILE,
            kind: LockKind::Exclusive,
            process_id: std::process::id(),
            wait: LockWait::No,
        };
        Ok(self.0.lock(request, pending()).await? == LockOutcome::Locked)
    }
}

/// A service as [`read_all`] finds it.
#[derive(Clone, Debug)]
pub struct Stored {
    pub name: String,
    pub inode: InodeNumber,
    pub service: Result<Service, ErrorKind>,
    pub ownership: Option<Ownership>,
    pub activity: Option<Activity>,
}

/// What [`read_all`] finds in a volume.
#[derive(Default)]
pub struct Found {
    pub services: Vec<Stored>,
    /// For each host that was asked about. A gateway of an earlier release stores none.
    pub readiness: Vec<Option<Readiness>>,
}

/// The services of a volume, read without a session.
///
/// # Errors
/// Those of `ask`.
pub fn read_all(ask: &dyn Fn(Query) -> Result<NamespaceReply, ErrorKind>, hosts: &[&str]) -> Result<Found, ErrorKind> {
    let unexpected = || ErrorKind::Io("the leader's answer is not understood".to_owned());
    let inode = match ask(Query::Lookup { parent: InodeNumber::ROOT, name: GATEWAYS_DIRECTORY.into() }) {
        Ok(NamespaceReply::Record(record)) if record.attributes.kind == FileKind::Directory => record.attributes.inode,
        Ok(_) | Err(ErrorKind::NotFound) => return Ok(Found::default()),
        Err(error) => return Err(error),
    };
    let NamespaceReply::Directory { entries, .. } =
        ask(Query::ReadDirectory { inode, after: 0, max_entries: 2 * MAX_SERVICES as u32 })?
    else {
        return Err(unexpected());
    };
    let attribute_of = |inode, name: &[u8]| match ask(Query::GetXattr { inode, name: name.to_vec() })? {
        NamespaceReply::Xattr(value) => Ok(value),
        _ => Err(unexpected()),
    };
    let readiness = |host: &&str| match decode(attribute_of(inode, &Readiness::attribute(host))) {
        Err(ErrorKind::Invalid(_)) => Ok(None),
        read => read,
    };
    let mut all = Found { services: Vec::new(), readiness: hosts.iter().map(readiness).collect::<Result<_, _>>()? };
    // What the first page lacks, and all of a cluster of an earlier release, is read file by file.
    let of_all = |name: &'static [u8]| {
        let (from, detail) = (vec![DirectoryCursor::start_of(inode)], WantedDetail::Xattr(name.to_vec()));
        let Ok(NamespaceReply::Directories { entries, .. }) = ask(Query::Directories { from, detail }) else {
            return None;
        };
        let value_in = |detail| if let Some(EntryDetail::Xattr(value)) = detail { Some(value) } else { None };
        Some((name, entries.into_iter().map(|entry| (entry.inode, value_in(entry.detail))).collect()))
    };
    let names =
        [Service::ATTRIBUTE, Ownership::ATTRIBUTE, Activity::ATTRIBUTE].into_iter().filter(|_| entries.len() > 1);
    let together: BTreeMap<&[u8], BTreeMap<InodeNumber, Option<Vec<u8>>>> = names.map_while(of_all).collect();
    for (name, inode) in entries.iter().filter_map(service_in).take(MAX_SERVICES) {
        let attribute = |name: &[u8]| match together.get(name).and_then(|values| values.get(&inode)) {
            Some(value) => value.clone().ok_or(ErrorKind::NoAttribute),
            None => attribute_of(inode, name),
        };
        let service = match decode(attribute(Service::ATTRIBUTE)).and_then(checked) {
            // It was deleted since the listing.
            Err(ErrorKind::NotFound | ErrorKind::Stale) => continue,
            service @ (Ok(_) | Err(ErrorKind::Invalid(_))) => service,
            Err(error) => return Err(error),
        };
        let ownership = decode(attribute(Ownership::ATTRIBUTE)).ok().flatten();
        let activity = decode(attribute(Activity::ATTRIBUTE)).ok().flatten();
        all.services.push(Stored { name, inode, service, ownership, activity });
    }
    Ok(all)
}

/// The mark that a recovery from a metadata backup leaves on a service.
#[derive(Serialize, Deserialize)]
pub struct Restored(bool);

impl Record for Restored {
    const ATTRIBUTE: &[u8] = weft_proto::claims::RESTORED_ATTRIBUTE;
}
