//! What Prometheus reads. docs/MONITORING.md lists all of it.
//!
//! Names and units follow the conventions of Prometheus: base units, `_total` for what only grows. Labels are names of nodes, disks and volumes; nothing
//! whose number grows with use, such as images.

use crate::local_mounts::LocalMount;
use crate::memory::{Memory, Seen};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use std::fmt;
use weft_health::Severity;
use weft_proto::admin::NodeReport;
use weft_types::map::{DiskState, NodeState};

type Labels = Vec<(&'static str, String)>;

#[derive(Debug)]
enum Value {
    Gauge(f64),
    Counter(f64),
}

impl Value {
    fn encode(&self, encoder: MetricEncoder<'_>) -> fmt::Result {
        match self {
            Self::Gauge(value) => ConstGauge::new(*value).encode(encoder),
            Self::Counter(value) => ConstCounter::new(*value).encode(encoder),
        }
    }
}

/// One name with its values.
#[derive(Debug)]
struct Metric {
    name: &'static str,
    help: &'static str,
    values: Vec<(Labels, Value)>,
}

#[derive(Debug)]
struct Metrics(Vec<Metric>);

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        for Metric { name, help, values } in &self.0 {
            let Some((_, first)) = values.first() else { continue };
            let kind = match first {
                Value::Gauge(_) => ConstGauge::new(0.0f64).metric_type(),
                Value::Counter(_) => ConstCounter::new(0.0f64).metric_type(),
            };
            let mut metric = encoder.encode_descriptor(name, help, None, kind)?;
            if let [(labels, value)] = &values[..]
                && labels.is_empty()
            {
                value.encode(metric)?;
                continue;
            }
            for (labels, value) in values {
                value.encode(metric.encode_family(labels)?)?;
            }
        }
        Ok(())
    }
}

/// Counters of a node: ours, theirs, and by how much to divide it.
const OF_NODES: [(&str, &str, &str, f64); 17] = [
    ("weft_node_reads", "read_total_count", "Reads that the node served as primary", 1.0),
    ("weft_node_writes", "write_total_count", "Writes that the node served as primary", 1.0),
    ("weft_node_flushes", "flush_total_count", "Flushes that the node served", 1.0),
    ("weft_node_read_bytes", "bytes_read", "Bytes that clients read", 1.0),
    ("weft_node_written_bytes", "bytes_written", "Bytes that clients wrote", 1.0),
    ("weft_node_read_seconds", "read_total_us_sum", "Time that all reads took within the node", 1e6),
    ("weft_node_write_seconds", "write_total_us_sum", "Time that all writes took, replication included", 1e6),
    ("weft_node_flush_seconds", "flush_total_us_sum", "Time that all flushes took", 1e6),
    ("weft_node_journal_syncs", "journal_sync_count", "Syncs of journals", 1.0),
    ("weft_node_journal_sync_seconds", "journal_sync_us_sum", "Time that syncs of journals took", 1e6),
    ("weft_node_copied_bytes", "bytes_copied", "Bytes that were copied to or from other replicas", 1.0),
    ("weft_node_requests_refused", "requests_refused", "Requests that the node refused", 1.0),
    ("weft_node_requests_slowed", "requests_slowed", "Writes that waited for free space in a journal", 1.0),
    ("weft_node_scrubbed_blocks", "scrubbed_blocks", "Blocks whose checksums the scrub verified", 1.0),
    ("weft_node_bad_blocks", "blocks_bad", "Blocks that failed their checksum", 1.0),
    ("weft_node_repaired_blocks", "blocks_repaired", "Bad blocks that were repaired from another replica", 1.0),
    ("weft_node_lost_blocks", "blocks_unrepairable", "Bad blocks of which no replica has a good copy", 1.0),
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

/// The text of all metrics.
pub fn text(memory: &Memory) -> String {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Metrics(of(memory))));
    let mut text = String::new();
    // Writing to a String cannot fail.
    let _ = prometheus_client::encoding::text::encode(&mut text, &registry);
    text
}

fn one(name: &'static str, help: &'static str, value: f64) -> Metric {
    Metric { name, help, values: vec![(Labels::new(), Value::Gauge(value))] }
}

fn of(memory: &Memory) -> Vec<Metric> {
    let is = |yes: bool| f64::from(u8::from(yes));
    let mut metrics = vec![
        one("weft_up", "Whether the cluster answers", is(memory.silence.is_none() && memory.seen.is_some())),
        one("weft_healthy", "Whether `weft cluster health` reports no problem", is(memory.is_healthy())),
    ];
    let severities = [(Severity::Problem, "problem"), (Severity::Warning, "warning")];
    let count = |severity| memory.open.iter().filter(|(finding, _)| finding.severity == severity).count() as f64;
    let values =
        severities.map(|(severity, name)| (vec![("severity", name.to_owned())], Value::Gauge(count(severity))));
    metrics.push(Metric { name: "weft_findings", help: "Current problems and warnings", values: values.into() });
    if let Some(seen) = &memory.seen {
        metrics.extend(of_cluster(seen));
    }
    for (ours, theirs, help, scale) in OF_MOUNTS {
        let of = |mount: &LocalMount| {
            let (_, value) = mount.counters.iter().find(|(name, _)| name == theirs)?;
            let labels = vec![("volume", mount.volume.clone()), ("mount_point", mount.mount_point.clone())];
            Some((labels, Value::Counter(*value as f64 / scale)))
        };
        metrics.push(Metric { name: ours, help, values: memory.mounts_here.iter().filter_map(of).collect() });
    }
    metrics
}

