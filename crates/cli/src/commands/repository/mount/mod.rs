//! `weft backup mount`: mounts the backups of a repository, and serves the kernel's requests until it is unmounted.

pub mod extract;
mod files;

use super::settings::Directory;
use super::{Context, failure};
use crate::sessions::until_interrupted;
use files::{Backups, Job, Requests};
use fuser::{Config, MountOption, SessionACL};
use rustix::mount::UnmountFlags;
use serde_json::json;
use std::path::PathBuf;
use std::rc::Rc;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, LocalSet};
use weft_command::{Failure, Outcome, While, log, mounts};

const REQUESTS_AT_ONCE: usize = 64;

#[derive(clap::Args)]
pub struct Arguments {
    /// Name of the repository
    repository: String,
    /// An empty directory
    mountpoint: PathBuf,
    /// Let other users, such as QEMU's, read the files that their modes allow
    #[arg(long)]
    allow_other: bool,
}

fn config(repository: &str) -> Config {
    let mut config = Config::default();
    config.mount_options = vec![
        MountOption::RO,
        MountOption::NoSuid,
        MountOption::NoDev,
        MountOption::FSName(format!("weft-backup:{repository}")),
    ];
    config
}

/// Until it is unmounted.
async fn serve(backups: Rc<Backups>, mut requests: mpsc::Receiver<Job>) -> Outcome {
    let mut under_way = JoinSet::new();
    while let Some(job) = requests.recv().await {
        under_way.spawn_local(job(Rc::clone(&backups)));
        while under_way.try_join_next().is_some() {}
        if under_way.len() >= REQUESTS_AT_ONCE {
            under_way.join_next().await;
        }
    }
    Ok(())
}

pub fn run(context: Context<'_>, directory: Directory<'_>, arguments: &Arguments) -> Outcome {
    let (name, settings) = (&arguments.repository, directory.load(&arguments.repository)?);
    let point = mounts::normalize(&arguments.mountpoint);
    let shown = point.display();
    if mounts::mounted_at(&point).is_some() {
        return Err(Failure::input(format!(
            "something is mounted at {shown}: type `umount {shown}`, or choose another directory"
        )));
    }
    if !std::fs::read_dir(&point).is_ok_and(|mut entries| entries.next().is_none()) {
        return Err(Failure::input(format!("{shown} is no empty directory: create one for the mount")));
    }
    let mut config = config(name);
    if arguments.allow_other {
        config.acl = SessionACL::All;
        config.mount_options.push(MountOption::DefaultPermissions);
    }
    let work = async {
        let repository = until_interrupted(directory.open(&settings)).await?;
        let listing = repository.list().await.map_err(failure)?;
        for id in &listing.unreadable {
            log::line(format_args!("weft: warning: backup {} cannot be read, and is left out", id.short()));
        }
        let all = [listing.backups, listing.unconfirmed].concat();
        if super::are_of_several_clusters(&all) {
            log::line(format_args!(
                "weft: warning: these backups are of several clusters: `weft backup list {name}` tells them apart"
            ));
        }
        let (count, backups) = (all.len(), Rc::new(Backups::new(repository, all)));
        let (jobs, requests) = mpsc::channel::<Job>(REQUESTS_AT_ONCE);
        let _session = fuser::spawn_mount(Requests(jobs), &point, &config).doing(format!("mount {shown}"))?;
        context
            .audience
            .show(&json!({ "repository": name, "mountpoint": point.to_string_lossy(), "backups": count }), |_| {
                format!("{count} backups of {name} are at {shown}: type `umount {shown}` or press Ctrl-C to end")
            })?;
        if until_interrupted(serve(backups, requests)).await.is_err() {
            // Also while a guest has a file open. For a user other than root, the end of the session unmounts.
            let _ = mounts::unmount(&point, UnmountFlags::DETACH);
        }
        Ok(())
    };
    LocalSet::new().block_on(&weft_admin::single_thread_runtime()?, work)
}
