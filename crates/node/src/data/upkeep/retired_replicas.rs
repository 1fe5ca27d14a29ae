//! Replicas on local disks that are no members of their groups any more, as after a node was away for so long that its
//! place was filled: their room is given back when nobody can need them (decision 0032).
//!
//! Responsible for: finding them, and removing those that may go. Guarantees: at most a quarter of them goes from a disk at a look; what the
//! map places here is never touched; committed writes that the group lacks are saved first (design 5.17).
//! Must not know: when one may go (`weft_replication::RetiredReplica`).

use super::background_work::{BackgroundWork, Occasion};
use super::diverged::{Reported, release};
use crate::bridge::ToControl;
use crate::data::group_key::GroupKey;
use crate::data::groups::Machines;
use crate::data::groups::view::GroupView;
use crate::data::host::Host;
use crate::data::settings::NodeSettings;
use crate::data::tasks::{Access, Rooms, ask};
use crate::mutants::{Mutant, planted};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use weft_proto::admin::{WorkPace, WorkProgress};
use weft_proto::data::{DataReply, DataRequest};
use weft_proto::scrub::{ScrubRequest, ScrubStep};
use weft_replication::{Divergence, RetiredReplica};
use weft_types::limits::{LEFTOVER_KEPT, LEFTOVER_LOOK};
use weft_types::map::ClusterMap;
use weft_types::{BootTime, DiskId, EventKind, FeatureLevel, SetVersion};

/// After a cluster has grown hundreds may go: the room is wanted, and the disk has other things to do too.
const SHARE_AT_A_LOOK: usize = 4;

#[derive(Default)]
pub(crate) struct RetiredReplicas {
    known: BTreeMap<GroupKey, RetiredReplica>,
    looked: Option<BootTime>,
    checks: Rc<RefCell<Checks>>,
}

/// The comparison of each retired replica's log with its group's.
#[derive(Default)]
struct Checks {
    /// These have nothing that their groups lack, or have saved it.
    released: BTreeSet<GroupKey>,
    busy_disks: BTreeSet<DiskId>,
    reported: Reported,
}

impl Checks {
    /// Starts one task for each disk with replicas to check.
    fn start<N: Access>(checks: &Rc<RefCell<Self>>, retired: impl Iterator<Item = GroupKey>, host: &N::Host, node: &N) {
        let mut open: BTreeMap<DiskId, Vec<GroupKey>> = BTreeMap::new();
        let Self { released, busy_disks, reported } = &mut *checks.borrow_mut();
        retired.filter(|key| !released.contains(key)).for_each(|key| open.entry(key.disk).or_default().push(key));
        for (disk, keys) in open.into_iter().filter(|(disk, _)| busy_disks.insert(*disk)) {
            let (node, checks, reported) = (node.clone(), Rc::clone(checks), reported.clone());
            host.spawn(async move {
                for key in keys {
                    if check(&node, key, &reported).await == Some(true) {
                        checks.borrow_mut().released.insert(key);
                    }
                }
                checks.borrow_mut().busy_disks.remove(&disk);
            });
        }
    }
}

/// Whether the replica may be deleted without losing a committed write. `None`: its primary cannot be asked now.
async fn check<N: Access>(node: &N, key: GroupKey, reported: &Reported) -> Option<bool> {
    let (record, map_version) =
        node.act(|rooms| Some((rooms.machines.map.record(key.pg)?.clone(), rooms.machines.map.version())))?;
    let primary = record.primary_member()?;
    let request =
        ScrubRequest { pg: key.pg, map_version, epoch: record.epoch, disk: primary.disk, step: ScrubStep::History };
    let (Ok(DataReply::History(history)), _) =
        ask(node, (primary.disk, primary.node), DataRequest::Scrub(request)).await?
    else {
        return None;
    };
    let divergence = node.act(|rooms| {
        let disk = rooms.machines.disks.get(key.disk).filter(|_| !rooms.machines.groups.groups.contains_key(&key))?;
        let view = GroupView { store: &disk.store, pg: key.pg, pools: &rooms.machines.disks.pools };
        Some(Divergence::find(&view, view.saved_state(), &record, &history))
    })?;
    Some(match divergence {
        Some(divergence) => release(node, key, divergence, reported).await,
        None => true,
    })
}

