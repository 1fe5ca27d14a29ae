//! How a volume keeps the records: each in an extended attribute of an empty file in `/.weft-ha` (ON-DISK.md).
//!
//! Guarantees: a record is read and changed under its file's lock, so two changes never overwrite each other. Reading takes no lock and no
//! session, so it evicts no silent host. Must not know: what a change means.

use crate::record::{Host, Lives, MOST_VMS, Vm};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::time::Duration;
use weft_client::{Access, Client, ConnectOptions, FileHandle, LockOutcome, LockRequest, OpenContents};
use weft_command::mount_status::MountStatus;
use weft_command::{Outcome, While};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::namespace::{
    Credentials, DirectoryCursor, DirectoryEntry, EntryDetail, LockWait, NamespaceReply, NewInode, Query, WantedDetail,
    XattrMode,
};
use weft_proto::snapshots::HA_DIRECTORY;
use weft_types::limits::MAX_DIRECTORY_PAGE_ENTRIES;
use weft_types::{ErrorKind, EventKind, InodeNumber, LockKind, LockOwner, LockRange, Timestamp, VolumeId};

pub const ATTRIBUTE: &[u8] = weft_proto::pins::RECORD_ATTRIBUTE;
/// For one request to the leader.
pub const PATIENCE: Duration = Duration::from_secs(5);
/// A dead holder of the lock is evicted after 10 s.
const LOCK_PATIENCE: Duration = Duration::from_secs(20);
const MOST_FILES: usize = 4 * MOST_VMS;
/// So many records are read one by one.
const FEW_FILES: usize = 2;

pub trait Record: Serialize + DeserializeOwned + Clone + PartialEq {
    /// Of its file's name.
    const PREFIX: &'static str;
}

impl Record for Vm {
    const PREFIX: &'static str = "vm.";
}

impl Record for Host {
    const PREFIX: &'static str = "host.";
}

/// The records of one volume, by name.
#[derive(Clone, Default, Debug)]
pub struct Records {
    pub vms: BTreeMap<String, Vm>,
    pub hosts: BTreeMap<String, Host>,
    /// The files whose records this release cannot decode.
    pub unreadable: Vec<String>,
    /// Each file's ctime when its record was read.
    read: BTreeMap<InodeNumber, (Timestamp, Vec<u8>)>,
}

/// Sends a request to the metadata leader. A refusal is an error.
pub trait Ask: AsyncFn(ControlRequest) -> Result<ControlReply, ErrorKind> {}
impl<F: AsyncFn(ControlRequest) -> Result<ControlReply, ErrorKind>> Ask for F {}

fn unexpected() -> ErrorKind {
    ErrorKind::Io("the leader's answer is not understood".to_owned())
}

pub(crate) async fn query(ask: &impl Ask, volume: VolumeId, query: Query) -> Result<NamespaceReply, ErrorKind> {
    match ask(ControlRequest::Query { volume, query }).await? {
        ControlReply::Namespace(reply) => *reply,
        _ => Err(unexpected()),
    }
}

