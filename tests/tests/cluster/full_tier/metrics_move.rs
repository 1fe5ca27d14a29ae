//! Each metric moves when its subject happens.
//!
//! [`SHOWN_BY`] assigns every family that the monitor exports to one test. That test fails unless one of its steps expects a value of the
//! family which the step before would not have met, and sees it.

mod damage;
mod outages;
mod protection;
mod requests;
mod services;
mod vms;
mod watch;

use std::collections::BTreeSet;

const MIB: f64 = (1 << 20) as f64;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Subject {
    Requests,
    Overload,
    FullJournal,
    Damage,
    Outages,
    SpaceAndBackups,
    Gateways,
    ProtectedVms,
    Vms,
}

/// Without `weft_`.
const SHOWN_BY: [(Subject, &str); 9] = [
    (
        Subject::Requests,
        "node_reads node_writes node_flushes node_local_reads node_read_bytes node_written_bytes node_read_seconds node_write_seconds
         node_flush_seconds node_read_duration_seconds node_write_duration_seconds node_flush_duration_seconds node_journal_syncs
         node_journal_sync_seconds node_journal_sync_duration_seconds node_requests_forwarded
         mounts mount_up mount_restarts mount_reads mount_read_fallbacks mount_writes mount_flushes
         mount_read_seconds mount_write_seconds mount_flush_seconds mount_read_duration_seconds mount_write_duration_seconds
         mount_flush_duration_seconds",
    ),
    (Subject::Overload, "node_requests_queued node_resident_memory_bytes node_directory_free_bytes node_directory_free_inodes"),
    (Subject::FullJournal, "node_requests_slowed disk_journal_used_ratio"),
    (
        Subject::Damage,
        "node_copied_bytes node_scrubbed_blocks node_bad_blocks node_repaired_blocks node_lost_blocks node_outvoted_chunks
         node_requests_refused",
    ),
    (
        Subject::Outages,
        "up last_poll_timestamp_seconds healthy findings alarm alarms_delivered alarm_delivery_failures alarms_dropped has_leader
         node_up node_leader node_maintenance volume_groups",
    ),
    (
        Subject::SpaceAndBackups,
        "disk_size_bytes disk_free_bytes disks_failed class_size_bytes class_free_bytes volume_quota_bytes volume_quota_used_bytes
         volume_snapshots schedule_ok schedule_last_snapshot_timestamp_seconds replication_ok replication_lag_seconds backup_ok
         backup_age_seconds backup_verified_age_seconds",
    ),
    (
        Subject::Gateways,
        "gateway_service_up gateway_service_ok gateway_service_standbys gateway_service_warnings gateway_service_clients
         gateway_service_requests_per_second gateway_service_received_bytes_per_second gateway_service_sent_bytes_per_second",
    ),
    (Subject::ProtectedVms, "ha_vm_running ha_vm_down ha_vm_standbys"),
    (
        Subject::Vms,
        "vm_own_bytes vm_snapshots_bytes vm_shared_bytes vm_reads_per_second vm_writes_per_second vm_read_bytes_per_second
         vm_written_bytes_per_second",
    ),
];

fn families(is_wanted: impl Fn(Subject) -> bool) -> BTreeSet<String> {
    let rows = SHOWN_BY.iter().filter(|(subject, _)| is_wanted(*subject));
    rows.flat_map(|(_, names)| names.split_whitespace()).map(|name| format!("weft_{name}")).collect()
}

#[test]
fn every_exported_metric_has_a_test_that_moves_it() {
    let (shown, exported) = (families(|_| true), weft_tests::metrics::exported());
    let odd: Vec<_> = shown.symmetric_difference(&exported).collect();
    assert!(odd.is_empty(), "only in the table, or only in the monitor: {odd:?}");
}