impl<N: Access> BackgroundWork<N> for RetiredReplicas {
    fn name(&self) -> &'static str {
        "retired replicas"
    }

    fn state(&self, _: &Rooms<'_, N::Host>) -> (String, Option<WorkProgress>) {
        let kept = self.known.len();
        let state = if kept == 0 { "none".to_owned() } else { format!("kept until they are no longer needed: {kept}") };
        (state, None)
    }

    fn pace(&self, _: &NodeSettings) -> WorkPace {
        WorkPace::EverySeconds(LEFTOVER_LOOK.as_secs())
    }

    fn step(&mut self, occasion: Occasion, rooms: &mut Rooms<'_, N::Host>, node: &N) {
        if occasion != Occasion::Tick {
            return;
        }
        let machines = &mut rooms.machines;
        let now = machines.host.now();
        let due = self.looked.is_none_or(|looked| now.since(looked) >= LEFTOVER_LOOK);
        let Some(map) = machines.map.map.as_ref().filter(|_| due && machines.run.is_running()) else { return };
        self.looked = Some(now);
        let mut superfluous = self.superfluous(machines, map);
        self.checks.borrow_mut().released.retain(|key| self.known.contains_key(key));
        if machines.disks.features >= FeatureLevel::LOG_HISTORIES && !planted(Mutant::DeleteRetiredUnchecked) {
            superfluous.retain(|(key, _)| self.checks.borrow().released.contains(key));
            Checks::start(&self.checks, self.known.keys().copied(), machines.host, node);
        }
        let mut left: BTreeMap<DiskId, usize> = BTreeMap::new();
        superfluous.iter().for_each(|(key, _)| *left.entry(key.disk).or_default() += 1);
        left.values_mut().for_each(|count| *count = count.div_ceil(SHARE_AT_A_LOOK));
        for (key, set) in superfluous {
            if let Some(count) = left.get_mut(&key.disk).filter(|count| **count > 0) {
                *count -= 1;
                self.discard(machines, key, set);
            }
        }
    }
}

impl RetiredReplicas {
    /// Looks at each of them. Those that may go, and the set that makes them superfluous.
    fn superfluous<H: Host>(&mut self, machines: &Machines<'_, H>, map: &ClusterMap) -> Vec<(GroupKey, SetVersion)> {
        let kept = machines.disks.healthy().filter(|(_, disk)| !disk.is_stalled(machines.host.now()));
        let kept = kept.flat_map(|(id, disk)| disk.store.pgs().map(move |pg| GroupKey { pg, disk: id }));
        let retired: BTreeSet<GroupKey> = kept.filter(|key| !machines.groups.groups.contains_key(key)).collect();
        self.known.retain(|key, _| retired.contains(key));
        if retired.is_empty() {
            return Vec::new();
        }
        let records: BTreeMap<_, _> = map.pgs.iter().map(|record| (record.pg, record)).collect();
        let clock = machines.clock();
        let mut superfluous = Vec::new();
        for key in retired {
            let Some(record) = records.get(&key.pg) else { continue };
            let replica = self.known.entry(key).or_default();
            superfluous.extend(replica.look(key.disk, record, &machines.map.facts, clock).map(|set| (key, set)));
        }
        superfluous
    }

    /// Its files go with the next checkpoint.
    fn discard<H: Host>(&mut self, machines: &mut Machines<'_, H>, key: GroupKey, set: SetVersion) {
        let Some(disk) = machines.disks.get_mut(key.disk) else { return };
        let bytes = disk.store.bytes_in_files(key.pg).unwrap_or(0);
        if let Err(error) = disk.store.remove_pg(key.pg) {
            // A journal that is full has room again after a checkpoint; then it goes at a later look.
            if disk.store.failure().is_some() {
                machines.fail_disk(key.disk, &format!("cannot delete group {}: {error}", key.pg));
            }
            return;
        }
        disk.want_sync(key.pg);
        self.known.remove(&key);
        machines.counters.leftovers_deleted += 1;
        tracing::info!(pg = %key.pg, disk = %key.disk, %set, bytes, "data of a group that has moved are deleted");
        machines.tell_control(ToControl::Event(EventKind::ReplicaDataDeleted, format!(
            "group {} on disk {}: {} MiB that it left there are free again: it has moved, and all its replicas have been up to date \
             for {} s (set {set})",
            key.pg,
            key.disk,
            bytes.div_ceil(1 << 20),
            LEFTOVER_KEPT.as_secs()
        )));
    }
}
