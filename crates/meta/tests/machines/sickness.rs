//! Whom the leader puts in quarantine, what that does to a group, and when it ends (design 13.1 and 13.2).

use super::leading::Clock;
use super::world::{World, disk};
use super::{Outcome, must};
use std::collections::BTreeMap;
use weft_meta::command::Command;
use weft_meta::leader::{LeaderAction, LeaderEvent};
use weft_meta::quarantine;
use weft_proto::control::SetChange;
use weft_proto::sickness::{DiskVitals, DiskWork, ProbeCounts, QuarantineStage, Suspect, Symptom, Vitals};
use weft_types::NodeId;
use weft_types::devices::{Detected, DeviceClass};

const BEAT_MS: u64 = 500;
const PROBES_PER_BEAT: u64 = 10;

/// How a node and its disk behave.
#[derive(Clone, Copy, Default)]
struct Behaviour {
    /// `None`: the disk is idle.
    sync_ms: Option<u64>,
    bytes_per_beat: u64,
    hangs: bool,
    /// Of the probes of each beat, to and from it.
    late: u64,
    is_cut: bool,
}

const WELL: Behaviour = Behaviour { sync_ms: Some(1), bytes_per_beat: 4096, hangs: false, late: 0, is_cut: false };
const HUNG: Behaviour = Behaviour { hangs: true, ..WELL };
const SLOW: Behaviour = Behaviour { sync_ms: Some(500), ..WELL };

/// A leader with one group, whose proposals are applied at once.
struct Ward {
    world: World,
    clock: Clock,
    behaviours: BTreeMap<u64, Behaviour>,
    disks: BTreeMap<u64, DiskVitals>,
    links: BTreeMap<(u64, u64), ProbeCounts>,
}

impl Ward {
    fn new(nodes: u64) -> Self {
        Self::with_replicas(nodes, 3)
    }

    fn with_replicas(nodes: u64, replicas: u8) -> Self {
        let world = World::with_group(nodes, replicas).with_all_features();
        let idle = |node| (node, DiskVitals { disk: disk(node), work: DiskWork::default(), stalled_ms: 0 });
        let (behaviours, disks) = ((1..=nodes).map(|node| (node, WELL)).collect(), (1..=nodes).map(idle).collect());
        let mut ward = Self { clock: Clock::lead(&world), world, behaviours, disks, links: BTreeMap::new() };
        ward.pass_seconds(5);
        ward
    }

    fn set(&mut self, nodes: &[u64], behaviour: Behaviour) {
        self.behaviours.extend(nodes.iter().map(|node| (*node, behaviour)));
    }

    fn run(&mut self, command: Command) {
        self.world.run(command);
        self.clock.applied(&self.world);
    }

    fn measure(&mut self, node: u64) -> Vitals {
        let (own, disk) = (self.behaviours[&node], self.disks.get_mut(&node).unwrap());
        disk.stalled_ms = if own.hangs { disk.stalled_ms + BEAT_MS } else { 0 };
        if let Some(ms) = own.sync_ms.filter(|_| !own.hangs) {
            disk.work.syncs += 1;
            disk.work.sync_us += ms * 1000;
            disk.work.appended_bytes += own.bytes_per_beat;
        }
        let links = self.behaviours.iter().filter(|(peer, _)| **peer != node).map(|(peer, other)| {
            let unanswered = if own.is_cut || other.is_cut { PROBES_PER_BEAT } else { 0 };
            let late = own.late.max(other.late).max(unanswered);
            let counts = self.links.entry((node, *peer)).or_default();
            *counts = counts.plus(ProbeCounts { probes: PROBES_PER_BEAT, late, unanswered, round_trip_us: 1000 });
            (NodeId(*peer), *counts)
        });
        Vitals { disks: vec![*disk], links: links.collect() }
    }

    fn pass_seconds(&mut self, seconds: u64) {
        for _ in 0..seconds * 1000 / BEAT_MS {
            self.clock.pass(BEAT_MS);
            for node in 1..=self.behaviours.len() as u64 {
                let (incarnation, vitals) = (self.world.incarnation(node), self.measure(node));
                self.clock.step(LeaderEvent::VitalsReceived { node: NodeId(node), incarnation, vitals });
            }
            let mut actions = self.clock.heartbeat_all(&self.world);
            while let Some(action) = actions.pop() {
                if let LeaderAction::Propose(command) = action {
                    self.world.run(command);
                    actions.extend(self.clock.applied(&self.world));
                }
            }
            let pg = self.world.pg();
            if pg.levelled_epoch != pg.epoch {
                self.world.level();
                self.clock.applied(&self.world);
            }
        }
    }

    fn suspects(&self) -> Vec<Suspect> {
        quarantine::suspects(&self.world.view).unwrap().into_iter().collect()
    }

