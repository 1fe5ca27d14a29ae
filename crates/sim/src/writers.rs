//! Disks with writer threads, and processes that die while their writers are far behind (design 6.2).
//!
//! Responsible for: these faults, and that no primary calls an entry committed before its own copy is written. Guarantees: earlier seeds ask
//! for no chance here. Must not know: what a writer does.

use crate::failure::Oracle;
use crate::plan::{Fault, Mix, one_of};
use crate::world::{MS, World};
use weft_proto::replication::{Envelope, Message};
use weft_store::fault::Random;
use weft_types::NodeId;

/// From here on disks have writer threads.
pub const FIRST_SEED: u64 = 140_000;

/// Sets up the writers of a seed, and gives the faults that aim at them.
pub fn draw(seed: u64, mix: &mut Mix) -> Vec<(u64, Fault)> {
    if seed < FIRST_SEED {
        return Vec::new();
    }
    let mut random = Random::new(seed ^ 0x7772_6974_6572);
    mix.backlog_bytes = one_of(&mut random, &[32 << 10, 1 << 20, 1 << 20]);
    mix.deferred_blocks = one_of(&mut random, &[1, 1, 4, u16::MAX]);
    let deaths = if mix.alone { 0 } else { random.below(3) };
    (0..deaths).flat_map(|_| all_die_behind(&mut random, mix)).collect()
}

/// Some disks become slow, and then all processes die at once. No machine loses its power, so nothing that was answered may be lost.
fn all_die_behind(random: &mut Random, mix: &Mix) -> Vec<(u64, Fault)> {
    let (at, ms) = (random.below(mix.faulty_ns), 5 + random.below(100));
    let slow_percent = one_of(random, &[40, 100]);
    let mut faults = Vec::new();
    for node in 1..=mix.nodes {
        if random.chance(slow_percent) {
            faults.push((at, Fault::SlowDisk { node, times: 300, ms }));
        }
        faults.push((at + ms * MS, Fault::Crash { node, parent: true, back_ms: 20 + random.below(300) }));
    }
    faults
}

impl World {
    pub fn look_at_commit_point(&mut self, id: NodeId, envelope: &Envelope) {
        let Message::Append(append) = &envelope.message else { return };
        let Some(process) = self.nodes.get(&id).and_then(|node| node.process.as_ref()) else { return };
        let (pg, committed) = (envelope.pg, append.committed);
        let is_unwritten = process
            .turn
            .look_at_store(envelope.from, |store| store.is_deferring() && store.is_unwritten(pg, committed));
        if is_unwritten == Some(true) {
            self.fail(
                Oracle::Disks,
                format!("node {id} calls {committed:?} of {pg} committed, and has not written it"),
            );
        }
    }
}
