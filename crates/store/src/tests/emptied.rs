//! Chunks in which nothing is any more: their slots go, and what their entries told is known without them.

use super::model::{block_bytes, chunk, entry, expected, fresh, pg, write};
use crate::fault::{PowerLoss, SimDisk};
use crate::mutants::plant;
use crate::{Disk, Mutant, Store, StoreConfig};
use weft_types::{BlockIndex, BlockRange, ChunkId, Effect, Entry, LogPosition, ObjectId, TruncateGeneration};

const FIRST: ChunkId = chunk(1, 0);
const SECOND: ChunkId = chunk(1, 1);
const LAST: ChunkId = chunk(1, 2);
const WHOLE: BlockRange = BlockRange::new(BlockIndex(0), super::model::BLOCKS);

struct Rig {
    disk: SimDisk,
    store: Store<SimDisk>,
    config: StoreConfig,
    end: LogPosition,
}

impl Rig {
    /// An object of three chunks, in slots.
    fn new(mutant: Option<Mutant>) -> Self {
        plant(mutant);
        let config = StoreConfig { retained_segments: 0, ..StoreConfig::small() };
        let disk = SimDisk::new(64 << 20);
        let store = fresh(&disk, &config);
        let mut rig = Self { disk, store, config, end: LogPosition::ZERO };
        for (chunk, tag) in [(FIRST, 10), (SECOND, 20), (LAST, 30)] {
            rig.append(write(rig.end, 1, chunk, 0, 2, tag));
        }
        rig.store.checkpoint_now().unwrap();
        rig
    }

    fn append(&mut self, entry: Entry) {
        self.end = entry.header.position;
        self.store.append(pg(0), &[entry]).unwrap();
        self.store.set_committed(pg(0), self.end).unwrap();
    }

    fn discard(&mut self, chunk: ChunkId) {
        let generation = TruncateGeneration(0);
        self.append(entry(self.end, 1, Effect::Discard { chunk, range: WHOLE, generation }, vec![]));
    }

    /// Once to apply what there is, and once more for what that left behind.
    fn checkpoints(&mut self) {
        self.store.checkpoint_now().unwrap();
        self.store.checkpoint_now().unwrap();
    }

    fn reopen(&mut self, loss: PowerLoss) {
        self.disk.power_cycle(loss);
        let (store, report) = Store::open(self.disk.clone(), expected(), self.config.clone()).unwrap();
        assert_eq!(report.damaged_chunks, vec![]);
        self.store = store;
    }

    fn has_slot(&self, chunk: ChunkId) -> bool {
        self.store.locate(pg(0), chunk).is_some()
    }

    fn changed_since(&self, since: LogPosition) -> Vec<ChunkId> {
        self.store.chunks_changed_since(pg(0), since).unwrap().chunks
    }
}

#[test]
fn a_chunk_in_which_nothing_is_any_more_gives_its_room_back() {
    let used = |disk: &SimDisk| {
        disk.sync_all().and_then(|()| disk.usage()).map(|usage| usage.total_bytes - usage.free_bytes).unwrap()
    };
    let emptied = |mutant| {
        let mut rig = Rig::new(mutant);
        let before = (used(&rig.disk), rig.end);
        rig.discard(FIRST);
        rig.checkpoints();
        (rig, before)
    };
    let (mut rig, (used_before, before)) = emptied(None);
    assert!(!rig.has_slot(FIRST) && rig.has_slot(SECOND));
    assert_eq!(used_before - used(&rig.disk), 2 * 4096);
    for _ in 0..2 {
        assert_eq!(rig.store.chunks(pg(0)).unwrap(), vec![SECOND, LAST]);
        let (bytes, bad) = rig.store.read_now(pg(0), FIRST, WHOLE).unwrap();
        assert!(bad.is_empty() && bytes.iter().all(|byte| *byte == 0));
        // Whoever has been away since before hears of it, and of nothing else.
        assert_eq!(rig.changed_since(before), vec![FIRST]);
        assert_eq!(rig.store.chunks_changed_since(pg(0), before).unwrap().removed, vec![]);
        assert_eq!(rig.changed_since(rig.end), vec![]);
        rig.reopen(PowerLoss::LoseAll);
    }
    // It comes back as any other.
    rig.append(write(rig.end, 1, FIRST, 1, 1, 40));
    rig.checkpoints();
    rig.reopen(PowerLoss::LoseAll);
    let (bytes, bad) = rig.store.read_now(pg(0), FIRST, BlockRange::new(BlockIndex(1), 1)).unwrap();
    assert!(bad.is_empty() && bytes == block_bytes(41));
    assert!(emptied(Some(Mutant::KeepEmptyChunks)).0.has_slot(FIRST));
}

