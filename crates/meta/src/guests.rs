//! Which sessions run guests, and what a request that only looks at their files may do to them (design 4.4).
//!
//! Guarantees: nothing here changes the state, and a snapshot or a deletion wants such a session only after [`GUEST_HOST_PATIENCE`].
//! Must not know: how the leader measures silence.

use crate::codec::{fetch, fetch_all};
use crate::keys;
use crate::locks::{InodeLocks, LockUse};
use crate::mutants::{Mutant, planted};
use crate::namespace::guest_images::{self, Loss, Objection};
use crate::namespace::{self, snapshots};
use crate::records::{InodeRecord, SessionRecord, SessionState, SizeRecovery};
use crate::space::Space;
use crate::txn::{Fault, Txn};
use crate::view::{StateError, View};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use weft_proto::namespace::{Mutation, Query};
use weft_proto::snapshots::{NamePath, SnapshotChange};
use weft_types::limits::{GUEST_HOST_PATIENCE, MAX_UNLOCKED_IMAGES_LISTED, SESSION_TTL};
use weft_types::{ErrorKind, InodeNumber, LockRange, SessionId, SessionKind, Timestamp, VolumeId};

/// Smaller files that programs write to without a lock are logs and the state of TPMs.
const LEAST_IMAGE_BYTES: u64 = 1 << 20;
const OPENS_PER_PAGE: usize = 64;

/// What the leader does before it proposes a mutation.
#[derive(PartialEq, Eq, Debug)]
pub enum Verdict {
    /// It passes these on as `LeaderEvent::SessionWanted`.
    Propose {
        wanted: Vec<SessionId>,
    },
    Refuse(ErrorKind),
    /// It wants this silent session, and has the client repeat the mutation until that one is heard or fenced.
    Await(SessionId),
}

pub(crate) fn locks_of(view: &dyn View, volume: VolumeId, inode: InodeNumber) -> Result<InodeLocks, StateError> {
    Ok(fetch(view, &keys::locks(volume, inode))?.unwrap_or_default())
}

/// Whether one of a session's open files is such. The search ends at the first.
pub(crate) fn has_open(
    view: &dyn View,
    session: SessionId,
    mut is_such: impl FnMut(InodeNumber) -> Result<bool, StateError>,
) -> Result<bool, StateError> {
    let mut start = keys::opens_of(session);
    let end = keys::after_prefix(&start);
    loop {
        let page = view.scan(&start, &end, OPENS_PER_PAGE)?;
        for (key, _) in &page {
            if is_such(InodeNumber(keys::last_u64(key)))? {
                return Ok(true);
            }
        }
        let Some((last, _)) = page.last().filter(|_| page.len() == OPENS_PER_PAGE) else { return Ok(false) };
        start = keys::after_prefix(last);
    }
}

/// Whether the session has a guest's lock on any file. A gateway's service has no guests: its clients survive its eviction.
///
/// # Errors
/// When the state cannot be read.
pub fn runs_guests(view: &dyn View, session: SessionId) -> Result<bool, StateError> {
    if fetch::<LockUse>(view, &keys::lock_use(session))?.is_none() {
        return Ok(false);
    }
    let record: Option<SessionRecord> = fetch(view, &keys::session(session))?;
    let is_live_host = |record: &SessionRecord| {
        record.state == SessionState::Live && SessionKind::of(&record.mount_point) == SessionKind::Ordinary
    };
    let Some(record) = record.filter(is_live_host) else { return Ok(false) };
    has_open(view, session, |inode| {
        let locks = locks_of(view, record.volume, inode)?;
        Ok(locks.held.iter().any(|held| held.who.session == session && held.range.is_of_guest()))
    })
}

/// Decides on a mutation that meets the guests of silent hosts. `silent_ms` is called for few mutations only.
///
/// # Errors
/// When the state cannot be read.
pub fn judge(
    view: &dyn View,
    (volume, session): (VolumeId, SessionId),
    mutation: &Mutation,
    silent_ms: impl FnOnce() -> BTreeMap<SessionId, u64>,
) -> Result<Verdict, StateError> {
    if let Mutation::Snapshots(SnapshotChange::Hold { base, path, .. }) = mutation {
        return judge_hold(view, volume, (*base, path), silent_ms());
    }
    let objection = match guest_images::objection(
        &Space::new(&mut Txn::new(view, Timestamp::default()), volume),
        session,
        mutation,
    ) {
        Err(Fault::State(error)) => return Err(error),
        found => found.ok().flatten(),
    };
    let is_wanted = |objection: &Objection| {
        let silence = silent_ms().get(&objection.host).copied().map(Duration::from_millis);
        silence.is_some_and(|silence| objection.loss == Loss::Contents || silence >= GUEST_HOST_PATIENCE)
    };
    Ok(objection.filter(is_wanted).map_or(Verdict::Propose { wanted: Vec::new() }, |it| Verdict::Await(it.host)))
}

