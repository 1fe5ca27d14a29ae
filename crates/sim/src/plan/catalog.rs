//! Every scenario by name, with the critical state that it has to reach, and which one a seed plays.
//!
//! Guarantees: each scenario has a test of its name, and the full tier fails when a scenario no longer reaches that state or no longer
//! catches its planted bugs. Must not know: how a scenario gets there.

use super::mix::Mix;
use super::scenarios::{Rare, Theme, play_rare, play_theme};
use super::targeted_scenarios::{
    disks, forced, full, group, leftovers, logs, members, moved, operators, pairs, repairs, rest, rules, shells,
    sickness, sizes, space, strays,
};
use super::{one_of, stream};
use crate::faults::fault::Fault;
use crate::stats::Stats;
use weft_store::fault::Random;

/// Share of the seeds that play more than random faults.
const SCRIPTED_PERCENT: u64 = 80;
/// Of those, the share that plays a targeted scenario.
const TARGETED_PERCENT: u64 = 50;
/// Of the rest, the share that plays a rare one.
const RARE_PERCENT: u64 = 25;

/// Faults, each with its time in nanoseconds.
type Timeline = Vec<(u64, Fault)>;

#[derive(Clone, Copy, Debug)]
enum Script {
    RandomFaults,
    Theme(Theme),
    Rare(Rare),
    Targeted(fn(&mut Random, &mut Mix) -> Timeline),
}

#[derive(Debug)]
pub struct Scenario {
    pub name: &'static str,
    script: Script,
    /// Its critical state: a run has reached it when it has counted all of these.
    pub reaches: &'static [&'static str],
}

macro_rules! scenarios {
    ($($name:ident: $script:expr => $reaches:expr;)+) => {
        const ALL: &[Scenario] = &[$(Scenario { name: stringify!($name), script: $script, reaches: &$reaches }),+];

        #[cfg(test)]
        mod scenario {
            $(
                #[test]
                fn $name() {
                    crate::tests::check_scenario(stringify!($name));
                }
            )+
        }
    };
}

