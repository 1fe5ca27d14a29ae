//! What is left of a replica on a disk that is no member of its group any more, and when it may go (decision 0032).
//!
//! Responsible for: the decision alone. Guarantees: it goes only while this node has a lease, so that its map is as old as a
//! lease at most, and only when that map has said for `LEFTOVER_KEPT` that as many live members are level as the volume wants,
//! none of them here. Until then it may be the last copy of something (design 5.9). Must not know: how data are removed.

use crate::Clock;
use crate::events::ClusterFacts;
use crate::mutants::{Mutant, planted};
use weft_types::limits::LEFTOVER_KEPT;
use weft_types::{BootTime, DiskId, PgRecord, SetVersion};

/// What a node remembers of one such replica from look to look.
#[derive(Clone, Copy, Default, Debug)]
pub struct RetiredReplica {
    /// Since when nobody has needed it, at every look.
    whole_since: Option<BootTime>,
}

impl RetiredReplica {
    /// Looks at the applied map once more. `Some`: the replica may go, and this is the set that makes it superfluous.
    pub fn look(
        &mut self,
        disk: DiskId,
        record: &PgRecord,
        cluster: &ClusterFacts,
        clock: Clock,
    ) -> Option<SetVersion> {
        // Without a lease the map may be of any age, and everybody in it be gone.
        let certain = clock.has_lease() || planted(Mutant::DiscardByOldMap);
        let whole = is_whole(record, cluster) || planted(Mutant::DiscardWhileShort);
        if !certain || !whole || record.member(disk).is_some() {
            self.whole_since = None;
            return None;
        }
        let since = *self.whole_since.get_or_insert(clock.now);
        (clock.now.since(since) >= LEFTOVER_KEPT).then_some(record.set_version)
    }
}

/// The group serves, and has as many replicas with everything in them as it is to have.
fn is_whole(record: &PgRecord, cluster: &ClusterFacts) -> bool {
    let level = record.boxes_with(|member| member.is_level() && cluster.is_live(member));
    record.primary.is_some()
        && record.levelled_epoch == record.epoch
        && record.pending_move.is_none()
        && level >= usize::from(record.replicas)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use weft_types::map::{Member, MemberState};
    use weft_types::{Epoch, Incarnation, LossGeneration, MapVersion, NodeId, PgId, VolumeId};

    const OWN: DiskId = DiskId(9);
    const LEVEL: MemberState = MemberState::InSync { lossy: false, behind: false };

    fn record(states: [MemberState; 3]) -> PgRecord {
        let member = |(number, state)| Member {
            disk: DiskId(number),
            node: NodeId(number as u64),
            incarnation: Incarnation(1),
            state,
        };
        PgRecord {
            pg: PgId { volume: VolumeId(1), index: 0 },
            epoch: Epoch(4),
            epoch_since: MapVersion(1),
            primary: Some(DiskId(1)),
            levelled_epoch: Epoch(4),
            set_version: SetVersion(7),
            members: (1u128..).zip(states).map(member).collect(),
            loss_generation: LossGeneration(0),
            min_in_sync: 2,
            replicas: 3,
            pending_move: None,
        }
    }

    /// Looks once a second for as many seconds; whether the replica goes at the last look, and at none before.
    struct Watch {
        retired: RetiredReplica,
        now: BootTime,
        cluster: ClusterFacts,
    }

    impl Watch {
        fn new(mutant: Option<Mutant>) -> Self {
            let live_nodes = (1..=3).map(NodeId).collect();
            crate::mutants::plant(mutant);
            let retired = RetiredReplica::default();
            Self {
                retired,
                now: BootTime::from_millis(5000),
                cluster: ClusterFacts { live_nodes, ..Default::default() },
            }
        }

        fn goes_within(&mut self, seconds: u64, record: &PgRecord, leased: bool) -> bool {
            (0..seconds).any(|_| {
                self.now = self.now + Duration::from_secs(1);
                let lease_until = leased.then(|| self.now + Duration::from_secs(2));
                let clock = Clock { now: self.now, lease_until };
                self.retired.look(OWN, record, &self.cluster, clock).is_some()
            })
        }
    }

    const KEPT: u64 = LEFTOVER_KEPT.as_secs();

    #[test]
    fn it_goes_when_all_others_have_been_level_for_long_enough() {
        let mut watch = Watch::new(None);
        let whole = record([LEVEL; 3]);
        assert!(!watch.goes_within(KEPT, &whole, true), "too early");
        assert!(watch.goes_within(1, &whole, true));
    }

    /// The same with one member after the other that is not level, or does not live.
    fn outcome_while_short(mutant: Option<Mutant>) -> bool {
        let behind = MemberState::InSync { lossy: false, behind: true };
        let short = [behind, MemberState::Syncing, MemberState::Out, MemberState::Incomplete];
        let gone =
            short.iter().any(|state| Watch::new(mutant).goes_within(3 * KEPT, &record([LEVEL, *state, LEVEL]), true));
        let mut dead = Watch::new(mutant);
        dead.cluster.live_nodes.remove(&NodeId(2));
        let mut failed = Watch::new(mutant);
        failed.cluster.gone_disks.insert(DiskId(3));
        let whole = record([LEVEL; 3]);
        gone || dead.goes_within(3 * KEPT, &whole, true) || failed.goes_within(3 * KEPT, &whole, true)
    }

    #[test]
    fn it_stays_while_a_replica_is_missing() {
        assert!(!outcome_while_short(None));
        assert!(outcome_while_short(Some(Mutant::DiscardWhileShort)), "the planted bug goes unnoticed");
    }

    #[test]
    fn it_stays_while_the_map_may_be_old() {
        let whole = record([LEVEL; 3]);
        assert!(!Watch::new(None).goes_within(3 * KEPT, &whole, false));
        let noticed = Watch::new(Some(Mutant::DiscardByOldMap)).goes_within(3 * KEPT, &whole, false);
        assert!(noticed, "the planted bug goes unnoticed");
    }

    #[test]
    fn the_wait_begins_anew_when_somebody_may_have_needed_it() {
        let (whole, short) = (record([LEVEL; 3]), record([LEVEL, MemberState::Out, LEVEL]));
        let mut watch = Watch::new(None);
        assert!(!watch.goes_within(KEPT - 1, &whole, true));
        assert!(!watch.goes_within(1, &short, true));
        assert!(!watch.goes_within(KEPT, &whole, true));
        assert!(!watch.goes_within(1, &whole, false));
        assert!(!watch.goes_within(KEPT, &whole, true));
        // It is a member again, and was none: it stays for good.
        let mut own = whole.clone();
        own.members[0].disk = OWN;
        assert!(!watch.goes_within(3 * KEPT, &own, true));
    }
}
