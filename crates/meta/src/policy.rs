//! Which disks a volume's policy admits (decision 0063).
//!
//! Guarantees: a volume that requires encryption never gets a plain disk, and one that requires classes never more replicas of a class than it
//! asks for, not even in a repair. Must not know: which of the admitted disks is the best.

use crate::mutants::{Mutant, planted};
use crate::placement::Candidate;
use std::collections::{BTreeMap, BTreeSet};
use weft_proto::provisioning::Provisioning;
use weft_types::devices::{ClassCounts, ClassRule, DeviceClass, DiskTraits, VolumePolicy};
use weft_types::map::PgRecord;
use weft_types::{DiskId, NodeId, VolumeId};

/// How well a disk suits a group; the best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fit {
    Wanted,
    /// Better than a missing replica.
    Tolerated,
    Never,
}

/// The traits of all disks and the policies of all volumes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Policies {
    pub disks: BTreeMap<DiskId, DiskTraits>,
    pub volumes: BTreeMap<VolumeId, VolumePolicy>,
}

impl From<Provisioning> for Policies {
    fn from(report: Provisioning) -> Self {
        Self { disks: report.disks, volumes: report.policies }
    }
}

impl Policies {
    #[must_use]
    pub fn of(&self, volume: VolumeId) -> VolumePolicy {
        self.volumes.get(&volume).copied().unwrap_or_default()
    }

    #[must_use]
    pub fn class_of(&self, disk: DiskId) -> Option<DeviceClass> {
        self.disks.get(&disk).and_then(|traits| traits.class())
    }

    fn is_ssd(&self, disk: DiskId) -> bool {
        self.class_of(disk) == Some(DeviceClass::Ssd)
    }

    fn is_on_ssds(&self, pg: &PgRecord) -> bool {
        pg.members.iter().all(|member| self.is_ssd(member.disk))
    }

    /// Whether a volume with these groups is to stay on SSDs when another kind of disk comes.
    #[must_use]
    pub fn is_to_be_pinned<'g>(&self, volume: VolumeId, mut groups: impl Iterator<Item = &'g PgRecord>) -> bool {
        self.of(volume).classes == ClassRule::Unset && groups.all(|pg| self.is_on_ssds(pg))
    }

    fn has_required_encryption(&self, policy: VolumePolicy, disk: DiskId) -> bool {
        let is_encrypted = || self.disks.get(&disk).is_some_and(|traits| traits.detected.encrypted);
        !policy.encrypted || is_encrypted() || planted(Mutant::PlaceOnPlainDisk)
    }

    /// How well `disk` suits the group beside the replicas on the disks that stay.
    #[must_use]
    pub fn fit(&self, pg: &PgRecord, staying: impl Iterator<Item = DiskId>, disk: DiskId) -> Fit {
        let policy = self.of(pg.pg.volume);
        if !self.has_required_encryption(policy, disk) {
            return Fit::Never;
        }
        match (policy.classes, self.class_of(disk)) {
            (ClassRule::Only(wanted), class) if class != Some(wanted) && !planted(Mutant::IgnoreClass) => Fit::Never,
            (ClassRule::Mixed { .. }, None) => Fit::Never,
            (rule @ ClassRule::Mixed { .. }, Some(class)) => {
                let is_same = |other: &DiskId| {
                    self.class_of(*other) == Some(class) && self.has_required_encryption(policy, *other)
                };
                let wanted = rule.counts(pg.replicas).map_or(0, |counts| counts.of(class));
                if staying.filter(is_same).count() < wanted { Fit::Wanted } else { Fit::Never }
            }
            (ClassRule::PreferSsd, class) if class != Some(DeviceClass::Ssd) => Fit::Tolerated,
            // A node registers its disks before it describes them, and the description may pin the volume to SSDs.
            (ClassRule::Unset, None)
                if !self.disks.contains_key(&disk) && self.is_on_ssds(pg) && !planted(Mutant::BalanceToUndescribed) =>
            {
                Fit::Tolerated
            }
            _ => Fit::Wanted,
        }
    }

    /// The same for a disk that takes the place of the member `from`, or comes in addition.
    #[must_use]
    pub fn fit_instead_of(&self, pg: &PgRecord, from: Option<DiskId>, disk: DiskId) -> Fit {
        self.fit(pg, pg.members.iter().map(|member| member.disk).filter(|other| Some(*other) != from), disk)
    }

    /// How well a member suits its own group.
    #[must_use]
    pub fn fit_of_member(&self, pg: &PgRecord, disk: DiskId) -> Fit {
        self.fit_instead_of(pg, Some(disk), disk)
    }

    /// Whether the disk is a fast enough primary: all reads go to the primary.
    #[must_use]
    pub fn may_lead(&self, volume: VolumeId, disk: DiskId) -> bool {
        let wants_ssd = matches!(self.of(volume).classes, ClassRule::Mixed { .. } | ClassRule::PreferSsd);
        !wants_ssd || self.is_ssd(disk) || planted(Mutant::LeadFromHardDisk)
    }

    /// The candidates that a new group of a volume may use.
    pub(crate) fn supply(&self, policy: VolumePolicy, replicas: u8, candidates: &[Candidate]) -> Supply<'_> {
        let rule = match policy.classes {
            ClassRule::PreferSsd => ClassRule::Only(DeviceClass::Ssd),
            rule => rule,
        };
        let counts = rule.counts(replicas);
        let is_usable = |candidate: &&Candidate| {
            self.has_required_encryption(policy, candidate.disk)
                && counts.is_none_or(|counts| self.class_of(candidate.disk).is_some_and(|class| counts.of(class) > 0))
        };
        let candidates: Vec<Candidate> = candidates.iter().filter(is_usable).cloned().collect();
        let nodes_with = |class: Option<DeviceClass>| {
            let has = |candidate: &&Candidate| class.is_none() || self.class_of(candidate.disk) == class;
            candidates.iter().filter(has).map(|candidate| candidate.node).collect()
        };
        let (nodes, ssd_nodes, hdd_nodes) =
            (nodes_with(None), nodes_with(Some(DeviceClass::Ssd)), nodes_with(Some(DeviceClass::Hdd)));
        Supply { policies: self, policy, replicas, counts, candidates, nodes, ssd_nodes, hdd_nodes }
    }
}