    fn was_anybody_blamed(&self) -> bool {
        !quarantine::quarantines(&self.world.view).unwrap().is_empty()
    }

    fn is_in_sync(&self, node: u64) -> bool {
        self.world.pg().in_sync().any(|member| member.disk == disk(node))
    }

    fn lapse(&mut self, node: u64) {
        self.world.kill(node);
        self.world.restart(node, true);
        self.clock.applied(&self.world);
        self.pass_seconds(2);
    }

    fn may_resync(&mut self, node: u64) -> bool {
        self.clock.ask(self.world.request(SetChange::BeginSync { disk: disk(node) })).is_some()
    }
}

pub(super) fn a_hung_disk_leaves_the_write_path() -> Outcome {
    let mut ward = Ward::new(3);
    let sick = ward.world.leader_node();
    ward.set(&[sick], HUNG);
    ward.pass_seconds(4);
    must!(ward.suspects() == [Suspect::Disk(disk(sick))], "suspects: {:?}", ward.suspects());
    must!(ward.world.leader_node() != sick && !ward.is_in_sync(sick), "writes wait for it: {:?}", ward.world.pg());
    must!(!ward.may_resync(sick), "it returns while it hangs");
    ward.set(&[sick], WELL);
    ward.pass_seconds(15);
    must!(ward.suspects().is_empty() && ward.may_resync(sick), "it does not return by itself");
    Ok(())
}

pub(super) fn a_hung_disk_that_is_drained_is_rebuilt_at_once() -> Outcome {
    let mut ward = Ward::new(4);
    let (sick, members) = (ward.world.pg().members[1].node.0, |ward: &Ward| ward.world.pg().members.len());
    ward.set(&[sick], HUNG);
    ward.pass_seconds(15);
    must!(members(&ward) == 3, "a replica is rebuilt after seconds of quarantine");
    ward.run(Command::DrainDisks { disks: vec![disk(sick)], drain: true });
    ward.pass_seconds(5);
    must!(members(&ward) == 4, "the drain waits for the disk");
    Ok(())
}

pub(super) fn an_overloaded_cluster_evicts_nothing() -> Outcome {
    for behaviour in [HUNG, Behaviour { sync_ms: Some(400), ..WELL }, Behaviour { late: 4, ..WELL }] {
        let mut ward = Ward::new(3);
        ward.set(&[1, 2, 3], behaviour);
        ward.pass_seconds(40);
        must!(!ward.was_anybody_blamed(), "all are as slow, and {:?} is blamed", ward.suspects());
    }
    Ok(())
}

pub(super) fn a_disk_with_more_load_may_be_slower() -> Outcome {
    let mut ward = Ward::new(3);
    for bytes_per_beat in [32 << 20, 50 * 4096] {
        ward.set(&[2], Behaviour { sync_ms: Some(100), bytes_per_beat, ..WELL });
        ward.pass_seconds(40);
    }
    must!(!ward.was_anybody_blamed(), "the target of a rebuild is blamed");
    ward.set(&[2], Behaviour { sync_ms: Some(100), ..WELL });
    ward.pass_seconds(40);
    must!(ward.suspects() == [Suspect::Disk(disk(2))] && !ward.is_in_sync(2), "a slow disk stays in the write path");
    Ok(())
}

pub(super) fn hard_disks_are_compared_with_hard_disks() -> Outcome {
    let mut ward = Ward::new(5);
    for node in 1..=5 {
        let class = Some(if node <= 2 { DeviceClass::Hdd } else { DeviceClass::Ssd });
        let detected = Detected { class, encrypted: false, external_journal: false };
        ward.run(Command::DescribeDisk { node: NodeId(node), disk: disk(node), detected, label: None });
    }
    ward.set(&[1, 2], Behaviour { sync_ms: Some(80), ..WELL });
    ward.pass_seconds(40);
    must!(!ward.was_anybody_blamed(), "{:?} is blamed for being a hard disk", ward.suspects());
    Ok(())
}

pub(super) fn the_third_outage_of_a_link_is_flapping() -> Outcome {
    let mut ward = Ward::new(3);
    for outage in 1..=3 {
        must!(!ward.was_anybody_blamed(), "a node is blamed before outage {outage}");
        ward.set(&[3], Behaviour { is_cut: true, ..WELL });
        ward.pass_seconds(2);
        ward.set(&[3], WELL);
        ward.pass_seconds(if outage < 3 { 40 } else { 3 });
    }
    must!(ward.suspects() == [Suspect::Node(NodeId(3))], "suspects: {:?}", ward.suspects());
    Ok(())
}