scenarios! {
    random_faults: Script::RandomFaults => ["power cuts", "failovers", "resyncs begun"];
    split_with_readers: Script::Theme(Theme::SplitWithReaders) => ["splits", "nodes called dead"];
    eviction_during_merge: Script::Theme(Theme::EvictionDuringMerge)
        => ["faults when a write was answered", "sessions evicted", "clients fenced"];
    eviction_beside_deaf_node: Script::Theme(Theme::EvictionBesideDeafNode)
        => ["nodes deafened", "sessions evicted", "fences complete"];
    power_loss_after_flush: Script::Theme(Theme::PowerLossAfterFlush)
        => ["faults when a flush was answered", "power cuts of all", "losses accepted"];
    resync_target_fails: Script::Theme(Theme::ResyncTargetFails)
        => ["faults when a resync compared blocks", "promotions"];
    uneven_secondaries: Script::Theme(Theme::UnevenSecondaries)
        => ["faults when a write was answered", "behind members", "failovers"];
    unclean_replica_and_crash: Script::Theme(Theme::UncleanReplicaAndCrash)
        => ["faults when a write was answered", "lossy members", "failovers"];
    writes_during_resync: Script::Theme(Theme::WritesDuringResync)
        => ["faults when a resync began", "resyncs that compare chunks"];
    unreported_promotion: Script::Theme(Theme::UnreportedPromotion)
        => ["faults when a replica joined the set", "nodes deafened"];
    truncation_while_away: Script::Theme(Theme::TruncationWhileAway)
        => ["truncations", "members removed", "resyncs that compare chunks"];
    late_appends_after_move: Script::Theme(Theme::LateAppendsAfterMove)
        => ["faults when a primary was to move", "moves complete"];
    unsynced_replica_away: Script::Theme(Theme::UnsyncedReplicaAway)
        => ["faults when a write was answered", "processes paused", "failovers"];
    promise_without_catch_up: Script::Theme(Theme::PromiseWithoutCatchUp)
        => ["faults when a replica promised", "behind members"];
    faults_at_any_step: Script::Theme(Theme::FaultsAtAnyStep) => ["ambushes"];
    long_resync_interrupted: Script::Rare(Rare::LongResyncInterrupted)
        => ["faults when a resync began", "faults when a resync compared blocks"];
    long_resync_target_full: Script::Rare(Rare::LongResyncTargetFull)
        => ["faults when a resync compared blocks", "disks filled"];
    power_loss_within_writes: Script::Rare(Rare::PowerLossWithinWrites)
        => ["power cuts within an operation", "lossy members"];
    flush_at_new_primary: Script::Rare(Rare::FlushAtNewPrimary)
        => ["faults when a replica promised", "faults when a flush was answered", "power cuts of all"];
    primary_reaches_only_readers: Script::Rare(Rare::PrimaryReachesOnlyReaders)
        => ["splits", "nodes called dead", "failovers"];
    leader_loses_majority: Script::Rare(Rare::LeaderLosesMajority)
        => ["splits", "metadata leaders unseated", "quorum rounds failed"];
    lone_primary_loses_tail: Script::Rare(Rare::LonePrimaryLosesTail)
        => ["faults when a write was answered", "splits", "power cuts within an operation"];
    disk_fills_before_checkpoint: Script::Rare(Rare::DiskFillsBeforeCheckpoint) => ["disks filled", "ENOSPC"];
    failed_disk_stays: Script::Targeted(disks::failed_disk_stays)
        => ["starts on a failed disk", "disks that did not open"];
    failed_disk_unmarked: Script::Targeted(disks::failed_disk_unmarked)
        => ["starts on a failed disk", "disks given up"];
    foreign_disk: Script::Targeted(disks::foreign_disk) => ["disks of another cluster refused"];
    rot: Script::Targeted(disks::rot) => ["bits of registers flipped", "blocks repaired by the scrub"];
    removed_when_full: Script::Targeted(disks::removed_when_full) => ["truncations", "ENOSPC"];
    reset_log: Script::Targeted(disks::reset_log) => ["faults when a resync compared blocks", "failovers"];
    names_lost: Script::Targeted(disks::names_lost) => ["power cuts", "lossy members"];
    reordered_tail: Script::Targeted(disks::reordered_tail) => ["power cuts that leave a gap", "lossy members"];
    lost_hashes: Script::Targeted(disks::lost_hashes)
        => ["chunks that lose a page of hashes", "chunks rewritten"];
    forced_after_cuts: Script::Targeted(forced::forced_after_cuts)
        => ["cuts of a growing file", "forced replicas that heard what they missed"];
    begin_on_a_full_disk: Script::Targeted(full::begin_on_a_full_disk) => ["ENOSPC", "starts on a full disk"];
    late_surrender: Script::Targeted(group::late_surrender) => ["control requests that come late"];
    start_committed_twice: Script::Targeted(group::start_committed_twice) => ["control requests that come late"];
    earlier_start: Script::Targeted(group::earlier_start) => ["control requests that come late", "lossy members"];
    forgotten_store: Script::Targeted(group::forgotten_store) => ["starts without a metadata store refused"];
    late_answers: Script::Targeted(group::late_answers)
        => ["leaders that hear late of a majority", "nodes called dead"];
    lone_accuser: Script::Targeted(group::lone_accuser) => ["faults when a write was answered", "set changes refused"];
    log_not_reached: Script::Targeted(group::log_not_reached)
        => ["faults when a replica joined the set", "lossy primaries that yielded"];
    cut_upon_cut: Script::Targeted(group::cut_upon_cut)
        => ["cuts of a growing file", "clients paused", "truncations acknowledged"];
    held_up: Script::Targeted(group::held_up)
        => ["sessions that act on nothing", "sessions struck that owed something for long"];
    unused_cap: Script::Targeted(group::unused_cap) => ["files opened anew", "size caps recalled"];
    vanished_files: Script::Targeted(leftovers::vanished_files)
        => ["data files that vanish", "chunks rewritten"];
    vanished_from_process: Script::Targeted(leftovers::vanished_from_process)
        => ["data files that vanish", "chunks rewritten"];
    stopped_logs: Script::Targeted(logs::stopped_logs)
        => ["power cuts within the work of a Raft log", "processes killed within the work of their Raft log"];
    forgetful_voters: Script::Targeted(logs::forgetful_voters)
        => ["voters that forget their leader", "read leases renewed"];
    interrupted_copy: Script::Targeted(members::interrupted_copy)
        => ["faults when a resync compared blocks", "promotions"];
    copy_without_room: Script::Targeted(members::copy_without_room)
        => ["faults when a resync compared blocks", "disks filled"];
    late_reads_of_copies: Script::Targeted(members::late_reads_of_copies)
        => ["faults when a resync compared blocks", "disks filled", "slow disks"];
    slow_barrier: Script::Targeted(members::slow_barrier) => ["faults when a resync compared blocks", "slow disks"];
    lapped_copy: Script::Targeted(members::lapped_copy)
        => ["faults when a resync compared blocks", "one-way partitions"];
    gone_disk: Script::Targeted(members::gone_disk) => ["disks replaced", "losses accepted"];
    longest_is_copied_to: Script::Targeted(members::longest_is_copied_to)
        => ["faults when a resync began", "behind members", "power cuts"];
    parted_log: Script::Targeted(members::parted_log) => ["splits", "clients killed", "resyncs that compare chunks"];
    copy_beside_one_away: Script::Targeted(members::copy_beside_one_away)
        => ["faults when a resync began", "promotions"];
    too_few_level: Script::Targeted(members::too_few_level)
        => ["faults when a replica fell behind", "members caught up"];
    rotten_source: Script::Targeted(members::rotten_source) => ["faults when a resync began", "bits flipped"];
    journal_without_room: Script::Targeted(members::journal_without_room)
        => ["ENOSPC", "turns with the journal nearly full"];
    moved_replicas: Script::Targeted(moved::moved_replicas) => ["members replaced", "replicas that had moved deleted"];
    lone_leader: Script::Targeted(moved::lone_leader) => ["majorities killed", "nodes called dead"];
    node_joins: Script::Targeted(operators::node_joins)
        => ["faults when a resync began", "nodes added", "nodes removed"];
    node_removed: Script::Targeted(operators::node_removed) => ["faults when a write was answered", "nodes removed"];
    last_copy: Script::Targeted(operators::last_copy)
        => ["faults when a write was answered", "removals and forced replicas refused"];
    force_stale: Script::Targeted(operators::force_stale) => ["replicas forced", "flushes that told of a loss"];
    impostor: Script::Targeted(operators::impostor) => ["requests for the session of another"];
    force_broken_copy: Script::Targeted(operators::force_broken_copy)
        => ["faults when a resync compared blocks", "removals and forced replicas refused"];
    fault_beside_work: Script::Targeted(pairs::fault_beside_work) => ["faults that met work", "images flattened"];
    lost_hashes_beside_work: Script::Targeted(pairs::lost_hashes_beside_work)
        => ["faults that met work", "pages and files damaged before work on layers"];
    withdrawal: Script::Targeted(repairs::withdrawal) => ["backups that lose hashes", "chunks rewritten"];
    forgetful_disk: Script::Targeted(repairs::forgetful_disk) => ["files set back", "bits of registers flipped"];
    made_anew: Script::Targeted(repairs::made_anew) => ["processes killed within a checkpoint"];
    scattered_damage: Script::Targeted(repairs::scattered_damage)
        => ["scattered bad blocks", "groups that lose hashes on all replicas", "chunks rewritten", "damaged disks that were whole again"];
    missed_write: Script::Targeted(rest::missed_write)
        => ["processes killed whose journal misses a write", "disks that did not open"];
    short_journal: Script::Targeted(rest::short_journal) => ["slow disks", "turns with the journal nearly full"];
    stuck_moves: Script::Targeted(rules::stuck_moves)
        => ["faults when a write was answered", "one-way partitions", "moves begun"];
    reads_outlast_lease: Script::Targeted(rules::reads_outlast_lease)
        => ["faults when a write was answered", "splits", "nodes called dead"];
    deaf_node: Script::Targeted(rules::deaf_node) => ["nodes deafened", "fences complete", "nodes called dead"];
    late_copies_of_refused: Script::Targeted(rules::late_copies_of_refused)
        => ["changes refused for good", "requests doubled", "moves complete"];
    ends_beside_cuts: Script::Targeted(rules::ends_beside_cuts) => ["object ends asked beside a truncation"];
    told_of_nothing: Script::Targeted(rules::told_of_nothing)
        => ["faults when a write was answered", "one-way partitions"];
    promise_and_power: Script::Targeted(rules::promise_and_power) => ["faults when a replica promised", "power cuts"];
    gaps: Script::Targeted(rules::gaps) => ["sends refused by a full queue", "messages lost with their link"];
    damaged_bytes: Script::Targeted(rules::damaged_bytes) => ["messages damaged on their way"];
    all_lose: Script::Targeted(rules::all_lose) => ["lossy primaries when everybody was back", "losses accepted"];
    flood: Script::Targeted(rules::flood) => ["slow disks", "turns with the journal nearly full"];
    dying_owners: Script::Targeted(shells::dying_owners)
        => ["writes left under way under a lock", "locks waited for", "checks of a session that had lapsed"];
    kernel_rollback: Script::Targeted(shells::kernel_rollback)
        => ["sizes that a kernel took back", "sizes that a kernel dropped"];
    growing_readers: Script::Targeted(shells::growing_readers)
        => ["reads that a kernel may end", "growths that readers were told of"];
    hung_disk: Script::Targeted(sickness::hung_disk) => ["hung disks", "maps with a quarantine"];
    slow_disk: Script::Targeted(sickness::slow_disk) => ["slow disks", "maps with a quarantine"];
    packet_loss: Script::Targeted(sickness::packet_loss) => ["links that lose packets", "maps with a quarantine"];
    flapping_link: Script::Targeted(sickness::flapping_link) => ["nodes isolated", "maps with a quarantine"];
    half_cut_host: Script::Targeted(sickness::half_cut_host) => ["requests relayed", "control requests relayed"];
    half_cut_nodes: Script::Targeted(sickness::half_cut_nodes) => ["links timed out", "members removed"];
    lost_rack: Script::Targeted(sickness::lost_rack) => ["racks lost", "failovers"];
    rebuild_beside_full_disk: Script::Targeted(sickness::rebuild_beside_full_disk) => ["disks made small", "disks given up", "resyncs begun"];
    all_disks_slow: Script::Targeted(sickness::all_disks_slow) => ["slow disks", "flushes"];
    all_links_lossy: Script::Targeted(sickness::all_links_lossy) => ["links that lose packets", "flushes"];
    slower_of_two: Script::Targeted(sickness::slower_of_two) => ["slow disks", "maps with a quarantine"];
    slow_beside_dead: Script::Targeted(sickness::slow_beside_dead) => ["power cuts", "maps with a quarantine"];
    all_nodes_starved: Script::Targeted(sickness::all_nodes_starved) => ["processes paused", "nodes called dead"];
    lone_writer: Script::Targeted(sizes::lone_writer)
        => ["clients killed", "sizes collected", "requests of thieves refused"];
    failed_far_writes: Script::Targeted(sizes::failed_far_writes) => ["far writes that failed", "sizes collected"];
    written_again: Script::Targeted(sizes::written_again) => ["appends after one that failed"];
    reserve_full: Script::Targeted(space::reserve_full) => ["reservations", "ENOSPC"];
    reserve_small: Script::Targeted(space::reserve_small) => ["disks made small", "reservations", "ENOSPC"];
    reserve_away: Script::Targeted(space::reserve_away) => ["reservations", "resyncs that compare chunks"];
    reserve_sync: Script::Targeted(space::reserve_sync)
        => ["faults when a resync began", "disks made small", "reservations"];
    copy_moves: Script::Targeted(space::copy_moves) => ["sources read for copies", "moves complete"];
    strays: Script::Targeted(strays::strays) => ["writes to be lost"];
}

