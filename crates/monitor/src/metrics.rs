//! What Prometheus reads. docs/MONITORING.md lists all of it.
//!
//! Names and units follow the conventions of Prometheus: base units, `_total` for what only grows. Labels are names of nodes, disks, volumes
//! and schedules, and a bounded number of VMs; never images. Prometheus takes each value for the present, so what is unknown has none.

use crate::exposition::{self, Format, Labels, Metric, Value};
use crate::hooks::Deliveries;
use crate::memory::{Memory, Seen};
use std::collections::BTreeMap;
use weft_health::vms::{Io, Space};
use weft_health::{Backups, ClassSpace, Finding, Observation, ServiceState, Severity, known_state, space_by_class};
use weft_node::full_directory;
use weft_proto::admin::{DiskReport, SessionSummary};
use weft_types::map::{DiskRecord, DiskState, NodeRecord, NodeState};
use weft_types::quota::Quota;

type Counters<'c> = &'c [(String, u64)];

/// Counters of a node: ours, theirs, and by how much to divide it.
const OF_NODES: [(&str, &str, &str, f64); 21] = [
    ("weft_node_reads", "read_total_count", "Reads that the node served as primary, and local reads of its files", 1.0),
    ("weft_node_local_reads", "local_reads", "Reads that mounts on the node's machine made from its files", 1.0),
    ("weft_node_writes", "write_total_count", "Writes that the node served as primary", 1.0),
    ("weft_node_flushes", "flush_total_count", "Flushes that the node served", 1.0),
    ("weft_node_read_bytes", "bytes_read", "Bytes that clients read", 1.0),
    ("weft_node_written_bytes", "bytes_written", "Bytes that clients wrote", 1.0),
    ("weft_node_read_seconds", "read_total_us_sum", "Time that all reads took within the node", 1e6),
    ("weft_node_write_seconds", "write_total_us_sum", "Time that all writes took, replication included", 1e6),
    ("weft_node_flush_seconds", "flush_total_us_sum", "Time that all flushes took", 1e6),
    ("weft_node_journal_syncs", "journal_sync_count", "Syncs of journals", 1.0),
    ("weft_node_journal_sync_seconds", "journal_sync_us_sum", "Time that syncs of journals took", 1e6),
    (
        "weft_node_copied_bytes",
        "bytes_resynced",
        "Bytes that the node received for resync, repair and rebalancing",
        1.0,
    ),
    ("weft_node_requests_refused", "requests_refused", "Requests that the node refused", 1.0),
    ("weft_node_requests_slowed", "requests_slowed", "Writes that waited for free space in a journal", 1.0),
    (
        "weft_node_requests_queued",
        "requests_queued_for_fairness",
        "Requests that waited because a guest of another mount was delayed",
        1.0,
    ),
    (
        "weft_node_requests_forwarded",
        "requests_forwarded",
        "Requests that the node passed on to another data thread, or relayed to another node",
        1.0,
    ),
    (
        "weft_node_outvoted_chunks",
        "chunks_outvoted",
        "Chunks in which a replica of the node differed from the majority",
        1.0,
    ),
    ("weft_node_scrubbed_blocks", "scrubbed_blocks", "Blocks of chunks that the scrub verified, holes included", 1.0),
    ("weft_node_bad_blocks", "blocks_bad", "Blocks that failed their checksum", 1.0),
    ("weft_node_repaired_blocks", "blocks_repaired", "Bad blocks that were repaired from another replica", 1.0),
    ("weft_node_lost_blocks", "blocks_unrepairable", "Bad blocks that could not be repaired from another replica", 1.0),
];

