//! Read repair (design 6): a block that does not verify here is taken from another member.
//!
//! Owns: the repairs that are under way. Guarantees: the block comes from a member that is up to date and stands at least where
//! readers of this one stand, or else from one that is being resynced; it has the own hash where that is intact. It is put back under the block's lock:
//! until the lock is there the block may be written, and what was read of it is no longer what it has to be, so it is read again
//! under it. Must not know: how a read or a merge goes on afterwards.

use super::log::{LockId, Log};
use super::members::Members;
use super::requests::Edge;
use super::store_reads::{ReadPurpose, StoreReads};
use crate::actions::{Action, Report};
use crate::core::Context;
use crate::events::{BadBlock, ReadOutcome};
use crate::mutants::{Mutant, planted};
use crate::scope::Scope;
use crate::tuning::REPAIR_TIMEOUT;
use crate::withdrawal::unreadable;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use weft_proto::replication::Message;
use weft_types::error::NotServing;
use weft_types::{BLOCK_SIZE, BlockHash, BlockRange, BootTime, ChunkId, DataError, DiskId, LogPosition, block_hash};

/// What goes on when the block is good again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Then {
    Read(u64),
    Merge {
        merge: u64,
        edge: Edge,
    },
    /// The same of a block in a layer below, which the merge has not locked.
    MergeBelow {
        merge: u64,
        edge: Edge,
    },
    Nothing,
}

/// When the block was read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Seen {
    BeforeTheLock,
    /// It is being read again.
    Looking,
    UnderTheLock,
}

struct Repair {
    chunk: ChunkId,
    bad: BadBlock,
    then: Then,
    /// Not held when a merge holds the block already.
    lock: Option<LockId>,
    seen: Seen,
    asked: Option<(DiskId, BootTime)>,
    tried: BTreeSet<DiskId>,
    /// Those who have answered that they have no good copy.
    lacking: BTreeSet<DiskId>,
}

impl Repair {
    /// Whether a member in sync may still have the block: it was slow, is away, or has yet to be levelled.
    fn has_hope(&self, cx: &Context<'_>) -> bool {
        let Some(map) = cx.core.map.as_ref().filter(|_| !planted(Mutant::SilenceIsLoss)) else { return false };
        let mut unheard = map.record.members.iter().filter(|member| !self.lacking.contains(&member.disk));
        let own = cx.core.config.disk;
        if planted(Mutant::BehindIsLoss) {
            return unheard.any(|member| map.can_stand_in(member, own));
        }
        unheard.any(|member| member.disk != own && member.is_in_sync())
    }
}

/// A repair is over: the block is good again, or nobody can give it.
pub(crate) struct Ended {
    pub then: Then,
    pub result: Result<(), DataError>,
}

/// What repairs need of the other parts.
pub(crate) struct Needs<'a> {
    pub log: &'a mut Log,
    pub members: &'a Members,
    pub store_reads: &'a mut StoreReads,
}

#[derive(Default)]
pub(crate) struct Repairs {
    repairs: BTreeMap<u64, Repair>,
}

impl Repairs {
    pub fn begin(
        &mut self,
        cx: &mut Context<'_>,
        needs: &mut Needs<'_>,
        chunk: ChunkId,
        bad: BadBlock,
        then: Then,
    ) -> Option<Ended> {
        let id = needs.store_reads.new_id();
        // A merge has held its lock since before it read.
        let locked = matches!(then, Then::Merge { .. }) || planted(Mutant::RepairAsSeen);
        let seen = if locked { Seen::UnderTheLock } else { Seen::BeforeTheLock };
        let (tried, lacking) = (BTreeSet::new(), BTreeSet::new());
        let repair = Repair { chunk, bad, then, lock: None, seen, asked: None, tried, lacking };
        self.repairs.insert(id, repair);
        self.go_on(cx, needs, id)
    }

