//! The metadata group's own log and leases.
//!
//! Guarantees: what a scenario does depends on its chances and on the mix alone. Must not know: what ought to come of it.

use super::again_and_again;
use crate::cluster::raft_log::{Death, Point};
use crate::faults::fault::Fault;
use crate::faults::raft::{LeaderFault, LogFault, Whose};
use crate::plan::mix::Mix;
use crate::plan::one_of;
use crate::world::{MS, SECOND};
use weft_store::fault::Random;

/// One group that has little to do, and nothing goes wrong by itself.
const fn quiet_cluster(mix: &mut Mix) {
    (mix.alone, mix.registers_only, mix.nodes, mix.groups) = (true, true, 3, 1);
    (mix.clients, mix.threads, mix.think_ms, mix.commit_us) = (1, 1, 40, 300);
    (mix.readers, mix.reading_clients, mix.writers, mix.churn_percent) = (0, 0, 0, 0);
    (mix.slow_message_percent, mix.loss_percent, mix.duplicate_percent) = (0, 0, 0);
    (mix.late_map_percent, mix.full_queue_one_in, mix.late_change_percent) = (0, 0, 0);
}

/// Logs stop where a file has just been begun, within a purge, and within a long write that nobody else has heard of; and once more
/// when a little was written after that.
pub fn stopped_logs(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    quiet_cluster(mix);
    let mut faults = Vec::new();
    let mut at = 500 * MS;
    for round in 0..12 {
        let node = Whose::Of { node: 1 + random.below(mix.nodes) };
        let (whose, point, killed, count) = match round % 3 {
            0 => (node, Point::NewFile, true, 60),
            1 => (node, Point::Purge { nth: 4 + random.below(5) }, false, 60),
            _ => (Whose::Leader, Point::Change { nth: 2 }, false, 24 + random.below(12)),
        };
        // By then somebody else leads.
        let later = if round % 3 == 2 { 1700 * MS } else { 600 * MS };
        let mut add = |after_ns: u64, fault| faults.push((at + after_ns, Fault::Log(fault)));
        let back_ms = 20 + random.below(100);
        add(0, LogFault::Stop { whose, point, death: Death { killed, back_ms } });
        add(1, LogFault::Proposals { count });
        add(later, LogFault::Proposals { count: 1 + random.below(3) });
        let (point, killed) = (Point::Change { nth: 1 + random.below(3) }, one_of(random, &[false, false, true]));
        add(later + 100 * MS, LogFault::Stop { whose: Whose::Again, point, death: Death { killed, back_ms } });
        add(later + 100 * MS + 1, LogFault::Proposals { count: 1 + random.below(3) });
        at += later + 800 * MS;
    }
    mix.faulty_ns = mix.faulty_ns.max(at);
    faults
}

/// One voter does not hear the leader, and asks another for its vote that has just heard it, and was started again since. Or the
/// leader sleeps, and another is elected.
pub fn forgetful_voters(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    quiet_cluster(mix);
    // As much as clocks may differ, and more.
    (mix.read_leases, mix.drift_ppm) = (true, 10_000);
    again_and_again(mix, 8, 3 * SECOND, |round| {
        if round % 4 == 3 {
            return Fault::Leader(LeaderFault::Sleep { ms: 600 + random.below(1200) });
        }
        let quiet_ms = 400 + random.below(300);
        let (choice, back_ms) = (random.next_u64(), 5 + random.below(50));
        Fault::Leader(LeaderFault::Betray { choice, quiet_ms, back_ms, heal_ms: quiet_ms + 900 })
    })
}
