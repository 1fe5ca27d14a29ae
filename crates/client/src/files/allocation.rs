//! Allocated bytes of files, for `st_blocks`: asked of the placement groups, remembered while they cannot have changed
//! much.
//!
//! Guarantees: a count of 0 is never remembered or guessed, because `tar -S` does not read such a file; any other count is at most a second old
//! while a file is being written, and exact after this session's flush; bounded memory. Must not know: which files are open.

use super::requests::{allocated_in_groups, layered_record};
use crate::core::Placement;
use crate::mutants::{Mutant, planted};
use crate::session::{Session, within};
use futures_util::future::{join, join_all};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use weft_proto::namespace::FileRecord;
use weft_types::limits::MAX_CLIENT_REMEMBERED_ALLOCATIONS;
use weft_types::{Attributes, BLOCK_SIZE, BootTime, ChunkSize, FileKind, InodeNumber, Lineage, ObjectId, Timestamp};

/// A remembered value serves this long whatever happened to the file.
const SERVES_FOR: Duration = Duration::from_secs(1);
/// stat must not hang on a placement group that is failing over: after this an estimate is shown.
const PATIENCE: Duration = Duration::from_millis(500);

/// Listed files that are asked for together with the one that a program wants.
const ASKED_AHEAD: usize = 64;
/// Listed files that are remembered for that.
const MAX_LISTED: usize = 2048;

/// What a file of this size takes if it has no holes.
fn most_bytes(attributes: &Attributes) -> u64 {
    attributes.size_bytes.next_multiple_of(BLOCK_SIZE as u64)
}

/// For attributes whose allocation was counted when the file had `counted_size_bytes`: whatever lies beyond that size may be data.
pub fn round_up(attributes: &mut Attributes, counted_size_bytes: u64) {
    if attributes.kind == FileKind::Regular && !planted(Mutant::UncountedIsEmpty) {
        let uncounted_bytes = attributes.size_bytes.saturating_sub(counted_size_bytes);
        attributes.allocated_bytes += uncounted_bytes.next_multiple_of(BLOCK_SIZE as u64);
    }
}

#[derive(Default)]
pub struct Allocations(RefCell<Remembered>);

#[derive(Default)]
struct Remembered {
    /// An inode stays here, without a count if need be, as long as it is in `order`.
    known: BTreeMap<InodeNumber, Option<Known>>,
    order: VecDeque<InodeNumber>,
    /// Files of one chunk that were listed lately.
    listed: VecDeque<FileRecord>,
}

#[derive(Clone, Copy)]
struct Known {
    object: ObjectId,
    modified: Timestamp,
    asked_at: BootTime,
    bytes: u64,
}

impl Known {
    /// Every change of the contents moves the modification time within a second (size and time are committed then).
    fn describes(&self, record: &FileRecord) -> bool {
        (self.object, self.modified) == (record.object, record.attributes.modified)
    }
}

impl Allocations {
    /// A flush or a discard of this client: what is remembered is not shown any more.
    pub fn changed(&self, inode: InodeNumber) {
        if let Some(known) = self.0.borrow_mut().known.get_mut(&inode) {
            *known = None;
        }
    }

    /// Forgets a count from before the file's last modification, however recent the count is.
    pub fn forget_outdated(&self, record: &FileRecord) {
        if let Some(known) = self.0.borrow_mut().known.get_mut(&record.attributes.inode) {
            known.take_if(|known| !known.describes(record));
        }
    }

    pub fn listed<'r>(&self, records: impl Iterator<Item = &'r FileRecord>, chunk_size: ChunkSize) {
        let listed = &mut self.0.borrow_mut().listed;
        let is_small = |record: &&FileRecord| {
            record.attributes.kind == FileKind::Regular
                && (1..=u64::from(chunk_size.bytes())).contains(&record.attributes.size_bytes)
        };
        listed.extend(records.filter(is_small).cloned());
        listed.drain(..listed.len().saturating_sub(MAX_LISTED));
    }

    /// Bytes of present blocks, over one replica.
    pub async fn of(&self, session: &impl Session, record: &FileRecord) -> u64 {
        self.told(session, record).await.unwrap_or_else(|| self.guess(record))
    }

    /// What is shown while the groups do not answer: the last count of an unmodified file, or else the most that the file can take.
    pub fn guess(&self, record: &FileRecord) -> u64 {
        let old = self.0.borrow().last(record).filter(|known| known.describes(record));
        old.map_or_else(|| most_bytes(&record.attributes), |known| known.bytes)
    }

    /// As [`Self::of`], but `None` when the groups did not answer in time.
    pub async fn told(&self, session: &impl Session, record: &FileRecord) -> Option<u64> {
        if record.attributes.size_bytes == 0 {
            return Some(0);
        }
        let now = session.now();
        if let Some(bytes) = self.0.borrow().fresh(record, now) {
            return Some(bytes);
        }
        let following = self.0.borrow_mut().listed_after(record.attributes.inode, now);
        let ahead = join_all(following.iter().map(|next| self.ask(session, next, now)));
        join(self.ask(session, record, now), ahead).await.0
    }

    async fn ask(&self, session: &impl Session, record: &FileRecord, now: BootTime) -> Option<u64> {
        let size = record.attributes.size_bytes;
        let volume = session.volume();
        let chunks = size.div_ceil(u64::from(volume.chunk_size.bytes()));
        let groups = Placement::of(volume).groups_of_object(record.object, chunks);
        let allocated = async {
            let lineage = if record.object.is_upper() {
                layered_record(session, record.attributes.inode).await?.1
            } else {
                Lineage::NONE
            };
            allocated_in_groups(session, record.object, &lineage, groups).await
        };
        let mut bytes = within(session, PATIENCE, allocated).await?.ok()?;
        if record.object.is_upper() {
            // A block counts in each layer that has it. To tell which of them show, every page of hashes would have to be read.
            bytes = bytes.min(most_bytes(&record.attributes));
        }
        self.0.borrow_mut().remember(record, now, bytes);
        Some(bytes)
    }
}

impl Remembered {
    fn listed_after(&mut self, inode: InodeNumber, now: BootTime) -> Vec<FileRecord> {
        let Some(at) = self.listed.iter().rposition(|record| record.attributes.inode == inode) else {
            return Vec::new();
        };
        let end = self.listed.len().min(at + ASKED_AHEAD);
        let mut following: Vec<FileRecord> = self.listed.drain(at..end).skip(1).collect();
        following.retain(|record| self.fresh(record, now).is_none());
        following
    }

    fn last(&self, record: &FileRecord) -> Option<Known> {
        self.known.get(&record.attributes.inode)?.filter(|known| known.object == record.object)
    }

    fn fresh(&self, record: &FileRecord, now: BootTime) -> Option<u64> {
        let known = self.last(record)?;
        let age = now.since(known.asked_at);
        let unchanged = known.describes(record) && age < SERVES_FOR * 60;
        (age < SERVES_FOR || unchanged).then_some(known.bytes)
    }

    fn remember(&mut self, record: &FileRecord, now: BootTime, bytes: u64) {
        let inode = record.attributes.inode;
        let known = Known { object: record.object, modified: record.attributes.modified, asked_at: now, bytes };
        let known = (bytes > 0 || planted(Mutant::RememberEmpty)).then_some(known);
        if self.known.insert(inode, known).is_none() {
            self.order.push_back(inode);
        }
        while self.known.len() > MAX_CLIENT_REMEMBERED_ALLOCATIONS {
            let Some(oldest) = self.order.pop_front() else { break };
            self.known.remove(&oldest);
        }
    }
}
