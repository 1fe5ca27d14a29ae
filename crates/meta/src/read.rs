//! Questions about the cluster: the map, volumes, sessions, tokens, events, and what the leader has to know.
//!
//! Guarantees: changes nothing; every answer is of one view.

use crate::authority;
use crate::balance::Wishes;
use crate::codec::{fetch, fetch_all};
use crate::command::{Command, CommandReply, TokenHash};
use crate::kept::Keeper;
use crate::keys;
use crate::keys::Chore;
use crate::layers::{Layer, chores};
use crate::leader::{Debt, DebtKind, Facts, LayerFacts, SessionFact, Unnamed};
use crate::mutants::{Mutant, planted};
use crate::namespace::snapshots::hold::{self, Hold};
use crate::records::{
    ClusterRecord, IdentityRecord, InodeRecord, NodeEntry, NoticeRecord, ReclaimItem, RequestWindow, SessionRecord,
    SessionState, SizeRecovery, Succession, TokenRecord, VolumeUsageRecord,
};
use crate::recovery;
use crate::view::{Key, StateError, Value, View};
use std::collections::BTreeSet;
use weft_proto::admin::{IdentitySummary, SessionSummary, TokenSummary, VolumeSummary};
use weft_proto::namespace::Notice;
use weft_types::access::ListedMember;
use weft_types::limits::{
    KEY_LIFE_HOURS, MAX_DEBTS_LISTED, MAX_KEEPERS_LISTED, MAX_NOTICES_PER_ANSWER, MAX_RECLAIMS_LISTED,
    REPLACED_KEY_GRACE_HOURS,
};
use weft_types::map::{ClusterMap, LiveSession, Recovery, VolumeRecord};
use weft_types::{
    AuthorityId, FileKind, InodeNumber, KeyId, KnownAfter, KnownContents, ObjectId, PgId, SessionId, SessionOwner,
    VolumeId,
};

/// The cluster's identity and certificate authority; `None` before `Bootstrap`.
///
/// # Errors
/// When the state cannot be read.
pub fn cluster(view: &dyn View) -> Result<Option<ClusterRecord>, StateError> {
    fetch(view, keys::CLUSTER)
}

pub use crate::events::{events, typed_events};
pub use crate::features::{feature_level, map_version};

/// The map: all of it for a node, one volume's part for a client.
///
/// # Errors
/// When the state cannot be read.
pub fn cluster_map(view: &dyn View, volume: Option<VolumeId>) -> Result<ClusterMap, StateError> {
    let ours = |id: VolumeId| volume.is_none_or(|v| v == id);
    let nodes: Vec<NodeEntry> = fetch_all(view, keys::NODES, usize::MAX)?;
    let volumes: Vec<VolumeRecord> = fetch_all(view, keys::VOLUMES, usize::MAX)?;
    let pgs = match volume {
        Some(id) => fetch_all(view, &keys::groups_of(id), usize::MAX)?,
        None => fetch_all(view, keys::GROUPS, usize::MAX)?,
    };
    let sessions: Vec<SessionRecord> = fetch_all(view, keys::SESSIONS, usize::MAX)?;
    let live = sessions.iter().filter(|s| s.state == SessionState::Live && ours(s.volume));
    Ok(ClusterMap {
        cluster: cluster(view)?.map(|c| c.id).unwrap_or_default(),
        version: map_version(view)?,
        nodes: nodes.into_iter().map(|n| n.record).collect(),
        disks: fetch_all(view, keys::DISKS, usize::MAX)?,
        volumes: volumes.into_iter().filter(|v| ours(v.id)).collect(),
        pgs,
        live_sessions: live.map(|s| LiveSession { id: s.id, owner: s.owner, volume: s.volume }).collect(),
        forced: fetch_all::<PgId>(view, keys::FORCED, usize::MAX)?.into_iter().filter(|pg| ours(pg.volume)).collect(),
        recoveries: fetch_all::<Recovery>(view, keys::RECOVERIES, usize::MAX)?
            .into_iter()
            .filter(|recovery| ours(recovery.pg.volume))
            .collect(),
        authorities: authority::trusted(view)?.iter().map(|certificate| AuthorityId::of(certificate)).collect(),
        // Who may do what is the nodes' business.
        listed: match volume {
            Some(_) => Vec::new(),
            None => fetch_all::<ListedMember>(view, keys::LISTED, usize::MAX)?,
        },
    })
}

