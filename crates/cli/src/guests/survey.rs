//! Which hosts run guests from which images, by the locks that the leader lists. Must not know: how a guest is reached.

use crate::locate;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;
use weft_admin::{Admin, unexpected};
use weft_backup::{TreePath, usage};
use weft_command::{Outcome, While};
use weft_proto::admin::{AdminReply, AdminRequest, LockState, LockSummary};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::namespace::{NamespaceReply, Query};
use weft_types::limits::{GUEST_HOST_PATIENCE, MAX_LOCKS_LISTED, SESSION_TTL};
use weft_types::{InodeNumber, LockRange, SessionKind, VolumeId};
use weft_volume::Volume;

/// QEMU locks this byte of each image that it writes to.
const WRITER_BYTE: LockRange = LockRange { first: 101, last: 101 };

/// `Admin` has a runtime of its own, which cannot run within that of the session.
async fn with_admin<T: Send + 'static>(
    identity: &Path,
    volume: &Volume,
    ask: impl FnOnce(&Admin, VolumeId) -> Outcome<T> + Send + 'static,
) -> Outcome<T> {
    let (identity, (_, volume)) = (identity.to_owned(), volume.ids().await.doing("identify the volume")?);
    let (answer, answered) = tokio::sync::oneshot::channel();
    let work = move || answer.send(locate::connect_with(&identity).and_then(|admin| ask(&admin, volume)));
    std::thread::Builder::new().spawn(work).doing("start a thread")?;
    answered.await.doing("list the locks")?
}

fn locks(admin: &Admin, volume: VolumeId) -> Outcome<Vec<LockSummary>> {
    match admin.ask(AdminRequest::ListLocks { volume: Some(volume) }, "list the locks")? {
        AdminReply::Locks(locks) => Ok(locks),
        other => Err(unexpected(&other)),
    }
}

fn is_of_writer(lock: &LockSummary) -> bool {
    lock.state == LockState::Held && lock.range.overlaps(WRITER_BYTE)
}

/// The locks of the guests that write to each image of a volume.
///
/// # Errors
/// When the cluster does not answer, or this identity may not list locks.
pub async fn writers(identity: &Path, volume: &Volume) -> Outcome<BTreeMap<InodeNumber, Vec<LockSummary>>> {
    let mut writers = BTreeMap::<_, Vec<_>>::new();
    for lock in with_admin(identity, volume, locks).await?.into_iter().filter(is_of_writer) {
        writers.entry(lock.inode).or_default().push(lock);
    }
    Ok(writers)
}

/// Who writes to the files at or below a path.
#[derive(Default)]
pub(super) struct Survey {
    /// The hosts of each image, with its path there. The guests behind a gateway run on other hosts, out of reach.
    guests: BTreeMap<PathBuf, BTreeMap<String, PathBuf>>,
    /// For how long each of those hosts has been silent, if its lease has ended.
    silent: BTreeMap<String, Duration>,
    /// Files that mounts write to without a lock.
    unlocked: BTreeSet<PathBuf>,
    has_too_many_locks: bool,
}

impl Survey {
    pub async fn of(identity: &Path, volume: &Volume, path: &TreePath) -> Outcome<Self> {
        let ask = |admin: &Admin, volume| {
            let sessions = match admin.ask(AdminRequest::ListSessions, "list the sessions")? {
                AdminReply::Sessions(sessions) => sessions,
                other => return Err(unexpected(&other)),
            };
            // A leader of an earlier release cannot tell.
            let request = ControlRequest::Query { volume, query: Query::UnlockedImages };
            let unlocked = match admin.control(request, "list the open images") {
                Ok(ControlReply::Namespace(reply)) => reply.ok(),
                _ => None,
            };
            let unlocked = if let Some(NamespaceReply::Inodes(inodes)) = unlocked { inodes } else { Vec::new() };
            Ok((locks(admin, volume)?, sessions, BTreeSet::from_iter(unlocked)))
        };
        let (locks, sessions, unlocked) = with_admin(identity, volume, ask).await?;
        let mut survey = Self { has_too_many_locks: locks.len() >= MAX_LOCKS_LISTED, ..Self::default() };
        let mut writers = BTreeMap::<InodeNumber, Vec<&LockSummary>>::new();
        let is_of_mount = |lock: &&LockSummary| SessionKind::of(&lock.mount_point) == SessionKind::Ordinary;
        for lock in locks.iter().filter(|lock| is_of_writer(lock)).filter(is_of_mount) {
            writers.entry(lock.inode).or_default().push(lock);
        }
        for (file, inode) in usage::files_below(volume, path.as_ref()).await? {
            survey.unlocked.extend(unlocked.contains(&inode).then(|| file.clone()));
            for lock in writers.get(&inode).into_iter().flatten() {
                let there = Path::new(&lock.mount_point).join(&file);
                survey.guests.entry(file.clone()).or_default().insert(lock.host.clone(), there);
                let session = sessions.iter().find(|session| session.session == lock.session);
                let silence = session.and_then(|session| session.silent_ms).map(Duration::from_millis);
                survey.silent.extend(silence.filter(|time| *time >= SESSION_TTL).map(|time| (lock.host.clone(), time)));
            }
        }
        Ok(survey)
    }

    /// As each host names them. All machines freeze hosts in this order, so that no two wait for each other. `skipped` gets the others.
    pub fn images_by_host(&self, skipped: &mut Vec<String>) -> BTreeMap<String, Vec<PathBuf>> {
        let mut hosts = BTreeMap::<_, Vec<_>>::new();
        skipped.extend(self.silent.keys().map(|host| format!("host {} is silent", host.escape_default())));
        // The snapshot is going to be refused, and a timer would freeze the other guests for it every minute.
        if self.silent.values().any(|silence| *silence < GUEST_HOST_PATIENCE) {
            return hosts;
        }
        for (file, writers) in &self.guests {
            // A guest that moves on while it is frozen could not be thawed.
            if writers.len() > 1 {
                skipped.push(format!("several hosts write to {file:?}, as during a migration"));
                continue;
            }
            for (host, there) in writers.iter().filter(|(host, _)| !self.silent.contains_key(*host)) {
                hosts.entry(host.clone()).or_default().push(there.clone());
            }
        }
        hosts
    }

    /// Why a guest may have run that this survey has not found. `later` was made after the snapshot.
    pub fn doubt(&self, later: &Self) -> Option<String> {
        if self.has_too_many_locks || later.has_too_many_locks {
            return Some(format!("the volume has more than {MAX_LOCKS_LISTED} locks"));
        }
        if let Some(file) = self.unlocked.intersection(&later.unlocked).next() {
            return Some(format!(
                "a program writes to {file:?} without a lock; if that is a guest, mount the volume on its host with `guest_locks`"
            ));
        }
        let is_known = |file: &PathBuf, host: &String| self.guests.get(file).is_some_and(|was| was.contains_key(host));
        let (file, _) = later.guests.iter().find(|(file, hosts)| !hosts.keys().all(|host| is_known(file, host)))?;
        Some(format!("a guest has started on {file:?} meanwhile"))
    }
}
