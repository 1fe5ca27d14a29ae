//! The settings and faults that a seed draws for replica moves, upgrades, disk changes, writer threads and sickness.

use super::mix::Mix;
use super::one_of;
use crate::cluster::node::RACKS;
use crate::faults::disk_changes::DiskChange;
use crate::faults::fault::Fault;
use crate::faults::operators::Away;
use crate::faults::placement::Wish;
use crate::faults::sickness::Sickness;
use crate::world::{MS, SECOND};
use weft_store::fault::Random;
use weft_types::FeatureLevel;

/// Changes of placement, and nodes that join to receive replicas.
pub(super) fn draw_replica_moves(seed: u64, mix: &mut Mix) -> Vec<(u64, Fault)> {
    let mut random = Random::new(seed ^ 0x0072_656c_6f63);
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

/// Upgrades, most of which end while the faults go on.
pub(super) fn draw_upgrades(seed: u64, mix: &mut Mix) -> Vec<(u64, Fault)> {
    let mut random = Random::new(seed ^ 0x0075_7067_7261_6465);
    let earlier = FeatureLevel::OLDEST_PEER;
    mix.earlier_release = Some(earlier);
    let span_ns = mix.faulty_ns * one_of(&mut random, &[2, 4, 6]) / 10;
    let all_at_once = random.chance(20);
    let mut faults = Vec::new();
    for node in 1..=mix.nodes {
        let install = |knows| Fault::Install { node, knows };
        if all_at_once {
            faults.push((span_ns, install(FeatureLevel::KNOWN)));
            continue;
        }
        let steps = [FeatureLevel::KNOWN, earlier, FeatureLevel::KNOWN];
        let mut at = random.below(span_ns);
        for knows in steps.into_iter().take(one_of(&mut random, &[1, 1, 1, 3])) {
            let back_ms = 20 + random.below(300);
            let restarts = [Fault::CleanStop { node, back_ms }, Fault::Crash { node, parent: true, back_ms }];
            faults.extend([(at, install(knows)), (at, one_of(&mut random, &restarts))]);
            at += SECOND + random.below(SECOND);
        }
    }
    if all_at_once {
        faults.push((span_ns, Fault::PowerCutOfAll { back_ms: 20 }));
        // So the level rises before a group has accepted its loss.
        faults.extend((1..=mix.nodes).map(|node| (span_ns, Fault::SlowDisk { node, times: 300, ms: 2500 })));
    } else if random.chance(20) {
        faults.push((random.below(span_ns / 2), Fault::PowerCutOfAll { back_ms: 20 }));
    }
    faults
}

/// Whether a scenario relies on a node having only one disk.
pub(super) fn aims_at_a_disk(mix: &Mix, planned: &[(u64, Fault)]) -> bool {
    let aims =
        |(_, fault): &(u64, Fault)| matches!(fault, Fault::Damage(_) | Fault::MissedWrite(_) | Fault::Fit { .. });
    mix.small_disk > 0 || planned.iter().any(aims)
}

/// Changes of disks, and sometimes a node that is removed meanwhile.
pub(super) fn draw_disk_changes(seed: u64, mix: &mut Mix) -> Vec<(u64, Fault)> {
    let mut random = Random::new(seed ^ 0x0064_6973_6b73);
    let mut faults = Vec::new();
    if seed.is_multiple_of(2) {
        // Resyncs yield to client load, and go in small pieces.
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

/// Sets up the writers of a seed, and gives the faults that aim at them.
pub(super) fn draw_writer_threads(seed: u64, mix: &mut Mix) -> Vec<(u64, Fault)> {
    let mut random = Random::new(seed ^ 0x7772_6974_6572);
    mix.backlog_bytes = one_of(&mut random, &[32 << 10, 1 << 20, 1 << 20]);
    mix.deferred_blocks = one_of(&mut random, &[1, 1, 4, u16::MAX]);
    let deaths = if mix.alone { 0 } else { random.below(3) };
    (0..deaths).flat_map(|_| all_die_behind(&mut random, mix)).collect()
}

/// Some disks become slow, and then all processes die at once. No machine loses power, so no acknowledged write may
/// be lost.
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

/// Faults that last long enough for a quarantine, beside all others.
pub(super) fn draw_sickness(seed: u64, mix: &Mix) -> Vec<(u64, Fault)> {
    let mut random = Random::new(seed ^ 0x7369_636b);
    let draw = |_| {
        let (node, client) = (1 + random.below(mix.nodes), random.below(mix.clients as u64));
        let ms = one_of(&mut random, &[400, 2500, 6000, 15_000]);
        let sickness = match random.below(6) {
            0..=2 => Sickness::HungDisk { node, ms },
            3 => Sickness::PacketLoss { node, percent: one_of(&mut random, &[2, 10, 30]), ms: 4 * ms },
            4 => Sickness::AnswersLost { node, client, ms },
            _ => Sickness::RackLost { rack: node % RACKS, back_ms: ms },
        };
        (random.below(mix.faulty_ns * 2 / 3), Fault::Sick(sickness))
    };
    (0..3).map(draw).collect()
}
