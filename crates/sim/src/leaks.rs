//! Contents that nobody knows of any more, and that no deletion will find; those that are deleted too early; and files in which there
//! is nothing.
//!
//! Guarantees: once everything is quiet, every object of which a replica holds blocks is that of an inode or waits to be
//! deleted, and after a while no disk keeps a replica of a group that is not its own. Objects that the workload makes up without
//! files are left out. No replica is deleted that the cluster may need (decision 0032). No object keeps more than one chunk file in which
//! nothing is (decision 0031). Must not know: how deletions are carried out.

use crate::client::FIRST_OBJECT;
use crate::failure::Oracle;
use crate::world::{MS, SECOND, World};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use weft_meta::groups::Liveness;
use weft_meta::read;
use weft_store::Store;
use weft_store::fault::SimDisk;
use weft_types::map::{ClusterMap, MemberState};
use weft_types::{BLOCK_SIZE, DiskId, NodeId, PgId};

/// What is left of a replica is kept for a minute, looked at every five seconds, and goes one by one.
pub const LEFTOVERS_GO_WITHIN: u64 = 150 * SECOND;
/// The map of a node with a lease was the newest one so long ago at most, by its own clock.
const MAP_MAY_LAG: u64 = 2500 * MS;

/// What disks hold, and what the cluster was like a moment ago.
#[derive(Default)]
pub struct Leftovers {
    /// By the process that had them open.
    held: BTreeMap<DiskId, (u64, BTreeSet<PgId>)>,
    /// Maps that a newer one has replaced, and when.
    maps: VecDeque<(u64, Arc<ClusterMap>)>,
}

/// Whether a group can do without what this disk has of it: all its replicas are level, and none of them is there.
fn can_spare(map: &ClusterMap, pg: PgId, disk: DiskId) -> bool {
    let live = Liveness::of_map(map);
    let Some(record) = map.pgs.iter().find(|record| record.pg == pg) else { return true };
    let level = record.boxes_with(|member| member.is_level() && live.is_live(member));
    record.member(disk).is_none() && level >= usize::from(record.replicas)
}

impl World {
    /// What a level replica has, and nobody knows of.
    ///
    /// # Errors
    /// The first object that was left behind.
    pub fn look_for_leaks(&self) -> Result<(), String> {
        let map = &self.metadata.map;
        let Some(volume) = map.volumes.first() else { return Ok(()) };
        if let Some(inode) =
            read::miscounted_inode(&self.metadata.view, volume.id).map_err(|error| error.to_string())?
        {
            return Err(format!("inode {inode} is not counted as open as often as it is"));
        }
        let known = read::known_objects(&self.metadata.view, volume.id).map_err(|error| error.to_string())?;
        for record in &map.pgs {
            let level = record.members.iter().filter(|member| matches!(member.state, MemberState::InSync { .. }));
            for member in level {
                let Some(content) = crate::check::content_of(self, member.node, member.disk, record.pg) else {
                    continue;
                };
                let left = content?.into_iter().map(|(chunk, _)| chunk);
                let mut left =
                    left.filter(|chunk| chunk.object.root().0 < FIRST_OBJECT && !known.contains(&chunk.object));
                if let Some(chunk) = left.next() {
                    return Err(format!(
                        "group {}: disk {} keeps {chunk}, whose object is gone",
                        record.pg, member.disk
                    ));
                }
            }
        }
        Ok(())
    }

    /// A newer map has taken the place of this one.
    pub fn keep_map(&mut self, map: &Arc<ClusterMap>) {
        let now = self.now();
        self.leftovers.maps.retain(|(until, _)| now - until <= MAP_MAY_LAG);
        self.leftovers.maps.push_back((now, Arc::clone(map)));
    }

    /// After each turn. Whoever deletes a replica does so while the cluster can spare it, or could a moment ago.
    pub fn look_at_discarded(&mut self, id: NodeId) {
        let Some(node) = self.nodes.get(&id) else { return };
        let added: Vec<DiskId> = node.added_disks.keys().copied().collect();
        std::iter::once(node.disk_id).chain(added).for_each(|disk| self.look_at_discarded_of(id, disk));
    }

