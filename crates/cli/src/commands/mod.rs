//! One file per command group: its arguments, and what it prints.

pub mod administrator;
pub mod backup;
pub mod client;
pub mod cluster;
pub mod debug;
pub mod dev;
pub mod disk;
mod disk_class;
mod disk_journal;
mod disk_threads;
mod dry_run;
pub mod events;
mod forecast;
pub mod gateway;
pub mod guest;
pub mod ha;
pub mod heal;
pub mod identity;
pub mod image;
mod image_change;
mod image_flatten;
mod image_limit;
mod image_list;
mod image_snapshot;
mod image_undelete;
mod job_options;
mod latency;
mod links;
pub mod lock;
mod lost_store;
pub mod manual;
pub mod monitor;
pub mod mount;
pub mod node;
mod node_domain;
mod node_info;
pub mod node_run;
pub mod node_status;
mod readdress;
pub mod recover;
mod relocation;
mod replica_count;
pub mod replicate;
pub mod repository;
pub mod rollout;
pub mod salvage;
pub mod schedule;
mod scrub;
pub mod secret;
pub mod snapshot;
mod survivor;
pub mod token;
pub mod top;
pub mod vm;
pub mod volume;
mod volume_policy;
mod volume_space;
mod volume_trash;

pub use crate::consent::{Consent, Decision};

use crate::locate;
use crate::output::Audience;
use std::path::Path;
use weft_admin::Admin;
use weft_command::Outcome;
use weft_proto::admin::ClusterStatus;

/// What every command is given.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// `--cluster`
    pub cluster: Option<&'a Path>,
    pub audience: Audience,
    pub command: crate::rules::Declared,
}

impl Context<'_> {
    /// Connects with the identity that `locate` finds.
    ///
    /// # Errors
    /// When there is no identity, or no node answers.
    pub fn connect(self) -> Outcome<Admin> {
        locate::connect(self.cluster)
    }

    /// A set-up command says whether it has changed anything, before it shows its result.
    pub fn note_change(self, is_changed: bool) {
        debug_assert!(self.command.has(crate::rules::Rule::Repeats), "{:?}", self.command);
        self.audience.note_change(is_changed);
    }
}

/// The status for a listing, which is of use without a leader too. Says so on standard error when it may be out of date.
fn status_to_list(admin: &Admin) -> Outcome<ClusterStatus> {
    let status = admin.status()?;
    if status.leader.is_none() {
        eprintln!(
            "weft: there is no metadata leader: this list comes from node {}, and may be out of date",
            status.answering
        );
    }
    Ok(status)
}
