//! Random histories of layered files on three disks, salvaged from random subsets of them after random damage.

use crate::{End, Flaw, Output, SavedFile, Volume};
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use weft_meta::MemoryView;
use weft_store::fault::{PowerLoss, Random, SimDisk};
use weft_store::mutants::{Mutant, plant};
use weft_store::salvage::{Hints, SalvagedDisk};
use weft_store::{Completeness, Disk, Expected, Identity, ReplicaState, Store, StoreConfig};
use weft_types::checksum::block_hashes;
use weft_types::map::{AckMode, ClusterMap, Member, MemberState, PgRecord, VolumeRecord, VolumeState, pg_of_chunk};
use weft_types::{
    BLOCK_SIZE, Below, BlockIndex, BlockRange, ChunkId, ChunkIndex, ChunkSize, ClusterId, DiskId, Effect, Entry,
    EntryHeader, Epoch, LayerNumber, Lineage, LogPosition, LossGeneration, NodeId, ObjectId, PgId, Reach, Sequence,
    TruncateGeneration, VolumeId,
};

const VOLUME: VolumeId = VolumeId(1);
const GROUPS: u16 = 3;
const CHUNK_BLOCKS: usize = 16;
const FILE_BLOCKS: usize = 6 * CHUNK_BLOCKS;
const DISKS: usize = 3;

fn chunk_size() -> ChunkSize {
    ChunkSize::new((CHUNK_BLOCKS * BLOCK_SIZE) as u32).unwrap()
}

#[derive(Clone)]
struct File {
    saved: SavedFile,
    bytes: Vec<u8>,
    is_frozen: bool,
    generation: TruncateGeneration,
}

struct History {
    random: Random,
    disks: Vec<SimDisk>,
    /// Group `g` is on all disks but `g`. A replica that is out gets no more entries.
    stores: Vec<Store<SimDisk>>,
    is_out: [bool; DISKS],
    files: Vec<File>,
    layers: u32,
}

fn groups_on(disk: usize) -> impl Iterator<Item = PgId> {
    (0..GROUPS).filter(move |index| usize::from(*index) != disk).map(|index| PgId { volume: VOLUME, index })
}

impl History {
    fn new(seed: u64) -> Self {
        let random = Random::new(seed);
        let disks: Vec<_> = (0..DISKS).map(|_| SimDisk::new(1 << 30)).collect();
        let open = |(number, disk): (usize, &SimDisk)| {
            let config = StoreConfig::small();
            let identity = Identity { cluster: ClusterId(1), disk: DiskId(number as u128 + 1), node: NodeId(1) };
            Store::format(disk, identity, &config).unwrap();
            let expected = Expected { cluster: ClusterId(1), disk: None, node: None };
            let mut store = Store::open(disk.clone(), expected, config).unwrap().0;
            store.register_volume(VOLUME, chunk_size()).unwrap();
            for pg in groups_on(number) {
                store.create_pg(pg).unwrap();
                let state =
                    ReplicaState { promised: Epoch(1), completeness: Completeness::Complete, ..Default::default() };
                store.save_replica_state(pg, &state).unwrap();
            }
            store
        };
        let stores = disks.iter().enumerate().map(open).collect();
        let saved = SavedFile {
            path: Vec::new(),
            object: ObjectId(7),
            lineage: Lineage::NONE,
            size_bytes: (FILE_BLOCKS * BLOCK_SIZE) as u64,
            end: End::Known,
            was_truncated: false,
            finding: None,
            certain_bytes: 0,
        };
        let bytes = vec![0; FILE_BLOCKS * BLOCK_SIZE];
        let files = vec![File { saved, bytes, is_frozen: false, generation: TruncateGeneration(0) }];
        Self { random, disks, stores, is_out: [false; DISKS], files, layers: 0 }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random.below(bound as u64) as usize
    }

    fn append(&mut self, pg: PgId, effect: &Effect, data: &[u8]) {
        for disk in (0..DISKS).filter(|disk| *disk != usize::from(pg.index) && !self.is_out[*disk]) {
            let store = &mut self.stores[disk];
            let previous = store.log_end(pg).unwrap();
            let position = LogPosition::new(Epoch(1), Sequence(previous.sequence.0 + 1));
            let header = EntryHeader { position, previous, origin: None, only_for: None, effect: effect.clone() };
            store.append(pg, &[Entry { header, data: data.to_vec().into() }]).unwrap();
            store.set_committed(pg, position).unwrap();
            store.sync_now().unwrap();
            if (store.journal_pressure().fraction() > 0.4 || self.random.chance(8))
                && let Some(job) = store.begin_checkpoint().unwrap()
            {
                store.finish_checkpoint(job.run()).unwrap();
            }
        }
    }

