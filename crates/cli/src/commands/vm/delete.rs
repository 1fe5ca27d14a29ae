//! `weft vm delete`.
//!
//! Guarantees: nothing is changed before all checks have passed; the files go last, so the command can be repeated after an interruption.

use super::PROGRAM;
use super::directory::Directory;
use crate::commands::image_change::{in_use, refuse_dependents, use_of};
use crate::commands::{Consent, Context, Decision, dry_run, ha, replicate};
use crate::place::Place;
use crate::served::{Exported, Served};
use crate::sessions::{Sessions, beside_runtime};
use serde_json::json;
use std::ffi::OsString;
use std::path::Path;
use weft_backup::backups::Backup;
use weft_backup::references::{Change, Dependents};
use weft_backup::replication::Replication;
use weft_backup::schedule::Schedule;
use weft_backup::status::Stored;
use weft_backup::waiver::Waiver;
use weft_backup::{TreePath, links};
use weft_command::{Failure, Outcome, While, shell_word, units};
use weft_ha::overview::VmState;
use weft_volume::{Access, FileKind, Volume};

#[derive(clap::Args)]
pub struct Arguments {
    /// Directory of the VM
    #[arg(value_name = "VOLUME/PATH")]
    vm: OsString,
    #[command(flatten)]
    exported: Exported,
    #[command(flatten)]
    consent: Consent,
}

/// What ends with the VM.
struct Jobs {
    protected: Vec<VmState>,
    schedules: Vec<Schedule>,
    backups: Vec<Backup>,
    replications: Vec<Replication>,
    waivers: Vec<Waiver>,
}

pub fn run(context: Context<'_>, arguments: &Arguments) -> Outcome {
    let (typed, sessions) = (Place::parse(&arguments.vm)?, Sessions::new(context, PROGRAM)?);
    sessions.in_volume(&typed.volume, async |volume| {
        let place = Place::new(&typed.volume, &links::resolve_parent(volume, &typed.path).await?);
        if place.path.is_reserved() {
            return Err(Failure::input(format!("{place} is no live VM: name a directory that `weft vm list` shows")));
        }
        dry_run::check_may_write(volume, &format!("delete {place}")).await?;
        let directory = Directory::of_vm(volume, &place, "qm destroy").await?;
        Served::read(volume).await?.check_unused(&place.path, &place.to_string(), "deleted", arguments.exported)?;
        check_unused(volume, &directory).await?;
        let jobs = Jobs::of(context, volume, &place).await?;
        let mut dependents = Dependents::of(volume, place.path.as_ref(), Change::Name).await?;
        dependents.references.retain(|reference| !reference.file().is_within(&place.path));
        refuse_dependents(dependents, &place.to_string(), "deleted")?;

        let keep_seconds = volume.trash().await.doing("read the trash")?.keep_seconds;
        let fate = if keep_seconds > 0 { "" } else { " for good, because the volume has no trash" };
        let what = format!("deletes the VM {place} with its {} files{fate}{}", directory.tree.files.len(), jobs.ending());
        if arguments.consent.decide(context, &what)? == Decision::OnlySay {
            return Ok(());
        }
        // The guest may have started while the question was open.
        check_unused(volume, &directory).await?;
        jobs.end(context, &sessions, volume).await?;
        directory.tree.remove(volume).await.doing(format!("delete {place}"))?;
        context.audience.show(&json!({ "of": place.to_string() }), |_| {
            let undo = format!("; `weft image undelete {place}` restores its files for up to {}", units::seconds(keep_seconds));
            format!(
                "deleted {place}{}\nits backups stay, and so do the snapshots that `weft snapshot list {place}` shows\nrun `virsh \
                 undefine --keep-nvram` for its domain on each host that has it",
                if keep_seconds > 0 { &undo } else { "" }
            )
        })
    })
}

