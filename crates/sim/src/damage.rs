//! Faults that strike members by the part that they play in the first group, for scenarios of trailers and repairs.
//!
//! Guarantees: of each block a good copy stays on a member that is there, and what was damaged heals by itself or is replaced; a run
//! without them asks for no chance here. Must not know: what the cluster makes of it.

use crate::failure::Oracle;
use crate::world::{MS, World};
use std::collections::{BTreeMap, BTreeSet};
use weft_store::disk::OpenMode;
use weft_store::fault::{Fate, SimDisk};
use weft_store::{Changes, Coverage, Disk as _, DiskFile as _, Store};
use weft_types::map::ClusterMap;
use weft_types::{ChunkId, DiskId, LogPosition, Member, NodeId, PgId, PgRecord};

/// What a store keeps of the trailers that it has written, beside the chunk files.
const INVENTORY: &str = "inventory";
const CHUNKS: &str = "chunks";
/// After so long whoever was killed is started again.
const BACK_MS: u64 = 20;
/// By then it is a member again that others may ask.
const JOINED_MS: u64 = 400;
/// Bits of the primary flip this often, and so long after each other: some of it when the forgetful member takes part again.
const ROTS: u64 = 8;
const ROT_EVERY_MS: u64 = 200;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Damage {
    /// A backup's process is killed, and starts anew.
    Restart,
    /// The disk of the same backup loses the trailers of all registers. Its process finds that when it opens a file again.
    Trailers,
    /// The other backup is killed, and stays away.
    OtherAway { ms: u64 },
    /// A backup's disk has lost what it was told to write to registers in this time, with what trailers and inventory say of it, as its next
    /// process finds. Then blocks rot at the primary, and soon the disk is replaced.
    Forgets { ms: u64 },
    /// A node ends when this has happened to a chunk file, and what its checkpoint does next has not.
    WithinCheckpoint { node: u64, when: Fate, killed: bool, back_ms: u64 },
}

#[derive(Default)]
pub struct Checkpoints {
    /// Nodes whose process is killed when their disk stops. The others lose their power.
    killed: BTreeSet<NodeId>,
    /// What a process that was killed would have told a member that knows nothing.
    told: BTreeMap<NodeId, BTreeMap<PgId, Changes>>,
}

/// Files and what is in them.
type Contents = Vec<(String, Vec<u8>)>;

/// Who has which part.
struct Parts {
    primary: NodeId,
    /// The backup that is damaged: always the same one, or the one that leads the metadata group, which has to live on when the
    /// other is away.
    damaged: NodeId,
    other: NodeId,
}

impl World {
    pub fn strike_member(&mut self, damage: Damage) {
        match damage {
            Damage::WithinCheckpoint { node, when, killed, back_ms } => {
                let id = NodeId(node);
                if let Some(node) = self.nodes.get(&id) {
                    node.disk.power_off_when(when, CHUNKS);
                }
                if killed {
                    self.checkpoints.killed.insert(id);
                }
                self.back_after(id, back_ms);
            }
            Damage::Forgets { ms } => self.forget_writes(ms),
            Damage::Restart | Damage::Trailers | Damage::OtherAway { .. } => {
                let Some(parts) = self.parts().filter(|parts| !self.hurt.contains(&parts.primary)) else {
                    return self.stats.count("damage withheld");
                };
                match damage {
                    Damage::Restart => {
                        self.crash(parts.damaged, true);
                        self.back_after(parts.damaged, BACK_MS);
                    }
                    Damage::OtherAway { ms } => {
                        self.crash(parts.other, true);
                        self.back_after(parts.other, ms);
                    }
                    _ => self.lose_all_trailers(parts.damaged),
                }
            }
        }
    }

    /// The disk of a node has stopped. Whether only its process ends, with all that was written.
    pub fn is_killed_within_checkpoint(&mut self, id: NodeId) -> bool {
        let stopped = self.nodes.get(&id).is_some_and(|node| node.disk.is_off());
        if !stopped || !self.checkpoints.killed.remove(&id) {
            return false;
        }
        self.stats.count("processes killed within a checkpoint");
        let told = self.changes_on(id);
        self.checkpoints.told.insert(id, told);
        self.crash(id, false);
        true
    }

