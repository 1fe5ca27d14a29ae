//! Metadata go back to before or into a flattening, a transfer or an undeletion. `mutants` runs the scenarios, with their planted bugs and without.

use super::pins::unlink;
use super::recovery::{DISK, held, layer, survey};
use super::snapshots::{ROOT, Shop, VOLUME, resize};
use super::{Outcome, must};
use std::collections::BTreeMap;
use weft_meta::records::ReclaimWhat;
use weft_meta::recovery::salvage::{self, End, SavedFile};
use weft_meta::{Command, MemoryView, layers, read};
use weft_proto::check::{FindingKind as Kind, FindingState, HeldObject};
use weft_proto::namespace::{Mutation, NewInode};
use weft_proto::snapshots::{RECEIVING_DIRECTORY, SealInto};
use weft_types::{FeatureLevel, InodeNumber, Lineage, ObjectId, Reach, TidyWay, TruncateGeneration};

const BLOCKS: usize = 4;
const WITHOUT_HOLES: FeatureLevel = FeatureLevel::OLDEST_PEER;

/// Each block of a file as a number.
type Contents = [u64; BLOCKS];

/// The one chunk of a layer. A block that is 0 is a hole.
#[derive(Clone, Copy, Default)]
struct Chunk {
    blocks: [Option<u64>; BLOCKS],
    is_marked: bool,
}

/// The state machine, and groups that do what it hands out.
struct History {
    shop: Shop,
    random: u64,
    chunks: BTreeMap<ObjectId, Chunk>,
    deleted: Vec<ObjectId>,
    /// By path, with snapshots that were deleted.
    files: BTreeMap<String, Contents>,
    snapshots: Vec<String>,
}