    fn lay_on(&mut self, lower: &File) -> File {
        self.layers += 1;
        let mut upper = File { is_frozen: false, ..lower.clone() };
        upper.saved.lineage = lower.saved.lineage.with_top(lower.saved.object);
        upper.saved.object = lower.saved.object.in_layer(LayerNumber(self.layers));
        upper
    }

    fn step(&mut self) {
        let at = self.below(self.files.len());
        let (mut file, kind) = (self.files[at].clone(), self.below(100));
        let chunk = ChunkId { object: file.saved.object, index: ChunkIndex(self.below(6) as u32) };
        let first = self.below(CHUNK_BLOCKS);
        let range = BlockRange::new(BlockIndex(first as u16), 1 + self.below((CHUNK_BLOCKS - first).min(8)) as u16);
        let start = (chunk.index.0 as usize * CHUNK_BLOCKS + first) * BLOCK_SIZE;
        let (pg, generation) = (pg_of_chunk(VOLUME, GROUPS, chunk), file.generation);
        match kind {
            0..20 if file.is_frozen && self.files.len() < 7 => {
                let clone = self.lay_on(&file);
                self.files.push(clone);
            }
            _ if file.is_frozen => {}
            0..7 if self.files.len() < 7 => {
                self.files.push(File { is_frozen: true, ..file.clone() });
                file = self.lay_on(&file);
            }
            7..11 => {
                // It is extended again at once, so that what was cut off has to read as zeros.
                (file.generation, file.saved.was_truncated) = (generation.next(), true);
                let (object, size_bytes) = (chunk.object, start as u64);
                let keep_blocks = size_bytes / BLOCK_SIZE as u64;
                let effect = Effect::Truncate { object, keep_blocks, size_bytes, generation: file.generation };
                (0..GROUPS).for_each(|index| self.append(PgId { volume: VOLUME, index }, &effect, &[]));
                let shorten = |below: &mut Below| below.reach = below.reach.min(Reach::Bytes(size_bytes));
                file.saved.lineage.0.iter_mut().for_each(shorten);
                file.bytes[start..].fill(0);
            }
            11..25 => {
                let effect = match chunk.object.is_upper() {
                    true => Effect::Cover { chunk, range, generation },
                    false => Effect::Discard { chunk, range, generation },
                };
                self.append(pg, &effect, &[]);
                file.bytes[start..][..range.byte_len()].fill(0);
            }
            _ => {
                let data = self.random.next_u64().to_le_bytes().repeat(range.byte_len() / 8);
                let (hashes, end_bytes) = (block_hashes(VOLUME, chunk, range, &data), range.byte_range().end as u32);
                self.append(pg, &Effect::Write { chunk, range, hashes, end_bytes, generation }, &data);
                file.bytes[start..][..data.len()].copy_from_slice(&data);
            }
        }
        self.files[at] = file;
    }

    fn run(seed: u64, loses_a_replica: bool) -> Self {
        let mut history = Self::new(seed);
        for step in 0..90 {
            if loses_a_replica && step == 60 {
                let disk = history.below(DISKS);
                history.is_out[disk] = true;
            }
            history.step();
        }
        // With the last mark lost, damage to the header of the last record leaves no trace of it (docs/RECOVERY.md).
        history.disks.iter().for_each(|disk| disk.power_cycle(PowerLoss::KeepAll));
        history
    }

    fn damage(&mut self, number: usize) {
        let disk = self.disks[number].clone();
        let files = disk.files();
        let parts = ["data/", "chunks/", "hashes", "index", "journal/", "state", "superblock"];
        let part = parts[self.below(parts.len())];
        let (kind, offset) = (self.below(4), self.below(8 * BLOCK_SIZE) as u64);
        for path in files.iter().filter(|path| path.starts_with(part)) {
            match kind {
                0 if part == "state" || self.random.chance(40) => disk.remove(path).unwrap(),
                1 => _ = disk.make_unreadable(path, offset),
                _ => (0..6).for_each(|page| _ = disk.flip(path, offset + page * 5 * BLOCK_SIZE as u64, 0x10)),
            }
        }
    }