pub(super) fn the_third_lapse_of_a_lease_is_flapping() -> Outcome {
    let mut ward = Ward::new(3);
    for lapse in 1..=3 {
        must!(!ward.was_anybody_blamed(), "a node is blamed before lapse {lapse}");
        ward.lapse(3);
    }
    must!(ward.suspects() == [Suspect::Node(NodeId(3))], "suspects: {:?}", ward.suspects());
    ward.run(Command::Readmit { node: NodeId(3) });
    ward.pass_seconds(2);
    must!(!ward.was_anybody_blamed(), "a node that was readmitted keeps its record");
    Ok(())
}

pub(super) fn a_group_keeps_its_minimum() -> Outcome {
    let mut ward = Ward::new(5);
    let [sick, lost] = ward.world.backups()[..] else { return Err("not two backups".to_owned()) };
    ward.set(&[sick], Behaviour { sync_ms: Some(300), ..WELL });
    ward.pass_seconds(30);
    must!(!ward.is_in_sync(sick) && !ward.may_resync(sick), "the slow disk stays in the write path");
    ward.world.kill(lost);
    ward.clock.applied(&ward.world);
    must!(ward.may_resync(sick), "writes stop although a slow replica could take them");
    Ok(())
}

pub(super) fn maintenance_leaves_the_write_path() -> Outcome {
    let mut ward = Ward::new(3);
    let node = ward.world.backups()[0];
    ward.run(Command::SetMaintenance { node: NodeId(node), on: true });
    ward.pass_seconds(2);
    must!(!ward.is_in_sync(node) && !ward.may_resync(node), "writes wait for a node in maintenance");
    ward.run(Command::SetMaintenance { node: NodeId(node), on: false });
    must!(ward.may_resync(node), "it does not return");
    Ok(())
}

pub(super) fn a_release_needs_evidence_and_more_after_a_relapse() -> Outcome {
    let mut ward = Ward::new(3);
    for wait_seconds in [10, 20] {
        ward.set(&[2], HUNG);
        ward.pass_seconds(15);
        ward.set(&[2], Behaviour { sync_ms: None, ..WELL });
        ward.pass_seconds(60);
        must!(!ward.suspects().is_empty(), "a disk is released that has not synced anything");
        ward.set(&[2], WELL);
        ward.pass_seconds(wait_seconds - 1);
        must!(!ward.suspects().is_empty(), "it is released before {wait_seconds} s");
        ward.pass_seconds(5);
        must!(ward.suspects().is_empty(), "it is not released after {wait_seconds} s");
    }
    Ok(())
}

pub(super) fn with_two_nodes_neither_is_blamed_for_their_link() -> Outcome {
    let mut ward = Ward::with_replicas(2, 2);
    ward.set(&[1, 2], Behaviour { late: 4, ..WELL });
    ward.pass_seconds(40);
    must!(!ward.was_anybody_blamed(), "{:?} is blamed", ward.suspects());
    Ok(())
}

pub(super) fn the_second_of_two_replicas_stays_while_it_works_at_all() -> Outcome {
    for behaviour in [SLOW, Behaviour { late: 3, ..WELL }] {
        let mut ward = Ward::with_replicas(3, 2);
        let sick = ward.world.leader_node();
        ward.set(&[sick], behaviour);
        ward.pass_seconds(60);
        must!(ward.suspects().len() == 1 && ward.world.leader_node() != sick, "it stays the primary");
        must!(ward.is_in_sync(sick), "the data exist once");
        ward.set(&[sick], HUNG);
        ward.pass_seconds(8);
        must!(ward.is_in_sync(sick), "the data exist once after a short hang");
        ward.pass_seconds(4);
        must!(!ward.is_in_sync(sick) && !ward.may_resync(sick), "guests wait for a disk that has failed");
        ward.set(&[sick], behaviour);
        ward.pass_seconds(1);
        must!(ward.may_resync(sick), "it works again and stays out");
    }
    Ok(())
}

#[test]
fn a_slow_replica_that_has_to_stay_is_replaced_after_ten_minutes() {
    let mut ward = Ward::with_replicas(3, 2);
    let sick = ward.world.backups()[0];
    ward.set(&[sick], SLOW);
    ward.pass_seconds(590);
    assert_eq!(ward.world.pg().members.len(), 2);
    ward.pass_seconds(60);
    assert!(ward.is_in_sync(sick) && ward.world.pg().members.len() == 3, "{:?}", ward.world.pg());
}

#[test]
fn a_slow_replica_takes_over_from_a_primary_that_hangs() {
    let mut ward = Ward::with_replicas(3, 2);
    let (hung, slow) = (ward.world.leader_node(), ward.world.backups()[0]);
    ward.set(&[slow], SLOW);
    ward.pass_seconds(40);
    ward.set(&[hung], HUNG);
    ward.pass_seconds(14);
    assert!(ward.world.leader_node() == slow && !ward.is_in_sync(hung), "{:?}", ward.world.pg());
}

