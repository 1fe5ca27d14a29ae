//! Replicas that people want elsewhere: disks that are drained, nodes that rest, volumes with another number of replicas, and boxes that join and get
//! their share (decision 0044).
//!
//! Responsible for: drawing such wishes for the seeds from [`FIRST_SEED`] on, telling the metadata group, and what must hold of it. Guarantees: seeds below
//! are as they were before there were any. Must not know: which replica moves when.

use crate::VOLUME;
use crate::failure::Oracle;
use crate::plan::{Fault, Mix, one_of};
use crate::world::{MS, SECOND, World};
use std::cell::Cell;
use std::rc::Rc;
use weft_meta::groups::level_count;
use weft_meta::records::Balancing;
use weft_meta::{Command, Stamped, apply, read};
use weft_store::fault::Random;
use weft_types::map::{ClusterMap, DiskState, PgRecord};
use weft_types::{DiskId, FeatureLevel, NodeId, Timestamp};

pub const FIRST_SEED: u64 = 20_000;
/// A wish that nobody has answered is told again.
const PAUSE: u64 = 200 * MS;
const TRIES: u32 = 50;
const NOTICED_WITHIN: u64 = 100 * SECOND;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wish {
    /// Replicas leave the node's disks for so long.
    Drain {
        node: u64,
        ms: u64,
    },
    /// It leads no group for so long.
    Rest {
        node: u64,
        ms: u64,
    },
    Replicas {
        count: u8,
        ms: u64,
    },
}

/// The number of replicas that each run begins with.
const REPLICAS: u8 = 3;

/// Wishes for a seed, and boxes that make room for them.
pub fn draw(seed: u64, mix: &mut Mix) -> Vec<(u64, Fault)> {
    if seed < FIRST_SEED {
        return Vec::new();
    }
    let mut random = Random::new(seed ^ 0x0072_656c_6f63);
    if mix.nodes == 3 && random.chance(30) {
        // Two boxes and a witness: whatever else happens to them is enough.
        mix.witness = true;
        return Vec::new();
    }
    mix.balances = random.chance(70);
    // Time to move, and for what else happens meanwhile.
    mix.faulty_ns = mix.faulty_ns.max(12 * SECOND);
    let mut faults = Vec::new();
    for _ in 0..=random.below(2) {
        faults.push((
            300 * MS + random.below(2 * SECOND),
            Fault::AddNode { crash_ms: one_of(&mut random, &[0, 0, 500]) },
        ));
    }
    for _ in 0..=random.below(4) {
        let at = SECOND + random.below(mix.faulty_ns - 2 * SECOND);
        let node = 1 + random.below(mix.nodes + 1);
        let ms = one_of(&mut random, &[300, 3000, 8000, 60_000]);
        let wish = match random.below(4) {
            0 | 1 => Wish::Drain { node, ms },
            2 => Wish::Rest { node, ms },
            _ => Wish::Replicas { count: one_of(&mut random, &[2, 4]), ms },
        };
        faults.push((at, Fault::Wish(wish)));
    }
    faults
}

impl World {
    /// The last node keeps no data.
    pub fn make_witness(&mut self) {
        let witness = NodeId(self.mix.nodes);
        let disks = self.metadata.map.disks.iter().filter(|disk| disk.node == witness).map(|disk| disk.id).collect();
        self.commit(&Command::DrainDisks { disks, drain: true });
    }

    /// Replicas stay where their groups were made, unless the seed says otherwise.
    pub fn place_by_hash(&mut self) {
        self.set_beside_the_log(Command::SetBalancing(Balancing::Off));
    }

    /// As a cluster does in its first seconds.
    pub fn use_all_features(&mut self) {
        let known_by = self.metadata.map.nodes.iter().map(|node| (node.id, node.incarnation)).collect();
        let up_to = if self.mix.name_leases { FeatureLevel::KNOWN } else { FeatureLevel::REPLICA_COUNTS };
        self.set_beside_the_log(Command::UseFeatures { up_to: self.mix.earlier_release.unwrap_or(up_to), known_by });
    }

    /// A longer log would move the events of every seed.
    pub fn set_beside_the_log(&mut self, command: Command) {
        match apply(&self.metadata.view, &Stamped { at: Timestamp::default(), command }) {
            Ok(applied) => self.metadata.view.write(applied.batch),
            Err(error) => self.fail(Oracle::Integrity, format!("the metadata state cannot be read: {error}")),
        }
    }