impl History {
    fn new(level: FeatureLevel, seed: u64) -> Self {
        let mut shop = Shop::new();
        let known_by = shop.w.map().nodes.iter().map(|node| (node.id, node.incarnation)).collect();
        shop.w.run(Command::UseFeatures { up_to: level, known_by });
        let files = [(DISK.to_owned(), [0; BLOCKS])].into();
        let mut history =
            Self { shop, random: seed, chunks: BTreeMap::new(), deleted: Vec::new(), files, snapshots: Vec::new() };
        (0..BLOCKS).for_each(|block| history.write(block, 1));
        history
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) as usize % bound
    }

    fn layers(&self, object: ObjectId, lineage: &Lineage) -> Vec<Chunk> {
        let shown = lineage.with_top(object).0.into_iter().filter(|below| below.reach != Reach::Bytes(0));
        shown.filter_map(|below| self.chunks.get(&object.in_layer(below.layer)).copied()).collect()
    }

    fn layers_of(&self, file: InodeNumber) -> Vec<Chunk> {
        let object = self.shop.w.record(file).object;
        self.layers(object, &layers::lineage(&self.shop.w.view, VOLUME, object).unwrap())
    }

    fn read(&self, path: &str) -> Contents {
        contents(&self.layers_of(self.shop.find(&path[1..]).unwrap()))
    }

    fn salvage(&self, file: &SavedFile) -> Contents {
        contents(&self.layers(file.object, &file.lineage))
    }

    /// 0 is a discard, which leaves a hole only over a lower chunk.
    fn put(&mut self, file: InodeNumber, block: usize, value: u64) {
        self.shop.write_to(file);
        let object = self.shop.w.record(file).object;
        let has_own = self.chunks.contains_key(&object);
        let stored = Some(value).filter(|value| *value > 0 || self.layers_of(file).len() > has_own.into());
        if has_own || stored.is_some() {
            self.chunks.entry(object).or_default().blocks[block] = stored;
        }
    }

    fn write(&mut self, block: usize, value: u64) {
        self.put(self.shop.disk, block, value);
        self.files.get_mut(DISK).unwrap()[block] = value;
    }

    fn take(&mut self) {
        let name = self.files.len().to_string();
        self.shop.take(&name).unwrap();
        self.files.insert(format!("/.snapshots/{name}{DISK}"), self.files[DISK]);
        self.snapshots.push(name);
    }

    fn copy(&mut self, flat: InodeNumber, block: usize) {
        let view = self.layers_of(self.shop.find("view").unwrap());
        if let Some(value) = view.iter().find_map(|chunk| chunk.blocks[block]) {
            self.put(flat, block, value);
        }
    }

    fn remove_temporary_files(&mut self) {
        ["view", "flat"].into_iter().for_each(|name| _ = self.shop.ask(unlink(ROOT, name)));
    }

    fn tidy(&mut self, lower: ObjectId, upper: ObjectId, way: TidyWay) {
        let (below, above) = (self.chunks.get(&lower).copied(), self.chunks.get(&upper).copied());
        let merged = |below: Chunk, above: Chunk| std::array::from_fn(|at| above.blocks[at].or(below.blocks[at]));
        let emptied = Chunk { is_marked: true, ..Chunk::default() };
        match (way, below, above) {
            (TidyWay::Fold, below, Some(above)) => {
                self.chunks.insert(lower, Chunk { blocks: merged(below.unwrap_or_default(), above), is_marked: true });
                self.chunks.remove(&upper);
            }
            (TidyWay::Lift { reach_bytes: 0, .. } | TidyWay::Prune(Reach::Bytes(0)), Some(_), _) => {
                self.chunks.insert(lower, emptied);
            }
            (TidyWay::Lift { .. }, Some(below), above) => {
                let above = above.unwrap_or_default();
                self.chunks.extend([(lower, emptied), (upper, Chunk { blocks: merged(below, above), ..above })]);
            }
            (TidyWay::Prune(_), Some(below), Some(above)) => {
                let blocks = std::array::from_fn(|at| below.blocks[at].filter(|_| above.blocks[at].is_none()));
                self.chunks.insert(lower, Chunk { blocks, is_marked: below.is_marked || blocks != below.blocks });
            }
            _ => {}
        }
    }

    /// Returns whether there was work.
    fn work(&mut self) -> bool {
        self.shop.w.run(Command::ForgetLayers { volume: VOLUME });
        let items = read::facts(&self.shop.w.view).unwrap().reclaims;
        let Some(item) = items.get(self.below(items.len().max(1))) else { return false };
        let (volume, object, generation) = (VOLUME, item.object, item.generation());
        match item.what {
            ReclaimWhat::Tidy { tidying, .. } if tidying.way == TidyWay::FoldOrLift && self.below(2) == 0 => {
                self.shop.w.run(Command::ChooseLift { volume, object, generation });
                return true;
            }
            ReclaimWhat::Tidy { tidying, .. } => self.tidy(object, object.in_layer(tidying.upper), tidying.way),
            _ => {
                self.chunks.remove(&object);
                self.deleted.push(object);
            }
        }
        self.shop.w.run(Command::ReclaimDone { volume, object, generation });
        true
    }

    fn finish_work(&mut self) {
        self.shop.w.run(Command::PruneAgain);
        while self.work() {}
    }

    fn random_step(&mut self, has_clones: bool) {
        let (block, value) = (self.below(BLOCKS), 2 + self.below(1000) as u64);
        match self.below(10) {
            0 | 1 => self.write(block, value),
            2 | 3 => self.write(block, 0),
            4 => self.take(),
            5 if !self.snapshots.is_empty() => {
                let at = self.below(self.snapshots.len());
                self.shop.delete(&self.snapshots.remove(at)).unwrap();
            }
            6 if has_clones => {
                let name = format!("clone{}", self.files.len());
                self.shop.clone_disk(&name);
                self.files.insert(format!("/{name}"), self.files[DISK]);
            }
            7 => self.finish_work(),
            _ => _ = self.work(),
        }
    }

    /// Flattens the disk, or gives up half way. `between` runs after each step.
    fn flatten(&mut self, ends: bool, between: &mut dyn FnMut(&mut Self)) {
        let flat = self.shop.begin_flatten();
        for block in 0..if ends { BLOCKS } else { BLOCKS / 2 } {
            between(self);
            self.copy(flat, block);
        }
        between(self);
        if ends {
            self.shop.seal(SealInto::FinishFlatten { flat }).unwrap();
            between(self);
        }
        self.remove_temporary_files();
        between(self);
    }

    fn holdings(&self) -> Vec<HeldObject> {
        let stored = self.chunks.iter().map(|(id, chunk)| HeldObject { tidied: chunk.is_marked, ..held(*id, 1000) });
        let gone = self.deleted.iter().map(|&object| HeldObject { object, deleted: true, ..HeldObject::default() });
        stored.chain(gone).collect()
    }

    /// Returns the files of a salvage from the same metadata.
    fn recover(mut self, saved: MemoryView) -> (Self, Vec<SavedFile>) {
        let holdings = self.holdings();
        let salvaged = salvage::files(&saved, VOLUME, &survey(&holdings)).unwrap();
        self.shop.w.view = saved;
        (Self { shop: self.shop.restored(&holdings), ..self }, salvaged)
    }

    /// Of the files that the metadata know and that are not blocked.
    fn check_bytes(&mut self) -> Outcome {
        for (path, expected) in self.files.clone() {
            if self.shop.find(&path[1..]).is_ok() && self.shop.opens(&path) {
                must!(self.read(&path) == expected, "{path} has {:?} and not {expected:?}", self.read(&path));
            }
        }
        Ok(())
    }

    /// The disk has a hole over a block of a snapshot, in a layer of its own.
    fn with_a_hole(level: FeatureLevel) -> Self {
        let mut history = Self::new(level, 0);
        history.take();
        history.write(1, 0);
        history
    }

    /// Returns the metadata from before the last step, with a snapshot and writes from meanwhile.
    fn flatten_under_a_guest(&mut self) -> MemoryView {
        let flat = self.shop.begin_flatten();
        (0..BLOCKS).for_each(|block| self.copy(flat, block));
        self.write(2, 7);
        self.take();
        self.write(3, 8);
        let saved = self.shop.w.view.clone();
        self.shop.seal(SealInto::FinishFlatten { flat }).unwrap();
        self.remove_temporary_files();
        self.finish_work();
        saved
    }
}

