//! `weft snapshot roll-back`, and what it shares with a promotion: consent, checks and warnings before live files are replaced.

use super::Named;
use crate::commands::links::{tell_if_followed, warn_of_outside_in};
use crate::commands::{Consent, Context, Decision, dry_run};
use crate::place::{Place, parse_path};
use crate::served::{Exported, Labels, Served};
use clap::Args;
use serde_json::json;
use std::time::Duration;
use weft_backup::references::Dependents;
use weft_backup::snapshots::{self, Replaced};
use weft_backup::{Error, TreePath, links};
use weft_command::{Failure, Outcome, units};
use weft_proto::admin::DryRun;
use weft_types::ErrorKind;
use weft_volume::{Snapshot, Volume};

/// A mount reports a close a moment after it. The real run waits as long.
const LATE_CLOSE: Duration = Duration::from_millis(250);

#[derive(Args)]
pub struct Arguments {
    #[command(flatten)]
    named: Named,
    /// Only this file or directory, from the root of the volume [default: all of the snapshot]
    path: Option<std::ffi::OsString>,
    #[command(flatten)]
    replacing: Replacing,
}

/// For commands that replace live files.
#[derive(Clone, Copy, Args)]
pub struct Replacing {
    /// Do not keep the replaced files as a snapshot NAME-before-rollback
    #[arg(long)]
    discard: bool,
    #[command(flatten)]
    exported: Exported,
    #[command(flatten)]
    consent: Consent,
}

impl Replacing {
    #[must_use]
    pub const fn is_dry_run(self) -> bool {
        self.consent.dry_run
    }

    const fn fate(self) -> (Replaced, &'static str) {
        if self.discard { (Replaced::Discard, "is lost") } else { (Replaced::Keep, "is kept as a snapshot") }
    }

    /// # Errors
    /// When the files are needed as they are; in a dry run, when the cluster would refuse the rollback.
    pub async fn check(self, context: Context<'_>, volume: &Volume, place: &Place, snapshot: &Snapshot) -> Outcome {
        dry_run::check_may_write(volume, &format!("roll {place} back")).await?;
        Served::read(volume).await?.check_unused(&place.path, &place.to_string(), "rolled back", self.exported)?;
        let dependents = Dependents::of_roll_back(volume, snapshot, &place.path).await?;
        crate::commands::image_change::refuse_dependents(dependents, &place.to_string(), "rolled back")?;
        if self.is_dry_run() {
            let kept_as = snapshots::name_to_keep(volume, snapshot, &place.path, self.fate().0).await?;
            check(context, place, snapshot, kept_as)?;
        }
        Ok(())
    }

    /// One question for several rollbacks. `what` is as for [`Consent::decide`].
    ///
    /// # Errors
    /// Without consent.
    pub fn decide_for_all(self, context: Context<'_>, what: &str) -> Outcome<Option<Replaced>> {
        let (replaced, fate) = self.fate();
        let decision = self.consent.decide(context, &format!("{what} (what is there now {fate})"))?;
        Ok((decision == Decision::Proceed).then_some(replaced))
    }

    /// `None`: nothing is to be done.
    ///
    /// # Errors
    /// Without consent; in a dry run, when the cluster would refuse the rollback.
    pub async fn decide(
        self,
        context: Context<'_>,
        volume: &Volume,
        place: &Place,
        snapshot: &Snapshot,
    ) -> Outcome<Option<Replaced>> {
        let (replaced, fate) = self.fate();
        let (name, taken) = (&snapshot.name, units::utc(snapshot.taken.seconds));
        let doubt = if snapshot.doubtful { "the doubtful " } else { "" };
        let what = format!("replaces {place} with {doubt}snapshot {name} of {taken} UTC (what is there now {fate})");
        self.check(context, volume, place, snapshot).await?;
        let decision = self.consent.decide(context, &what)?;
        warn_of_outside_in(volume, snapshot, &place.path, "is not rolled back").await;
        if let Some(target) = links::target_of(volume, &place.path).await? {
            eprintln!(
                "weft: warning: {place} is now a symbolic link: the rollback replaces the link, and not {target:?}"
            );
        }
        Ok((decision == Decision::Proceed).then_some(replaced))
    }
}

