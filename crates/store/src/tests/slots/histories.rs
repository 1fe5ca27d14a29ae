//! Random histories against the model: with crashes, on a disk that fills up, and on one that cannot punch holes.

use super::assert_no_leaks;
use crate::fault::{PowerLoss, Random, SimDisk};
use crate::mutants::plant;
use crate::tests::crash::{SEEDS_FOR_A_BUG, seeds};
use crate::tests::model::World;
use crate::{Disk, Geometry, Mutant, StoreConfig};

const CAPACITY_BYTES: u64 = 64 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Holes {
    Punched,
    Refused,
}

fn world(seed: u64, holes: Holes) -> World {
    let (disk, small) = (SimDisk::new(CAPACITY_BYTES), StoreConfig::small());
    disk.keep_open_files();
    let geometry = Geometry { least_pages_per_chunk: 1 << (seed % 3), ..small.geometry };
    let device_speed = if seed % 7 == 6 { crate::DeviceSpeed::Slow } else { small.device_speed };
    let config =
        StoreConfig { geometry, device_speed, swept_chunks: 2, checked_chunks: 4 * (seed % 5) as usize, ..small };
    disk.keep_names_in_no_order();
    if holes == Holes::Refused {
        disk.refuse_punches();
    }
    let mut world = World::on(disk, config, seed);
    world.streams = seed.is_multiple_of(2);
    world
}

fn run(seed: u64, holes: Holes, fills_up: bool) {
    let (mut world, mut random) = (world(seed, holes), Random::new(!seed));
    world.may_be_full = fills_up;
    for round in 0..5 {
        if round > 0 {
            let loss = [PowerLoss::KeepAll, PowerLoss::LoseAll].get(random.below(4) as usize).copied();
            world.disk.set_capacity(CAPACITY_BYTES);
            assert_eq!(
                world.crash(loss.unwrap_or(PowerLoss::Random { seed: random.next_u64() })),
                Ok(()),
                "seed {seed}"
            );
        }
        if round < 4 && random.chance(60) {
            world.disk.power_off_after(1 + random.below(300));
        }
        for _ in 0..random.below(150) {
            if fills_up
                && random.chance(8)
                && let Ok(usage) = world.disk.usage()
            {
                let free_bytes = if random.chance(25) { 4 << 20 } else { random.below(8) << 12 };
                world.disk.set_capacity(usage.total_bytes - usage.free_bytes + free_bytes);
            }
            if !world.step().unwrap_or_else(|error| panic!("seed {seed}: {error}")) {
                break;
            }
            if random.chance(3) && !world.disk.is_off() {
                assert_eq!(world.verify(), Ok(()), "seed {seed}");
            }
        }
    }
    world.disk.set_capacity(CAPACITY_BYTES);
    world.sync_whole().and_then(|()| world.make_room()).unwrap();
    world.store().refresh_space().unwrap();
    world.store().checkpoint_now().unwrap();
    assert_eq!(world.verify(), Ok(()), "seed {seed}");
    assert_no_leaks(world.store());
}

#[test]
fn after_any_crash_a_disk_with_slots_is_in_a_state_that_may_have_survived() {
    (0..seeds()).for_each(|seed| run(seed, Holes::Punched, false));
}

#[test]
fn the_same_holds_while_the_disk_fills_up() {
    (0..seeds()).for_each(|seed| run(seed, Holes::Punched, true));
}

#[test]
fn the_same_holds_where_holes_cannot_be_punched() {
    (0..2 * seeds()).for_each(|seed| run(seed, Holes::Refused, seed >= seeds()));
}

mod second_tier {
    use super::*;

    #[test]
    fn the_histories_catch_the_planted_bugs_of_slots() {
        use Mutant::*;
        let mutants = [
            ReusePageEarly,
            ReuseSlotEarly,
            FreeOldEntriesOfRemoved,
            CommitBeforeSync,
            DropIndexEarly,
            PunchAfterReuse,
            ForgetIncomingSlot,
            AdoptWhileUnapplied,
            ApplyUncommitted,
            AdoptPart,
            SkipIncomingSync,
            TrustIncoming,
            TrimRewritten,
            SkipDataFileName,
        ];
        for mutant in mutants {
            plant(Some(mutant));
            let fails =
                |seed| std::panic::catch_unwind(|| run(seed, Holes::Punched, mutant == AdoptWhileUnapplied)).is_err();
            assert!((0..SEEDS_FOR_A_BUG).any(fails), "{mutant:?} is not caught");
        }
    }
}
