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
//! | `features` | the progress of an upgrade |
//! | `volume`, `inactive_groups` | the placement groups of one volume, and what those that are down wait for |
//! | `provisioning` | space by device class, quotas, encryption, the replication network |
//! | `finding` | one result of a rule |
//! | `verdict`, `recovery` | the health rules, and which node may be rebooted |
//! | `events` | merging events that are alike |
//! | `wording` | rewording stored texts for display |
//! | `activity` | the busiest images |

mod activity;
mod backups;
mod data_threads;
pub mod events;
mod features;
mod finding;
mod gateways;
mod handover;
mod inactive_groups;
mod observation;
mod provisioning;
mod recovery;
mod verdict;
mod volume;
mod wording;

pub use activity::{Busy, busiest};
pub use backups::{BackupState, Backups, ReplicationState, ScheduleState, SnapshotState};
pub use features::Features;
pub use finding::{Finding, Severity};
pub use gateways::{Gateways, ServiceState};
pub use handover::observe_settled;
pub use observation::{Observation, known_state, observe, reports_without_leader};
pub use provisioning::{ClassSpace, space_by_class};
pub use verdict::{Verdict, judge, loses_nothing};
pub use volume::{VolumeHealth, wait_until_it_serves};