/// Where its writes ended may be known to nobody else yet, and under which generation they did.
#[test]
fn one_chunk_of_an_object_stays_and_tells_its_end_and_its_generation() {
    let mut rig = Rig::new(None);
    let generation = TruncateGeneration(3);
    let (object, keep_blocks) = (ObjectId(1), 1000);
    rig.append(entry(rig.end, 1, Effect::Truncate { object, keep_blocks, size_bytes: 1 << 40, generation }, vec![]));
    let told = |rig: &Rig| (rig.store.object_end(pg(0), object), rig.store.object_generation(pg(0), object));
    let before = told(&rig);
    assert!(before.0.is_some_and(|end| end.chunk == LAST.index) && before.1 == Some(generation));
    for chunk in [LAST, FIRST, SECOND] {
        rig.discard(chunk);
        rig.checkpoints();
        assert_eq!(told(&rig), before);
        rig.reopen(PowerLoss::LoseAll);
        assert_eq!(told(&rig), before);
    }
    assert_eq!(rig.store.chunks(pg(0)).unwrap(), vec![LAST]);
    assert!(!rig.has_slot(FIRST) && !rig.has_slot(SECOND) && rig.has_slot(LAST));
    rig.append(entry(rig.end, 1, Effect::DeleteObject { object }, vec![]));
    rig.checkpoints();
    assert!(!rig.has_slot(LAST));
}

/// The power goes while the chunk is removed. Either it is there, or it is known that its chunk changed.
#[test]
fn a_crash_at_any_point_forgets_neither_the_change_nor_the_slot() {
    let interrupted = |point, loss| {
        let mut rig = Rig::new(None);
        let before = rig.end;
        rig.discard(FIRST);
        rig.store.checkpoint_now().unwrap();
        rig.disk.power_off_after(point);
        let done = rig.store.checkpoint_now().is_ok();
        rig.reopen(loss);
        let known = rig.changed_since(before) == vec![FIRST];
        rig.checkpoints();
        assert!(!rig.has_slot(FIRST));
        (done, known && rig.changed_since(before) == vec![FIRST])
    };
    for loss in [PowerLoss::KeepAll, PowerLoss::LoseAll] {
        let points = (1..).take_while(|point| !interrupted(*point, loss).0).collect::<Vec<_>>();
        assert!(points.len() > 5, "{points:?}");
        assert!(points.iter().all(|point| interrupted(*point, loss).1));
    }
}

/// A checkpoint is removing the chunk.
#[test]
fn a_chunk_that_is_written_to_while_its_empty_slot_goes_is_made_anew() {
    let mut rig = Rig::new(None);
    rig.discard(FIRST);
    rig.store.checkpoint_now().unwrap();
    let job = rig.store.begin_checkpoint().unwrap().unwrap();
    rig.append(write(rig.end, 1, FIRST, 3, 1, 50));
    rig.store.finish_checkpoint(job.run()).unwrap();
    let read = |rig: &Rig, block| rig.store.read_now(pg(0), FIRST, BlockRange::new(BlockIndex(block), 1)).unwrap();
    for _ in 0..2 {
        assert_eq!((read(&rig, 0), read(&rig, 3)), ((vec![0; 4096].into(), vec![]), (block_bytes(53).into(), vec![])));
        rig.checkpoints();
        rig.reopen(PowerLoss::LoseAll);
    }
    assert_eq!(rig.store.chunks(pg(0)).unwrap(), vec![FIRST, SECOND, LAST]);
}
