//! Which features of the product a run has, and how a seed draws them.
//!
//! A *setting* is on in a new cluster, and so in most seeds. Runs without it reach states that it makes rare. An *activity* is
//! something that clients or operators do; fewer activities at once keep a run short.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use weft_store::fault::Random;

/// Share of the seeds that have all production settings.
const PRODUCTION_PERCENT: u64 = 60;
/// Chance of each setting in the other seeds.
const SETTING_PERCENT: u64 = 65;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Feature {
    /// Replicas move by themselves to nodes with more free space.
    Balancing,
    /// The metadata leader reads under a lease.
    ReadLeases,
    /// The cluster has the current feature level, and clients cache names.
    NameLeases,
    /// Clients let a kernel cache names, and read ahead.
    DentryCaches,
    /// Idle nodes tick less often.
    IdleTicks,
    /// Journal entries are staged until the end of a turn.
    StagedEntries,
    /// Writes bypass the journal wherever they can.
    DirectWrites,
    /// Primaries wait for replicas that went silent. Without it more resyncs are interrupted.
    RejoinPatience,
    /// Journals pad their pages with zeros. Without it more old records lie right behind their end.
    JournalPages,
    /// Disks have writer threads.
    WriterThreads,
    /// A sync asks for the free space only after enough was appended.
    SpaceEstimates,
    /// The scrub paces itself. Without it a third of the seeds have no scrub. A scenario may set another rate, or none.
    PacedScrub,
    /// Mounts and nodes hold greedy guests to windows, and resync follows the guests' latency.
    Fairness,
    /// Nodes probe their links and report how their disks work, and the leader puts sick ones in quarantine.
    Quarantine,
    /// Clients read from a replica on their own machine, which returns any version that a block has ever had.
    LocalReads,
    /// The volume has a trash, as one that `weft cluster deploy` creates.
    Trash,
    /// Clients lock, grow or rename files.
    FileWorkloads,
    /// Clients take snapshots and clones.
    Snapshots,
    /// They also flatten their images.
    Flattenings,
    /// Clients write to one file in turn and flush it often.
    SharedFlushes,
    /// The cluster has two data nodes and a witness.
    Witness,
    /// Nodes join, disks are drained, nodes enter maintenance, the replica count changes.
    ReplicaMoves,
    /// Nodes start with an earlier release.
    Upgrades,
    /// Operators add, replace and remove disks.
    DiskChanges,
    /// Nodes have two data threads, which are paused one at a time.
    Shards,
    /// Disks have classes and encryption, and an operator changes what the volume requires of them.
    Classes,
    /// Some nodes keep their journals on devices of their own.
    ExternalJournals,
    /// The volume gets a quota, which clients fill with sparse files.
    Quotas,
    /// Clients write to files that have an IOPS limit.
    IoLimits,
    /// Nodes replicate over a second network, which fails on its own.
    SecondNetwork,
    /// Disks hang, and links lose packets and flap, for long enough to cause a quarantine.
    Sickness,
    /// Clients read one file locally while they write it in turn.
    SharedReads,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Setting,
    Activity { percent: u64 },
}

struct Row {
    feature: Feature,
    name: &'static str,
    kind: Kind,
    /// Stands in an earlier row.
    needs: Option<Feature>,
    /// A counter that shows that the feature had an effect. `None`: it acts on every write or failover, or has no counter.
    evidence: Option<&'static str>,
}

const fn setting(feature: Feature, name: &'static str) -> Row {
    Row { feature, name, kind: Kind::Setting, needs: None, evidence: None }
}

const fn activity(feature: Feature, name: &'static str, percent: u64) -> Row {
    Row { feature, name, kind: Kind::Activity { percent }, needs: None, evidence: None }
}

impl Row {
    const fn needs(self, other: Feature) -> Self {
        Self { needs: Some(other), ..self }
    }

    const fn shown_by(self, counter: &'static str) -> Self {
        Self { evidence: Some(counter), ..self }
    }
}