fn of_cluster(seen: &Seen) -> Vec<Metric> {
    let (status, map) = (&seen.observed.status, &seen.observed.status.map);
    let name = |id| map.nodes.iter().find(|node| node.id == id).map_or_else(String::new, |node| node.name.clone());
    let gauge = |yes: bool| Value::Gauge(f64::from(u8::from(yes)));
    let present = || map.nodes.iter().filter(|node| node.state != NodeState::Removed);
    let node = |name: &str| vec![("node", name.to_owned())];
    let mut metrics = vec![
        Metric {
            name: "weft_node_up",
            help: "Whether the node is up",
            values: present().map(|n| (node(&n.name), gauge(n.state == NodeState::Live))).collect(),
        },
        Metric {
            name: "weft_node_leader",
            help: "Whether the node leads the metadata group",
            values: present().map(|n| (node(&n.name), gauge(status.leader == Some(n.id)))).collect(),
        },
    ];
    let reports = || seen.observed.reports.iter().map(|(id, report)| (name(*id), report));
    let memory = reports().map(|(name, report)| (node(&name), Value::Gauge(report.resident_bytes as f64)));
    let help = "Memory that the node's process uses";
    metrics.push(Metric { name: "weft_node_resident_memory_bytes", help, values: memory.collect() });
    for (ours, theirs, help, scale) in OF_NODES {
        let value =
            |report: &NodeReport| report.counters.iter().find(|(name, _)| name == theirs).map(|(_, value)| *value);
        let of =
            |(name, report): (String, &NodeReport)| Some((node(&name), Value::Counter(value(report)? as f64 / scale)));
        metrics.push(Metric { name: ours, help, values: reports().filter_map(of).collect() });
    }
    let disks = || {
        reports().flat_map(|(node, report)| {
            let labels = move |path: &str| vec![("node", node.clone()), ("path", path.to_owned())];
            report.disks.iter().map(move |disk| (labels(&disk.path), disk))
        })
    };
    metrics.extend([
        Metric {
            name: "weft_disk_size_bytes",
            help: "Capacity of a disk for data",
            values: disks().map(|(labels, disk)| (labels, Value::Gauge(disk.total_bytes as f64))).collect(),
        },
        Metric {
            name: "weft_disk_free_bytes",
            help: "Free space of a disk",
            values: disks().map(|(labels, disk)| (labels, Value::Gauge(disk.free_bytes as f64))).collect(),
        },
        Metric {
            name: "weft_disk_journal_used_ratio",
            help: "How full the journal of a disk is",
            values: disks()
                .map(|(labels, disk)| {
                    let ratio = disk.journal_used_bytes as f64 / disk.journal_total_bytes.max(1) as f64;
                    (labels, Value::Gauge(ratio))
                })
                .collect(),
        },
        Metric {
            name: "weft_disks_failed",
            help: "Disks that failed or are missing",
            values: vec![(
                Labels::new(),
                Value::Gauge(
                    map.disks.iter().filter(|d| matches!(d.state, DiskState::Failed | DiskState::Missing)).count()
                        as f64,
                ),
            )],
        },
    ]);
    let groups = seen.observed.volumes.iter().flat_map(|(volume, health)| {
        let states = [
            ("in_sync", health.full),
            ("degraded", health.degraded),
            ("writes_wait", health.writes_wait),
            ("down", health.down),
        ];
        states.map(|(state, count)| {
            (vec![("volume", volume.clone()), ("state", state.to_owned())], Value::Gauge(count as f64))
        })
    });
    let help = "Placement groups of a volume, by state";
    metrics.push(Metric { name: "weft_volume_groups", help, values: groups.collect() });
    let help = "Mounts, those of silent hosts included";
    metrics.push(one("weft_mounts", help, seen.observed.mounts.iter().filter(|mount| !mount.struck).count() as f64));
    metrics
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_that_does_not_answer_is_not_up() {
        let text = text(&Memory::default());
        assert!(text.contains("# TYPE weft_up gauge\nweft_up 0.0\n"), "{text}");
        assert!(text.contains("weft_findings{severity=\"problem\"} 0.0\n"), "{text}");
        assert!(text.ends_with("# EOF\n"));
    }

    #[test]
    fn every_metric_is_in_the_list_for_people() {
        let page = include_str!("../../../docs/MONITORING.md");
        let source = include_str!("metrics.rs");
        let names = source.split('"').filter(|part| part.starts_with("weft_") && !part.contains(['{', ' ', '#']));
        let missing: Vec<&str> = names.filter(|name| !page.contains(*name)).collect();
        assert!(missing.is_empty(), "not in docs/MONITORING.md: {missing:?}");
    }
}