    fn map(&self) -> ClusterMap {
        let volume = VolumeRecord {
            id: VOLUME,
            name: "vms".to_owned(),
            replicas: 2,
            min_in_sync: 1,
            chunk_size: chunk_size(),
            ack: AckMode::default(),
            pg_count: GROUPS,
            state: VolumeState::Active,
        };
        let member = |disk: usize| Member {
            disk: DiskId(disk as u128 + 1),
            node: NodeId(1),
            incarnation: Default::default(),
            state: if self.is_out[disk] {
                MemberState::Out
            } else {
                MemberState::InSync { lossy: false, behind: false }
            },
        };
        let record = |index: u16| PgRecord {
            pg: PgId { volume: VOLUME, index },
            epoch: Epoch(1),
            epoch_since: Default::default(),
            primary: None,
            levelled_epoch: Epoch(1),
            set_version: Default::default(),
            members: (0..DISKS).filter(|disk| *disk != usize::from(index)).map(member).collect(),
            loss_generation: Default::default(),
            min_in_sync: 1,
            replicas: 2,
            pending_move: None,
        };
        let empty = weft_meta::read::cluster_map(&MemoryView::new(), None).unwrap();
        ClusterMap { volumes: vec![volume], pgs: (0..GROUPS).map(record).collect(), ..empty }
    }

    fn open(&self, numbers: &[usize]) -> Vec<SalvagedDisk<SimDisk>> {
        let hints = Hints { geometry: StoreConfig::small().geometry, ..Hints::default() };
        let hints = Hints { chunk_sizes: [(VOLUME, chunk_size())].into(), ..hints };
        let writes = || self.disks.iter().map(SimDisk::writes).sum::<u64>();
        let before = writes();
        let disks = numbers.iter().filter_map(|number| SalvagedDisk::open(&self.disks[*number], &hints)).collect();
        assert_eq!(writes(), before, "a salvage has written to a disk");
        disks
    }

    /// The reported bytes of each flaw; or what is wrong and not reported.
    fn salvage(&self, numbers: &[usize]) -> Result<BTreeMap<Flaw, u64>, String> {
        let (disks, map, mut flawed) = (self.open(numbers), self.map(), BTreeMap::new());
        let volume = Volume::all(&disks, Some(&map)).remove(0);
        for File { saved, bytes, .. } in &self.files {
            let (mut copy, ranges) = copy_of(&volume, saved);
            for (range, flaw) in ranges {
                *flawed.entry(flaw).or_default() += range.end - range.start;
                let range = range.start as usize..range.end as usize;
                copy[range.clone()].copy_from_slice(&bytes[range]);
            }
            if let Some(block) = copy.chunks(BLOCK_SIZE).zip(bytes.chunks(BLOCK_SIZE)).position(|(a, b)| a != b) {
                return Err(format!("block {block} of {:?} from disks {numbers:?} is wrong", saved.object));
            }
        }
        Ok(flawed)
    }
}

struct Buffer(Mutex<(Vec<u8>, u64)>);

impl Output for Buffer {
    fn write_at(&self, bytes: &[u8], offset_bytes: u64) -> std::io::Result<()> {
        self.0.lock().unwrap().0[offset_bytes as usize..][..bytes.len()].copy_from_slice(bytes);
        Ok(())
    }

    fn advance(&self, bytes: u64) {
        self.0.lock().unwrap().1 += bytes;
    }
}

/// On this thread alone, which is the one that has the planted bug.
fn copy_of(volume: &Volume<'_, SimDisk>, file: &SavedFile) -> (Vec<u8>, Vec<(std::ops::Range<u64>, Flaw)>) {
    let (output, mut ranges) = (Buffer(Mutex::new((vec![0; file.size_bytes as usize], 0))), Vec::new());
    let mut report = |range, flaw| {
        ranges.push((range, flaw));
        Ok(())
    };
    volume.copy(file, 1, &output, &mut report).unwrap();
    let (bytes, advanced_bytes) = output.0.into_inner().unwrap();
    assert_eq!(advanced_bytes, file.size_bytes);
    (bytes, ranges)
}

fn after_damage(seed: u64) -> Result<BTreeMap<Flaw, u64>, String> {
    let mut history = History::run(seed, seed.is_multiple_of(3));
    for _ in 0..1 + history.below(4) {
        let disk = history.below(DISKS);
        history.damage(disk);
    }
    let subset = 1 + history.below(7);
    history.salvage(&(0..DISKS).filter(|disk| subset >> disk & 1 == 1).collect::<Vec<_>>())
}

/// More of them with `WEFT_SEEDS`.
fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("WEFT_SEEDS").map_or(40, |count| count.parse().unwrap())
}

