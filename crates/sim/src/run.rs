//! The phases of one run: build the cluster, inject faults, heal, settle, check.
//!
//! Guarantees: after the faults a run continues until the cluster serves with all replicas, and fails if that takes
//! longer than [`SETTLE`]. Must not know: how faults and the protocol work.

use crate::failure::Oracle;
use crate::faults::{healing, injection, scale_out};
use crate::oracles::final_checks::check_healed_cluster;
use crate::oracles::liveness::{settled, settled_where_it_fits};
use crate::oracles::{liveness, lone_replicas, pauses};
use crate::plan::Plan;
use crate::setup::build;
use crate::world::{SECOND, World};
use crate::{Options, Verdict};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Longest time from the end of the faults until every group serves with all replicas up to date. A clean replica
/// is waited for a minute (`LOSSLESS_WAIT`), and a lost disk is replaced after ten (`REPLACE_AFTER`).
const SETTLE: u64 = 780 * SECOND;

/// Runs one seed.
#[must_use]
pub fn run(seed: u64, options: &Options) -> Verdict {
    let plan = Plan::with(seed, options);
    let mut world = World::new(seed ^ (options.timing << 32), plan.mix, options.verbose);
    world.report.limit_events(options.max_events.unwrap_or(u64::MAX));
    #[cfg(feature = "mutants")]
    let _planted = options.bug.map(crate::bugs::Planted::new);
    let result = catch_unwind(AssertUnwindSafe(|| run_phases(&mut world, &plan, options)));
    if let Err(panic) = result {
        let what = panic.downcast_ref::<String>().map(String::as_str);
        let what = what.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("something");
        world.report.fail(Oracle::Panic, format!("panicked: {what}"));
    }
    world.workloads.end_clients();
    world.report.into_verdict(seed, plan)
}

fn run_phases(world: &mut World, plan: &Plan, options: &Options) {
    world.oracles.ledger.open().taken.flattens = plan.mix.flattens;
    world.oracles.ledger.open().taken.is_upgraded = plan.mix.earlier_release.is_some();
    build(world, options);
    let began = world.now();
    let faults: Vec<_> = plan.faults.iter().map(|(at, fault)| (began + at, *fault)).collect();
    injection::schedule(world, &faults);
    if let Some(bound) = plan.mix.pause_bound.filter(|_| options.without.is_empty() && !options.calm) {
        pauses::watch(world, bound, began);
    }
    world.run(began + plan.mix.faulty_ns, |_| false);
    if options.grows {
        scale_out::grow_and_lose_rack(world);
    }
    healing::heal(world);
    let healed = world.now();
    world.run(healed + SETTLE, settled);
    if world.report.failure().is_none() && !settled(world) && !settled_where_it_fits(world) {
        if lone_replicas::is_one_lost(&world.cluster) {
            return world.report.count("runs that end because the last of two replicas was lost");
        }
        let what = liveness::describe(&world.cluster, &world.workloads);
        return world
            .report
            .fail(Oracle::Settles, format!("does not settle within {} s after the faults: {what}", SETTLE / SECOND));
    }
    check_healed_cluster(world);
}