fn judge_hold(
    view: &dyn View,
    volume: VolumeId,
    (base, path): (InodeNumber, &NamePath),
    silent_ms: BTreeMap<SessionId, u64>,
) -> Result<Verdict, StateError> {
    let mut wanted = Vec::new();
    let mut files = None;
    for (session, silence) in silent_ms.into_iter().map(|(session, ms)| (session, Duration::from_millis(ms))) {
        let record: Option<SessionRecord> = fetch(view, &keys::session(session))?;
        let Some(record) = record.filter(|record| record.volume == volume && silence >= SESSION_TTL) else { continue };
        if !runs_guests(view, session)? {
            continue;
        }
        let files = files.get_or_insert_with(|| {
            snapshots::inodes_below(&Space::new(&mut Txn::new(view, Timestamp::default()), volume), base, path)
        });
        if !has_open(view, session, |inode| Ok(files.contains(&inode)))? {
            continue;
        }
        if silence < GUEST_HOST_PATIENCE || planted(Mutant::WaitForDeadHost) {
            let SessionRecord { host, mount_point, .. } = record;
            let why = format!(
                "host {host} is silent, and its guests have files of it open at {mount_point}: try again when the host is back or has \
                 been silent for {} minutes, or run `weft client evict {session}` if it is dead",
                GUEST_HOST_PATIENCE.as_secs() / 60
            );
            // As when the client has waited for a host itself: the caller is to try again.
            return Ok(Verdict::Refuse(ErrorKind::TimedOut { waited_ms: 0, why }));
        }
        wanted.push(session);
    }
    Ok(Verdict::Propose { wanted })
}

/// Whether `asker` only reads, or has only opened, a file whose size a host with guests knows. If so, this is what the placement groups can be asked.
///
/// # Errors
/// When the state cannot be read.
pub fn size_for_reader(
    view: &dyn View,
    (volume, inode): (VolumeId, InodeNumber),
    asker: SessionId,
    holder: SessionId,
) -> Result<Option<SizeRecovery>, StateError> {
    if planted(Mutant::StatEvictsGuests)
        || !runs_guests(view, holder)?
        || namespace::is_active_writer(view, volume, inode, asker)?
    {
        return Ok(None);
    }
    let record: Option<InodeRecord> = fetch(view, &keys::inode(volume, inode))?;
    let record = record.filter(|record| record.size_cap == Some(holder));
    Ok(record.map(|InodeRecord { object, generation, max_size_bytes: max_bytes, .. }| SizeRecovery {
        volume,
        inode,
        object,
        generation,
        max_bytes,
    }))
}

/// For a test that finds only the locks of guests: who has to show that it is alive before the tester is told. That is every other holder
/// if the tester writes to the file, since it may start a guest next. For a reader the locks of silent hosts count.
///
/// # Errors
/// When the state cannot be read.
pub fn holders_to_ask(view: &dyn View, volume: VolumeId, query: &Query) -> Result<Option<Vec<SessionId>>, StateError> {
    let Query::LockConflict { inode, session, range, kind, .. } = *query else { return Ok(None) };
    let locks = locks_of(view, volume, inode)?;
    let in_the_way = locks.held.iter().filter(|held| held.range.overlaps(range) && !held.kind.goes_with(kind));
    let mut holders = BTreeSet::new();
    for held in in_the_way.filter(|held| held.who.session != session) {
        if !LockRange::OF_GUESTS.contains(held.range) {
            return Ok(None);
        }
        holders.insert(held.who.session);
    }
    let writes = planted(Mutant::LockTestEvictsGuests) || namespace::writes(view, volume, inode, session)?;
    let mut asked = Vec::new();
    for holder in holders {
        if writes || !runs_guests(view, holder)? {
            asked.push(holder);
        }
    }
    asked.truncate(if planted(Mutant::AskFirstHolderOnly) { 1 } else { usize::MAX });
    Ok(Some(asked))
}

pub(crate) fn locking_services(
    view: &dyn View,
    volume: VolumeId,
    inode: InodeNumber,
) -> Result<Vec<SessionId>, StateError> {
    let holders: BTreeSet<SessionId> =
        locks_of(view, volume, inode)?.held.iter().map(|held| held.who.session).collect();
    let mut services = Vec::new();
    for holder in holders {
        let record: Option<SessionRecord> = fetch(view, &keys::session(holder))?;
        if record.is_some_and(|record| SessionKind::of(&record.mount_point) != SessionKind::Ordinary) {
            services.push(holder);
        }
    }
    Ok(services)
}

/// Any of them may be the disk of a guest that takes no locks, on a mount without `guest_locks`.
pub(crate) fn unlocked_images(view: &dyn View, volume: VolumeId) -> Result<Vec<InodeNumber>, StateError> {
    let mut images = Vec::new();
    let sessions: Vec<SessionRecord> = fetch_all(view, keys::SESSIONS, usize::MAX)?;
    for mount in sessions.iter().filter(|session| session.volume == volume && session.mount_point.starts_with('/')) {
        has_open(view, mount.id, |inode| {
            if namespace::writes(view, volume, inode, mount.id)?
                && locks_of(view, volume, inode)?.held.iter().all(|held| held.who.session != mount.id)
                && fetch::<InodeRecord>(view, &keys::inode(volume, inode))?
                    .is_some_and(|file| file.size_bytes >= LEAST_IMAGE_BYTES)
            {
                images.push(inode);
            }
            Ok(images.len() >= MAX_UNLOCKED_IMAGES_LISTED)
        })?;
    }
    images.truncate(MAX_UNLOCKED_IMAGES_LISTED);
    Ok(images)
}