impl Scenario {
    pub const RANDOM_FAULTS: &'static Self = &ALL[0];

    pub fn all() -> impl Iterator<Item = &'static Self> + Clone {
        ALL.iter()
    }

    /// # Errors
    /// When no scenario has this name.
    pub fn named(name: &str) -> Result<&'static Self, String> {
        Self::all().find(|scenario| scenario.name == name.replace('-', "_")).ok_or_else(|| {
            let names: Vec<&str> = Self::all().map(|scenario| scenario.name).collect();
            format!("no scenario is called `{name}`: use one of {}", names.join(", "))
        })
    }

    /// Whether a run with these counters has reached the critical state.
    #[must_use]
    pub fn is_reached(&self, stats: &Stats) -> bool {
        self.reaches.iter().all(|counter| stats.get(counter) > 0)
    }
}

fn sometimes(random: &mut Random, percent: u64, is_kind: fn(Script) -> bool) -> Option<&'static Scenario> {
    let candidates: Vec<_> = Scenario::all().filter(|scenario| is_kind(scenario.script)).collect();
    random.chance(percent).then_some(one_of(random, &candidates))
}

/// Adjusts the mix for the chosen scenario, or else for the one that the seed draws. Returns the scenario and its faults.
pub(super) fn play(seed: u64, chosen: Option<&'static Scenario>, mix: &mut Mix) -> (&'static Scenario, Timeline) {
    // All is drawn whatever was chosen, so that choosing a seed's own scenario gives the same plan.
    let [mut for_theme, mut for_rare, mut for_targeted] =
        [0x5354_4f52, 0x5241_5245, 0x4149_4d45].map(|salt| stream(seed, salt));
    let unscripted = (!for_theme.chance(SCRIPTED_PERCENT)).then_some(Scenario::RANDOM_FAULTS);
    let targeted = sometimes(&mut for_targeted, TARGETED_PERCENT, |script| matches!(script, Script::Targeted(_)));
    let rare = sometimes(&mut for_rare, RARE_PERCENT, |script| matches!(script, Script::Rare(_)));
    let Some(scenario) = chosen.or(unscripted).or(targeted).or(rare) else {
        let (theme, faults) = play_theme(&mut for_theme, mix, None);
        let scenario = Scenario::all().find(|scenario| matches!(scenario.script, Script::Theme(own) if own == theme));
        return (scenario.unwrap_or(Scenario::RANDOM_FAULTS), faults);
    };
    // Rare and targeted scenarios start from the mix of some theme, which varies the load under them.
    let faults = match scenario.script {
        Script::RandomFaults => Vec::new(),
        Script::Theme(theme) => play_theme(&mut for_theme, mix, Some(theme)).1,
        Script::Rare(rare) => {
            play_theme(&mut for_theme, mix, None);
            play_rare(&mut for_rare, mix, rare)
        }
        Script::Targeted(script) => {
            play_theme(&mut for_theme, mix, None);
            script(&mut for_targeted, mix)
        }
    };
    (scenario, faults)
}