/// With the directory that has them.
async fn list(ask: &impl Ask, volume: VolumeId) -> Result<Option<(InodeNumber, Vec<DirectoryEntry>)>, ErrorKind> {
    let inode = match query(ask, volume, Query::Lookup { parent: InodeNumber::ROOT, name: HA_DIRECTORY.into() }).await {
        Ok(NamespaceReply::Record(record)) => record.attributes.inode,
        Ok(_) | Err(ErrorKind::NotFound) => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut all: Vec<DirectoryEntry> = Vec::new();
    loop {
        let (after, max_entries) = (all.last().map_or(0, |last| last.cookie), MAX_DIRECTORY_PAGE_ENTRIES);
        let page = query(ask, volume, Query::ReadDirectory { inode, after, max_entries }).await?;
        let NamespaceReply::Directory { entries, complete, .. } = page else { return Err(unexpected()) };
        all.extend(entries);
        if complete || all.len() >= MOST_FILES {
            return Ok(Some((inode, all)));
        }
    }
}

/// The records of many files in a request or two. A cluster of an earlier release gives none, and is asked for each.
async fn read_together(ask: &impl Ask, volume: VolumeId, directory: InodeNumber) -> BTreeMap<InodeNumber, Vec<u8>> {
    let (mut values, mut from, mut files) = (BTreeMap::new(), vec![DirectoryCursor::start_of(directory)], 0);
    while !from.is_empty() && files < MOST_FILES {
        let page = query(ask, volume, Query::Directories { from, detail: WantedDetail::Xattr(ATTRIBUTE.to_vec()) });
        let Ok(NamespaceReply::Directories { entries, rest }) = page.await else { break };
        (from, files) = (rest, files + entries.len());
        for entry in entries {
            if let Some(EntryDetail::Xattr(value)) = entry.detail {
                values.insert(entry.inode, value);
            }
        }
    }
    values
}

impl Records {
    /// Reads the records whose files have changed since the last call.
    ///
    /// # Errors
    /// Those of `ask`.
    pub async fn refresh(&mut self, ask: &impl Ask, volume: VolumeId) -> Result<(), ErrorKind> {
        let mut next = Self::default();
        let Some((directory, entries)) = list(ask, volume).await? else {
            *self = next;
            return Ok(());
        };
        // After the listing, so that no record is older than the ctime under which it is kept.
        let is_first = self.read.is_empty() && entries.len() > FEW_FILES;
        let mut together = if is_first { read_together(ask, volume, directory).await } else { BTreeMap::new() };
        for DirectoryEntry { name, record, .. } in entries {
            let (inode, changed) = (record.attributes.inode, record.attributes.changed);
            let kept = self.read.remove(&inode).filter(|(known, _)| *known == changed).map(|(_, value)| value);
            let value = match kept.or_else(|| together.remove(&inode)) {
                Some(value) => value,
                None => match query(ask, volume, Query::GetXattr { inode, name: ATTRIBUTE.to_vec() }).await {
                    Ok(NamespaceReply::Xattr(value)) => value,
                    Ok(_) | Err(ErrorKind::NoAttribute | ErrorKind::NotFound | ErrorKind::Stale) => continue,
                    Err(error) => return Err(error),
                },
            };
            let file = String::from_utf8_lossy(&name);
            if take(&mut next.vms, &file, &value).and(take(&mut next.hosts, &file, &value)).is_err() {
                next.unreadable.push(file.into_owned());
            }
            next.read.insert(inode, (changed, value));
        }
        *self = next;
        Ok(())
    }

    /// Two changes may have the same ctime, so a reader that lives long calls this now and then.
    pub fn forget(&mut self) {
        self.read.clear();
    }
}

fn take<R: Record>(records: &mut BTreeMap<String, R>, file: &str, value: &[u8]) -> serde_json::Result<()> {
    if let Some(name) = file.strip_prefix(R::PREFIX) {
        records.insert(name.to_owned(), serde_json::from_slice(value)?);
    }
    Ok(())
}

/// To be read after the records: a session that they name and that this lacks has ended.
///
/// # Errors
/// Those of `ask`.
pub async fn lives(ask: &impl Ask, volume: VolumeId) -> Result<Lives, ErrorKind> {
    match ask(ControlRequest::SessionLives { volume: Some(volume) }).await? {
        ControlReply::SessionLives(lives) => Ok(Lives::new(lives)),
        _ => Err(unexpected()),
    }
}

/// For [`Records::refresh`] and [`lives`].
pub fn asking(client: &Client) -> impl Ask {
    async |request| client.ask_leader(request, PATIENCE).await
}

/// A session of its own in the volume of a mount, with that mount's identity and address.
///
/// # Errors
/// When the cluster does not answer.
pub async fn connect(mount: &MountStatus, program: &str, fail_after: Option<Duration>) -> Outcome<Client> {
    let options = ConnectOptions {
        bind: mount.bind,
        host: mount.host.clone(),
        fail_after,
        ..ConnectOptions::new(&mount.identity)
    };
    Client::connect(&options, &mount.volume, program).await.doing(format!("open volume `{}`", mount.volume))
}

/// The event list is for people, so a failure is only logged.
pub async fn record_event(client: &Client, kind: EventKind, what: String) {
    tracing::info!("{what}");
    let request = ControlRequest::HostEvent { session: client.session(), kind, what };
    if let Err(error) = client.ask_leader(request, PATIENCE).await {
        tracing::warn!(%error, "the event was not recorded");
    }
}

/// Gives `change` the record, and stores what it leaves there. `None` is no record.
///
/// # Errors
/// What the cluster refuses.
pub async fn update<R: Record, T>(
    client: &Client,
    name: &str,
    change: impl AsyncFnOnce(&mut Option<R>) -> T,
) -> Result<T, ErrorKind> {
    let file_name = format!("{}{name}", R::PREFIX).into_bytes();
    let directory = find_or_make(client, InodeNumber::ROOT, HA_DIRECTORY.as_bytes(), NewInode::Directory).await?;
    let inode = find_or_make(client, directory, &file_name, NewInode::Regular).await?;
    let file = client.open(inode, Access::Read, OpenContents::Keep).await?;
    let changed = async {
        lock(&file).await?;
        if client.attributes(inode).await?.links == 0 {
            return Err(ErrorKind::Busy("the record was removed at the same moment: try again".to_owned()));
        }
        let before: Option<R> = match client.get_xattr(inode, ATTRIBUTE).await {
            Err(ErrorKind::NoAttribute) => None,
            value => Some(serde_json::from_slice(&value?).map_err(|why| {
                ErrorKind::Invalid(format!("this release cannot read the record ({why}): install the cluster's"))
            })?),
        };
        let mut record = before.clone();
        let result = change(&mut record).await;
        match &record {
            None => client.unlink(directory, &file_name).await?,
            Some(_) if record == before => {}
            Some(record) => {
                let value = serde_json::to_vec(record).map_err(|why| ErrorKind::Invalid(why.to_string()))?;
                client.set_xattr(inode, ATTRIBUTE, &value, XattrMode::CreateOrReplace).await?;
            }
        }
        Ok(result)
    };
    let changed = changed.await;
    file.close().await.and(changed)
}

async fn find_or_make(
    client: &Client,
    parent: InodeNumber,
    name: &[u8],
    new: NewInode,
) -> Result<InodeNumber, ErrorKind> {
    let found = match client.lookup(parent, name).await {
        Err(ErrorKind::NotFound) => match client.create(parent, name, new, 0o700, Credentials::default()).await {
            Err(ErrorKind::Exists) => client.lookup(parent, name).await,
            made => made,
        },
        found => found,
    };
    Ok(found?.attributes.inode)
}

async fn lock(file: &FileHandle) -> Result<(), ErrorKind> {
    let (range, kind, process_id) = (LockRange::WHOLE_FILE, LockKind::Exclusive, std::process::id());
    let request = LockRequest { owner: LockOwner(0), range, kind, process_id, wait: LockWait::Yes };
    match file.lock(request, tokio::time::sleep(LOCK_PATIENCE)).await? {
        LockOutcome::Locked => Ok(()),
        _ => Err(ErrorKind::Busy("another host keeps the record locked: see `weft lock list`".to_owned())),
    }
}