fn contents(layers: &[Chunk]) -> Contents {
    std::array::from_fn(|block| layers.iter().find_map(|chunk| chunk.blocks[block]).unwrap_or(0))
}

fn is_vouched_for(file: &SavedFile) -> bool {
    file.finding.is_none_or(|kind| kind.state() == FindingState::Repaired)
}

/// Returns whether the disk was blocked.
fn random_recovery(level: FeatureLevel, seed: u64) -> Result<bool, String> {
    let (mut history, has_clones, mut copies) = (History::new(level, seed), seed.is_multiple_of(3), Vec::new());
    let mut between = |history: &mut History| {
        (0..history.below(3)).for_each(|_| history.random_step(has_clones));
        copies.push(history.shop.w.view.clone());
    };
    for _ in 0..=history.below(2) {
        (0..3).for_each(|_| between(&mut history));
        let ends = history.below(4) > 0;
        history.flatten(ends, &mut between);
    }
    if history.below(3) > 0 {
        history.finish_work();
    }
    history.check_bytes()?;
    let saved = copies.swap_remove(history.below(copies.len()));
    let (mut history, salvaged) = history.recover(saved);
    for file in salvaged.iter().filter(|file| is_vouched_for(file)) {
        let path = format!("/{}", String::from_utf8_lossy(&file.path));
        must!(history.files.get(&path).is_none_or(|it| *it == history.salvage(file)), "a salvage has {path} wrong");
    }
    history.check_bytes()?;
    let is_blocked = !history.shop.opens(DISK);
    // As the manual says.
    let is_acceptable = |(path, kind): &(String, Kind)| path == DISK && matches!(kind, Kind::Guessed | Kind::NoData);
    if level >= FeatureLevel::COVERING_COPIES && !has_clones && history.shop.named().iter().any(is_acceptable) {
        history.shop.accept(DISK);
    }
    history.remove_temporary_files();
    history.finish_work();
    history.check_bytes().map(|()| is_blocked)
}

