//! One kind of fault beside all the work that changes stored data, for the table of pairs.
//!
//! Clients cause the work on layers and files, and the plan causes resyncs and moves. Must not know: whether a pair has met.

use crate::faults::fault::Fault;
use crate::faults::placement::Wish;
use crate::faults::triggers::Role;
use crate::plan::mix::Mix;
use crate::plan::one_of;
use crate::world::{MS, SECOND};
use weft_history::pairs::{self as table, Cell, Pair, Work};
use weft_store::fault::Random;

const DAMAGE_INTERVAL: u64 = 400 * MS;

/// The seed draws the row of the table.
pub fn fault_beside_work(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    let Pair(fault, _) = one_of(random, &Pair::all_of(Cell::Simulator).collect::<Vec<_>>());
    let mut faults = beside_work(random, mix, fault);
    if random.chance(50) {
        widen_regions(mix);
    }
    let away =
        Fault::Split { group: 0, role: one_of(random, &[Role::Primary, Role::Subject]), clients: 0, heal_ms: 3000 };
    if fault == table::Fault::LostFile {
        // A file that is gone has no space to trim, and its chunks are soon rewritten elsewhere. So it also goes during the work.
        faults.extend([Work::Trim, Work::Resync].map(|work| (SECOND, Fault::BesideWork(Pair(fault, work)))));
    }
    faults.extend([
        (6 * SECOND, away),
        (11 * SECOND, Fault::MovePrimary { choice: random.next_u64() }),
        (13 * SECOND, Fault::Wish(Wish::Drain { node: 1 + random.below(mix.nodes), ms: 3000 })),
    ]);
    faults
}

/// A running node finds a bad page of hashes only when it reads that page, and work on layers is often the first reader.
pub fn lost_hashes_beside_work(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    let faults = beside_work(random, mix, table::Fault::BadHashes);
    widen_regions(mix);
    // The damaged node stays the primary of all chunks, and is seldom busy with older damage.
    (mix.nodes, mix.groups, mix.faulty_ns) = (3, 1, 10 * SECOND);
    faults.into_iter().step_by(5).collect()
}

/// The index has a bit for each 32nd of a page of hashes, which tells whether that region has a block. With the usual 8 blocks a page
/// that is exact. With 64, as with the default chunk size, a block whose hash is lost may also be absent.
const fn widen_regions(mix: &mut Mix) {
    (mix.chunk_bytes, mix.hash_pages_per_chunk) = (256 << 10, 1);
}

fn beside_work(random: &mut Random, mix: &mut Mix, fault: table::Fault) -> Vec<(u64, Fault)> {
    // Small journals and caches, so that what is written is soon stored, and read from the disk again.
    *mix = Mix {
        paired_fault: Some(fault),
        alone: true,
        registers_only: true,
        nodes: 4,
        groups: 2,
        clients: 3,
        threads: 1,
        think_ms: 30,
        readers: 0,
        reading_clients: 0,
        writers: 0,
        hot_percent: 0,
        churn_percent: 60,
        churn_objects: 4,
        segment_bytes: 64 << 10,
        open_chunks: 1,
        disk_us: 1000,
        scrub_bytes_per_second: Some(64 << 10),
        faulty_ns: 20 * SECOND,
        ..mix.calm()
    };
    if matches!(fault, table::Fault::BadJournal | table::Fault::Crash | table::Fault::PowerCut | table::Fault::FullDisk)
    {
        // A run has no time for the whole row, and the frequent kinds of work would take all its faults.
        let some = Pair::all_of(Cell::Simulator).filter(|pair| pair.0 == fault && random.chance(50));
        some.map(|pair| (2 * SECOND, Fault::BesideWork(pair))).collect()
    } else {
        mix.scatters_damage = true;
        let times = (2 * SECOND..mix.faulty_ns).step_by(DAMAGE_INTERVAL as usize);
        times.map(|at| (at, Fault::DamageChunks { fault, choice: random.next_u64() })).collect()
    }
}