    pub fn wish(&mut self, wish: Wish) {
        self.stats.count("wishes where replicas are to be");
        let (begin, end, ms): (Asked, Asked, u64) = match wish {
            Wish::Drain { node, ms } => {
                let drain = move |map: &ClusterMap, drain| {
                    let is_its = |disk: &&weft_types::map::DiskRecord| {
                        disk.node == NodeId(node) && disk.state != DiskState::Removed
                    };
                    let disks: Vec<DiskId> = map.disks.iter().filter(is_its).map(|disk| disk.id).collect();
                    (!disks.is_empty()).then_some(Command::DrainDisks { disks, drain })
                };
                (Box::new(move |map| drain(map, true)), Box::new(move |map| drain(map, false)), ms)
            }
            Wish::Rest { node, ms } => {
                let rest = move |map: &ClusterMap, on| {
                    let is_there = map.nodes.iter().any(|known| known.id == NodeId(node));
                    is_there.then_some(Command::SetMaintenance { node: NodeId(node), on })
                };
                // The end may be lost with a leader. Whoever sees the warning about it ends it again.
                self.after(ms * MS + NOTICED_WITHIN, "still rests", move |world| {
                    if read::wishes(&world.metadata.view)
                        .is_ok_and(|wishes| wishes.in_maintenance.contains(&NodeId(node)))
                    {
                        world.ask_for(Box::new(move |map| rest(map, false)), TRIES);
                    }
                });
                (Box::new(move |map| rest(map, true)), Box::new(move |map| rest(map, false)), ms)
            }
            // The copy that goes may be the last whole one (docs/LIMITS.md).
            Wish::Replicas { count, .. } if count < REPLICAS && self.hurt.len() > 1 => {
                return self.stats.count("fewer replicas withheld beside two damaged copies");
            }
            Wish::Replicas { count, ms } => {
                let set = |replicas| Command::SetReplicas { name: VOLUME.to_owned(), replicas };
                (Box::new(move |_| Some(set(count))), Box::new(move |_| Some(set(REPLICAS))), ms)
            }
        };
        // Nobody goes on to ask for what he has taken back.
        let is_over = Rc::new(Cell::new(false));
        let sees_over = Rc::clone(&is_over);
        self.ask_for(Box::new(move |map| begin(map).filter(|_| !sees_over.get())), TRIES);
        // Also when the faults are over: nobody forgets what he turned off.
        self.after(ms * MS, "wish is over", move |world| {
            is_over.set(true);
            world.ask_for(end, TRIES);
        });
    }

    fn ask_for(&mut self, asked: Asked, tries: u32) {
        let again = move |world: &mut Self, asked: Asked| {
            if tries > 0 {
                world.after(PAUSE, "wish again", move |world| world.ask_for(asked, tries - 1));
            }
        };
        let Some(command) = asked(&self.metadata.map) else { return };
        let (Some(leader), term) = (self.metadata.leader, self.metadata.term) else { return again(self, asked) };
        let done = move |world: &mut Self, reply: Result<_, _>| {
            if reply.is_err() {
                again(world, asked);
            }
        };
        self.propose(leader, term, command, Box::new(done));
    }

    /// A group gives up no replica that it needs because somebody wants it elsewhere, and whoever leads it is one of its members.
    pub fn look_at_relocation(&mut self, before: &ClusterMap, command: &Command) {
        let Command::Relocate { pg, .. } = command else { return };
        self.stats.count("replicas that are to move");
        let of = |map: &ClusterMap| map.pgs.iter().find(|record| record.pg == *pg).cloned();
        let (Some(before), Some(after)) = (of(before), of(&self.metadata.map)) else { return };
        if level_count(&after) < level_count(&before).min(usize::from(after.replicas)) {
            let what = format!("group {pg} gave up a replica before another one was made: {:?}", after.members);
            self.fail(Oracle::Membership, what);
        }
    }

    pub fn look_at_primaries(&mut self) {
        let map = std::sync::Arc::clone(&self.metadata.map);
        let is_led_by_a_stranger = |record: &&PgRecord| record.primary.is_some() && record.primary_member().is_none();
        if let Some(record) = map.pgs.iter().find(is_led_by_a_stranger) {
            let what = format!("group {} is led by disk {:?}, which is no member", record.pg, record.primary);
            self.fail(Oracle::Membership, what);
        }
    }
}

/// What is asked of the metadata group, as its map says; `None`: nothing.
type Asked = Box<dyn Fn(&ClusterMap) -> Option<Command>>;
