//! What the page shows, as JSON: names and sentences for people, numbers where the page draws.

use crate::capacity::{self, Capacity};
use crate::history::{DAY_SECONDS, Forecast, Gauge, SLOT_SECONDS, Sample, Slot};
use crate::hooks::Deliveries;
use crate::memory::{Memory, Point};
use crate::replacement::{self, Replacement};
use serde::Serialize;
use weft_command::units;
use weft_health::{BackupState, Busy, ReplicationState, ScheduleState, Severity, SnapshotState, known_state};
use weft_node::devices::stack::Stack;
use weft_types::devices::DeviceClass;
use weft_types::map::{DiskState, NodeState};
use weft_types::quota::Quota;
use weft_types::{EventKind, NodeId};

/// `weft snapshot list` has all of them.
const MOST_SNAPSHOTS: usize = 20;
const UNKNOWN: &str = "unknown";

#[derive(Serialize)]
pub struct Picture<'m> {
    cluster: String,
    healthy: bool,
    /// Only a node in maintenance keeps it from being healthy.
    in_maintenance: bool,
    /// The cluster answers and has a leader. Otherwise the lists that only a leader knows are empty.
    known: bool,
    /// Why the cluster does not answer now.
    silence: Option<&'m str>,
    /// The monitor has a client's identity, so all but the nodes' states and the volumes' groups is unknown.
    client_identity: bool,
    /// The volumes whose snapshots, schedules, replications and backups could not be read.
    backups_unknown: Vec<&'m str>,
    /// Likewise for the services of gateways.
    services_unknown: Vec<&'m str>,
    seen_at: i64,
    /// The page counts ages from this, because the browser's clock may be wrong.
    now: i64,
    findings: Vec<Found<'m>>,
    may_reboot: &'m [String],
    nodes: Vec<Node<'m>>,
    disks: Vec<Disk<'m>>,
    classes: &'m [weft_health::ClassSpace],
    volumes: Vec<Volume<'m>>,
    mounts: Vec<Mount<'m>>,
    busy: &'m [Busy],
    work: Vec<Work<'m>>,
    events: Vec<Told<'m>>,
    points: Vec<Point>,
    /// The newest first.
    snapshots: Vec<&'m SnapshotState>,
    snapshot_count: usize,
    schedules: &'m [ScheduleState],
    replications: &'m [ReplicationState],
    backups: &'m [BackupState],
    services: &'m [weft_health::ServiceState],
    vms: &'m [weft_ha::overview::VmState],
    guests_on_nodes: Option<&'m std::collections::BTreeMap<String, Vec<String>>>,
    deliveries: &'m [Deliveries],
}

#[derive(Serialize)]
struct Found<'m> {
    severity: Severity,
    what: &'m str,
    since: i64,
}

#[derive(Serialize)]
struct Node<'m> {
    name: &'m str,
    state: &'static str,
    in_maintenance: bool,
    leads: bool,
    votes: bool,
    address: String,
    memory_bytes: Option<u64>,
    release: Option<String>,
}

#[derive(Serialize)]
struct Disk<'m> {
    id: String,
    node: &'m str,
    path: &'m str,
    state: &'static str,
    total_bytes: u64,
    free_bytes: Option<u64>,
    full_in_hours: Option<u64>,
    forecast: Option<Forecast>,
    class: Option<DeviceClass>,
    encrypted: bool,
    /// Below its file system, in words.
    layers: String,
    drained: bool,
    replace: Option<Replacement>,
}

#[derive(Serialize)]
struct Volume<'m> {
    name: &'m str,
    replicas: u8,
    groups: usize,
    in_sync: usize,
    class: String,
    encrypted: bool,
    quota: Option<Quota>,
    trash: Option<weft_proto::trash::Trash>,
    state: String,
    capacity: Option<Capacity>,
}

#[derive(Serialize)]
struct Mount<'m> {
    volume: &'m str,
    host: &'m str,
    mount_point: &'m str,
    state: String,
}

#[derive(Serialize)]
struct Work<'m> {
    node: &'m str,
    work: &'m str,
    state: &'m str,
    /// Of a hundred, while the end is known.
    percent: Option<u64>,
}

#[derive(Serialize)]
struct Told<'m> {
    at: i64,
    node: &'m str,
    kind: Option<EventKind>,
    severity: Option<Severity>,
    what: String,
}

const fn node_state(state: NodeState) -> &'static str {
    match state {
        NodeState::Joined => "has not started yet",
        NodeState::Live => "up",
        NodeState::Down => "down",
        NodeState::Removed => "removed",
    }
}

