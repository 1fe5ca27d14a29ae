//! What a seed decides before a run begins: the cluster, the mix of faults, and when each fault is injected.
//!
//! Swarm testing: each seed draws its own mix, so that faults do not hide each other. The faults are a list; leaving
//! some out (`--without`) leaves all else as it was drawn, which is how a failure is shrunk. Guarantees: the same seed
//! gives the same plan. Must not know: how faults are injected.

pub mod catalog;
mod feature_faults;
pub mod features;
pub mod file_workloads;
pub mod mix;
mod random_faults;
mod scenarios;
pub mod targeted_scenarios;

use crate::Options;
use crate::faults::fault::Fault;
use crate::faults::replica_damage::Damage;
use catalog::Scenario;
use feature_faults::{
    aims_at_a_disk, draw_disk_changes, draw_replica_moves, draw_sickness, draw_upgrades, draw_writer_threads,
};
use features::{Feature, Features};
use mix::{Mix, draw_mix, scale_out_mix};
use random_faults::draw_faults;
use weft_store::fault::Random;

/// Each of hundreds does little.
const CROWD_THINK_MS: u64 = 200;

#[derive(Clone, Debug)]
pub struct Plan {
    pub scenario: &'static Scenario,
    /// Without those that the scenario rules out.
    pub features: Features,
    pub mix: Mix,
    /// When, and what.
    pub faults: Vec<(u64, Fault)>,
}

impl Plan {
    /// The plan of a seed without what the options leave out. Places in it do not depend on the options.
    #[must_use]
    pub fn with(seed: u64, options: &Options) -> Self {
        let mut plan = Self::drawn(seed, options);
        if options.grows {
            return Self { mix: scale_out_mix(&plan.mix), faults: Vec::new(), ..plan };
        }
        let mut at = 0;
        plan.faults.retain(|(_, fault)| {
            at += 1;
            !options.calm && !options.without.contains(&(at - 1)) && !options.off.contains(&fault.kind())
        });
        if options.calm {
            plan.mix = plan.mix.calm();
        }
        if options.crowd > 0 {
            (plan.mix.clients, plan.mix.threads, plan.mix.think_ms) = (options.crowd, 1, CROWD_THINK_MS);
        }
        plan
    }

    /// The plan of a seed with all its faults. The options may fix its scenario and its features.
    #[must_use]
    pub fn drawn(seed: u64, options: &Options) -> Self {
        let mut random = stream(seed, 0x504c_414e);
        let mut mix = draw_mix(&mut random);
        let mut faults = draw_faults(&mut random, &mix);
        let (scenario, scripted) =
            catalog::play(seed, if options.grows { Some(Scenario::RANDOM_FAULTS) } else { options.scenario }, &mut mix);
        if mix.alone {
            faults.clear();
        }
        faults.extend(scripted);
        let mut features = options.features.clone().unwrap_or_else(|| Features::of_seed(seed));
        if mix.pause_bound.is_some() {
            // The bound is that of one fault, so no activity may add another.
            features = features.narrowed(&[]);
        }
        if mix.paired_fault.is_some() {
            features = features.narrowed(&[Feature::Shards]).with(&[Feature::Snapshots, Feature::Flattenings]);
        }
        if mix.scatters_damage {
            // No activity may take away the replica that has the good copy of a block.
            let kept =
                [Feature::Witness, Feature::Shards, Feature::Snapshots, Feature::Flattenings, Feature::SharedFlushes];
            features = features.narrowed(&kept);
        }
        let mut plan = Self { scenario, features, mix, faults };
        plan.apply_settings();
        plan.add_workloads(seed);
        plan.add_operator_actions(seed, options);
        plan
    }