    fn look_at_discarded_of(&mut self, id: NodeId, disk: DiskId) {
        let now = self.now();
        let Some(node) = self.nodes.get(&id) else { return };
        let life = node.life;
        let before = self.leftovers.held.get(&disk).filter(|(of, _)| *of == life).map(|(_, before)| before);
        let changed = |store: &Store<_>| {
            before
                .is_none_or(|before| store.pgs().ne(before.iter().copied()))
                .then(|| store.pgs().collect::<BTreeSet<PgId>>())
        };
        let Some(held) = node.process.as_ref().and_then(|process| process.turn.look_at_store(disk, changed)?) else {
            return;
        };
        let gone: Vec<PgId> = before.into_iter().flat_map(|before| before.difference(&held)).copied().collect();
        self.leftovers.held.insert(disk, (life, held));
        for pg in gone {
            self.stats.count("replicas that had moved deleted");
            let lately = self.leftovers.maps.iter().filter(|(until, _)| now - until <= MAP_MAY_LAG);
            let spared = lately.map(|(_, map)| map).chain([&self.metadata.map]).any(|map| can_spare(map, pg, disk));
            if !spared {
                let what =
                    format!("node {id} deletes what disk {disk} has of group {pg}, whose replicas are not all level");
                self.fail(Oracle::Rights, what);
            }
        }
    }

    /// What is on disks and is of no use there.
    ///
    /// # Errors
    /// The first replica that its group can spare.
    pub fn look_for_leftovers(&self) -> Result<(), String> {
        for (node, (disk, _)) in self.present().flat_map(|node| std::iter::repeat(node).zip(node.disks())) {
            let pgs = |store: &Store<_>| store.pgs().collect::<Vec<PgId>>();
            let held = node.process.as_ref().and_then(|process| process.turn.look_at_store(disk, pgs));
            for pg in held.into_iter().flatten() {
                if can_spare(&self.metadata.map, pg, disk) {
                    return Err(format!("node {}: disk {disk} keeps data of group {pg}, which is elsewhere", node.id));
                }
            }
        }
        Ok(())
    }
}

/// After its checkpoints a disk has the files of chunks that its store knows, of each object one at most in which nothing is, and room
/// for each block that is present.
/// Everything on its logs is committed: the cluster is quiet, and the disk is not used any more.
///
/// # Errors
/// The first thing that takes room for nothing.
pub fn look_for_empty_files(disk: &SimDisk, store: &mut Store<SimDisk>) -> Result<(), String> {
    let pgs: Vec<PgId> = store.pgs().collect();
    let mut look = || {
        for pg in &pgs {
            let end = store.log_end(*pg)?;
            store.set_committed(*pg, end)?;
        }
        // One applies what there is, the next one takes away what that emptied.
        store.checkpoint_now()?;
        store.checkpoint_now()?;
        let (mut known, mut empty, mut without_room) = (0, Vec::new(), None);
        for pg in &pgs {
            let chunks = store.chunks(*pg)?;
            known += chunks.len();
            for chunk in chunks {
                let present = store.present_blocks(*pg, chunk)?;
                if !present.contains(&true) && store.block_hashes(*pg, chunk)?.blocks.iter().all(Option::is_none) {
                    empty.push((*pg, chunk));
                }
                // A chunk is of one group only.
                let name = format!("/{:016x}-{:08x}", chunk.object.0, chunk.index.0);
                let file = disk.files().into_iter().find(|path| path.ends_with(&name)).unwrap_or_default();
                let takes_room = |block: usize| disk.takes_room(&file, (block * BLOCK_SIZE) as u64);
                let lacks_it = (0..).zip(&present).find(|(block, present)| **present && !takes_room(*block));
                without_room = without_room.or(lacks_it.map(|(block, _)| (*pg, chunk, block)));
            }
        }
        Ok::<_, weft_store::StoreError>((known, empty, without_room))
    };
    let (known, empty, without_room) = look().map_err(|error| error.to_string())?;
    let files = disk.files().iter().filter(|file| crate::nemesis::is_chunk_file(file)).count();
    if files != known {
        return Err(format!("{files} chunk files are there for {known} chunks"));
    }
    // A write to it could find the disk full (decision 0020).
    if let Some((pg, chunk, block)) = without_room {
        return Err(format!("group {pg} calls block {block} of {chunk} present, and it has no room"));
    }
    let mut objects = BTreeSet::new();
    match empty.iter().find(|(pg, chunk)| !objects.insert((*pg, chunk.object))) {
        Some((pg, chunk)) => Err(format!("group {pg} keeps a file for {chunk}, in which nothing is")),
        None => Ok(()),
    }
}