#[test]
fn every_byte_from_any_set_of_damaged_disks_is_right_or_reported() {
    let mut seen = BTreeMap::new();
    // In the last one, an unreadable sector of the journal begins before the last checkpoint and ends behind it.
    for seed in seeds().chain([313]) {
        seen.extend(after_damage(seed).unwrap_or_else(|wrong| panic!("seed {seed}: {wrong}")));
    }
    assert_eq!(seen.len(), 3, "the seeds cause only {seen:?}");
}

#[test]
fn nothing_is_reported_while_each_group_has_one_good_replica() {
    for seed in seeds().step_by(2) {
        let mut history = History::run(seed, false);
        assert_eq!(history.salvage(&[0, 1]), Ok(BTreeMap::new()), "seed {seed}");
        (0..4).for_each(|_| history.damage(0));
        assert_eq!(history.salvage(&[0, 1, 2]), Ok(BTreeMap::new()), "seed {seed}");
    }
}

/// Disk 0 misses the second half of the history. Each disk then saves a loss generation and a promised epoch.
fn after_a_loss(states: [(u8, u8); DISKS]) -> History {
    let mut history = History::new(2);
    (0..30).for_each(|_| history.step());
    history.is_out[0] = true;
    (0..30).for_each(|_| history.step());
    for (disk, (generation, epoch)) in states.into_iter().enumerate() {
        let (loss_generation, promised) = (LossGeneration(generation.into()), Epoch(epoch.into()));
        let state =
            ReplicaState { promised, loss_generation, completeness: Completeness::Complete, ..Default::default() };
        groups_on(disk).for_each(|pg| _ = history.stores[disk].save_replica_state(pg, &state).unwrap());
        history.stores[disk].sync_now().unwrap();
    }
    history.disks.iter().for_each(|disk| disk.power_cycle(PowerLoss::KeepAll));
    history
}

#[test]
fn a_replica_that_was_never_primary_since_a_power_loss_is_current_unless_the_group_went_on_without_it() {
    let history = after_a_loss([(1, 2), (0, 2), (0, 2)]);
    let (disks, mut map) = (history.open(&[0, 1, 2]), history.map());
    map.pgs.iter_mut().for_each(|record| record.loss_generation = LossGeneration(1));
    for map in [Some(&map), None] {
        let volume = Volume::all(&disks, map).remove(0);
        assert_eq!(volume.groups_found(), (3, 3));
        assert!(history.files.iter().all(|file| copy_of(&volume, &file.saved).0 == file.bytes));
    }
    // The replicas of disk 0 were forced, so their shorter logs are the history.
    let history = after_a_loss([(1, 3), (0, 2), (0, 2)]);
    let disks = history.open(&[0, 1, 2]);
    let (volume, file) = (Volume::all(&disks, None).remove(0), &history.files[0].saved);
    let chunks = (0..6).map(|index| volume.replicas_of(ChunkId { object: file.object, index: ChunkIndex(index) }));
    let bests: Vec<_> = chunks.filter(|(pg, _)| pg.index != 0).map(|(_, replicas)| &replicas[0]).collect();
    assert!(
        !bests.is_empty()
            && bests.iter().all(|best| std::ptr::eq(best.disk, &raw const disks[0]) && best.is_current_for(file))
    );
}

#[test]
fn a_write_whose_data_and_mark_are_both_lost_is_reported() {
    let mut history = History::new(1);
    let (chunk, range) = (ChunkId { object: ObjectId(7), index: ChunkIndex(2) }, BlockRange::new(BlockIndex(3), 1));
    let (pg, data) = (pg_of_chunk(VOLUME, GROUPS, chunk), [7; BLOCK_SIZE]);
    let hashes = block_hashes(VOLUME, chunk, range, &data);
    let effect = Effect::Write { chunk, range, hashes, end_bytes: 1 << 14, generation: TruncateGeneration(0) };
    history.append(pg, &effect, &data);
    history.files[0].bytes[(2 * CHUNK_BLOCKS + 3) * BLOCK_SIZE..][..BLOCK_SIZE].copy_from_slice(&data);
    for disk in &history.disks {
        disk.power_cycle(PowerLoss::LoseAll);
        let with_blocks = |path: &&String| ["journal/", "data/", "incoming/"].iter().any(|dir| path.starts_with(dir));
        for path in disk.files().iter().filter(with_blocks) {
            [3000, 3 * BLOCK_SIZE as u64].into_iter().for_each(|offset| _ = disk.flip(path, offset, 1));
        }
    }
    assert_eq!(history.salvage(&[0, 1, 2]), Ok([(Flaw::Stale, BLOCK_SIZE as u64)].into()));
    let (disks, map) = (history.open(&[0, 1, 2]), history.map());
    let (volume, file) = (Volume::all(&disks, Some(&map)).remove(0), &history.files[0].saved);
    assert!(volume.shows_end_of(file) && !volume.shows_end_of(&SavedFile { size_bytes: 1, ..file.clone() }));
}

