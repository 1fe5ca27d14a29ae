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
pub mod volume;
mod volume_policy;
mod volume_trash;

use crate::locate;
use crate::output::Audience;
use std::path::Path;
use weft_admin::Admin;
use weft_command::{Failure, Outcome};
use weft_proto::admin::ClusterStatus;

/// What every command is given.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// `--cluster`
    pub cluster: Option<&'a Path>,
    pub audience: Audience,
}

impl Context<'_> {
    /// Connects with the identity that `locate` finds.
    ///
    /// # Errors
    /// When there is no identity, or no node answers.
    pub fn connect(self) -> Outcome<Admin> {
        locate::connect(self.cluster)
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

/// Answer to "do you mean it?" for commands that destroy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::Args)]
pub struct Consent {
    /// Confirm the operation
    #[arg(long)]
    pub yes: bool,
    /// Show what would be done, and change nothing
    #[arg(long, conflicts_with = "yes")]
    pub dry_run: bool,
}

/// Whether to go on with something that destroys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Decision {
    Proceed,
    OnlySay,
}

impl Consent {
    /// `what` completes "this ...", for example "deletes volume vms with its 12 files".
    ///
    /// # Errors
    /// When neither `--yes` nor `--dry-run` was given, or it is not clear which cluster is meant.
    pub fn decide(self, context: Context<'_>, what: &str) -> Outcome<Decision> {
        let decision = self.decide_silently(context, what)?;
        if decision == Decision::OnlySay {
            context.audience.show(&serde_json::json!({ "would_do": what }), |_| format!("would do: {what}"))?;
        }
        Ok(decision)
    }

    /// For a command whose dry run prints a report too: with `--json`, that report is the only document.
    ///
    /// # Errors
    /// As [`Self::decide`].
    pub fn decide_beside_report(self, context: Context<'_>, what: &str) -> Outcome<Decision> {
        match context.audience {
            Audience::Person => self.decide(context, what),
            Audience::Program => self.decide_silently(context, what),
        }
    }

    fn decide_silently(self, context: Context<'_>, what: &str) -> Outcome<Decision> {
        match (self.yes, self.dry_run) {
            (true, _) => locate::only_one(context.cluster).map(|()| Decision::Proceed),
            (false, true) => locate::only_one(context.cluster).map(|()| Decision::OnlySay),
            (false, false) => Err(Failure::input(format!(
                "this {what}: repeat the command with --yes to do it, or --dry-run to preview it"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_destroys_needs_consent() {
        let context = Context { cluster: Some(Path::new("/etc/weft")), audience: Audience::Person };
        let decide = |yes, dry_run| Consent { yes, dry_run }.decide(context, "deletes it");
        assert!(decide(false, false).is_err());
        assert_eq!(decide(true, false).unwrap(), Decision::Proceed);
        assert_eq!(decide(false, true).unwrap(), Decision::OnlySay);
    }
}