pub(super) fn a_slow_replica_stays_while_another_node_may_be_dead() -> Outcome {
    let mut ward = Ward::new(3);
    let [slow, dead] = ward.world.backups()[..] else { return Err("not two backups".to_owned()) };
    ward.clock.pass(1000);
    for node in [ward.world.leader_node(), slow] {
        ward.clock.heartbeat(&ward.world, node, ward.world.map().version);
    }
    let mut may_remove = |node| ward.clock.ask(ward.world.request(SetChange::Remove { disk: disk(node) })).is_some();
    must!(!may_remove(slow), "the group is left with the primary and a dead replica");
    must!(may_remove(dead), "guests wait for the dead node");
    Ok(())
}

pub(super) fn a_node_that_flapped_is_in_sync_while_it_works() -> Outcome {
    let mut ward = Ward::new(3);
    (0..3).for_each(|_| ward.lapse(3));
    must!(!ward.may_resync(3), "it returns without evidence");
    ward.pass_seconds(3);
    must!(ward.suspects() == [Suspect::Node(NodeId(3))] && ward.may_resync(3), "it stays out although it works");
    ward.world.change(SetChange::BeginSync { disk: disk(3) });
    ward.world.change(SetChange::Promote { disk: disk(3) });
    ward.clock = Clock::lead(&ward.world);
    ward.pass_seconds(5);
    must!(ward.is_in_sync(3), "a new leader takes it out");
    ward.set(&[3], Behaviour { is_cut: true, ..WELL });
    ward.pass_seconds(1);
    must!(!ward.is_in_sync(3) && !ward.may_resync(3), "it stays when it fails again");
    Ok(())
}

pub(super) fn what_an_overload_does_to_one_node_is_not_held_against_it() -> Outcome {
    let (mut ward, starved) = (Ward::new(3), Behaviour { late: 3, ..WELL });
    ward.set(&[1, 2, 3], starved);
    ward.pass_seconds(10);
    (0..3).for_each(|_| ward.lapse(3));
    ward.set(&[2], Behaviour { hangs: true, ..starved });
    ward.pass_seconds(4);
    ward.set(&[1, 2, 3], WELL);
    ward.pass_seconds(90);
    must!(!ward.was_anybody_blamed(), "a node or disk is blamed");
    ward.set(&[1, 2, 3], starved);
    ward.pass_seconds(30);
    ward.set(&[2], Behaviour { hangs: true, ..starved });
    ward.pass_seconds(12);
    must!(ward.suspects() == [Suspect::Disk(disk(2))], "the overload hides a disk that has failed");
    Ok(())
}

pub(super) fn leases_that_expire_everywhere_blame_no_node() -> Outcome {
    let mut ward = Ward::new(3);
    ward.world.backups().repeat(4).into_iter().for_each(|node| ward.lapse(node));
    must!(!ward.was_anybody_blamed(), "{:?} is blamed", ward.suspects());
    Ok(())
}

pub(super) fn a_clean_restart_is_no_outage() -> Outcome {
    let Ward { mut world, .. } = Ward::new(3);
    world.run(Command::NodeStopped { node: NodeId(3), incarnation: world.incarnation(3) });
    must!(world.state(3).is_some_and(|state| state.is_out()), "guests wait for a node that has stopped");
    must!(quarantine::outages(&world.view).unwrap().is_empty(), "a clean stop is recorded");
    world.restart(3, true);
    world.run(Command::SurrenderLease { node: NodeId(3), incarnation: world.incarnation(3) });
    must!(quarantine::outages(&world.view).unwrap().len() == 1, "a crash is not recorded");
    Ok(())
}

pub(super) fn the_administrator_turns_quarantine_off() -> Outcome {
    let (mut ward, suspect) = (Ward::new(3), Suspect::Disk(disk(2)));
    ward.set(&[2], SLOW);
    ward.pass_seconds(40);
    must!(ward.suspects() == [suspect], "it is off from the start");
    ward.run(Command::SetQuarantine { on: false });
    ward.run(Command::Quarantine { suspect, symptom: Symptom::SlowDisk, stage: QuarantineStage::Excluded });
    ward.pass_seconds(40);
    must!(ward.suspects().is_empty() && ward.may_resync(2), "the disk is in quarantine");
    ward.run(Command::SetQuarantine { on: true });
    ward.pass_seconds(2);
    must!(ward.suspects() == [suspect], "it stays off");
    Ok(())
}

#[test]
fn the_node_with_the_bad_cable_is_blamed_and_not_its_peers() {
    let mut ward = Ward::new(3);
    ward.set(&[2], Behaviour { late: 3, ..WELL });
    ward.pass_seconds(30);
    assert_eq!(ward.suspects(), [Suspect::Node(NodeId(2))]);
    assert!(!ward.is_in_sync(2) && ward.is_in_sync(1) && ward.is_in_sync(3));
}