/// # Errors
/// When the state cannot be read.
pub fn volumes(view: &dyn View) -> Result<Vec<VolumeSummary>, StateError> {
    let records: Vec<VolumeRecord> = fetch_all(view, keys::VOLUMES, usize::MAX)?;
    let summary = |record: VolumeRecord| {
        let usage: VolumeUsageRecord = fetch(view, &keys::usage(record.id))?.unwrap_or_default();
        let inodes = usage.inodes.saturating_sub(crate::namespace::trash::of(view, record.id)?.files);
        Ok(VolumeSummary { record, inodes })
    };
    records.into_iter().map(summary).collect()
}

/// A volume by its name.
///
/// # Errors
/// When the state cannot be read.
pub fn volume(view: &dyn View, name: &str) -> Result<Option<VolumeRecord>, StateError> {
    match fetch::<VolumeId>(view, &keys::volume_name(name))? {
        Some(id) => fetch(view, &keys::volume(id)),
        None => Ok(None),
    }
}

/// # Errors
/// When the state cannot be read.
pub fn sessions(view: &dyn View) -> Result<Vec<SessionSummary>, StateError> {
    let records: Vec<SessionRecord> = fetch_all(view, keys::SESSIONS, usize::MAX)?;
    let summary = |s: SessionRecord| SessionSummary {
        session: s.id,
        volume: s.volume,
        struck: s.state != SessionState::Live,
        host: s.host,
        mount_point: s.mount_point,
        // Only the leader knows.
        silent_ms: None,
    };
    Ok(records.into_iter().map(summary).collect())
}

/// # Errors
/// When the state cannot be read.
pub fn session(view: &dyn View, session: SessionId) -> Result<Option<SessionRecord>, StateError> {
    fetch(view, &keys::session(session))
}

/// Live sessions of a member for one mountpoint of one host.
///
/// # Errors
/// When the state cannot be read.
pub fn sessions_at(
    view: &dyn View,
    owner: SessionOwner,
    host: &str,
    mount_point: &str,
) -> Result<Vec<SessionId>, StateError> {
    let mut records: Vec<SessionRecord> = fetch_all(view, keys::SESSIONS, usize::MAX)?;
    records.retain(|s| {
        s.state == SessionState::Live && s.owner == owner && s.host == host && s.mount_point == mount_point
    });
    Ok(records.into_iter().map(|session| session.id).collect())
}

/// Whether a member may speak for a session: its owner, or anybody if there is no such session; the request is then
/// refused as one of a fenced session.
///
/// # Errors
/// When the state cannot be read.
pub fn speaks_for(view: &dyn View, owner: SessionOwner, session: SessionId) -> Result<bool, StateError> {
    let record = self::session(view, session)?;
    Ok(record.is_none_or(|record| record.owner == owner || planted(Mutant::AnyOwner)))
}

/// What committing this mutation again would reply, if it has been applied and its session is still live (design 3.5).
///
/// # Errors
/// When the state cannot be read.
pub fn stored_reply(view: &dyn View, command: &Command) -> Result<Option<CommandReply>, StateError> {
    let Command::Mutate { session, request, volume, .. } = *command else { return Ok(None) };
    let Some(reply) = fetch(view, &keys::reply(session, request))? else { return Ok(None) };
    let window: Option<RequestWindow> = fetch(view, &keys::window(session))?;
    let is_live = |record: SessionRecord| {
        record.volume == volume && (record.state == SessionState::Live || planted(Mutant::StoredReplyToFenced))
    };
    let counts =
        self::session(view, session)?.is_some_and(is_live) && window.is_some_and(|window| request >= window.low_water);
    Ok((counts && !planted(Mutant::CommitEachRetry)).then_some(CommandReply::Namespace(reply)))
}

/// # Errors
/// When the state cannot be read.
pub fn tokens(view: &dyn View) -> Result<Vec<TokenSummary>, StateError> {
    let summary = |(key, bytes): (Key, Value)| {
        let token: TokenRecord = crate::codec::decode(&key, &bytes)?;
        let hash = key.get(1..).and_then(|hash| TokenHash::try_from(hash).ok()).unwrap_or_default();
        Ok(TokenSummary {
            id: token.id,
            role: token.role,
            name: token.name,
            expires_at_seconds: token.expires_at_seconds,
            used: token.used,
            rights: fetch(view, &keys::token_rights(&hash))?.unwrap_or_default(),
        })
    };
    let tokens = view.scan(keys::TOKENS, &keys::after_prefix(keys::TOKENS), usize::MAX)?;
    tokens.into_iter().map(summary).collect()
}

