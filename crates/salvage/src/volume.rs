//! What a set of disks has of one volume: the replicas of each group, the best first, and the files.
//!
//! Guarantees: a replica counts as current only if it is whole, and neither the map nor another replica knows of anything that it has missed.

use crate::{End, Flaw, SavedFile};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use weft_meta::recovery::{Survey, salvage};
use weft_meta::{StateError, View};
use weft_proto::check::{FindingKind, HeldObject, Holdings};
use weft_proto::snapshots::SNAPSHOTS_DIRECTORY;
use weft_store::mutants::{Mutant, planted};
use weft_store::salvage::{SalvagedDisk, Standing};
use weft_store::{Completeness, Disk};
use weft_types::map::{ClusterMap, MemberState, PgRecord, pg_of_chunk};
use weft_types::{BLOCK_SIZE, ChunkId, ChunkIndex, ChunkSize, ObjectId, PgId, VolumeId};

/// The number of groups is inferred from the groups of so many chunks.
const PROVING_CHUNKS: usize = 64;
/// A listing looks at so many chunks of a file whose volume lacks groups.
const SAMPLED_CHUNKS: u64 = 1024;

pub(crate) struct Replica<'d, D: Disk> {
    pub disk: &'d SalvagedDisk<D>,
    /// Its place among the disks.
    number: usize,
    pub standing: &'d Standing,
    /// It has all that its log once had.
    pub is_whole: bool,
    is_current: bool,
    /// The group has accepted a loss without it, so what only it has is no longer part of the group's history.
    pub is_superseded: bool,
}

impl<D: Disk> Replica<'_, D> {
    pub(crate) fn is_current_for(&self, file: &SavedFile) -> bool {
        self.is_current && !(self.standing.lacks_truncations && file.was_truncated)
    }

    /// Of what it has, and of what it has not.
    pub(crate) fn flaws(&self, file: &SavedFile) -> (Option<Flaw>, Option<Flaw>) {
        if self.is_current_for(file) || planted(Mutant::SalvageHidesStale) {
            return (None, None);
        }
        let is_partial = self.standing.state.as_ref().is_some_and(|state| state.completeness == Completeness::Partial);
        (Some(Flaw::Stale), Some(if is_partial || self.standing.lacks_chunks { Flaw::Missing } else { Flaw::Stale }))
    }
}

pub struct Volume<'d, D: Disk> {
    pub id: VolumeId,
    /// `None` without a map.
    pub name: Option<String>,
    pub chunk_size: ChunkSize,
    pub group_count: u16,
    /// If not, a chunk that is nowhere may be in a group that nobody knows of.
    pub(crate) is_count_proved: bool,
    groups: BTreeMap<PgId, Vec<Replica<'d, D>>>,
}

/// How much of a file the disks have, by their lists of chunks alone.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Extent {
    /// In all its layers, as of the last checkpoints.
    pub stored_bytes: u64,
    /// Of its length. They are estimates for a long file.
    pub shares: BTreeMap<Flaw, f64>,
    /// The places of the disks that have the best replicas.
    pub disks: BTreeSet<usize>,
}

impl<'d, D: Disk> Volume<'d, D> {
    /// All that the map or a disk knows of.
    pub fn all(disks: &'d [SalvagedDisk<D>], map: Option<&ClusterMap>) -> Vec<Self> {
        let mut sizes: BTreeMap<_, _> =
            map.iter().flat_map(|map| &map.volumes).map(|it| (it.id, it.chunk_size)).collect();
        for (pg, size) in disks.iter().flat_map(SalvagedDisk::groups) {
            sizes.entry(pg.volume).or_insert(size);
        }
        sizes.into_iter().map(|(id, size)| Self::of(disks, map, id, size)).collect()
    }

    fn of(disks: &'d [SalvagedDisk<D>], map: Option<&ClusterMap>, id: VolumeId, chunk_size: ChunkSize) -> Self {
        let record = map.and_then(|map| map.volumes.iter().find(|volume| volume.id == id));
        let (group_count, is_count_proved) = record.map_or_else(|| count_groups(disks, id), |it| (it.pg_count, true));
        let records: BTreeMap<PgId, &PgRecord> = map.iter().flat_map(|map| &map.pgs).map(|it| (it.pg, it)).collect();
        let pgs = (0..group_count).map(|index| PgId { volume: id, index });
        let groups = pgs.map(|pg| (pg, rank(disks, (pg, chunk_size), records.get(&pg).copied()))).collect();
        Self { id, name: record.map(|it| it.name.clone()), chunk_size, group_count, is_count_proved, groups }
    }

    /// How many groups have any replica here, and how many a current one.
    pub fn groups_found(&self) -> (usize, usize) {
        let best = || self.groups.values().filter_map(|replicas| replicas.first());
        (best().count(), best().filter(|replica| replica.is_current).count())
    }

