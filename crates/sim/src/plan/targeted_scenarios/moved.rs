//! Groups that moved to other disks, and what they leave behind; and a majority that is gone for a while.
//!
//! Responsible for: what is left of a replica goes when nobody can need it, and not before (decision 0032); who never stopped is
//! called dead by nobody (design 4.1). Must not know: when a node looks at what is left.

use super::again_and_again;
use crate::faults::fault::Fault;
use crate::plan::mix::Mix;
use crate::plan::one_of;
use crate::world::{MS, SECOND};
use weft_store::fault::Random;

/// A node is away for so long that its members are replaced. When it is back, another member dies for longer than what it has is
/// kept in a sound cluster; then again, while it hears of nothing. At the end its disk is needed once more, or is not, before or after
/// what was left there has gone.
pub fn moved_replicas(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    // Two may be gone while the metadata group goes on, and most groups have a member on any of the nodes.
    (mix.nodes, mix.groups, mix.registers_only, mix.alone) = (5, 5, true, true);
    // Ten minutes are long, and few writes are enough.
    (mix.clients, mix.threads, mix.readers, mix.reading_clients, mix.writers) = (1, 1, 0, 0, 0);
    (mix.loss_percent, mix.slow_message_percent, mix.late_map_percent) = (0, 0, 0);
    (mix.think_ms, mix.drift_ppm, mix.resync_bytes_per_second, mix.scrub_bytes_per_second) =
        (2000, 100, 64 << 20, Some(0));
    let away = 1 + random.below(mix.nodes);
    let other = |random: &mut Random| 1 + (away + random.below(4)) % 5;
    let crash = |node, back_ms| Fault::Crash { node, parent: true, back_ms };
    let mut faults = vec![
        (500 * MS, crash(away, 615_000)),
        (625 * SECOND, crash(other(random), 72_000)),
        (715 * SECOND, Fault::Isolate { node: away, heal_ms: 72_000 }),
        (716 * SECOND, crash(other(random), 71_000)),
    ];
    let needed = one_of(random, &[None, Some(795 * SECOND), Some(880 * SECOND)]);
    faults.extend(needed.map(|at| (at, Fault::FailSync { node: other(random) })));
    mix.faulty_ns = needed.unwrap_or(790 * SECOND) + 5 * SECOND;
    faults
}

/// The leader of the metadata group is left alone for longer than leases last, and then one of the others returns.
pub fn lone_leader(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    (mix.nodes, mix.groups, mix.registers_only, mix.leader_stays) = (3, 1 + random.below(2) as u16, true, true);
    mix.slow_message_percent = 0;
    let every = 14 * SECOND;
    again_and_again(mix, 3, every, |_| Fault::LeaveTheLeader { back_ms: 3000 + random.below(4000) })
        .into_iter()
        .map(|(at, fault)| (at + 11 * SECOND, fault))
        .collect()
}