/// The disks that a policy admits, and the nodes that have them.
pub(crate) struct Supply<'p> {
    policies: &'p Policies,
    policy: VolumePolicy,
    replicas: u8,
    counts: Option<ClassCounts>,
    pub candidates: Vec<Candidate>,
    nodes: BTreeSet<NodeId>,
    ssd_nodes: BTreeSet<NodeId>,
    hdd_nodes: BTreeSet<NodeId>,
}

impl Supply<'_> {
    /// Why no group can be placed, as a sentence.
    pub fn shortage(&self) -> Option<String> {
        let ClassCounts { ssd, hdd } = self.counts.unwrap_or(ClassCounts { ssd: 0, hdd: 0 });
        let needs =
            [("ssd ", ssd, &self.ssd_nodes), ("hdd ", hdd, &self.hdd_nodes), ("", self.replicas.into(), &self.nodes)];
        let (class, needed, nodes) = needs.into_iter().find(|(_, needed, nodes)| nodes.len() < *needed)?;
        let (encrypted, found) = (if self.policy.encrypted { "encrypted " } else { "" }, nodes.len());
        let hint = if class.is_empty() && encrypted.is_empty() { "" } else { ": `weft disk list` shows the disks" };
        let replicas = self.replicas;
        Some(format!(
            "{replicas} replicas need {needed} live nodes with an active {encrypted}{class}disk, there are {found}{hint}"
        ))
    }

    /// Whether the group can still be completed after `next` has joined `chosen`. Otherwise a hard disk could take the only node with an SSD.
    pub fn admits(&self, chosen: &[&Candidate], next: &Candidate) -> bool {
        let Some(counts) = self.counts else { return true };
        let all = || chosen.iter().copied().chain([next]);
        [(DeviceClass::Ssd, &self.ssd_nodes), (DeviceClass::Hdd, &self.hdd_nodes)].into_iter().all(|(class, nodes)| {
            let has = all().filter(|candidate| self.policies.class_of(candidate.disk) == Some(class)).count();
            let free_nodes = nodes.iter().filter(|node| all().all(|taken| taken.node != **node)).count();
            counts.of(class).checked_sub(has).is_some_and(|missing| missing <= free_nodes)
        })
    }
}