/// Keys of clients and administrators, by member.
///
/// # Errors
/// When the state cannot be read.
pub fn identities(view: &dyn View) -> Result<Vec<IdentitySummary>, StateError> {
    let hour: u64 = fetch(view, keys::HOUR)?.unwrap_or(0);
    let mut records: Vec<IdentityRecord> = fetch_all(view, keys::IDENTITIES, usize::MAX)?;
    // Those of nodes are their affair.
    records.retain(|record| !record.member.starts_with("node-"));
    records.sort_unstable_by(|a, b| (&a.member, b.heard_hour, a.key).cmp(&(&b.member, a.heard_hour, b.key)));
    let summary = |record: IdentityRecord| {
        let unheard_hours = hour.saturating_sub(record.heard_hour);
        let succession: Option<Succession> = fetch(view, &keys::succession(record.key))?;
        let replaced = succession.filter(|succession| succession.next.is_some());
        let over_hours = replaced.map_or(unheard_hours, |replaced| hour.saturating_sub(replaced.made_hour));
        let hours_left =
            KEY_LIFE_HOURS.saturating_sub(over_hours).max(REPLACED_KEY_GRACE_HOURS.saturating_sub(unheard_hours));
        Ok(IdentitySummary { member: record.member, key: record.key, rights: record.rights, unheard_hours, hours_left })
    };
    records.into_iter().map(summary).collect()
}

/// How old a key is, in hours of the cluster's life; zero as long as nobody has written it down.
///
/// # Errors
/// When the state cannot be read.
pub fn key_age(view: &dyn View, key: KeyId) -> Result<u64, StateError> {
    let hour: u64 = fetch(view, keys::HOUR)?.unwrap_or(0);
    let succession: Option<Succession> = fetch(view, &keys::succession(key))?;
    Ok(succession.map_or(0, |succession| hour.saturating_sub(succession.made_hour)))
}

/// Whom a key belongs to, if it is known.
///
/// # Errors
/// When the state cannot be read.
pub fn member_of(view: &dyn View, key: KeyId) -> Result<Option<String>, StateError> {
    Ok(fetch::<IdentityRecord>(view, &keys::identity(key))?.map(|identity| identity.member))
}

/// Whom a token is for, if there is such a token.
///
/// # Errors
/// When the state cannot be read.
pub fn token_name(view: &dyn View, token: &TokenHash) -> Result<Option<String>, StateError> {
    Ok(fetch::<TokenRecord>(view, &keys::token(token))?.map(|token| token.name))
}

/// First deletions in progress.
///
/// # Errors
/// When the state cannot be read.
pub fn reclaims(view: &dyn View, limit: usize) -> Result<Vec<ReclaimItem>, StateError> {
    fetch_all(view, keys::RECLAIMS, limit)
}

/// What a session has to be told with a number above `seen`, oldest first, and the highest number of it.
///
/// # Errors
/// When the state cannot be read.
pub fn notices(view: &dyn View, session: SessionId, seen: u64) -> Result<(u64, Vec<Notice>), StateError> {
    let mut records: Vec<NoticeRecord> = fetch_all(view, &keys::notices_of(session), usize::MAX)?;
    records.retain(|record| record.number > seen);
    records.sort_unstable_by_key(|record| record.number);
    records.truncate(MAX_NOTICES_PER_ANSWER);
    let mut notices = Vec::new();
    for record in &records {
        let inode = record.inode;
        if let Some((generation, _)) = record.truncated {
            notices.push(Notice::Truncated { inode, generation });
        }
        if record.granted.is_some() {
            notices.push(Notice::CapGranted { inode });
        }
        if record.recalled.is_some() {
            notices.push(Notice::Recall { inode });
        }
    }
    let mut upto = records.last().map_or(seen, |record| record.number);
    if let Some(hold) = hold::owed_by(view, session)?.filter(|hold| hold.notice > seen) {
        notices.push(Notice::Hold { hold: hold.id });
        // The number must not pass notices that had no room in this answer.
        if records.len() < MAX_NOTICES_PER_ANSWER {
            upto = upto.max(hold.notice);
        }
    }
    Ok((upto, notices))
}

/// Who has a file's size cap, and who waits for it, longest first.
///
/// # Errors
/// When the state cannot be read.
pub fn size_line(
    view: &dyn View,
    volume: VolumeId,
    inode: InodeNumber,
) -> Result<(Option<SessionId>, Vec<SessionId>), StateError> {
    let record: Option<InodeRecord> = fetch(view, &keys::inode(volume, inode))?;
    Ok(record.map(|record| (record.size_cap, record.cap_queue)).unwrap_or_default())
}