const fn disk_state(state: DiskState) -> &'static str {
    match state {
        DiskState::Active => "active",
        DiskState::Missing => "missing",
        DiskState::Failed => "failed",
        DiskState::Removed => "removed",
    }
}

impl<'m> Picture<'m> {
    pub fn of(memory: &'m Memory) -> Self {
        let findings =
            memory.open.iter().map(|(f, since)| Found { severity: f.severity, what: &f.what, since: *since }).collect();
        let mut picture = Self {
            cluster: String::new(),
            healthy: memory.is_healthy(),
            in_maintenance: memory.is_as_planned() && !memory.is_healthy(),
            known: memory.current().is_some_and(|seen| seen.observed.status.leader.is_some()),
            snapshots: Vec::new(),
            snapshot_count: 0,
            schedules: &[],
            replications: &[],
            backups: &[],
            services: &[],
            vms: &[],
            guests_on_nodes: None,
            deliveries: &memory.deliveries,
            silence: memory
                .silence
                .as_deref()
                .or(memory.current().is_none().then_some("the monitor waits for an answer")),
            client_identity: memory.is_client,
            backups_unknown: Vec::new(),
            services_unknown: Vec::new(),
            seen_at: memory.seen_at,
            now: jiff::Timestamp::now().as_second(),
            findings,
            may_reboot: &[],
            nodes: Vec::new(),
            disks: Vec::new(),
            classes: &[],
            volumes: Vec::new(),
            mounts: Vec::new(),
            busy: &[],
            work: Vec::new(),
            events: Vec::new(),
            points: memory.points.iter().copied().collect(),
        };
        let Some(seen) = &memory.seen else { return picture };
        let (status, map) = (&seen.observed.status, &seen.observed.status.map);
        let name = |id: NodeId| map.nodes.iter().find(|node| node.id == id).map_or("?", |node| node.name.as_str());
        // Of a cluster that has stopped answering, only the names still hold.
        let (answers, known) = (memory.current().is_some(), picture.known);
        let reports = if answers { &seen.observed.reports[..] } else { &[] };
        let report = |id: NodeId| reports.iter().find(|(node, _)| *node == id).map(|(_, report)| report);
        picture.cluster = map.cluster.to_string();
        let present = map.nodes.iter().filter(|node| node.state != NodeState::Removed);
        picture.nodes = present
            .map(|node| Node {
                name: &node.name,
                state: known_state(node, status, reports).filter(|_| answers).map_or(UNKNOWN, node_state),
                in_maintenance: known && seen.observed.is_in_maintenance(node.id),
                leads: known && status.leader == Some(node.id),
                votes: node.voter,
                address: node.control_address.to_string(),
                memory_bytes: report(node.id).map(|report| report.resident_bytes),
                release: report(node.id)
                    .map(|report| weft_proto::programs::Program::from_counters(&report.counters).in_full()),
            })
            .collect();
        picture.disks = map
            .disks
            .iter()
            .filter(|disk| disk.state != DiskState::Removed)
            .map(|disk| {
                let told = report(disk.node).and_then(|report| report.disks.iter().find(|told| told.disk == disk.id));
                let forecast = capacity::disk_forecast(memory, &seen.observed, disk).filter(|_| known);
                Disk {
                    id: replacement::short_id(map, disk.id),
                    node: name(disk.node),
                    path: memory.paths.get(&disk.id).map_or("", String::as_str),
                    state: if known || told.is_some() { disk_state(disk.state) } else { UNKNOWN },
                    total_bytes: told.map_or(disk.capacity_bytes, |told| told.total_bytes),
                    free_bytes: told.map(|told| told.free_bytes),
                    full_in_hours: forecast.and_then(Forecast::hours),
                    forecast,
                    class: seen.observed.provisioning.class_of(disk.id),
                    encrypted: seen.observed.provisioning.is_encrypted(disk.id),
                    layers: report(disk.node)
                        .map(|report| Stack::from_counters(&report.counters, disk.id).to_string())
                        .unwrap_or_default(),
                    drained: seen.observed.placement.as_ref().is_some_and(|report| report.drained.contains(&disk.id)),
                    replace: known.then(|| Replacement::of(seen, disk)).flatten(),
                }
            })
            .collect();
        picture.disks.sort_by_key(|disk| (disk.node, disk.path));
        picture.volumes = map
            .volumes
            .iter()
            .zip(&seen.observed.volumes)
            .map(|(volume, (name, health))| {
                let policy = seen.observed.provisioning.policy_of(volume.id);
                Volume {
                    name,
                    replicas: volume.replicas,
                    groups: health.groups,
                    in_sync: if known { health.full } else { 0 },
                    class: if known && !memory.is_client {
                        policy.classes.text(volume.replicas)
                    } else {
                        UNKNOWN.to_owned()
                    },
                    encrypted: policy.encrypted,
                    quota: seen.observed.provisioning.quotas.get(&volume.id).copied(),
                    trash: seen
                        .observed
                        .hosts
                        .as_ref()
                        .filter(|_| known)
                        .and_then(|hosts| Some(hosts.deleted.get(&volume.id)?.trash)),
                    state: if known { health.summary() } else { UNKNOWN.to_owned() },
                    capacity: known.then(|| Capacity::of(memory, &seen.observed, volume)).flatten(),
                }
            })
            .collect();
        if !answers {
            return picture;
        }
        picture.may_reboot = &seen.verdict.may_reboot;
        picture.classes = &seen.verdict.space_by_class;
        if let Some(backups) = &seen.observed.backups {
            picture.snapshots = backups.snapshots.iter().flat_map(|(_, of_volume)| of_volume).collect();
            picture.snapshot_count = picture.snapshots.len();
            picture.snapshots.sort_by_key(|snapshot| std::cmp::Reverse(snapshot.taken_seconds));
            picture.snapshots.truncate(MOST_SNAPSHOTS);
            (picture.schedules, picture.replications) = (&backups.schedules, &backups.replications);
            picture.backups = &backups.backups;
            picture.backups_unknown = backups.unknown.iter().map(|(volume, _)| volume.as_str()).collect();
        }
        let unread = seen.observed.gateways.iter().flat_map(|gateways| &gateways.unknown);
        picture.services_unknown = unread.map(|(volume, _)| volume.as_str()).collect();
        picture.services = seen.observed.gateways.as_ref().map_or(&[], |gateways| &gateways.services);
        picture.vms = seen.observed.hosts.as_ref().map_or(&[], |hosts| &hosts.protected.vms);
        picture.guests_on_nodes = Some(&seen.verdict.guests_on_nodes);
        picture.mounts = seen
            .observed
            .mounts
            .iter()
            .filter(|mount| !weft_types::SessionKind::is_of_gateway(&mount.mount_point))
            .filter(|mount| !mount.mount_point.starts_with("weft ha") && mount.mount_point != crate::vms::PROGRAM)
            .map(|mount| Mount {
                volume: map.volumes.iter().find(|v| v.id == mount.volume).map_or("?", |volume| volume.name.as_str()),
                host: &mount.host,
                mount_point: &mount.mount_point,
                state: match (mount.struck, mount.silent_ms) {
                    (true, _) => "fenced".to_owned(),
                    (false, Some(ms)) => format!("silent for {}", units::seconds(ms / 1000)),
                    (false, None) => "up".to_owned(),
                },
            })
            .collect();
        picture.busy = &seen.busy;
        let percent = |done: u64, total: u64| (total > 0).then(|| done.min(total) * 100 / total);
        picture.work = seen
            .work
            .iter()
            .map(|(node, report)| Work {
                node: name(*node),
                work: &report.work,
                state: &report.state,
                percent: report.progress.and_then(|progress| percent(progress.done, progress.total)),
            })
            .collect();
        picture.events = seen
            .events
            .iter()
            .map(|event| Told {
                at: event.at_seconds,
                node: name(event.node),
                kind: event.kind,
                severity: event.severity,
                what: event.sentence(),
            })
            .collect();
        picture
    }
}

/// The charts of the last day.
#[derive(Serialize)]
pub struct Day<'m> {
    slot_seconds: i64,
    load: Vec<Slot>,
    volumes: Vec<VolumeDay<'m>>,
}

#[derive(Serialize)]
struct VolumeDay<'m> {
    name: &'m str,
    fits_bytes: Vec<Sample>,
}

impl<'m> Day<'m> {
    pub fn of(memory: &'m Memory) -> Self {
        let since = jiff::Timestamp::now().as_second() - DAY_SECONDS;
        let volumes = memory.seen.iter().flat_map(|seen| &seen.observed.status.map.volumes).map(|volume| VolumeDay {
            name: &volume.name,
            fits_bytes: memory.history.space.since(Gauge::Fits(volume.id), since).collect(),
        });
        Self {
            slot_seconds: SLOT_SECONDS,
            load: memory.history.load.since(since).collect(),
            volumes: volumes.collect(),
        }
    }
}
