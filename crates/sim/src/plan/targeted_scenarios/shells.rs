//! What the shells of clients do around the pure machines: processes that end, machines that sleep, kernels that act by themselves.
//!
//! Responsible for: the rules of design 4.4 and 4.5 for locks, and of design 7 for the size that a kernel has in mind.
//! Must not know: what ought to come of it.

use crate::faults::fault::Fault;
use crate::plan::file_workloads::Subjects;
use crate::plan::mix::Mix;
use crate::world::SECOND;
use weft_store::fault::Random;

/// Processes end with a write under way that takes its time, and the close of their file frees what they had locked. Now and
/// then a whole machine sleeps, for longer than its session lasts.
pub fn dying_owners(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    mix.subjects = Subjects { lock_owners: 2, die: true, ..Subjects::default() };
    (mix.clients, mix.threads, mix.think_ms, mix.loss_percent) = (3, 1, 40, 0);
    (mix.slow_message_percent, mix.slow_message_ms, mix.commit_us) = (20, 300, 300);
    mix.late_request_percent = 15;
    (mix.alone, mix.faulty_ns) = (true, 50 * SECOND);
    let sleeps = |at: u64, random: &mut Random| (at, Fault::PauseClient { client: random.below(3), ms: 14_000 });
    vec![sleeps(6 * SECOND + random.below(SECOND), random), sleeps(22 * SECOND + random.below(SECOND), random)]
}

/// Disks are full again and again while several hosts make a file longer, each through a kernel that knows an old size of it.
pub fn kernel_rollback(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    mix.subjects = Subjects { writers: 3, kernel: true, ..Subjects::default() };
    (mix.nodes, mix.clients, mix.threads, mix.think_ms, mix.loss_percent) = (3, 3, 1, 40, 0);
    (mix.alone, mix.faulty_ns) = (true, 40 * SECOND);
    (1..40).map(|at| (at * SECOND, Fault::Full { node: 1 + random.below(3), ms: 300 + random.below(200) })).collect()
}

/// Several hosts make a file longer, cut it and read it, and their kernels end some reads at the size that they have in mind. Now and then
/// another node leads the metadata group, which knows nothing of who waits for whom.
pub fn growing_readers(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    mix.subjects = Subjects { writers: 2, unasked: true, ..Subjects::default() };
    (mix.nodes, mix.clients, mix.threads, mix.think_ms, mix.loss_percent) = (3, 3, 1, 40, 0);
    (mix.alone, mix.faulty_ns) = (true, 20 * SECOND);
    (1..5).map(|at| (at * 4 * SECOND + random.below(SECOND), Fault::UnseatLeader)).collect()
}