#[test]
fn after_a_flattening_and_a_recovery_from_any_moment_every_file_is_right_or_blocked() {
    let seeds = std::env::var("WEFT_SEEDS").map_or(60, |count| count.parse().unwrap());
    for level in [WITHOUT_HOLES, FeatureLevel::KNOWN] {
        let run = |seed| random_recovery(level, seed).unwrap_or_else(|why| panic!("level {level}, seed {seed}: {why}"));
        let blocked = (0..seeds).filter(|seed| run(*seed)).count() as u64;
        assert!(0 < blocked && blocked < seeds, "{blocked} of {seeds} disks are blocked");
    }
}

pub(super) fn metadata_from_during_a_flattening_give_the_image_and_its_snapshots() -> Outcome {
    let mut history = History::with_a_hole(FeatureLevel::KNOWN);
    let saved = history.flatten_under_a_guest();
    let (mut history, salvaged) = history.recover(saved);
    let disk = salvaged.iter().find(|file| file.path == DISK.as_bytes()[1..]).unwrap();
    must!(disk.finding.is_none() && history.salvage(disk) == [1, 0, 7, 8], "a salvage gives {disk:?}");
    history.shop.names(&[])?;
    history.check_bytes()?;
    history.remove_temporary_files();
    history.finish_work();
    history.check_bytes()
}

pub(super) fn zeros_stay_zeros_when_metadata_from_before_a_flattening_are_accepted() -> Outcome {
    let mut history = History::with_a_hole(FeatureLevel::KNOWN);
    let saved = history.shop.w.view.clone();
    history.flatten(true, &mut |_| {});
    history.finish_work();
    let mut history = history.recover(saved).0;
    history.shop.names(&[(DISK, Kind::Guessed)])?;
    history.shop.accept(DISK);
    history.check_bytes()
}

pub(super) fn a_copy_without_holes_blocks_its_image_and_a_salvage_has_the_right_one() -> Outcome {
    for is_saved_before in [true, false] {
        let mut history = History::with_a_hole(WITHOUT_HOLES);
        let mut saved = history.shop.w.view.clone();
        if is_saved_before {
            history.flatten(true, &mut |_| {});
            history.finish_work();
        } else {
            saved = history.flatten_under_a_guest();
        }
        let (mut history, salvaged) = history.recover(saved);
        must!(!history.shop.opens(DISK), "the snapshot's block shows: {:?}", history.read(DISK));
        let name = format!("lost+found/inode-{}-from-layer-", history.shop.disk).into_bytes();
        let offered = salvaged.iter().find(|file| file.path.starts_with(&name)).map(|file| history.salvage(file));
        must!(offered == Some(history.files[DISK]), "a salvage offers {offered:?}");
    }
    Ok(())
}

#[test]
fn a_file_on_a_copy_without_holes_stays_guessed_when_its_own_layer_is_gone() {
    let mut history = History::with_a_hole(WITHOUT_HOLES);
    history.shop.begin_flatten();
    let own = HeldObject { object: layer(3), deleted: true, ..HeldObject::default() };
    let shop = history.shop.restored(&[held(layer(0), 1000), held(layer(2), 1000), own]);
    shop.names(&[(DISK, Kind::Guessed)]).unwrap();
}

pub(super) fn a_first_new_layer_that_may_be_a_copy_without_holes_is_no_proof() -> Outcome {
    let gone = |number| HeldObject { object: layer(number), deleted: true, ..HeldObject::default() };
    let (root, new) = (held(layer(0), 1000), held(layer(2), 1000));
    // Only a flattening leaves a deleted layer with the number after the next.
    for (deleted, kind) in [(&[1][..], Kind::LayersRestored), (&[1, 4], Kind::Guessed)] {
        let mut history = History::with_a_hole(WITHOUT_HOLES);
        history.shop.delete(&history.snapshots[0]).unwrap();
        let holdings: Vec<_> = deleted.iter().copied().map(gone).chain([root, new]).collect();
        history.shop.restored(&holdings).names(&[(DISK, kind)])?;
    }
    Ok(())
}