/// Counters of this machine's mounts, in the same way.
const OF_MOUNTS: [(&str, &str, &str, f64); 6] = [
    ("weft_mount_reads", "mount_read_count", "Reads of programs on this machine", 1.0),
    ("weft_mount_writes", "mount_write_count", "Writes of programs on this machine", 1.0),
    ("weft_mount_flushes", "mount_flush_count", "Calls of fsync by programs on this machine", 1.0),
    ("weft_mount_read_seconds", "mount_read_us_sum", "Time that all these reads took", 1e6),
    ("weft_mount_write_seconds", "mount_write_us_sum", "Time that all these writes took", 1e6),
    ("weft_mount_flush_seconds", "mount_flush_us_sum", "Time that all these calls of fsync took", 1e6),
];

/// Histograms of a node: ours, and the beginning of the names of its counters.
const HISTOGRAMS_OF_NODES: [(&str, &str, &str); 4] = [
    ("weft_node_read_duration_seconds", "read_total", "Time that a read took within the node"),
    ("weft_node_write_duration_seconds", "write_total", "Time that a write took, replication included"),
    ("weft_node_flush_duration_seconds", "flush_total", "Time that a flush took within the node"),
    ("weft_node_journal_sync_duration_seconds", "journal_sync", "Time that a sync of a journal took"),
];

const HISTOGRAMS_OF_MOUNTS: [(&str, &str, &str); 3] = [
    ("weft_mount_read_duration_seconds", "mount_read", "Time that a program waited for a read"),
    ("weft_mount_write_duration_seconds", "mount_write", "Time that a program waited for a write"),
    ("weft_mount_flush_duration_seconds", "mount_flush", "Time that a program waited for fsync"),
];

