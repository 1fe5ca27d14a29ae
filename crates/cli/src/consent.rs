//! The one way by which a command destroys something: its plan is the dry run, the question, the refusal and the event (design 21).
//!
//! Guarantees: the event is recorded before the work begins, so a command that is killed leaves it too; a cluster that cannot record
//! it prevents nothing. Must not know: what a plan means.

use crate::commands::Context;
use crate::locate;
use crate::output::Audience;
use crate::rules::Rule;
use std::io::IsTerminal;
use std::sync::atomic::{AtomicBool, Ordering};
use weft_command::{Failure, Outcome, While};
use weft_proto::admin::AdminRequest;

/// An event says that this process destroys something.
static IS_RECORDED: AtomicBool = AtomicBool::new(false);

/// Answer to "do you mean it?" for commands that destroy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::Args)]
pub struct Consent {
    /// Do not ask; required without a terminal
    #[arg(long)]
    pub yes: bool,
    /// Show what would be done, and change nothing
    #[arg(long, conflicts_with = "yes")]
    pub dry_run: bool,
}

/// A destructive command either runs, or only prints its plan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Decision {
    Proceed,
    OnlySay,
}

impl Consent {
    /// `what` completes "this ...", for example "deletes volume vms with its 12 files".
    ///
    /// # Errors
    /// Without `--yes`, `--dry-run` or a yes on the terminal, or when it is not clear which cluster is meant.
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
        let command = context.command;
        debug_assert!(command.destroys(), "{command:?}");
        let is_asked = context.audience == Audience::Person && is_on_terminal();
        if !(self.yes || self.dry_run || is_asked) {
            return Err(Failure::input(format!(
                "this {what}: repeat the command with --yes to do it, or --dry-run to preview it"
            )));
        }

        if !command.has(Rule::DestroysBackups) {
            locate::only_one(context.cluster)?;
        }
        if self.dry_run {
            return Ok(Decision::OnlySay);
        }
        if !self.yes && !is_confirmed(&format!("This {}. Continue?", what.replace(char::is_control, "?")))? {
            return Err(Failure::input("nothing was changed: answer `y`, or add --yes"));
        }
        if !command.has(Rule::DestroysOffline) {
            record(context, what);
        }
        Ok(Decision::Proceed)
    }
}

/// A script that captures or redirects any of the standard streams is not asked, even if it was started from a terminal.
fn is_on_terminal() -> bool {
    std::io::stdin().is_terminal() && std::io::stdout().is_terminal() && std::io::stderr().is_terminal()
}

/// # Errors
/// When the terminal cannot be read.
pub fn is_confirmed(question: &str) -> Outcome<bool> {
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).doing("read the answer")?;
    Ok(["y", "yes"].iter().any(|yes| answer.trim().eq_ignore_ascii_case(yes)))
}

/// Records who does what. The cluster adds the name of the identity. `what` is as for [`Consent::decide`].
pub fn record(context: Context<'_>, what: &str) {
    let user = ["SUDO_USER", "LOGNAME"].iter().find_map(|name| std::env::var(name).ok());
    let user = user.unwrap_or_else(|| format!("user {}", rustix::process::getuid().as_raw()));
    let what = format!("`weft {}` of {user} on {} {what}", context.command.name, weft_client::host_name());
    // Without an identity there is no cluster to record it in, as on a machine that only prunes a repository.
    let recorded = crate::sessions::beside_runtime(|| match locate::connect(context.cluster) {
        Err(_) if locate::identity_directory(context.cluster).is_err() => Ok(()),
        connected => connected?.ask(AdminRequest::RecordDestruction { what }, "add an event").map(drop),
    });
    match recorded {
        Ok(()) => IS_RECORDED.store(true, Ordering::Relaxed),
        Err(why) => eprintln!("weft: warning: `weft events` will not show this: {why}"),
    }
}

/// Keeps the event of a command that has failed from reading as if all of its plan was done.
pub fn record_failure(context: Context<'_>, failure: &Failure) {
    if IS_RECORDED.load(Ordering::Relaxed) {
        record(context, &format!("has failed: {failure}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::Declared;
    use std::path::Path;

    #[test]
    fn what_destroys_needs_consent() {
        let command = Declared::named("dev reset").unwrap();
        let context = Context { cluster: Some(Path::new("/etc/weft")), audience: Audience::Program, command };
        let decide = |yes, dry_run| Consent { yes, dry_run }.decide(context, "deletes it");
        assert!(decide(false, false).is_err());
        assert_eq!(decide(true, false).unwrap(), Decision::Proceed);
        assert_eq!(decide(false, true).unwrap(), Decision::OnlySay);
    }
}