/// Every object of a volume that somebody knows of: those of its inodes, those that wait to be deleted, and the layers below both. Reads all inodes.
///
/// # Errors
/// When the state cannot be read.
pub fn known_objects(view: &dyn View, volume: VolumeId) -> Result<BTreeSet<ObjectId>, StateError> {
    let inodes: Vec<InodeRecord> = fetch_all(view, &keys::inodes_of(volume), usize::MAX)?;
    let leaving = reclaims(view, usize::MAX)?.into_iter().filter(|item| item.volume == volume).map(|item| item.object);
    let mut known = BTreeSet::new();
    for object in inodes.into_iter().map(|inode| inode.object).chain(leaving) {
        let mut next = Some(object);
        while let Some(object) = next.filter(|object| known.insert(*object)) {
            next = crate::layers::next_below(view, volume, object)?;
        }
    }
    Ok(known)
}

/// An inode of a volume that is counted as open more or less often than it is: nobody would ever let go of it, or it went too early.
/// Reads all inodes.
///
/// # Errors
/// When the state cannot be read.
pub fn miscounted_inode(view: &dyn View, volume: VolumeId) -> Result<Option<InodeNumber>, StateError> {
    let unnamed: Vec<(VolumeId, InodeNumber)> = fetch_all(view, keys::UNNAMED, usize::MAX)?;
    let prefix = keys::inodes_of(volume);
    for (key, bytes) in view.scan(&prefix, &keys::after_prefix(&prefix), usize::MAX)? {
        let number = InodeNumber(keys::last_u64(&key));
        let inode: InodeRecord = crate::codec::decode(&key, &bytes)?;
        let openers = keys::openers_of(volume, number);
        let openers = view.scan(&openers, &keys::after_prefix(&openers), usize::MAX)?.len();
        let graces = unnamed.iter().filter(|waiting| **waiting == (volume, number)).count();
        if inode.open_sessions as usize != openers + graces {
            return Ok(Some(number));
        }
    }
    Ok(None)
}

/// What is known of the contents of a volume's files and sealed layers, at most `limit` of each; and where the next page
/// begins, `None` when there are no more.
///
/// # Errors
/// When the state cannot be read.
pub fn known_contents(
    view: &dyn View,
    volume: VolumeId,
    after: KnownAfter,
    limit: usize,
) -> Result<(Vec<KnownContents>, Option<KnownAfter>), StateError> {
    // A forced replica deletes what is not in these pages, and the check has yet to give such data a name.
    if recovery::unchecked(view)?.contains(&volume) {
        return Err(StateError::Store(format!("volume {volume} is not checked yet after a recovery")));
    }
    let (mut known, after) = match after {
        KnownAfter::File(after) => match known_files(view, volume, after, limit)? {
            (known, Some(last)) => return Ok((known, Some(KnownAfter::File(last)))),
            (known, None) => (known, ObjectId(0)),
        },
        KnownAfter::Layer(after) => (Vec::new(), after),
    };
    let pairs = view.scan(&keys::layer(volume, after.next()), &keys::after_prefix(&keys::layers_of(volume)), limit)?;
    for (key, bytes) in pairs.iter().filter(|_| !planted(Mutant::ForcedForgetsLayers)) {
        known.extend(crate::codec::decode::<Layer>(key, bytes)?.sealed);
    }
    let last = pairs.last().filter(|_| pairs.len() >= limit);
    Ok((known, last.map(|(key, _)| KnownAfter::Layer(ObjectId(keys::last_u64(key))))))
}

fn known_files(
    view: &dyn View,
    volume: VolumeId,
    after: InodeNumber,
    limit: usize,
) -> Result<(Vec<KnownContents>, Option<InodeNumber>), StateError> {
    let end = keys::after_prefix(&keys::inodes_of(volume));
    let pairs = view.scan(&keys::inode(volume, after.next()), &end, limit)?;
    let last = pairs.last().filter(|_| pairs.len() >= limit).map(|(key, _)| InodeNumber(keys::last_u64(key)));
    let mut known = Vec::new();
    for (key, bytes) in &pairs {
        let inode: InodeRecord = crate::codec::decode(key, bytes)?;
        // The cuts of a snapshot's file are with its layer.
        if inode.kind == FileKind::Regular
            && view.get(&keys::frozen(volume, InodeNumber(keys::last_u64(key))))?.is_none()
        {
            let cuts = fetch(view, &keys::past_cuts(volume, InodeNumber(keys::last_u64(key))))?;
            known.push(KnownContents {
                object: inode.object,
                generation: inode.generation,
                cuts: cuts.unwrap_or_default(),
            });
        }
    }
    Ok((known, last))
}

