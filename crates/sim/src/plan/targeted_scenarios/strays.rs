//! Scenarios of a disk that says it wrote, and did not, or did it elsewhere.
//!
//! Responsible for: lost and misdirected writes, on one copy. Must not know: how that is noticed.

use crate::faults::fault::Fault;
use crate::plan::mix::Mix;
use crate::plan::one_of;
use crate::world::{MS, SECOND};
use weft_store::fault::Random;

/// One write to a chunk strays, then everybody reads what is there; some processes begin anew, and read it from the disk.
pub fn strays(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    (mix.think_ms, mix.segment_bytes, mix.disk_us) = (4, 128 << 10, 1000);
    // With three nodes each has chunks.
    (mix.nodes, mix.churn_percent, mix.cut_percent) = (3, 0, 0);
    mix.scrub_bytes_per_second = Some(one_of(random, &[0, 1 << 20]));
    // Beside other faults a replica is mostly missing, and then no disk is damaged.
    (mix.alone, mix.faulty_ns) = (true, mix.faulty_ns.max(14 * SECOND));
    let node = 1 + random.below(mix.nodes);
    let at = 2500 * MS + random.below(2 * SECOND);
    let lost = random.chance(60);
    // What is not open is read from the disk again.
    mix.open_chunks = 1;
    let mut faults = vec![(at, Fault::Stray { node, choice: random.next_u64(), lost })];
    // Whoever opens the disk again knows nothing but what is on it; whoever leads is read from.
    for second in 2..5 {
        let again = at + second * 2 * SECOND;
        faults.push((again, Fault::Crash { node, parent: true, back_ms: 50 + random.below(200) }));
        faults.push((again + SECOND, Fault::MovePrimary { choice: random.next_u64() }));
    }
    faults
}
