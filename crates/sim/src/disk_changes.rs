//! Operators add disks to running boxes, replace them and take them out (`weft disk add | replace | remove`).
//!
//! Faults strike the first disk of a box. An added one becomes the first when that is taken out. Guarantees: seeds below [`FIRST_SEED`] have one
//! disk in each box; an operator asks for a removal without looking whether the disk is empty. Must not know: which replica moves when.

use crate::failure::Oracle;
use crate::operators::Away;
use crate::plan::{Fault, Mix, one_of};
use crate::releases::FIRST_SEED;
use crate::relocations::Wish;
use crate::world::{MS, SECOND, World};
use tokio::sync::oneshot;
use weft_meta::Command;
use weft_node::bridge::ToData;
use weft_proto::control::ControlRequest;
use weft_store::fault::Random;
use weft_types::map::{ClusterMap, DiskState, Member, PgRecord};
use weft_types::{DiskId, FeatureLevel, NodeId};

const LOOK: u64 = 400 * MS;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskChange {
    Add,
    /// Another disk comes, and the first one goes.
    Replace,
    /// The disk that was added last goes.
    Remove,
}

/// Changes of disks for a seed, and sometimes a box that is removed meanwhile.
pub fn draw(seed: u64, mix: &mut Mix, planned: &[(u64, Fault)]) -> Vec<(u64, Fault)> {
    // These scenarios aim at the one disk of a box.
    let aims =
        |(_, fault): &(u64, Fault)| matches!(fault, Fault::Damage(_) | Fault::MissedWrite(_) | Fault::Fit { .. });
    if seed < FIRST_SEED || mix.small_disk > 0 || planned.iter().any(aims) {
        return Vec::new();
    }
    let mut random = Random::new(seed ^ 0x0064_6973_6b73);
    let mut faults = Vec::new();
    if seed.is_multiple_of(2) {
        // Copies yield to guests, and go in small pieces.
        mix.beside_guests_bytes_per_second = 4 << 20;
    }
    for _ in 0..random.below(4) {
        let (at, node) = (random.below(mix.faulty_ns * 3 / 4), 1 + random.below(mix.nodes - u64::from(mix.witness)));
        let change = one_of(&mut random, &[DiskChange::Add, DiskChange::Replace]);
        faults.push((at, Fault::ChangeDisks { node, change }));
        if random.chance(40) {
            faults.push((at + random.below(6 * SECOND), Fault::ChangeDisks { node, change: DiskChange::Remove }));
        }
    }
    if !mix.witness && !mix.alone && random.chance(15) {
        let away = one_of(&mut random, &[Away::Stopped, Away::Killed, Away::Dark]);
        faults.push((random.below(mix.faulty_ns), Fault::RemoveNode { node: 1 + random.below(mix.nodes), away }));
    }
    faults
}

fn is_removed(map: &ClusterMap, disk: DiskId) -> bool {
    map.disks.iter().any(|known| known.id == disk && known.state == DiskState::Removed)
}

impl World {
    pub fn change_disks(&mut self, id: NodeId, change: DiskChange) {
        let Some(node) = self.nodes.get(&id).filter(|_| !self.quiet) else { return };
        let incarnation = node.process.as_ref().and_then(|process| process.incarnation());
        let Some(incarnation) =
            incarnation.filter(|_| self.is_awake(id) && self.features_used() == FeatureLevel::KNOWN)
        else {
            return self.after(LOOK, "change disks", move |world| world.change_disks(id, change));
        };
        let goes = match change {
            DiskChange::Add => None,
            DiskChange::Replace => Some(node.disk_id),
            DiskChange::Remove => node.added_disks.keys().next_back().copied(),
        };
        let (life, capacity) = (node.life, self.mix.capacity_bytes);
        if let Some(node) = self.nodes.get_mut(&id).filter(|_| change != DiskChange::Remove) {
            match node.add_disk(capacity) {
                Ok((disk, capacity_bytes)) => {
                    self.stats.count("disks added");
                    let request = ControlRequest::DiskAdded { node: id, incarnation, disk, capacity_bytes };
                    self.node_asks(id, life, request, self.now() + 500 * SECOND, Box::new(|_, _| {}));
                }
                Err(why) if why.contains("stopping") => return self.stats.count("disks refused by a node that stops"),
                Err(why) => return self.fail(Oracle::Disks, format!("node {id} takes no new disk: {why}")),
            }
        }
        // One at a time, so that a box always keeps a disk.
        if let Some(disk) = goes.filter(|_| self.operators.losing_a_disk.insert(id)) {
            self.take_out(id, disk);
        }
    }