/// In the order of [`Feature`].
const TABLE: [Row; 32] = {
    use Feature::*;
    [
        setting(Balancing, "balancing").shown_by("replicas that are to move"),
        setting(ReadLeases, "read-leases").shown_by("read leases renewed"),
        setting(NameLeases, "name-leases").shown_by("answers from a cache of names"),
        setting(DentryCaches, "dentry-caches").needs(NameLeases).shown_by("names that a kernel has answered"),
        setting(IdleTicks, "idle-ticks").shown_by("ticks spared at rest"),
        setting(StagedEntries, "staged-entries"),
        setting(DirectWrites, "direct-writes").needs(NameLeases),
        setting(RejoinPatience, "rejoin-patience"),
        setting(JournalPages, "journal-pages"),
        setting(WriterThreads, "writer-threads").shown_by("jobs of writers"),
        setting(SpaceEstimates, "space-estimates"),
        setting(PacedScrub, "paced-scrub"),
        setting(Fairness, "fairness").shown_by("windows that mounts asked for"),
        setting(Quarantine, "quarantine").needs(DirectWrites).shown_by("maps with a quarantine"),
        setting(LocalReads, "local-reads").needs(DirectWrites).shown_by("blocks read from local files"),
        setting(Trash, "trash").needs(NameLeases).shown_by("purges of the trash"),
        activity(FileWorkloads, "files", 90).shown_by("files closed"),
        activity(Snapshots, "snapshots", 50).shown_by("snapshots compared"),
        activity(Flattenings, "flattenings", 50).needs(Snapshots).shown_by("images flattened"),
        activity(SharedFlushes, "shared-flushes", 40).needs(DentryCaches).shown_by("flushes of own changes only"),
        activity(Witness, "witness", 15),
        activity(ReplicaMoves, "replica-moves", 50).shown_by("moves complete"),
        activity(Upgrades, "upgrades", 35).needs(NameLeases).shown_by("boxes upgraded"),
        activity(DiskChanges, "disk-changes", 50).shown_by("disks added"),
        activity(Shards, "shards", 45).needs(NameLeases).shown_by("calls between shards"),
        activity(Classes, "classes", 25).needs(NameLeases).shown_by("replicas placed by a policy"),
        activity(ExternalJournals, "external-journals", 30)
            .needs(NameLeases)
            .shown_by("starts with an external journal"),
        activity(Quotas, "quotas", 25).needs(NameLeases).shown_by("changes refused by the quota"),
        activity(IoLimits, "io-limits", 20).shown_by("requests held back by a limit"),
        activity(SecondNetwork, "second-network", 25).needs(NameLeases).shown_by("fallbacks to the client network"),
        activity(Sickness, "sickness", 45).needs(Quarantine).shown_by("maps with a quarantine"),
        activity(SharedReads, "shared-reads", 50).needs(LocalReads).shown_by("blocks read from local files"),
    ]
};

impl Feature {
    pub fn all() -> impl Iterator<Item = Self> {
        TABLE.iter().map(|row| row.feature)
    }

    #[must_use]
    pub const fn name(self) -> &'static str {
        TABLE[self as usize].name
    }

    /// The counter that shows that the feature had an effect in a run.
    #[must_use]
    pub const fn evidence(self) -> Option<&'static str> {
        TABLE[self as usize].evidence
    }
}

/// The features of one run. As text: names with commas, where `production` stands for all settings, `-NAME` takes one of them
/// out again, and `none` stands for nothing.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Features(BTreeSet<Feature>);

impl Features {
    #[must_use]
    pub fn production() -> Self {
        Self(TABLE.iter().filter(|row| row.kind == Kind::Setting).map(|row| row.feature).collect())
    }

    #[must_use]
    pub fn of_seed(seed: u64) -> Self {
        let mut random = super::stream(seed, 0x4645_4154);
        let is_production = random.chance(PRODUCTION_PERCENT);
        let mut features = Self::default();
        for row in &TABLE {
            // By name, so that a new feature does not change the others.
            let salt =
                row.name.bytes().fold(random.clone().next_u64(), |sum, byte| sum.wrapping_mul(31) ^ u64::from(byte));
            let percent = match row.kind {
                Kind::Setting if is_production => 100,
                Kind::Setting => SETTING_PERCENT,
                Kind::Activity { percent } => percent,
            };
            if Random::new(salt).chance(percent) && features.allows(row) {
                features.0.insert(row.feature);
            }
        }
        features
    }

