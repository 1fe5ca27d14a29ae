//! The state of a cluster and the rules that judge it. `weft cluster health` and the monitor both use these rules, so they agree.
//!
//! [`observe`] queries the cluster; [`judge`] is pure. Must not know: how a finding is printed or delivered.
//!
//! | file | subject |
//! |---|---|
//! | `observation` | what the leader and the nodes report |
//! | `handover` | waiting for an election or a change of primary to end |
//! | `backups` | snapshots, schedules and replications |
//! | `gateways` | the services of gateways |
//! | `hosts` | the guests of each mount, silent hosts, restarts of mounts |
//! | `protected_vms` | the VMs of `weft ha` |
//! | `features` | the progress of an upgrade |
//! | `damaged_disks` | known damage, and space that is no longer set aside |
//! | `programs` | the processes that run an old program |
//! | `volume`, `inactive_groups` | the placement groups of one volume, and what those that are down wait for |
//! | `provisioning` | space by device class, quotas, encryption, the replication network |
//! | `failure_domains` | the domains whose loss would stop the cluster |
//! | `rebuilds` | when rebuilds begin, and the free space for them |
//! | `client_network` | control traffic that has fallen back to the replication network |
//! | `sickness` | quarantines, nodes that flap, parties that cannot reach each other |
//! | `shutdowns` | nodes that still run while their machines shut down |
//! | `slow_disks` | nodes for whose disks writes wait |
//! | `system_disks` | nodes whose metadata log syncs slowly or lacks space |
//! | `disk_layout` | disks that are too small, share a file system, or ignore fsync |
//! | `images` | images that two hosts write, or that no backup covers |
//! | `volatile` | disks, journals and node directories in memory |
//! | `limits` | the limits that are near |
//! | `upkeep` | routine work that is overdue, alarms that reach nobody, nodes without a report |
//! | `finding` | one result of a rule |
//! | `verdict`, `recovery` | the health rules, and which node may be rebooted |
//! | `events` | merging events that are alike |
//! | `activity` | the busiest images |
//! | `vms`, `vm_space` | each VM with its space and its jobs |

mod activity;
mod backups;
mod client_network;
mod damaged_disks;
mod data_threads;
mod deleted;
mod disk_layout;
pub mod events;
mod failure_domains;
mod features;
mod finding;
mod gateways;
mod handover;
mod hosts;
mod images;
mod inactive_groups;
#[cfg(test)]
mod key_tests;
mod limits;
mod observation;
mod programs;
mod protected_vms;
mod provisioning;
mod rebuilds;
mod recovery;
mod shutdowns;
mod sickness;
mod slow_disks;
mod system_disks;
mod upkeep;
mod verdict;
mod vm_space;
pub mod vms;
mod volatile;
mod volume;

pub use activity::{Busy, activity, add_limits, busiest};
pub use backups::{BackupState, Backups, ReplicationState, ScheduleState, SnapshotState, read as read_stored};
pub use deleted::deleted_files;
pub use features::Features;
pub use finding::{Finding, Severity};
pub use gateways::{Gateways, ServiceState};
pub use handover::observe_settled;
pub use hosts::Hosts;
pub use observation::{Observation, known_state, observe, reports_without_leader, sickness};
pub use programs::builds;
pub use protected_vms::ProtectedVms;
pub use provisioning::{ClassSpace, space_by_class};
pub use verdict::{Verdict, judge, loses_nothing};
pub use volume::{VolumeHealth, wait_until_it_serves};
