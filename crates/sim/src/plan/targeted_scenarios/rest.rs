//! Journals of data: one that misses a write, and one that its disk is too slow to free.
//!
//! Responsible for: who is alone with such a journal, and when. Must not know: how that is noticed.

use super::again_and_again;
use crate::faults::fault::Fault;
use crate::faults::journals::Missed;
use crate::plan::mix::Mix;
use crate::world::SECOND;
use weft_store::fault::Random;

/// A write to the journal of one member is answered and does not arrive. Then its process dies while no other member is there; or its
/// machine loses its power.
pub fn missed_write(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    // The metadata group has a majority without two of the members.
    (mix.nodes, mix.groups, mix.think_ms) = (5, 1, 4);
    (mix.clients, mix.threads, mix.readers, mix.reading_clients, mix.writers) = (2, 4, 1, 0, 1);
    (mix.churn_percent, mix.cut_percent) = (0, 0);
    let power = random.chance(25);
    // While a copy is not whole no other one is damaged, so most of these come to nothing once one has struck.
    again_and_again(mix, 5, 3 * SECOND, |_| {
        let choice = random.next_u64();
        if power {
            Fault::MissedWrite(Missed::PowerGoes { choice, after_ms: 50 + random.below(1000) })
        } else {
            Fault::MissedWrite(Missed::ProcessDies { choice })
        }
    })
}

/// One disk after the other is slow, while everybody writes as much as they can.
pub fn short_journal(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    (mix.nodes, mix.groups, mix.clients, mix.threads) = (3, 1, 4, 6);
    (mix.think_ms, mix.segment_bytes, mix.disk_us) = (1, 64 << 10, 200);
    (mix.readers, mix.reading_clients, mix.cut_percent) = (0, 0, 0);
    (mix.churn_percent, mix.short_changes) = (80, false);
    mix.longest_stall_ms = 100;
    let first = random.below(mix.nodes);
    let nodes = mix.nodes;
    again_and_again(mix, 6, 2 * SECOND, |time| Fault::SlowDisk {
        node: 1 + (first + time) % nodes,
        times: 300,
        ms: 1500,
    })
}
