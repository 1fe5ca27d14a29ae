//! Size caps, who asks for them, and in whose name.
//!
//! Responsible for: what clients do with a file, and what strikes them. Guarantees: what is drawn comes from the chances that it is
//! given. Must not know: which oracle looks.

use crate::faults::fault::Fault;
use crate::plan::file_workloads::Subjects;
use crate::plan::mix::Mix;
use crate::workloads::growing::far::Far;
use crate::world::{MS, SECOND};
use weft_store::fault::Random;

/// One client makes a file longer, and dies when only it knows how long the file is. The others only look; and they use each
/// other's sessions.
pub fn lone_writer(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    mix.subjects = Subjects { writers: 1, far: Some(Far::Lone), ..Subjects::default() };
    (mix.clients, mix.threads, mix.think_ms) = (3, 1, 40);
    (mix.alone, mix.faulty_ns) = (true, 30 * SECOND);
    let steal = |at| (at * SECOND, Fault::StealSession { client: random.below(3), choice: random.next_u64() });
    (1..6).map(steal).collect()
}

/// Messages take longer than one client waits for an answer. What that one wrote far behind the end, and was told has failed, counts
/// for nobody; it may be there when others are struck off, who had no room to get so far.
pub fn failed_far_writes(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    mix.subjects = Subjects { writers: 1, far: Some(Far::GivesUp), ..Subjects::default() };
    (mix.nodes, mix.clients, mix.threads, mix.think_ms) = (3, 5, 1, 40);
    (mix.alone, mix.faulty_ns) = (true, 30 * SECOND);
    (mix.loss_percent, mix.slow_message_percent, mix.slow_message_ms) = (0, 10, 900);
    let strike = |time: u64| (time * SECOND + random.below(1000) * MS, Fault::Evict { client: 2 * random.below(2) });
    (1..30).map(strike).collect()
}

/// Requests arrive later than one client waits for an answer: it has written the same place once more by then.
pub fn written_again(_: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    mix.subjects = Subjects { writers: 1, far: Some(Far::Again), ..Subjects::default() };
    (mix.nodes, mix.clients, mix.threads, mix.think_ms) = (3, 2, 1, 40);
    (mix.alone, mix.faulty_ns) = (true, 30 * SECOND);
    (mix.loss_percent, mix.slow_message_percent, mix.late_request_percent) = (0, 0, 10);
    Vec::new()
}