    /// # Errors
    /// When the metadata cannot be read.
    pub fn files(&self, metadata: &dyn View) -> Result<Vec<SavedFile>, StateError> {
        let (mut objects, mut remembers_all_removals) = (BTreeMap::<ObjectId, HeldObject>::new(), false);
        // Of each truncated or deleted object, the lowest chunk from which on all were removed.
        let mut cuts = BTreeMap::<ObjectId, ChunkIndex>::new();
        let mut add = |held: HeldObject| {
            objects.entry(held.object).and_modify(|known| known.merge(&held)).or_insert(held);
        };
        for (pg, best) in self.groups.iter().filter_map(|(pg, replicas)| Some((*pg, replicas.first()?))) {
            for (chunk, summary, _) in best.disk.chunks(pg, None) {
                let start_bytes = u64::from(chunk.index.0) * u64::from(self.chunk_size.bytes());
                let generation = summary.generation.without_tidy_mark();
                // A chunk that was only reserved claims no end, and one that has lost its version may be full.
                let end_bytes = match summary.end_bytes {
                    0 if summary.version.epoch.0 == 0 => start_bytes + u64::from(self.chunk_size.bytes()),
                    0 => 0,
                    end_bytes => start_bytes + u64::from(end_bytes),
                };
                let tidied = generation != summary.generation;
                add(HeldObject {
                    object: chunk.object,
                    chunks: 1,
                    generation,
                    end_bytes,
                    tidied,
                    ..HeldObject::default()
                });
            }
            let (removals, are_all) = best.disk.removals(pg);
            // A deletion goes to every group, so one that has forgotten none is enough.
            remembers_all_removals |= are_all && best.is_current;
            for removal in removals.iter().filter(|removal| removal.last == ChunkIndex(u32::MAX)) {
                add(HeldObject { object: removal.object, deleted: removal.first.0 == 0, ..HeldObject::default() });
                cuts.entry(removal.object).and_modify(|cut| *cut = removal.first.min(*cut)).or_insert(removal.first);
            }
        }
        let mut survey = Survey::default();
        survey.add(&Holdings { objects: objects.into_values().collect(), next: None, remembers_all_removals });
        let mut files = salvage::files(metadata, self.id, &survey)?;
        for file in &mut files {
            if file.end == End::IfNotGrown && self.shows_end_of(file) {
                file.end = End::Known;
            }
            let cut = cuts.get(&file.object).filter(|cut| cut.0 > 0 && remembers_all_removals);
            let Some(cut) = cut.filter(|_| file.finding == Some(FindingKind::NoData)) else { continue };
            // A layer without chunks has no generation, so the disks do not say whether the metadata know of its truncation.
            if file.path.strip_prefix(SNAPSHOTS_DIRECTORY.as_bytes()).is_some_and(|it| it.starts_with(b"/")) {
                // It came before the snapshot, and they know of that.
                file.finding = None;
            } else {
                file.certain_bytes = u64::from(cut.0 - 1) * u64::from(self.chunk_size.bytes());
            }
        }
        Ok(files)
    }

    /// Whether no group may have had a write behind the file's end.
    pub(crate) fn shows_end_of(&self, file: &SavedFile) -> bool {
        let chunk_bytes = u64::from(self.chunk_size.bytes());
        let mut torn = self.groups.values().filter_map(|all| all.first()).flat_map(|best| &best.standing.torn);
        let has_torn_end = torn.any(|(chunk, run)| {
            chunk.object == file.object
                && u64::from(chunk.index.0) * chunk_bytes + run.byte_range().end > file.size_bytes
        });
        self.is_current_for(file) && !has_torn_end || planted(Mutant::SalvageTrustsSize)
    }

    /// Whether every group has a current replica.
    pub(crate) fn is_current_for(&self, file: &SavedFile) -> bool {
        self.is_count_proved && self.groups.values().all(|all| all.iter().any(|replica| replica.is_current_for(file)))
    }