    fn allows(&self, row: &Row) -> bool {
        row.needs.is_none_or(|other| self.has(other))
    }

    #[must_use]
    pub fn has(&self, feature: Feature) -> bool {
        self.0.contains(&feature)
    }

    #[must_use]
    pub fn is_production(&self) -> bool {
        self.0.is_superset(&Self::production().0)
    }

    /// The same activities, with all production settings.
    #[must_use]
    pub fn in_production(&self) -> Self {
        Self(self.0.union(&Self::production().0).copied().collect())
    }

    /// All production settings, and of the activities only those in `kept`.
    pub(super) fn narrowed(&self, kept: &[Feature]) -> Self {
        Self(self.0.iter().copied().filter(|feature| kept.contains(feature)).collect()).in_production()
    }

    pub(super) fn with(mut self, added: &[Feature]) -> Self {
        self.0.extend(added);
        self
    }

    /// Whether the feature is on. Turns it off unless it is `possible`, so that no report counts it.
    pub(super) fn keep_if(&mut self, feature: Feature, possible: bool) -> bool {
        if !possible {
            self.0.remove(&feature);
        }
        self.has(feature)
    }
}

impl FromStr for Features {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut features = Self::default();
        for name in text.split(',').filter(|name| *name != "none") {
            match TABLE.iter().find(|row| row.name == name.trim_start_matches('-')) {
                Some(row) if name.starts_with('-') => features.0.retain(|feature| *feature != row.feature),
                Some(row) => features.0.extend([row.feature]),
                None if name == "production" => features = features.in_production(),
                None => {
                    let names: Vec<&str> = Feature::all().map(Feature::name).collect();
                    return Err(format!("no feature is called `{name}`: use production, none, {}", names.join(", ")));
                }
            }
        }
        match TABLE.iter().find(|row| features.has(row.feature) && !features.allows(row)) {
            Some(Row { name, needs: Some(other), .. }) => Err(format!("{name} needs {}: add it", other.name())),
            _ => Ok(features),
        }
    }
}

impl fmt::Display for Features {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let settings = Self::production().0;
        let has_most = settings.intersection(&self.0).count() * 2 > settings.len();
        let implied = if has_most { settings } else { BTreeSet::new() };
        let lacking = implied.difference(&self.0).map(|one| format!("-{}", one.name()));
        let added = self.0.difference(&implied).map(|one| one.name().to_owned());
        let names: Vec<String> =
            has_most.then(|| "production".to_owned()).into_iter().chain(lacking).chain(added).collect();
        f.write_str(&if names.is_empty() { "none".to_owned() } else { names.join(",") })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_the_order_of_the_enum() {
        assert!(Feature::all().enumerate().all(|(at, feature)| feature as usize == at));
    }

    #[test]
    fn most_seeds_have_the_production_settings_and_every_feature_is_sometimes_off() {
        let drawn: Vec<Features> = (1..=1000).map(Features::of_seed).collect();
        assert!(drawn.iter().filter(|features| features.is_production()).count() > 500);
        for feature in Feature::all() {
            let seeds = drawn.iter().filter(|features| features.has(feature)).count();
            assert!((100..950).contains(&seeds), "{feature:?} is in {seeds} seeds");
        }
    }

    #[test]
    fn features_are_read_as_they_are_printed() {
        for features in (1..=100).map(Features::of_seed).chain([Features::default()]) {
            assert_eq!(features.to_string().parse(), Ok(features));
        }
        assert!(!"production,-trash".parse::<Features>().unwrap().has(Feature::Trash));
        assert_eq!("upgrades".parse::<Features>(), Err("upgrades needs name-leases: add it".to_owned()));
        assert!("snapshot".parse::<Features>().unwrap_err().contains("snapshots"));
    }
}
