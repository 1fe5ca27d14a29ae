//! What a machine asks of the stored hashes: which blocks of a chunk are present, with which hashes, and how far an object reaches.
//!
//! Guarantees: the store is asked at once; a page of hashes that is not in memory is read by another thread, and the machine hears later then.
//! Must not know: who wants to know.

use super::Machines;
use crate::data::group_key::GroupKey;
use crate::data::host::Host;
use crate::data::jobs::{Completion, Found};
use std::time::Duration;
use weft_replication::{Event, ReadOutcome, ReadTicket};
use weft_store::{StoreError, TableJob};
use weft_types::{BLOCK_SIZE, BlockIndex, ChunkId, Lineage, ObjectId};

/// A `stat` has given up by then, and the recovery of a size needs only the end.
const COUNT_PATIENCE: Duration = Duration::from_secs(1);

impl<H: Host> Machines<'_, H> {
    pub(super) fn read_presence(
        &mut self,
        key: GroupKey,
        ticket: ReadTicket,
        chunk: ChunkId,
    ) -> Result<(), StoreError> {
        let store = self.disks.store(key)?;
        if store.chunk_info(key.pg, chunk).is_none() {
            return self.tell(key, false, move || Ok(Event::PresenceRead { ticket, runs: Vec::new() }));
        }
        let job = store.prepare_presence(key.pg, chunk)?;
        self.tell(key, job.may_wait(), move || Ok(Event::PresenceRead { ticket, runs: runs(job.run()?.into_iter()) }))
    }

    pub(super) fn read_table(
        &mut self,
        key: GroupKey,
        ticket: ReadTicket,
        chunk: ChunkId,
        lineage: &Lineage,
    ) -> Result<(), StoreError> {
        let job = TableJob::prepare(self.disks.store(key)?, key.pg, chunk, lineage)?;
        self.tell(key, job.may_wait(), move || {
            Ok(Event::BlocksRead {
                ticket,
                outcome: ReadOutcome::Done { bytes: job.run().encode().into(), bad: Vec::new() },
            })
        })
    }

    pub(super) fn read_object(
        &mut self,
        key: GroupKey,
        ticket: ReadTicket,
        object: ObjectId,
        lineage: &Lineage,
    ) -> Result<(), StoreError> {
        let chunk_bytes = self.groups.groups.get(&key).map_or(0, |group| u64::from(group.chunk_size.bytes()));
        let store = self.disks.store(key)?;
        let end_of = |object| {
            let end = store.object_end(key.pg, object);
            end.map_or(0, |end| u64::from(end.chunk.0) * chunk_bytes + u64::from(end.end_bytes))
        };
        let ends_below = lineage.0.iter().map(|below| below.reach.of(end_of(object.in_layer(below.layer))));
        let end_bytes = ends_below.fold(end_of(object), u64::max);
        let generation = store.object_generation(key.pg, object);
        let below = lineage.0.iter().map(|below| object.in_layer(below.layer));
        let job = store.prepare_count(key.pg, std::iter::once(object).chain(below))?;
        let has_time = self.disks.of_group(key)?.readers.is_before(self.host.now() + COUNT_PATIENCE);
        self.tell(key, job.may_wait(), move || {
            Ok(Event::ObjectRead {
                ticket,
                generation,
                end_bytes,
                allocated_bytes: job.run_while(has_time)? * BLOCK_SIZE as u64,
            })
        })
    }

    fn tell(
        &mut self,
        key: GroupKey,
        may_wait: bool,
        find: impl FnOnce() -> Result<Event, StoreError> + Send + 'static,
    ) -> Result<(), StoreError> {
        if may_wait {
            self.disks.run_on_a_reader(
                key.disk,
                Box::new(move || Completion::Found(Box::new(Found { key, answer: find() }))),
            );
        } else {
            self.groups.news.push_back((key, find()?));
        }
        Ok(())
    }

    /// From the other thread.
    pub(crate) fn found(&mut self, Found { key, answer }: Found) {
        match answer {
            Ok(event) => self.groups.news.push_back((key, event)),
            Err(error) => self.give_up(key, &error),
        }
    }
}

fn runs(present: impl Iterator<Item = bool>) -> Vec<(BlockIndex, u16)> {
    let mut runs: Vec<(BlockIndex, u16)> = Vec::new();
    let mut in_run = false;
    for (block, present) in present.enumerate() {
        match runs.last_mut() {
            Some((_, count)) if present && in_run => *count += 1,
            // A chunk has at most 2^15 blocks.
            _ if present => runs.push((BlockIndex(block as u16), 1)),
            _ => {}
        }
        in_run = present;
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn present_blocks_are_told_as_runs() {
        let of = |text: &str| runs(text.chars().map(|c| c == '#'));
        assert_eq!(of(""), []);
        assert_eq!(of("..."), []);
        assert_eq!(of("##.#"), [(BlockIndex(0), 2), (BlockIndex(3), 1)]);
        assert_eq!(of(".#.##"), [(BlockIndex(1), 1), (BlockIndex(3), 2)]);
    }
}