async fn check_unused(volume: &Volume, directory: &Directory) -> Outcome {
    for (path, _) in directory.tree.files.iter().filter(|(_, kind)| *kind == FileKind::Regular) {
        let image = format!("{}/{}", directory.place.volume, path.display());
        let file = volume.open(path, Access::Read).await.doing(format!("open {image}"))?;
        let used = use_of(&file, &image).await;
        file.close().await.doing(format!("close {image}"))?;
        if let Some(how) = used? {
            return Err(in_use(&image, how, "deleted", None));
        }
    }
    Ok(())
}

fn busy(error: weft_backup::Error, job: &str) -> Failure {
    match error {
        weft_backup::Error::UnderWay => Failure::failed(format!("{job} is under way: wait for it, and try again")),
        other => other.into(),
    }
}

fn within<T>(mut all: Vec<T>, top: &TreePath, path: impl Fn(&T) -> &TreePath) -> Vec<T> {
    all.retain(|job| path(job).is_within(top));
    all
}

impl Jobs {
    async fn of(context: Context<'_>, volume: &Volume, place: &Place) -> Outcome<Self> {
        let (top, stored) = (&place.path, Stored::read_settings(volume).await?);
        let mut protected = beside_runtime(|| ha::protected(context))?;
        let is_here =
            |vm: &VmState| !vm.disks.is_empty() && vm.disks.iter().all(|disk| Path::new(disk).starts_with(top));
        protected.retain(|vm| vm.volume == place.volume && is_here(vm));
        for (file, name) in crate::protected::files_of_vms(volume).await? {
            if file.starts_with(top) && protected.iter().all(|vm| vm.name != name) {
                let name = shell_word(name.as_bytes());
                return Err(Failure::input(format!(
                    "{place} cannot be deleted, because the protected VM {name} needs {file:?}, and has disks elsewhere: detach \
                     the file, or run `weft ha remove {name}` first"
                )));
            }
        }
        let jobs = Self {
            protected,
            schedules: within(stored.schedules()?, top, |job| &job.path),
            backups: within(stored.backups()?, top, |job| &job.path),
            replications: within(stored.replications()?, top, |job| &job.path),
            waivers: within(stored.waivers()?, top, |job| &job.path),
        };
        for backup in &jobs.backups {
            backup.check_idle(volume).await.map_err(|why| busy(why, &format!("a backup of {place}")))?;
        }
        for replication in &jobs.replications {
            replication.check_idle(volume).await.map_err(|why| busy(why, &format!("a transfer to {place}")))?;
        }
        Ok(jobs)
    }

    fn ending(&self) -> String {
        let protected = self.protected.iter().map(|vm| format!("the protection of {}", vm.name));
        let backups = self.backups.iter().map(|backup| format!("its backups to {}", backup.repository));
        let mut jobs: Vec<String> = protected.chain(backups).collect();
        jobs.extend((!self.schedules.is_empty()).then(|| "its snapshot schedule".to_owned()));
        jobs.extend((!self.replications.is_empty()).then(|| "its replication".to_owned()));
        if jobs.is_empty() { String::new() } else { format!(", and ends {}", jobs.join(", ")) }
    }

    async fn end(&self, context: Context<'_>, sessions: &Sessions, volume: &Volume) -> Outcome {
        for vm in &self.protected {
            beside_runtime(|| ha::unprotect(context, vm))?;
        }
        for schedule in &self.schedules {
            schedule.end(volume).await?;
        }
        for backup in &self.backups {
            backup.remove(volume).await.map_err(|why| busy(why, "a backup of the VM"))?;
        }
        for replication in &self.replications {
            if let Err(why) = replicate::end_receiving(sessions, volume, replication).await {
                eprintln!(
                    "weft: warning: the second site still expects the VM ({why}): run `weft replicate remove` there"
                );
            }
            replication.remove(volume).await?;
        }
        for waiver in &self.waivers {
            waiver.remove(volume).await?;
        }
        Ok(())
    }
}