    fn apply_settings(&mut self) {
        let Self { features, mix, .. } = self;
        mix.read_leases |= features.has(Feature::ReadLeases);
        mix.name_leases = features.has(Feature::NameLeases);
        mix.kernels = features.has(Feature::DentryCaches);
        mix.rests = features.has(Feature::IdleTicks);
        mix.shards = features.has(Feature::Shards);
        mix.is_fair = features.has(Feature::Fairness);
        mix.is_judged = features.has(Feature::Quarantine);
        mix.local_reads = features.has(Feature::LocalReads);
        mix.trash = features.has(Feature::Trash);
        mix.direct_writes = features.has(Feature::DirectWrites);
        if features.has(Feature::SpaceEstimates) {
            mix.unmeasured_bytes = 32 << 10;
        }
        if !features.has(Feature::PacedScrub) {
            mix.scrub_bytes_per_second.get_or_insert(0);
        }
        if features.has(Feature::StagedEntries) {
            mix.staged_bytes = 32 << 10;
        }
        if features.has(Feature::RejoinPatience) {
            mix.rejoin_patience = weft_replication::REJOIN_PATIENCE;
        }
        if features.has(Feature::JournalPages) {
            mix.page_bytes = weft_store::StoreConfig::default().page_bytes;
        }
    }

    fn add_workloads(&mut self, seed: u64) {
        let Self { features, mix, faults, .. } = self;
        let drawn = file_workloads::draw(seed, mix).filter(|_| !mix.registers_only && mix.subjects.far.is_none());
        if features.keep_if(Feature::FileWorkloads, drawn.is_some())
            && let Some((with_files, troubles)) = drawn
        {
            *mix = with_files;
            faults.extend(troubles);
        }
        mix.snapshots = features.keep_if(Feature::Snapshots, !mix.is_long());
        mix.flattens = features.keep_if(Feature::Flattenings, mix.snapshots);
        mix.flushers = features.keep_if(Feature::SharedFlushes, !mix.is_long());
    }

    /// Each feature draws from a random stream of its own.
    fn add_operator_actions(&mut self, seed: u64, options: &Options) {
        let Self { features, mix, faults, .. } = self;
        // Stale blocks on such a disk cannot be detected, so no move may make it a primary (SEMANTICS.md, S5).
        let may_move = !faults.iter().any(|(_, fault)| matches!(fault, Fault::Damage(Damage::Forgets { .. })));
        mix.witness |= features.keep_if(Feature::Witness, may_move && mix.nodes == 3 && !options.grows);
        mix.balances = features.has(Feature::Balancing) && may_move;
        // The other faults are enough for two data nodes.
        if features.keep_if(Feature::ReplicaMoves, may_move && !mix.witness) {
            faults.extend(draw_replica_moves(seed, mix));
        }
        if features.keep_if(Feature::Upgrades, !mix.alone && !options.calm && !options.grows) {
            faults.extend(draw_upgrades(seed, mix));
        }
        if features.keep_if(Feature::DiskChanges, !aims_at_a_disk(mix, faults)) {
            faults.extend(draw_disk_changes(seed, mix));
        }
        if features.has(Feature::WriterThreads) {
            faults.extend(draw_writer_threads(seed, mix));
        }
        // A scenario that plays alone counts on its own faults and on no others.
        let is_open = !mix.alone && !mix.is_long() && !options.calm && !options.grows;
        mix.classes = features.keep_if(Feature::Classes, is_open && may_move && !mix.witness);
        mix.quotas = features.keep_if(Feature::Quotas, is_open && mix.subjects.far.is_none());
        mix.io_limits = features.keep_if(Feature::IoLimits, is_open);
        mix.shared_reads = features.keep_if(Feature::SharedReads, is_open);
        let is_upgraded = mix.earlier_release.is_none();
        mix.second_network = features.keep_if(Feature::SecondNetwork, is_open && is_upgraded);
        if features.keep_if(Feature::Sickness, is_open && !mix.watch_copies && !mix.watch_writes) {
            faults.extend(draw_sickness(seed, mix));
        }
        mix.external_journals =
            features.keep_if(Feature::ExternalJournals, is_open && is_upgraded && !aims_at_a_disk(mix, faults));
    }
}

/// A random stream of a seed. Each part of the plan has its own, so that a change to one leaves the others as they are.
fn stream(seed: u64, salt: u64) -> Random {
    Random::new(seed.wrapping_mul(0x9e37_79b9) ^ salt)
}

pub fn one_of<T: Copy>(random: &mut Random, all: &[T]) -> T {
    all[random.below(all.len() as u64) as usize]
}