/// In the order of the real run: first the snapshot `kept_as` of what is replaced, then the rollback.
fn check(context: Context<'_>, place: &Place, snapshot: &Snapshot, kept_as: Option<String>) -> Outcome {
    let path: Vec<Vec<u8>> = place.path.as_ref().iter().map(|name| name.as_encoded_bytes().to_vec()).collect();
    let keeping = kept_as.map(|name| DryRun::Snapshot { volume: place.volume.clone(), name, path: path.clone() });
    let change = DryRun::RollBack { volume: place.volume.clone(), snapshot: snapshot.name.clone(), path };
    let ask = || {
        let admin = context.connect()?;
        if let Some(keeping) = keeping {
            dry_run::ask_leader(&admin, keeping)?.map_err(|cause| snapshots::not_kept(&place.path, cause))?;
        }
        let answer = match dry_run::ask_leader(&admin, change.clone())? {
            Err(ErrorKind::Busy(_)) => {
                std::thread::sleep(LATE_CLOSE);
                dry_run::ask_leader(&admin, change)?
            }
            answer => answer,
        };
        Ok(answer.map_err(|cause| Error::of(cause, format!("roll {} back", place.path)))?)
    };
    crate::sessions::beside_runtime(ask)
}

/// A further line, when a rollback has kept something.
#[must_use]
pub fn line_of_kept(kept_as: Option<&str>) -> String {
    kept_as.map(|name| format!("\nwhat was there is snapshot {name}")).unwrap_or_default()
}

pub fn run(context: Context<'_>, arguments: &Arguments) -> Outcome {
    let path = arguments.path.as_deref().map(parse_path).transpose()?;
    arguments.named.with(context, async |volume, snapshot| {
        let typed = Place::new(&arguments.named.volume, &path.unwrap_or_else(|| TreePath::of(&snapshot)));
        check_no_volume_name(volume, &snapshot, &typed).await?;
        let place = Place::new(&typed.volume, &path_to_replace(volume, &snapshot, &typed).await?);
        let Some(replaced) = arguments.replacing.decide(context, volume, &place, &snapshot).await? else {
            return Ok(());
        };
        let labels = Labels::below(volume, &place.path).await?;
        let kept_as = snapshots::roll_back(volume, &snapshot, &place.path, replaced).await?;
        labels.restore(volume).await;
        tell_if_followed(&typed, &place);
        let done = json!({ "of": place.to_string(), "snapshot": snapshot.name, "kept_as": kept_as });
        context
            .audience
            .show(&done, |_| format!("rolled {place} back to {}{}", snapshot.name, line_of_kept(kept_as.as_deref())))
    })
}

/// Other commands take VOLUME/PATH, and print it.
async fn check_no_volume_name(volume: &Volume, snapshot: &Snapshot, typed: &Place) -> Outcome {
    let Some(rest) = typed.path.as_ref().strip_prefix(&typed.volume).ok().and_then(TreePath::from_path) else {
        return Ok(());
    };
    match links::resolve_in(volume, snapshot, &typed.path).await {
        Err(missing @ Error::NotInSnapshot { .. }) if links::resolve_in(volume, snapshot, &rest).await.is_ok() => {
            Err(Failure::input(format!("{missing}; this path takes no name of a volume, so write {rest}")))
        }
        _ => Ok(()),
    }
}

/// A link that the snapshot holds at the typed path is restored as a link: to follow it would replace files that were not named.
async fn path_to_replace(volume: &Volume, snapshot: &Snapshot, typed: &Place) -> Outcome<TreePath> {
    let Some(target) = links::target_of(volume, typed.path.in_snapshot(snapshot)).await? else {
        return Ok(links::resolve_in(volume, snapshot, &typed.path).await?);
    };
    if links::target_of(volume, &typed.path).await?.as_ref() != Some(&target) {
        return Ok(typed.path.clone());
    }
    let instead = match links::resolve_in(volume, snapshot, &typed.path).await {
        Ok(path) => format!("name {path} instead"),
        Err(_) => "choose a snapshot that holds its target".to_owned(),
    };
    Err(Failure::input(format!(
        "{typed} is a symbolic link to {target:?}, now and in snapshot `{}`, so its rollback would restore no data: {instead}",
        snapshot.name
    )))
}