/// The text of all metrics.
pub fn text(memory: &Memory, format: Format, file_names: FileNames) -> String {
    let mut metrics = of_monitor(memory);
    metrics.extend(of_mounts(memory));
    if let Some(Seen { observed, vm_io, .. }) = memory.current() {
        metrics.extend(of_vms(&memory.vms.each(vm_io.as_ref(), memory.seen_at).collect::<Vec<_>>()));
        metrics.extend(of_nodes(observed));
        metrics.extend(of_disks(observed));
        metrics.extend(of_cluster(observed));
        metrics.extend(of_provisioning(observed));
        metrics.extend(observed.backups.iter().flat_map(of_backups));
        metrics.extend(observed.gateways.iter().flat_map(of_gateways));
        metrics.extend(observed.hosts.iter().flat_map(|hosts| of_hosts(observed, hosts)));
    }
    if file_names == FileNames::Hidden {
        hide_file_names(memory, &mut metrics);
    }
    exposition::text(metrics, format)
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum FileNames {
    Shown,
    Hidden,
}

/// Replaces each label with a path of a volume by a hash, so that its series stays apart from the others, and alerts still fire.
fn hide_file_names(memory: &Memory, metrics: &mut [Metric]) {
    let cluster = memory.seen.as_ref().map(|seen| seen.observed.status.map.cluster);
    // The paths of disks are no secret.
    let of_files = metrics.iter_mut().filter(|metric| !metric.name.contains("_disk_"));
    for (name, text) in of_files.flat_map(|metric| &mut metric.values).flat_map(|(labels, _)| labels) {
        if matches!(*name, "path" | "about") && text.contains('/') {
            *text = format!("hidden-{:.8}", blake3::hash(format!("{cluster:?} {text}").as_bytes()).to_hex().as_str());
        }
    }
}

fn gauges(name: &'static str, help: &'static str, values: impl IntoIterator<Item = (Labels, f64)>) -> Metric {
    Metric { name, help, values: values.into_iter().map(|(labels, value)| (labels, Value::Gauge(value))).collect() }
}

fn one(name: &'static str, help: &'static str, value: f64) -> Metric {
    gauges(name, help, [(Labels::new(), value)])
}

fn is(yes: bool) -> f64 {
    f64::from(u8::from(yes))
}

fn label(name: &'static str, value: &str) -> Labels {
    vec![(name, value.to_owned())]
}

fn severity_label(severity: Severity) -> Labels {
    label("severity", if severity == Severity::Problem { "problem" } else { "warning" })
}

fn counter(counters: Counters<'_>, wanted: &str) -> Option<u64> {
    counters.iter().find(|(name, _)| name == wanted).map(|(_, value)| *value)
}

/// `None` for a node or mount of a release that counts no buckets.
fn histogram(counters: Counters<'_>, hop: &str) -> Option<Value> {
    let prefix = format!("{hop}_us_le_");
    let bucket = |(name, count): &(String, u64)| Some((name.strip_prefix(&prefix)?.parse::<f64>().ok()? / 1e6, *count));
    let buckets: Vec<_> = counters.iter().filter_map(bucket).collect();
    let (sum_us, count) = (counter(counters, &format!("{hop}_us_sum"))?, counter(counters, &format!("{hop}_count"))?);
    (!buckets.is_empty()).then_some(Value::Histogram { sum: sum_us as f64 / 1e6, count, buckets })
}

fn counted(
    sources: &[(Labels, Counters<'_>)],
    counters: &[(&'static str, &str, &'static str, f64)],
    histograms: &[(&'static str, &str, &'static str)],
) -> Vec<Metric> {
    let metric = |name, help, value: &dyn Fn(Counters<'_>) -> Option<Value>| {
        let values = sources.iter().filter_map(|(labels, counters)| Some((labels.clone(), value(counters)?)));
        Metric { name, help, values: values.collect() }
    };
    let counters = counters.iter().map(|&(ours, theirs, help, scale)| {
        metric(ours, help, &|all| Some(Value::Counter(counter(all, theirs)? as f64 / scale)))
    });
    let histograms = histograms.iter().map(|&(ours, hop, help)| metric(ours, help, &|all| histogram(all, hop)));
    counters.chain(histograms).collect()
}

fn of_monitor(memory: &Memory) -> Vec<Metric> {
    let count = |severity| memory.open.iter().filter(|(finding, _)| finding.severity == severity).count() as f64;
    let findings = [Severity::Problem, Severity::Warning].map(|severity| (severity_label(severity), count(severity)));
    let alarm = |finding: &Finding| {
        let (node, path) = (finding.node.clone().unwrap_or_default(), finding.path.clone().unwrap_or_default());
        let subject = vec![("about", finding.about.clone()), ("node", node), ("path", path)];
        ([severity_label(finding.severity), subject].concat(), 1.0)
    };
    let deliveries = |name, help, value: fn(&Deliveries) -> u64| {
        let of = |one: &Deliveries| (label("receiver", one.receiver), Value::Counter(value(one) as f64));
        Metric { name, help, values: memory.deliveries.iter().map(of).collect() }
    };
    vec![
        one("weft_up", "Whether the cluster answers", is(memory.current().is_some())),
        gauges(
            "weft_last_poll_timestamp_seconds",
            "When the last poll began that the cluster answered",
            memory.seen.is_some().then(|| (Labels::new(), memory.seen_at as f64)),
        ),
        one("weft_healthy", "Whether `weft cluster health` reports no problem", is(memory.is_healthy())),
        gauges("weft_findings", "Current problems and warnings", findings),
        gauges("weft_alarm", "An alarm that has begun and is not over", memory.raised.iter().map(alarm)),
        deliveries("weft_alarms_delivered", "Alarms that the receiver accepted", |one| one.delivered),
        deliveries("weft_alarm_delivery_failures", "Failed attempts to deliver an alarm", |one| one.failed_attempts),
        deliveries("weft_alarms_dropped", "Alarms that never reached the receiver", |one| one.dropped),
    ]
}

fn of_mounts(memory: &Memory) -> Vec<Metric> {
    let mounts = || {
        memory.mounts_here.iter().map(|mount| {
            ([label("volume", &mount.volume), label("mount_point", &mount.mount_point)].concat(), &mount.counters)
        })
    };
    let answered: Vec<_> = mounts().filter_map(|(labels, counters)| Some((labels, counters.as_deref()?))).collect();
    let mut metrics = counted(&answered, &OF_MOUNTS, &HISTOGRAMS_OF_MOUNTS);
    let fallbacks = answered.iter().flat_map(|(labels, counters)| {
        counters.iter().filter_map(move |(name, count)| {
            let reason = label("reason", name.strip_prefix("read_fallback_")?);
            Some(([labels.clone(), reason].concat(), Value::Counter(*count as f64)))
        })
    });
    let help = "Reads that went to the primary instead of a replica on this machine";
    metrics.push(Metric { name: "weft_mount_read_fallbacks", help, values: fallbacks.collect() });
    let up = mounts().map(|(labels, counters)| (labels, is(counters.is_some())));
    metrics.push(gauges("weft_mount_up", "Whether a mount on this machine answers", up));
    metrics
}

fn node_label(observed: &Observation, id: weft_types::NodeId) -> Labels {
    label("node", observed.status.map.nodes.iter().find(|node| node.id == id).map_or("", |node| &node.name))
}

fn of_nodes(observed: &Observation) -> Vec<Metric> {
    let Observation { status, reports, .. } = observed;
    let flag = |name, help, value: &dyn Fn(&NodeRecord) -> Option<bool>| {
        let present = status.map.nodes.iter().filter(|node| node.state != NodeState::Removed);
        gauges(name, help, present.filter_map(|node| Some((label("node", &node.name), is(value(node)?)))))
    };
    let memory = reports.iter().map(|(id, report)| (node_label(observed, *id), report.resident_bytes as f64));
    let mut metrics = vec![
        flag("weft_node_up", "Whether the node is up", &|node| {
            Some(known_state(node, status, reports)? == NodeState::Live)
        }),
        flag("weft_node_leader", "Whether the node leads the metadata group", &|node| {
            Some(status.leader == Some(node.id))
        }),
        flag("weft_node_maintenance", "Whether the node is in maintenance", &|node| {
            observed.placement.as_ref().map(|_| observed.is_in_maintenance(node.id))
        }),
        gauges("weft_node_resident_memory_bytes", "Memory that the node's process uses", memory),
    ];
    let sources: Vec<_> =
        reports.iter().map(|(id, report)| (node_label(observed, *id), &report.counters[..])).collect();
    metrics.extend(counted(&sources, &OF_NODES, &HISTOGRAMS_OF_NODES));
    let ([free_bytes, _], [free_inodes, _]) = (full_directory::BYTES_COUNTERS, full_directory::INODES_COUNTERS);
    let reported =
        |name| sources.iter().filter_map(move |(labels, all)| Some((labels.clone(), counter(all, name)? as f64)));
    metrics.extend([
        gauges("weft_node_directory_free_bytes", "Free space for the node's own directory", reported(free_bytes)),
        gauges("weft_node_directory_free_inodes", "Free inodes for the node's own directory", reported(free_inodes)),
    ]);
    metrics
}

const fn has_failed(disk: &DiskRecord) -> bool {
    matches!(disk.state, DiskState::Failed | DiskState::Missing)
}

fn of_disks(observed: &Observation) -> [Metric; 3] {
    // A disk that is out of service reports no free space, which would be drawn as a full disk.
    let works = |disk: &DiskReport| {
        let is_failed = observed.status.map.disks.iter().any(|known| known.id == disk.disk && has_failed(known));
        disk.journal_total_bytes > 0 && !is_failed
    };
    let each = |name, help, value: &dyn Fn(&DiskReport) -> Option<f64>| {
        let disks = observed.reports.iter().flat_map(|(id, report)| report.disks.iter().map(|disk| (*id, disk)));
        let labels = |id, disk: &DiskReport| [node_label(observed, id), label("path", &disk.path)].concat();
        gauges(name, help, disks.filter_map(|(id, disk)| Some((labels(id, disk), value(disk)?))))
    };
    [
        each("weft_disk_size_bytes", "Capacity of a disk for data", &|disk| Some(disk.total_bytes as f64)),
        each("weft_disk_free_bytes", "Free space of a disk", &|disk| works(disk).then_some(disk.free_bytes as f64)),
        each("weft_disk_journal_used_ratio", "How full the journal of a disk is", &|disk| {
            works(disk).then(|| disk.journal_used_bytes as f64 / disk.journal_total_bytes as f64)
        }),
    ]
}

/// The newest session at each host and mountpoint. Gateways, `weft ha` and commands have sessions too, under the name of their program.
fn mounts_of(observed: &Observation) -> BTreeMap<(&str, &str), &SessionSummary> {
    let mut mounts: Vec<_> = observed.mounts.iter().filter(|mount| mount.mount_point.starts_with('/')).collect();
    mounts.sort_by_key(|mount| mount.session);
    mounts.into_iter().map(|mount| ((mount.host.as_str(), mount.mount_point.as_str()), mount)).collect()
}

fn of_cluster(observed: &Observation) -> Vec<Metric> {
    let has_leader = observed.status.leader.is_some();
    let groups = observed.volumes.iter().flat_map(|(volume, health)| {
        let known = [
            ("in_sync", health.full),
            ("degraded", health.degraded),
            ("writes_wait", health.writes_wait),
            ("down", health.down),
        ];
        let states = known.into_iter().filter(|_| has_leader).chain([("unknown", health.unknown)]);
        states.map(|(state, count)| ([label("volume", volume), label("state", state)].concat(), count as f64))
    });
    let mut metrics = vec![
        one("weft_has_leader", "Whether the metadata group has a leader", is(has_leader)),
        gauges("weft_volume_groups", "Placement groups of a volume, by state", groups),
    ];
    if has_leader {
        let failed = observed.status.map.disks.iter().filter(|disk| has_failed(disk));
        let mounts = mounts_of(observed).into_values().filter(|mount| !mount.struck);
        metrics.push(one("weft_disks_failed", "Disks that failed or are missing", failed.count() as f64));
        metrics.push(one("weft_mounts", "Mounts, those of silent hosts included", mounts.count() as f64));
    }
    metrics
}

fn of_provisioning(observed: &Observation) -> [Metric; 4] {
    // Only the leader knows the classes.
    let classes = if observed.status.leader.is_some() { space_by_class(observed) } else { Vec::new() };
    let of_classes = |name, help, value: fn(&ClassSpace) -> u64| {
        gauges(name, help, classes.iter().map(|space| (label("class", &space.class), value(space) as f64)))
    };
    let of_quotas = |name, help, value: fn(&Quota) -> u64| {
        let volumes = observed.status.map.volumes.iter();
        let quotas = volumes.filter_map(|volume| Some((&volume.name, observed.provisioning.quotas.get(&volume.id)?)));
        gauges(name, help, quotas.map(|(volume, quota)| (label("volume", volume), value(quota) as f64)))
    };
    [
        of_classes("weft_class_size_bytes", "Capacity of the disks of a class", |space| space.total_bytes),
        of_classes("weft_class_free_bytes", "Free space of the disks of a class", |space| space.free_bytes),
        of_quotas("weft_volume_quota_bytes", "Quota of a volume", |quota| quota.limit_bytes),
        of_quotas("weft_volume_quota_used_bytes", "Provisioned bytes that count against the quota", |quota| {
            quota.used_bytes
        }),
    ]
}

fn of_backups(backups: &Backups) -> [Metric; 8] {
    let of_backup =
        |one: &weft_health::BackupState| [label("path", &one.of), label("repository", &one.repository)].concat();
    let (schedules, replications) = (|| backups.schedules.iter(), || backups.replications.iter());
    let snapshots = backups.snapshots.iter().map(|(volume, all)| (label("volume", volume), all.len() as f64));
    [
        gauges("weft_volume_snapshots", "Snapshots of a volume", snapshots),
        gauges(
            "weft_schedule_ok",
            "Whether a schedule is neither late nor failing",
            schedules().map(|one| (label("path", &one.of), is(one.trouble.is_none()))),
        ),
        gauges(
            "weft_schedule_last_snapshot_timestamp_seconds",
            "When a schedule took its newest snapshot",
            schedules().filter_map(|one| Some((label("path", &one.of), one.newest_seconds? as f64))),
        ),
        gauges(
            "weft_replication_ok",
            "Whether a replication is neither late nor failing",
            replications().map(|one| (label("path", &one.of), is(one.trouble.is_none()))),
        ),
        gauges(
            "weft_replication_lag_seconds",
            "Age of the newest snapshot that both sides have",
            replications().filter_map(|one| Some((label("path", &one.of), one.lag_seconds? as f64))),
        ),
        gauges(
            "weft_backup_ok",
            "Whether the backups of a path are neither late nor failing",
            backups.backups.iter().map(|one| (of_backup(one), is(one.trouble.is_none()))),
        ),
        gauges(
            "weft_backup_age_seconds",
            "Age of the snapshot in the last good backup",
            backups.backups.iter().filter_map(|one| Some((of_backup(one), one.age_seconds? as f64))),
        ),
        gauges(
            "weft_backup_verified_age_seconds",
            "Time since the beginning of the last full verification of the backups",
            backups.backups.iter().filter_map(|one| Some((of_backup(one), one.verified_age_seconds? as f64))),
        ),
    ]
}

fn of_vms(vms: &[(&str, Option<Io>, Option<Space>)]) -> [Metric; 7] {
    let io = |name, help, value: fn(Io) -> f64| {
        gauges(name, help, vms.iter().filter_map(|(vm, io, _)| Some((label("path", vm), value((*io)?)))))
    };
    let space = |name, help, value: fn(Space) -> u64| {
        gauges(name, help, vms.iter().filter_map(|(vm, _, space)| Some((label("path", vm), value((*space)?) as f64))))
    };
    [
        io("weft_vm_reads_per_second", "Reads of a VM's disks through mounts", |io| io.reads_per_second),
        io("weft_vm_writes_per_second", "Writes to a VM's disks through mounts", |io| io.writes_per_second),
        io("weft_vm_read_bytes_per_second", "Bytes of these reads", |io| io.read_bytes_per_second as f64),
        io("weft_vm_written_bytes_per_second", "Bytes of these writes", |io| io.written_bytes_per_second as f64),
        space("weft_vm_own_bytes", "Estimated space of a VM on each replica", |space| space.own_bytes),
        space("weft_vm_snapshots_bytes", "Estimated space that its snapshots hold", |space| space.snapshots_bytes),
        space("weft_vm_shared_bytes", "Space that it shares with a template or another VM", |space| space.shared_bytes),
    ]
}

fn of_gateways(gateways: &weft_health::Gateways) -> [Metric; 8] {
    let each = |name, help, value: &dyn Fn(&ServiceState) -> Option<f64>| {
        let labels = |one: &ServiceState| {
            [label("service", &one.name), label("protocol", one.protocol), label("volume", &one.volume)].concat()
        };
        gauges(name, help, gateways.services.iter().filter_map(|one| Some((labels(one), value(one)?))))
    };
    // A service that is not served has no clients. Those of an owner that does not report them are unknown.
    let of_clients = |name, help, value: fn(&ServiceState) -> Option<u64>| {
        each(name, help, &|one| if one.owner.is_some() { value(one).map(|value| value as f64) } else { Some(0.0) })
    };
    [
        each("weft_gateway_service_up", "Whether a gateway serves the service", &|one| Some(is(one.owner.is_some()))),
        each("weft_gateway_service_ok", "Whether all of the service is served", &|one| {
            Some(is(one.owner.is_some() && one.troubles.is_empty()))
        }),
        each("weft_gateway_service_standbys", "Gateways that can take the service over", &|one| {
            Some(one.standbys.len() as f64)
        }),
        each(
            "weft_gateway_service_warnings",
            "Reasons why a gateway could not take the service over, or only in part",
            &|one| Some(one.warnings.len() as f64),
        ),
        of_clients("weft_gateway_service_clients", "Clients that are connected to the service", |one| {
            Some(one.connected_clients? as u64)
        }),
        of_clients("weft_gateway_service_requests_per_second", "Requests of the clients, averaged over 10 s", |one| {
            Some(
                one.activity
                    .as_ref()?
                    .clients
                    .iter()
                    .map(|client| client.requests_per_second)
                    .fold(0, u64::saturating_add),
            )
        }),
        of_clients(
            "weft_gateway_service_received_bytes_per_second",
            "What the clients sent, averaged over 10 s",
            |one| {
                Some(
                    one.activity
                        .as_ref()?
                        .clients
                        .iter()
                        .map(|client| client.received_bytes_per_second)
                        .fold(0, u64::saturating_add),
                )
            },
        ),
        of_clients(
            "weft_gateway_service_sent_bytes_per_second",
            "What the clients received, averaged over 10 s",
            |one| {
                Some(
                    one.activity
                        .as_ref()?
                        .clients
                        .iter()
                        .map(|client| client.sent_bytes_per_second)
                        .fold(0, u64::saturating_add),
                )
            },
        ),
    ]
}

fn of_hosts(observed: &Observation, hosts: &weft_health::Hosts) -> [Metric; 4] {
    use weft_ha::overview::{State, VmState};
    let each = |value: fn(&VmState) -> Option<f64>| {
        let labels = |vm: &VmState| [label("vm", &vm.name), label("volume", &vm.volume)].concat();
        hosts.protected.vms.iter().filter_map(move |vm| Some((labels(vm), value(vm)?)))
    };
    let restarts = mounts_of(observed).into_iter().map(|((host, place), mount)| {
        let count = hosts.restarts.get(&mount.session).map_or(0, |restarts| restarts.count);
        ([label("host", host), label("mount_point", place)].concat(), count.into())
    });
    [
        gauges(
            "weft_ha_vm_running",
            "Whether a protected VM is known to run",
            each(|vm| Some(is(matches!(vm.state, State::Running | State::Migrating | State::Stopping)))),
        ),
        gauges(
            "weft_ha_vm_down",
            "Whether a protected VM is to run and does not",
            each(|vm| {
                (vm.state != State::Unknown)
                    .then(|| is(matches!(vm.state, State::Down | State::Failed | State::Paused | State::Crashed)))
            }),
        ),
        gauges(
            "weft_ha_vm_standbys",
            "Other hosts that could start a protected VM",
            each(|vm| Some(vm.standbys.len() as f64)),
        ),
        gauges("weft_mount_restarts", "How often the process of a mount was replaced since it was mounted", restarts),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_that_does_not_answer_is_not_up() {
        let text = text(&Memory::default(), Format::OpenMetrics, FileNames::Shown);
        assert!(text.contains("# TYPE weft_up gauge\nweft_up 0.0\n"), "{text}");
        assert!(text.contains("weft_findings{severity=\"problem\"} 0.0\n"), "{text}");
        assert!(text.ends_with("# EOF\n"));
    }

    #[test]
    fn a_node_of_an_earlier_release_has_no_histogram() {
        let counters = [("h_count", 3), ("h_us_sum", 9), ("h_us_le_250", 2)].map(|(name, n)| (name.to_owned(), n));
        assert!(histogram(&counters[..2], "h").is_none());
        let found = histogram(&counters, "h");
        assert!(matches!(found, Some(Value::Histogram { count: 3, buckets, .. }) if buckets == [(0.00025, 2)]));
    }
}