/// What sessions owe to each other.
fn debts(view: &dyn View) -> Result<Vec<Debt>, StateError> {
    let records: Vec<NoticeRecord> = fetch_all(view, keys::NOTICES, MAX_DEBTS_LISTED)?;
    let mut debts = Vec::new();
    for record in records {
        let mut owe = |kind, number| {
            debts.push(Debt { session: record.session, volume: record.volume, inode: record.inode, kind, number });
        };
        if let Some(number) = record.recalled {
            owe(DebtKind::SizeCap, number);
        }
        if let Some((_, number)) = record.truncated {
            owe(DebtKind::Acknowledgement, number);
        }
    }
    Ok(debts)
}

/// Inodes whose grace after their last name is not over.
fn unnamed(view: &dyn View) -> Result<Unnamed, StateError> {
    let Some(last) = fetch::<u64>(view, keys::LAST_UNNAMED)? else { return Ok(Unnamed::NotCounted) };
    let first = view.scan(keys::UNNAMED, &keys::after_prefix(keys::UNNAMED), 1)?;
    Ok(first.first().map_or(Unnamed::Nobody, |(key, _)| Unnamed::Waiting { first: keys::last_u64(key), last }))
}

/// What people want of disks and nodes, and which replicas are on their way.
///
/// # Errors
/// When the state cannot be read.
pub fn wishes(view: &dyn View) -> Result<Wishes, StateError> {
    crate::wishes::wishes(view)
}

/// What the leader has to know of this view.
///
/// # Errors
/// When the state cannot be read.
pub fn facts(view: &dyn View) -> Result<Facts, StateError> {
    let sessions: Vec<SessionRecord> = fetch_all(view, keys::SESSIONS, usize::MAX)?;
    let fact = |s: SessionRecord| SessionFact {
        session: s.id,
        volume: s.volume,
        ttl: weft_types::SessionKind::of(&s.mount_point).timing().ttl,
        struck_since: match s.state {
            SessionState::Live => None,
            SessionState::Struck { since } => Some(since),
        },
    };
    let size_recoveries: Vec<SizeRecovery> = fetch_all(view, keys::SIZE_RECOVERIES, MAX_RECLAIMS_LISTED)?;
    let unchecked = recovery::unchecked(view)?;
    let mut reclaims = [reclaims(view, MAX_RECLAIMS_LISTED)?, chores::handed_out(view)?].concat();
    reclaims.retain(|item| !unchecked.contains(&item.volume));
    let mut to_forget = Vec::new();
    for volume in chores::volumes_with(view, Chore::Forget)? {
        if !unchecked.contains(&volume) && !chores::to_forget(view, volume, 1)?.is_empty() {
            to_forget.push(volume);
        }
    }
    let keepers = fetch_all::<Keeper>(view, keys::KEEPERS, MAX_KEEPERS_LISTED)?;
    let mut keepers_with_guests = std::collections::BTreeSet::new();
    for session in std::collections::BTreeSet::from_iter(keepers.iter().map(|keeper| keeper.session)) {
        keepers_with_guests.extend(crate::guests::runs_guests(view, session)?.then_some(session));
    }
    Ok(Facts {
        map: cluster_map(view, None)?,
        sessions: sessions.into_iter().map(fact).collect(),
        reclaims,
        awaiting_nodes: recovery::awaited_nodes(view)?.into_keys().collect(),
        layers: LayerFacts {
            holds: fetch_all::<Hold>(view, keys::HOLDS, usize::MAX)?
                .iter()
                .map(|hold| (hold.volume, hold.id))
                .collect(),
            to_forget,
            to_prune_again: chores::volumes_with(view, Chore::PruneLater)?,
        },
        size_recoveries,
        debts: debts(view)?,
        unnamed: unnamed(view)?,
        keepers,
        keepers_with_guests,
        wishes: wishes(view)?,
        quarantines: crate::quarantine::quarantines(view)?,
        outages: crate::quarantine::outages(view)?,
        is_quarantine_on: crate::quarantine::is_on(view)?,
        trashes: crate::namespace::trash::facts(view)?,
        counting_quotas: crate::quota::all(view)?.iter().filter(|(_, q)| q.is_counting).map(|(id, _)| *id).collect(),
        features: feature_level(view)?,
    })
}