    pub(crate) fn replicas_of(&self, chunk: ChunkId) -> (PgId, &[Replica<'d, D>]) {
        let pg = pg_of_chunk(self.id, self.group_count, chunk);
        (pg, self.groups.get(&pg).map_or(&[], Vec::as_slice))
    }

    /// The chunks that the best replicas have of the file's layers, each with its stored blocks and the place of its disk.
    pub(crate) fn chunks_of(&self, file: &SavedFile) -> impl Iterator<Item = (ChunkIndex, u16, usize)> {
        let best = self.groups.iter().filter_map(move |(pg, all)| {
            Some((*pg, all.iter().find(|replica| replica.is_current_for(file)).or(all.first())?))
        });
        best.flat_map(move |(pg, best)| {
            let layers = file.lineage.0.iter().map(|below| file.object.in_layer(below.layer));
            let chunks = layers.chain([file.object]).flat_map(move |object| best.disk.chunks(pg, Some(object)));
            let torn = best.standing.torn.iter().filter(|(chunk, _)| chunk.object == file.object);
            let chunks = chunks.map(|(chunk, _, blocks)| (chunk, blocks)).chain(torn.map(|(chunk, _)| (*chunk, 0)));
            chunks.map(|(chunk, blocks)| (chunk.index, blocks, best.number))
        })
    }

    pub fn extent_of(&self, file: &SavedFile) -> Extent {
        let mut extent = Extent::default();
        for (_, blocks, disk) in self.chunks_of(file) {
            extent.stored_bytes += u64::from(blocks) * BLOCK_SIZE as u64;
            extent.disks.insert(disk);
        }
        let chunks = file.size_bytes.div_ceil(self.chunk_size.bytes().into()).min(SAMPLED_CHUNKS);
        let is_current = self.is_current_for(file);
        for index in (0..chunks as u32).map(ChunkIndex) {
            let of_groups = (!is_current).then(|| {
                let replicas = self.replicas_of(ChunkId { object: file.object, index }).1;
                replicas.iter().map(|replica| replica.flaws(file).1).min().unwrap_or(Some(Flaw::Missing))
            });
            // The sampled chunks stand for the whole length.
            let is_doubted = (u64::from(index.0) + 1).saturating_mul(file.size_bytes / chunks) > file.certain_bytes;
            if let Some(flaw) = of_groups.flatten().max(flaw_of(file).filter(|_| is_doubted)) {
                *extent.shares.entry(flaw).or_default() += 1.0 / chunks as f64;
            }
        }
        extent
    }
}

/// What holds for every byte of a file behind its certain ones, because the metadata are older than the disks.
pub(crate) const fn flaw_of(file: &SavedFile) -> Option<Flaw> {
    use FindingKind::{Grown, LayersRestored, LayersUnknown, Truncated, Unnamed};
    match file.finding {
        None | Some(Grown | LayersRestored | Truncated | Unnamed) => None,
        Some(LayersUnknown) => Some(Flaw::Stale),
        Some(_) => Some(Flaw::Unverified),
    }
}

fn rank<'d, D: Disk>(
    disks: &'d [SalvagedDisk<D>],
    (pg, size): (PgId, ChunkSize),
    record: Option<&PgRecord>,
) -> Vec<Replica<'d, D>> {
    let mut replicas = Vec::new();
    for (number, disk) in disks.iter().enumerate() {
        let Some(standing) = disk.standing(pg) else { continue };
        let is_in_sync = record.and_then(|record| {
            let mut level =
                record.members.iter().filter(|it| matches!(it.state, MemberState::InSync { behind: false, .. }));
            level.try_fold(false, |is_among, member| Some(is_among || disk.is_disk(member.disk)?))
        });
        let listed_size = disk.chunk_size(pg);
        if listed_size.map_or(is_in_sync != Some(true), |listed| listed != size) {
            continue;
        }
        let is_complete = standing.state.as_ref().map(|state| state.completeness == Completeness::Complete);
        let is_whole = is_complete.or(is_in_sync) == Some(true) && !standing.lacks_entries && !standing.lacks_chunks;
        // A copy of a disk may be older than the map that names it.
        let is_older =
            record.zip(standing.state.as_ref()).is_some_and(|(record, state)| state.promised < record.levelled_epoch);
        let is_current = is_whole && is_in_sync.unwrap_or(record.is_none()) && !is_older;
        replicas.push(Replica { disk, number, standing, is_whole, is_current, is_superseded: false });
    }
    // A replica saves the loss generation only when it becomes primary or completes a resync, so a lower one proves nothing by itself.
    let states: Vec<_> = replicas.iter().filter_map(|replica| replica.standing.state.as_ref()).collect();
    for replica in &mut replicas {
        replica.is_superseded = replica.standing.state.as_ref().is_some_and(|own| {
            states.iter().any(|other| other.loss_generation > own.loss_generation && other.promised > own.promised)
        });
    }
    let committed =
        replicas.iter().filter(|it| !it.is_superseded).map(|it| it.standing.committed).max().unwrap_or_default();
    for replica in &mut replicas {
        replica.is_current &= !replica.is_superseded && replica.standing.end >= committed;
    }
    replicas.sort_by_key(|it| Reverse((it.is_current, !it.is_superseded, it.is_whole, it.standing.end)));
    replicas
}

/// The smallest number of groups with which the chunks are where they are, and whether there were enough of them to be sure.
fn count_groups<D: Disk>(disks: &[SalvagedDisk<D>], volume: VolumeId) -> (u16, bool) {
    let groups = || {
        disks.iter().flat_map(|disk| disk.groups().map(move |(pg, _)| (disk, pg))).filter(|(_, pg)| pg.volume == volume)
    };
    let least = groups().map(|(_, pg)| pg.index.saturating_add(1)).max().unwrap_or(1);
    let chunks = groups().flat_map(|(disk, pg)| disk.chunks(pg, None).map(move |(chunk, ..)| (chunk, pg)));
    let mut sample = BTreeMap::new();
    for (chunk, pg) in chunks {
        if sample.len() < PROVING_CHUNKS {
            sample.insert(ChunkId { object: chunk.object.root(), ..chunk }, pg);
        }
    }
    let fits = |count: &u16| sample.iter().all(|(chunk, pg)| pg_of_chunk(volume, *count, *chunk) == *pg);
    // With a multiple of the right number some chunks would be in higher groups, but those may be on other disks.
    let mut fitting = (least..=u16::MAX).filter(fits);
    let count = fitting.next();
    (count.unwrap_or(least), count.is_some() && fitting.next().is_none())
}
