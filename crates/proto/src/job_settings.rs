//! The names under which a volume keeps its schedules, replications and backups, and the state of their runs.
//!
//! Clients read and write them as extended attributes of the volume's root. They are records of their own, which neither count against the
//! root's limits nor go into snapshots.

const KINDS: [&str; 8] =
    ["schedule.", "replication.", "backup.", "since.", "trouble.", "unfrozen.", "busy.", "guest-states"];

pub const PREFIX: &str = "trusted.weft.";

/// It decides the effect of commands, so another kind needs a feature level.
#[must_use]
pub fn is_job_setting(name: &[u8]) -> bool {
    name.strip_prefix(PREFIX.as_bytes()).is_some_and(|rest| KINDS.iter().any(|kind| rest.starts_with(kind.as_bytes())))
}