    /// Drains the disk and asks for its removal, again and again. When the faults end first, the disk stays.
    fn take_out(&mut self, id: NodeId, disk: DiskId) {
        let drain = |drain| Command::DrainDisks { disks: vec![disk], drain };
        let command = if is_removed(&self.metadata.map, disk) {
            if self.operators.removed.contains(&id) || self.let_go_of(id, disk) {
                self.operators.losing_a_disk.remove(&id);
                return;
            }
            None
        } else {
            let is_drained =
                weft_meta::read::wishes(&self.metadata.view).is_ok_and(|wishes| wishes.drained.contains(&disk));
            match (self.quiet, is_drained) {
                (false, false) => Some(drain(true)),
                (false, true) => Some(Command::RemoveDisk { disk }),
                (true, true) => Some(drain(false)),
                (true, false) => None,
            }
        };
        if let Some((command, leader)) = command.zip(self.metadata.leader) {
            self.propose(leader, self.metadata.term, command, Box::new(|_, _| {}));
        }
        self.after(LOOK, "take a disk out", move |world| world.take_out(id, disk));
    }

    /// Whether the disk is out of its box now.
    fn let_go_of(&mut self, id: NodeId, disk: DiskId) -> bool {
        let is_awake = self.is_awake(id);
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.has_disk(disk)) else { return true };
        let knows = node.process.as_ref().is_some_and(|process| is_removed(&process.map, disk));
        if !is_awake || !knows || !node.take_out(disk) {
            return false;
        }
        let life = node.life;
        self.stats.count("disks taken out");
        self.turn_at(id, life, move |_, turn| turn.control(ToData::DropDisk { disk, done: oneshot::channel().0 }));
        true
    }

    /// A replica begins to move within a box. In half of these moves other boxes of its group die one after the other, or the move is called off.
    pub fn disturb_move_within_a_box(&mut self, command: &Command) {
        let &Command::Relocate { pg, from: Some(from), to: Some(_), .. } = command else { return };
        let map = std::sync::Arc::clone(&self.metadata.map);
        let Some(record) = map.pgs.iter().find(|record| record.pg == pg && has_twins(record)) else { return };
        let Some(own) =
            record.member(from).map(|member| member.node).filter(|_| !self.mix.alone && self.random.chance(50))
        else {
            return;
        };
        self.stats.count("moves within a box disturbed");
        let mut others = record.members.iter().filter(|member| member.node != own);
        let mut crash =
            || others.next().map(|member| Fault::Crash { node: member.node.0, parent: true, back_ms: 3000 });
        let first = crash();
        let second =
            if self.random.chance(50) { crash() } else { Some(Fault::Wish(Wish::Drain { node: own.0, ms: 300 })) };
        let times = [self.now(), self.now() + 1500 * MS];
        self.schedule(&times.into_iter().zip([first, second].into_iter().flatten()).collect::<Vec<_>>());
    }

    /// After each change of the map. No disk is removed that a group counts on (design 5.11).
    pub fn look_at_removed_disk(&mut self, before: &ClusterMap, command: &Command) {
        let &Command::RemoveDisk { disk } = command else { return };
        if let Some(record) = before.pgs.iter().find(|record| record.member(disk).is_some_and(Member::is_in_sync)) {
            self.fail(Oracle::Membership, format!("disk {disk} is removed, and group {} counts on it", record.pg));
        }
    }

    /// After each change of the map. No level member leaves a set that is in too few boxes without it (design 5.11).
    pub fn look_at_boxes(&mut self, before: &ClusterMap, command: &Command) {
        // These two take the level from members.
        if matches!(command, Command::RegisterNode(_) | Command::ForceStale { .. }) {
            return;
        }
        let map = std::sync::Arc::clone(&self.metadata.map);
        for (before, now) in before.pgs.iter().zip(&map.pgs).filter(|(before, _)| has_twins(before)) {
            let has_left =
                |member: &Member| member.is_level() && !now.member(member.disk).is_some_and(Member::is_in_sync);
            if before.members.iter().any(has_left) && now.boxes_with(Member::is_level) < usize::from(now.min_in_sync) {
                self.fail(Oracle::Membership, format!("group {} goes on in too few boxes: {:?}", now.pg, now.members));
            }
        }
    }
}

/// Whether two members are in one box.
pub fn has_twins(record: &PgRecord) -> bool {
    record.boxes_with(|_| true) < record.members.len()
}