#[test]
fn the_check_ends_for_a_file_at_the_limit_of_layers_that_was_flattened_since() {
    let mut history = History::new(FeatureLevel::KNOWN, 0);
    history.shop.patch_and_clone(0..weft_types::limits::MAX_LAYERS);
    history.write(1, 0);
    let (saved, own) = (history.shop.w.view.clone(), history.shop.w.record(history.shop.disk).object);
    history.flatten(true, &mut |_| {});
    while !history.chunks[&own].is_marked {
        assert!(history.work());
    }
    assert!(!history.recover(saved).0.shop.opens(DISK));
}

pub(super) fn unfinished_transfers_and_imports_move_to_lost_and_found() -> Outcome {
    let mut shop = Shop::with_data();
    let top = shop.w.make(shop.admin, ROOT, RECEIVING_DIRECTORY, NewInode::Directory).unwrap();
    let (place, vm) = (shop.w.make(shop.admin, top, "restore", NewInode::Directory).unwrap(), shop.find("vm").unwrap());
    let mut holdings = vec![held(layer(0), 1000)];
    for (parent, name) in [(top, "restore.lock"), (place, "a"), (vm, ".b.import-12"), (vm, ".c.import-x")] {
        let inode = shop.w.make(shop.admin, parent, name, NewInode::Regular).unwrap();
        shop.ask(resize(inode, 50)).unwrap();
        shop.write_to(inode);
        holdings.push(held(shop.w.record(inode).object, 50));
    }
    let mut shop = shop.restored(&holdings);
    let moved = ["/lost+found/b.import-12", "/lost+found/weft-receiving/restore/a"];
    shop.names(&moved.map(|path| (path, Kind::Unnamed)))?;
    must!(shop.find(RECEIVING_DIRECTORY).is_err() && shop.find("vm/.c.import-x").is_ok(), "the wrong names are left");
    must!(moved.iter().all(|path| shop.opens(path) && shop.size_of(path) == 50), "their data are gone");
    Ok(())
}

pub(super) fn a_file_in_the_trash_gets_its_whole_time_again() -> Outcome {
    let mut shop = Shop::with_trash();
    shop.ask(unlink(shop.find("vm").unwrap(), "disk")).unwrap();
    shop.pass_hours(23);
    let mut shop = shop.restored(&[held(layer(0), 1000)]);
    for (hours, files) in [(23, 1), (2, 0)] {
        shop.pass_hours(hours);
        shop.purge();
        must!(read::facts(&shop.w.view).unwrap().trashes.len() == files, "{files} files should be left");
    }
    Ok(())
}

#[test]
fn a_salvage_knows_the_end_of_a_snapshot_and_not_that_of_a_new_or_truncated_file() {
    let mut shop = Shop::with_data();
    shop.take("a").unwrap();
    let cut = shop.w.make(shop.admin, ROOT, "cut", NewInode::Regular).unwrap();
    shop.w.open(shop.admin, cut, true).and_then(|_| shop.ask(Mutation::Close { inode: cut })).unwrap();
    let truncated = HeldObject { generation: TruncateGeneration(1), ..held(shop.w.record(cut).object, 10) };
    let holdings = survey(&[held(layer(0), 1000), truncated, held(ObjectId(9), 10)]);
    let files = salvage::files(&shop.w.view, VOLUME, &holdings).unwrap();
    let ends: Vec<_> = files.iter().map(|file| (String::from_utf8_lossy(&file.path).into_owned(), file.end)).collect();
    let expected = [
        (".snapshots/a/vm/disk", End::Known),
        ("cut", End::Unknown),
        ("lost+found/object-9", End::Unknown),
        ("vm/disk", End::IfNotGrown),
    ];
    assert_eq!(ends, expected.map(|(path, end)| (path.to_owned(), end)));
}
