//! Blocks and hashes that are bad at one replica or at several (design 5.15).
//!
//! Guarantees: nothing else goes wrong, so that nothing keeps a scenario from its rule. Must not know: what ought to come of it.

use super::again_and_again;
use crate::faults::fault::Fault;
use crate::faults::replica_damage::Damage;
use crate::plan::mix::Mix;
use crate::world::{MS, SECOND};
use weft_store::fault::Random;

type Told = Vec<(u64, Fault)>;

/// Three nodes with one group on a good network, and small journals, so that what is written is in files soon.
fn by_itself(mix: &mut Mix) {
    *mix = mix.calm();
    (mix.alone, mix.nodes, mix.groups, mix.segment_bytes) = (true, 3, 1, 64 << 10);
    (mix.readers, mix.reading_clients, mix.writers, mix.hot_percent) = (0, 0, 0, 0);
    (mix.disk_us, mix.cold_disks, mix.scrub_bytes_per_second) = (1000, false, Some(0));
}

/// A backup loses hashes, first while another one is away and writes need it, then while nobody writes. Its scrub finds it then.
/// It stays in sync, and its chunks are rewritten.
pub fn withdrawal(random: &mut Random, mix: &mut Mix) -> Told {
    by_itself(mix);
    (mix.registers_only, mix.watch_writes, mix.open_chunks) = (true, true, 1);
    // One client reads, and the other writes whole blocks.
    (mix.clients, mix.threads, mix.reading_clients, mix.writers, mix.think_ms) = (2, 4, 1, 4, 10);
    mix.scrub_bytes_per_second = Some(64 << 10);
    mix.faulty_ns = 26 * SECOND;
    let damage = |at_ms: u64, damage| (at_ms * MS, Fault::Damage(damage));
    let (needed, silent) = (1000 + random.below(500), 14_000 + random.below(500));
    vec![
        damage(needed, Damage::OtherAway { ms: 6000 }),
        damage(needed + 2000, Damage::Hashes),
        (silent * MS, Fault::PauseClient { client: 1, ms: 8000 }),
        damage(silent + 100, Damage::Restart),
        damage(silent + 1500, Damage::Hashes),
    ]
}

/// A disk has lost writes of blocks without an error. It is the first that a repair asks.
pub fn forgetful_disk(random: &mut Random, mix: &mut Mix) -> Told {
    by_itself(mix);
    (mix.registers_only, mix.clients, mix.threads, mix.reading_clients, mix.think_ms) = (true, 2, 4, 1, 20);
    (mix.churn_percent, mix.churn_objects) = (80, 20);
    mix.faulty_ns = 20 * SECOND;
    let forgets =
        |time: u64| (SECOND + time * 6 * SECOND, Fault::Damage(Damage::Forgets { ms: 1500 + random.below(1000) }));
    (0..3).map(forgets).collect()
}

/// Chunks are cut off, emptied and written again, and nodes end within the checkpoints that see to it.
pub fn made_anew(random: &mut Random, mix: &mut Mix) -> Told {
    by_itself(mix);
    (mix.clients, mix.threads, mix.think_ms) = (2, 4, 10);
    // Always the same one, so that the others go on.
    let (node, killed) = (1 + random.below(3), random.chance(50));
    (mix.churn_percent, mix.churn_objects, mix.cut_percent, mix.whole_discards) =
        (90, 8, 4 * u64::from(!killed), killed);
    again_and_again(mix, 40, 1200 * MS, |_| {
        Fault::Damage(Damage::WithinCheckpoint { node, killed, back_ms: 300 + random.below(600) })
    })
}

/// Blocks and pages of hashes go bad on all replicas, again and again. A node that restarts forgets the pages that it had in memory.
pub fn scattered_damage(random: &mut Random, mix: &mut Mix) -> Told {
    by_itself(mix);
    (mix.scatters_damage, mix.registers_only, mix.groups) = (true, true, 1 + random.below(2) as u16);
    (mix.clients, mix.threads, mix.readers, mix.think_ms) = (2, 3, 1, 20);
    (mix.churn_percent, mix.churn_objects, mix.cold_disks) = (60, 6, random.chance(40));
    (mix.open_chunks, mix.scrub_bytes_per_second, mix.faulty_ns) = (1, Some(1 << 20), 10 * SECOND);
    let (layout, mut faults) = (random.next_u64(), Vec::new());
    for round in 1..=3 {
        let at = round * 3 * SECOND;
        faults.push((at, Fault::Damage(Damage::Scattered { layout, choice: random.next_u64() })));
        faults.push((at + random.below(SECOND), Fault::MovePrimary { choice: random.next_u64() }));
        if random.chance(60) {
            let restart = Fault::Crash { node: 1 + random.below(3), parent: true, back_ms: 20 };
            faults.push((at + random.below(SECOND), restart));
        }
    }
    faults
}
