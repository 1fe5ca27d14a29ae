//! Schedules the checks that run at intervals rather than at an event of the cluster.

use super::{admin_commands, contents, space};
use crate::world::{MS, World};
use weft_types::PgId;

/// Pause between two comparisons of contents.
const COMPARE_EVERY: u64 = 250 * MS;
const COMPARE_AT_REST: u64 = 10_000 * MS;
/// After a promotion the logs meet again within a moment.
const COMPARE_AGAIN: u64 = MS;
const COMPARISONS: u32 = 40;
const LOOK_EVERY: u64 = 250 * MS;

/// Runs the periodic checks of replicas, leases and progress for as long as the run lasts.
pub fn check_cluster(world: &mut World) {
    let groups: Vec<PgId> = world.cluster.map().pgs.iter().map(|record| record.pg).collect();
    // Layers make many chunks to compare, and minutes without writes pass after the faults.
    let is_due = !(world.mix.snapshots && world.faults.are_over()) || world.now() % COMPARE_AT_REST < COMPARE_EVERY;
    for pg in groups.into_iter().filter(|_| is_due) {
        contents::compare_replicas(&world.cluster, &mut world.report, pg);
    }
    world.oracles.sessions.check_deadlines(&world.mix, &world.cluster, &world.oracles.failover, &mut world.report);
    world.oracles.answers.check_leases(&world.cluster, &mut world.report);
    admin_commands::check_removed_hold_no_lease(&world.cluster, &mut world.report);
    world.oracles.progress.check_resyncs(
        &world.mix,
        &world.cluster,
        &world.workloads,
        &world.oracles.history,
        &mut world.report,
    );
    world.oracles.progress.check_writes(&world.mix, &world.cluster, &world.workloads, &mut world.report);
    space::check_ballast(&mut world.cluster, &mut world.report);
    world.oracles.sessions.sample_health(&world.cluster, &world.faults);
    world.after(COMPARE_EVERY, "compare", check_cluster);
}

/// A replica joined the set: compares it with the others as soon as their logs end at the same position.
pub fn compare_soon(world: &mut World, pg: PgId, tries: u32) {
    if tries < COMPARISONS && !contents::compare_replicas(&world.cluster, &mut world.report, pg) {
        world.after(COMPARE_AGAIN, "compare", move |world| compare_soon(world, pg, tries + 1));
    }
}

/// For runs without [`check_files`]: the workload of name leases has size caps recalled too.
pub fn sample_debts(world: &mut World) {
    world.oracles.sessions.sample_debts(&world.cluster);
    world.after(LOOK_EVERY, "look at recalls", sample_debts);
}

/// Runs the periodic checks of locks and recalls for as long as the run lasts.
pub fn check_files(world: &mut World) {
    world.oracles.locks.check_table(&world.cluster, &world.workloads, &world.oracles.ledger, &mut world.report);
    world.oracles.sessions.sample_debts(&world.cluster);
    world.oracles.locks.check_file_tasks_end(
        &world.cluster,
        &world.faults,
        &world.workloads,
        &world.oracles.ledger,
        &mut world.report,
    );
    world.after(LOOK_EVERY, "look at locks", check_files);
}
