//! What a resync is told by a replica whose process was killed with entries in its backlog: every change in the log that is left, and
//! no other. The simulator's oracle of forgotten changes rests on this.

use super::model::{BLOCKS, block_bytes, chunk, entry, fresh, pg, reopen, write};
use crate::fault::{PowerLoss, SimDisk, first_change};
use crate::{Coverage, Store, StoreConfig};
use weft_types::{BlockIndex, BlockRange, ChunkId, Effect, Entry, LogPosition, PresentBlocks, TruncateGeneration};

const EMPTIED: ChunkId = chunk(1, 0);
const IN_FILE: ChunkId = chunk(1, 1);
const IN_JOURNAL: ChunkId = chunk(2, 1);
const NEW: ChunkId = chunk(2, 0);
const GENERATION: TruncateGeneration = TruncateGeneration(0);

struct Replica {
    disk: SimDisk,
    store: Store<SimDisk>,
    /// Where the log of a replica ends that has missed the discard of `EMPTIED` and the write to `IN_JOURNAL`.
    behind: LogPosition,
}

fn config() -> StoreConfig {
    StoreConfig { backlog_bytes: 1 << 20, ..StoreConfig::small() }
}

impl Replica {
    /// A checkpoint has just removed `EMPTIED`. The store defers, and its disk takes no further write.
    fn after_a_removal() -> Self {
        let disk = SimDisk::new(64 << 20);
        let store = fresh(&disk, &config());
        let mut replica = Self { disk, store, behind: LogPosition::ZERO };
        replica.commit(&write(replica.end(), 1, EMPTIED, 0, 1, 10));
        replica.commit(&write(replica.end(), 1, IN_FILE, 0, 1, 20));
        replica.behind = replica.end();
        let range = BlockRange::new(BlockIndex(0), BLOCKS);
        replica.commit(&replica.next(Effect::Discard { chunk: EMPTIED, range, generation: GENERATION }));
        replica.store.checkpoint_now().unwrap();
        replica.append(&write(replica.end(), 1, IN_JOURNAL, 0, 1, 30));
        replica.store.defer_writes(true).unwrap();
        let job = replica.store.begin_checkpoint().unwrap().unwrap();
        replica.store.finish_checkpoint(job.run()).unwrap();
        assert!(replica.store.locate(pg(0), EMPTIED).is_none());
        replica.disk.power_off_after(1);
        replica
    }

    fn end(&self) -> LogPosition {
        self.store.log_end(pg(0)).unwrap()
    }

    fn next(&self, effect: Effect) -> Entry {
        entry(self.end(), 1, effect, vec![])
    }

    fn append(&mut self, entry: &Entry) {
        self.store.append(pg(0), &[entry]).unwrap();
    }

    fn commit(&mut self, entry: &Entry) {
        self.append(entry);
        self.store.set_committed(pg(0), entry.header.position).unwrap();
    }

    /// The process dies as it begins to write its backlog. The machine goes on.
    fn killed(self) -> Self {
        let Self { disk, store, behind } = self;
        store.begin_write().unwrap().run();
        assert!(disk.is_off());
        drop(store);
        disk.power_cycle(PowerLoss::KeepAll);
        Self { store: reopen(&disk, &config()), disk, behind }
    }

    fn changed_since(&self, since: LogPosition) -> Vec<ChunkId> {
        let changes = self.store.chunks_changed_since(pg(0), since).unwrap();
        assert_eq!((changes.coverage, changes.removed), (Coverage::Complete, vec![]));
        changes.chunks
    }

    fn may_forget(&self, chunk: ChunkId) -> bool {
        self.store.is_unwritten(pg(0), first_change(&self.store, pg(0), chunk).unwrap())
    }
}

#[test]
fn a_kill_after_a_removal_forgets_a_chunk_only_together_with_the_unwritten_entry_that_made_it() {
    let mut replica = Replica::after_a_removal();
    let written = replica.end();
    let range = BlockRange::new(BlockIndex(14), 2);
    let fill =
        Effect::Fill { chunk: NEW, range, absent_blocks: 2, generation: GENERATION, present: PresentBlocks::Zero };
    let fill = replica.next(fill);
    replica.append(&fill);
    assert_eq!(replica.changed_since(replica.behind), [EMPTIED, NEW, IN_JOURNAL]);
    assert!(replica.may_forget(NEW));
    // A node acknowledges nothing behind the written mark.
    assert!(replica.store.written_mark() < replica.store.staged_mark());

    let mut replica = replica.killed();
    // Log and contents agree: neither has the fill, and both have the removal.
    assert_eq!(replica.end(), written);
    assert_eq!(replica.store.chunks(pg(0)).unwrap(), [IN_FILE, IN_JOURNAL]);
    assert_eq!(replica.changed_since(replica.behind), [EMPTIED, IN_JOURNAL]);

    // The fill lies behind the end that it tells its primary, so it is sent again.
    replica.commit(&fill);
    replica.store.checkpoint_now().unwrap();
    assert_eq!(replica.changed_since(written), [NEW]);
    assert_eq!(replica.changed_since(replica.behind), [EMPTIED, NEW, IN_JOURNAL]);
}

#[test]
fn an_unwritten_removal_or_rewrite_takes_no_earlier_change_of_its_chunk_with_it() {
    let mut replica = Replica::after_a_removal();
    let written = replica.end();
    replica.append(&write(replica.end(), 1, EMPTIED, 0, 1, 40));
    replica.append(&replica.next(Effect::DeleteChunk { chunk: IN_FILE }));
    replica.append(&write(replica.end(), 1, IN_JOURNAL, 0, 1, 50));
    assert_eq!([EMPTIED, IN_FILE, IN_JOURNAL].map(|chunk| replica.may_forget(chunk)), [false; 3]);

    let replica = replica.killed();
    assert_eq!(replica.end(), written);
    assert_eq!(replica.changed_since(LogPosition::ZERO), [EMPTIED, IN_FILE, IN_JOURNAL]);
    assert_eq!(replica.changed_since(replica.behind), [EMPTIED, IN_JOURNAL]);
    let first_block = |chunk| replica.store.read_now(pg(0), chunk, BlockRange::new(BlockIndex(0), 1)).unwrap();
    assert_eq!(first_block(EMPTIED), (vec![0; 4096].into(), vec![]));
    assert_eq!(first_block(IN_FILE), (block_bytes(20).into(), vec![]));
    assert_eq!(first_block(IN_JOURNAL), (block_bytes(30).into(), vec![]));
}
