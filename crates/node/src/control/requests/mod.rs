//! The control port: requests from the connection to the subject that serves them.

pub(crate) mod admin;
mod description;
pub(super) mod digests;
pub(crate) mod dispatch;
mod dry_run;
pub(crate) mod node_report;
mod relaying;
pub(crate) mod saved_copies;
pub(crate) mod server;
pub(crate) mod upkeep;