#[test]
fn disks_that_have_lost_their_state_files_still_give_every_byte() {
    for seed in seeds().step_by(6) {
        let history = History::run(seed, false);
        history.disks.iter().for_each(|disk| disk.remove("state").unwrap());
        let flawed = history.salvage(&[0, 1, 2]).unwrap();
        assert!(!flawed.contains_key(&Flaw::Unverified), "seed {seed}: {flawed:?}");
        let (disks, map) = (history.open(&[0, 1, 2]), history.map());
        let volume = Volume::all(&disks, Some(&map)).remove(0);
        for File { saved, bytes, .. } in history.files.iter().filter(|file| !file.saved.was_truncated) {
            assert!(copy_of(&volume, saved).0 == *bytes, "seed {seed}");
        }
    }
}

#[test]
fn a_disk_without_its_superblock_is_whole_and_no_warning_advises_to_wipe_a_disk() {
    let history = History::run(2, false);
    history.disks.iter().for_each(|disk| disk.remove("superblock").unwrap());
    assert_eq!(history.salvage(&[0, 1]), Ok(BTreeMap::new()));
    for lost in [&["index.a", "index.b"][..], &["state"]] {
        history.disks.iter().for_each(|disk| lost.iter().for_each(|name| _ = disk.remove(name)));
        let troubles: Vec<String> = history.open(&[0, 1, 2]).into_iter().flat_map(|disk| disk.troubles).collect();
        assert!(troubles.len() >= 3 && troubles.iter().all(|it| !it.contains("remove")), "{troubles:?}");
    }
}

#[test]
fn without_metadata_a_file_is_found_by_its_number() {
    let history = History::run(1, false);
    let (disks, first) = (history.open(&[0, 1]), history.files.iter().find(|file| !file.saved.object.is_upper()));
    let volume = Volume::all(&disks, None).remove(0);
    let files = volume.files(&MemoryView::new()).unwrap();
    let root = files.iter().find(|file| file.path == b"lost+found/object-7-up-to-layer-0").unwrap();
    let copy = copy_of(&volume, root).0;
    assert!(volume.group_count == GROUPS && copy.iter().any(|byte| *byte != 0));
    assert!(first.unwrap().bytes.starts_with(&copy));
}

#[test]
fn the_end_of_a_file_is_known_only_while_every_group_has_a_current_replica() {
    let history = History::run(1, false);
    let shows_end = |numbers: &[usize]| {
        let (disks, map) = (history.open(numbers), history.map());
        Volume::all(&disks, Some(&map))[0].shows_end_of(&history.files[0].saved)
    };
    assert!(shows_end(&[0, 1]) && !shows_end(&[0]));
    plant(Some(Mutant::SalvageTrustsSize));
    let is_trusted = shows_end(&[0]);
    plant(None);
    assert!(is_trusted);
}

#[test]
fn the_holes_of_a_file_cost_nothing() {
    struct Counter(AtomicU64);
    impl Output for Counter {
        fn write_at(&self, _: &[u8], _: u64) -> std::io::Result<()> {
            Ok(())
        }

        fn advance(&self, _: u64) {
            assert!(self.0.fetch_add(1, Ordering::Relaxed) < 20, "it visits chunks that no disk has");
        }
    }
    let history = History::run(1, false);
    let (disks, map) = (history.open(&[0, 1]), history.map());
    let long = SavedFile { size_bytes: 1 << 47, ..history.files[0].saved.clone() };
    let (volume, counter) = (Volume::all(&disks, Some(&map)).remove(0), Counter(AtomicU64::new(0)));
    volume.copy(&long, 2, &counter, &mut |range, flaw| panic!("{range:?} is {flaw}")).unwrap();
    assert!(counter.0.into_inner() > 2);
}

#[test]
fn the_planted_bugs_are_caught() {
    for mutant in [Mutant::SalvageUnverified, Mutant::SalvageHidesStale] {
        plant(Some(mutant));
        let seed = (0..60).find(|seed| after_damage(*seed).is_err()).unwrap_or_else(|| panic!("{mutant:?}"));
        plant(None);
        after_damage(seed).unwrap();
    }
}
