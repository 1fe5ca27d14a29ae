//! This node as a member of the cluster: admission, registration, heartbeats, progress reports.

pub(crate) mod admission;
mod incarnation;
pub(crate) mod progress;
pub(crate) mod registration;