    fn changes_on(&self, id: NodeId) -> BTreeMap<PgId, Changes> {
        let Some(node) = self.nodes.get(&id) else { return BTreeMap::new() };
        let all = |store: &Store<SimDisk>| {
            let pgs = store.pgs();
            pgs.filter_map(|pg| Some((pg, store.chunks_changed_since(pg, LogPosition::ZERO).ok()?))).collect()
        };
        node.process.as_ref().and_then(|process| process.turn.look_at_store(node.disk_id, all)).unwrap_or_default()
    }

    /// A process has begun. Nothing that the one before it would have told of is forgotten: a member that was away would keep old blocks.
    pub fn look_at_what_is_told(&mut self, id: NodeId) {
        let Some(before) = self.checkpoints.told.remove(&id) else { return };
        let now = self.changes_on(id);
        for (pg, before) in before {
            let Some(now) = now.get(&pg).filter(|now| now.coverage == Coverage::Complete) else { continue };
            let tells =
                |chunk: &ChunkId| now.chunks.contains(chunk) || now.removed.iter().any(|run| run.contains(*chunk));
            if let Some(chunk) = before.chunks.iter().find(|chunk| !tells(chunk)) {
                let what = format!("node {id} has forgotten that {chunk} of group {pg} has changed");
                return self.fail(Oracle::Disks, what);
            }
        }
    }

    fn back_after(&mut self, id: NodeId, ms: u64) {
        self.after(ms * MS, "restart", move |world| {
            world.start_node(id);
        });
    }

    fn parts(&self) -> Option<Parts> {
        let record = self.metadata.map.pgs.first()?;
        let primary = record.primary_member().filter(|member| member.is_level())?.node;
        let mut backups: Vec<NodeId> =
            record.members.iter().map(|member| member.node).filter(|node| *node != primary).collect();
        backups.sort_by_key(|node| (!self.hurt.contains(node), self.metadata.leader != Some(*node)));
        let [damaged, other] = backups[..] else { return None };
        (!self.hurt.contains(&other)).then_some(Parts { primary, damaged, other })
    }

    fn lose_all_trailers(&mut self, id: NodeId) {
        let files = self.register_files(id);
        let Some(node) = self.nodes.get(&id) else { return };
        self.hurt.insert(id);
        // Another byte each time: what is flipped twice is whole again.
        let byte = 16 + self.stats.get("backups that lose trailers") % 64;
        let data = u64::from(crate::client::CHUNK_BYTES);
        for path in &files {
            let length = node.disk.open(path, OpenMode::Existing).and_then(|file| file.len()).unwrap_or(data);
            let slot = (length - data.min(length)) / 2;
            let lost = (0..2).all(|number| node.disk.flip(path, data + number * slot + byte, 1));
            self.stats.add("chunks that lose both trailers", u64::from(lost));
        }
        self.stats.count("backups that lose trailers");
    }

    /// The one that is asked first when the primary has a bad block.
    fn forget_writes(&mut self, ms: u64) {
        let first = self.metadata.map.pgs.first().and_then(|record| {
            let primary = record.primary_member()?.node;
            let backup =
                record.members.iter().filter(|member| member.node != primary).min_by_key(|member| member.disk)?;
            Some((primary, backup.node, backup.disk))
        });
        let Some((primary, backup, disk)) = first.filter(|(primary, ..)| self.others_are_whole(*primary)) else {
            return self.stats.count("damage withheld");
        };
        let before = self.contents_of_registers(backup);
        self.after(ms * MS, "writes are lost", move |world| {
            if world.quiet || !world.leads_first_group(primary) || !world.others_are_whole(primary) {
                return world.stats.count("damage withheld");
            }
            world.lose_writes_since(backup, &before);
            let rots = |time| (JOINED_MS + time * ROT_EVERY_MS) * MS;
            for time in 0..ROTS {
                world.after(rots(time), "rot", move |world| world.rot_while_forgotten(primary, disk));
            }
            world.after(rots(ROTS + 1), "disk replaced", move |world| world.replace_forgetful(backup));
            // Only the first client goes on, which reads: what is written now hides what has rotted.
            let now = world.now();
            world.clients.iter_mut().skip(1).for_each(|client| client.pause(now, now + rots(ROTS)));
        });
    }