    /// Asks the next member that is up to date, once nothing is under way for the block.
    pub fn go_on(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>, id: u64) -> Option<Ended> {
        let repair = self.repairs.get_mut(&id)?;
        let range = BlockRange::new(repair.bad.block, 1);
        let scope = Scope::Blocks(repair.chunk, range);
        if repair.lock.is_none() && !matches!(repair.then, Then::Merge { .. }) {
            if needs.log.is_locked(scope) {
                return None;
            }
            repair.lock = Some(needs.log.lock(scope));
        }
        let at_least = needs.log.readable;
        if needs.log.window.last_conflict(scope, at_least).is_some() {
            return None;
        }
        match repair.seen {
            Seen::UnderTheLock => {}
            Seen::Looking => return None,
            Seen::BeforeTheLock => {
                repair.seen = Seen::Looking;
                needs.store_reads.read_blocks(cx, needs.log, ReadPurpose::Repair(id), repair.chunk, range);
                return None;
            }
        }
        let untried = || needs.members.peers.iter().filter(|p| p.is_joined() && !repair.tried.contains(&p.disk));
        let current =
            untried().find(|p| planted(Mutant::RepairFromAnybody) || (p.is_up_to_date() && p.acked >= at_least));
        // The own hash proves the bytes, however stale the rest of that replica is.
        let is_provable = repair.bad.expected.is_some() && !planted(Mutant::RepairOnlyFromInSync);
        let syncing = || untried().find(|p| is_provable && !p.is_in_sync()).map(|p| (p, LogPosition::ZERO));
        let Some((peer, at_least)) = current.map(|p| (p, at_least)).or_else(syncing) else {
            let (chunk, block) = (repair.chunk, repair.bad.block);
            let ask_again = DataError::NotServing { reason: NotServing::Overloaded };
            let error = if repair.has_hope(cx) { ask_again } else { unreadable(cx) };
            if error == DataError::Corrupt {
                cx.report(Report::Unrepairable { chunk, block });
            }
            return self.end(needs, id, Err(error));
        };
        repair.tried.insert(peer.disk);
        repair.asked = Some((peer.disk, cx.clock.now));
        let message = Message::FetchBlocks { epoch: needs.log.epoch, repair: id, chunk: repair.chunk, range, at_least };
        cx.send(peer.disk, peer.incarnation, message);
        None
    }

    /// What lies there under the lock.
    pub fn on_read(
        &mut self,
        cx: &mut Context<'_>,
        needs: &mut Needs<'_>,
        id: u64,
        outcome: ReadOutcome,
    ) -> Option<Ended> {
        let repair = self.repairs.get_mut(&id).filter(|repair| repair.seen == Seen::Looking)?;
        match outcome {
            ReadOutcome::Done { bad, .. } => match bad.into_iter().next() {
                // Its hash may have been lost since the first read. Only an up-to-date replica is asked then.
                Some(bad) => {
                    (repair.bad, repair.seen) = (bad, Seen::UnderTheLock);
                    self.go_on(cx, needs, id)
                }
                // It was written meanwhile.
                None => self.end(needs, id, Ok(())),
            },
            ReadOutcome::Failed => self.end(needs, id, Err(DataError::DiskFailed)),
        }
    }

    /// A member has answered.
    pub fn on_blocks(
        &mut self,
        cx: &mut Context<'_>,
        needs: &mut Needs<'_>,
        from: DiskId,
        id: u64,
        (hashes, bytes): (&[BlockHash], &Bytes),
    ) -> Option<Ended> {
        let repair = self.repairs.get_mut(&id)?;
        if repair.asked.is_none_or(|(disk, _)| disk != from) {
            return None;
        }
        let (chunk, block) = (repair.chunk, repair.bad.block);
        let good = bytes.len() == BLOCK_SIZE && hashes.len() == 1 && {
            let hash = block_hash(cx.core.config.pg.volume, chunk, block, bytes);
            let expected = repair.bad.expected.filter(|_| !planted(Mutant::RepairUnchecked));
            hash == hashes[0] && expected.is_none_or(|expected| expected == hash)
        };
        if !good {
            repair.lacking.insert(from);
            return self.go_on(cx, needs, id);
        }
        cx.act(Action::RepairBlock { chunk, block, hash: hashes[0], bytes: bytes.clone() });
        cx.report(Report::Repaired { chunk, block, from });
        self.end(needs, id, Ok(()))
    }

    fn end(&mut self, needs: &mut Needs<'_>, id: u64, result: Result<(), DataError>) -> Option<Ended> {
        let repair = self.repairs.remove(&id)?;
        if let Some(lock) = repair.lock {
            needs.log.unlock(Scope::Blocks(repair.chunk, BlockRange::new(repair.bad.block, 1)), lock);
        }
        Some(Ended { then: repair.then, result })
    }

    /// Those that wait for a lock, for the store, or for a member that does not answer: they have to go on.
    pub fn stale(&self, now: BootTime) -> Vec<u64> {
        let stale = |repair: &Repair| repair.asked.is_none_or(|(_, at)| now.since(at) >= REPAIR_TIMEOUT);
        self.repairs.iter().filter(|(_, repair)| stale(repair)).map(|(id, _)| *id).collect()
    }

    pub fn forget(&mut self) {
        self.repairs.clear();
    }
}
