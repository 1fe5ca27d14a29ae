//! What an operator forces, and what goes on afterwards.

use crate::faults::fault::Fault;
use crate::faults::triggers::{Blow, How, Moment, Role};
use crate::plan::file_workloads::Subjects;
use crate::plan::mix::Mix;
use crate::world::{MS, SECOND};
use weft_store::fault::Random;

/// A file is cut and emptied while a member is away, which an operator then makes do with (decision 0033).
pub fn forced_after_cuts(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    // Two members may be off while the metadata group goes on.
    (mix.nodes, mix.groups, mix.clients, mix.threads, mix.think_ms) = (5, 1, 3, 1, 20);
    mix.subjects = Subjects { writers: 2, empties: random.chance(50), ..Subjects::default() };
    (mix.alone, mix.registers_only, mix.faulty_ns) = (true, true, 26 * SECOND);
    let mut faults = Vec::new();
    for at in [500 * MS, 13_500 * MS] {
        let blow = |after_us, who, ms| Some(Blow { after_us, how: How::Crash, who, to: Role::Other, ms });
        // Even: its parent sees it, so that it leaves the set at once.
        let away = blow(0, Role::Subject, 3000);
        let ends_us = 2_500_000 + random.below(200_000);
        let (one, other) = (blow(ends_us, Role::Primary, 7000), blow(ends_us + 1, Role::Other, 7000));
        faults.push((at, Fault::Ambush { moment: Moment::Written, blows: [away, one, other] }));
        faults.push((at + 3500 * MS, Fault::ForceReplica { rash: false, ms: 5000 }));
    }
    faults
}