    /// Three or more are there and level, and nobody's copy but this one's was damaged.
    fn others_are_whole(&self, id: NodeId) -> bool {
        self.all_level()
            && self.metadata.map.pgs.iter().all(|record| record.replicas > 2)
            && self.hurt.iter().all(|hurt| *hurt == id)
            && self.nodes.values().all(|node| node.process.is_some() && !node.disk_lost && !node.disk_doomed)
    }

    fn leads_first_group(&self, id: NodeId) -> bool {
        let first = self.metadata.map.pgs.first();
        first.and_then(|record| record.primary_member()).is_some_and(|member| member.node == id)
    }

    fn contents_of_registers(&self, id: NodeId) -> Contents {
        let mut files = self.register_files(id);
        files.push(INVENTORY.to_owned());
        let Some(node) = self.nodes.get(&id) else { return Vec::new() };
        let read = |path: &String| {
            let file = node.disk.open(path, OpenMode::ReadOnly).ok()?;
            let mut bytes = vec![0; usize::try_from(file.len().ok()?).ok()?];
            file.read_at(&mut bytes, 0).ok()?;
            Some((path.clone(), bytes))
        };
        files.iter().filter_map(read).collect()
    }

    fn lose_writes_since(&mut self, id: NodeId, before: &Contents) {
        self.crash(id, true);
        self.hurt.insert(id);
        let Some(node) = self.nodes.get(&id) else { return };
        for (path, bytes) in before {
            let set_back = || {
                let file = node.disk.open(path, OpenMode::Existing)?;
                file.set_len(bytes.len() as u64)?;
                file.write_at(bytes, 0)?;
                file.sync_data()
            };
            self.stats.add("files set back", u64::from(set_back().is_ok()));
        }
        self.back_after(id, BACK_MS);
    }

    /// The third member has all of it.
    fn rot_while_forgotten(&mut self, primary: NodeId, forgetful: DiskId) {
        let there = |node: &crate::node::SimNode| node.disk_id == forgetful;
        if !self.quiet && self.leads_first_group(primary) && self.nodes.values().any(there) {
            self.hurt.insert(primary);
            self.flip_registers(primary, self.now());
        }
    }

    fn replace_forgetful(&mut self, id: NodeId) {
        let capacity = self.mix.capacity_bytes;
        self.crash(id, true);
        if let Some(node) = self.nodes.get_mut(&id) {
            node.replace_disk(capacity);
        }
        self.hurt.remove(&id);
        self.start_node(id);
    }
}

impl World {
    /// After each change of the map. Of two replicas one goes on alone, and that may be the damaged one.
    pub fn look_at_lone_copies(&mut self, before: &ClusterMap) {
        let is_alone = |record: &PgRecord| {
            let mut level = record.members.iter().filter(|member| member.is_level());
            level.next().is_some_and(|member| self.hurt.contains(&member.node)) && level.next().is_none()
        };
        let mut pages = self.ledger.open();
        let had_two =
            pages.damaged_alone_until == Some(u64::MAX) || before.pgs.iter().any(|record| record.min_in_sync == 1);
        if had_two && self.metadata.map.pgs.iter().any(is_alone) {
            pages.damaged_alone_until = Some(u64::MAX);
        } else {
            pages.damaged_alone_until = pages.damaged_alone_until.map(|until| until.min(self.now()));
        }
    }

    /// Of two replicas one went on alone, and then its disk was lost. The group rightly waits for a person (`weft cluster recover`).
    pub fn has_lost_a_lone_copy(&self) -> bool {
        let is_there = |member: &Member| self.nodes.get(&member.node).is_some_and(|node| node.has_disk(member.disk));
        let is_lost = |record: &PgRecord| !record.members.iter().filter(|member| member.is_in_sync()).any(is_there);
        self.metadata
            .map
            .pgs
            .iter()
            .any(|record| record.min_in_sync == 1 && record.primary.is_none() && is_lost(record))
    }

    pub fn read_failed(&mut self, start: u64, why: &str) {
        if self.ledger.open().damaged_alone_until < Some(start) {
            self.fail(Oracle::Readable, format!("a read failed for good: {why}"));
        }
        self.stats.count("reads failed whose only replica in sync was damaged");
    }
}
