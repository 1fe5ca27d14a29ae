//! `weft backup extract`: copies files out of a guest's file systems in a backup. libguestfs reads those, from a private mount.
//!
//! Guarantees: no local file is replaced; a disk's format follows from its name, never from bytes that its guest could write.

use super::files::{Backups, Job, Requests, directory_of};
use super::{REQUESTS_AT_ONCE, config, serve};
use crate::commands::Context;
use crate::commands::repository::settings::Directory;
use crate::commands::repository::{Row, choose, failure};
use crate::moment::Moment;
use crate::place::Place;
use crate::sessions::until_interrupted;
use rustix::mount::UnmountFlags;
use serde_json::json;
use std::ffi::OsString;
use std::fs::DirBuilder;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::rc::Rc;
use tokio::process::Command;
use tokio::sync::mpsc;
use tokio::task::LocalSet;
use weft_backup::pattern::is_disk;
use weft_backup::record::Contents;
use weft_command::{Failure, Outcome, While, mounts, units};
use weft_repository::{Browser, Repository, Summary};

#[derive(clap::Args)]
pub struct Arguments {
    /// Name of the repository
    repository: String,
    /// The VM, or one of its disks
    #[arg(value_name = "VOLUME/PATH")]
    place: OsString,
    /// Files or directories in the guest, from its root: /etc/fstab, or /Users/anna for Windows
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// A new local directory for the copies
    #[arg(long, value_name = "DIRECTORY")]
    to: PathBuf,
    /// Id of the backup [default: the newest]
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// The newest backup up to this day or time, in UTC: tuesday, 2026-03-01, "2026-03-01 18:00", or an age such as 12h
    #[arg(long, value_parser = Moment::parse, conflicts_with = "backup")]
    date: Option<Moment>,
}

/// QEMU's name for it.
fn format_of(disk: &Path) -> String {
    match disk.extension().unwrap_or_default().to_string_lossy().to_ascii_lowercase().as_str() {
        "vhd" => "vpc".to_owned(),
        other if other != "img" && is_disk(disk) => other.to_owned(),
        _ => "raw".to_owned(),
    }
}

/// From the root of the volume.
async fn disks_of(repository: &Repository, backup: &Summary, place: &Place) -> Outcome<Vec<PathBuf>> {
    let tree = Browser::new(repository.clone()).tree(backup.id).await.map_err(failure)?;
    let files = tree.all().filter(|(_, entry)| matches!(entry.contents, Contents::File { .. })).map(|(path, _)| path);
    let disks = files
        .filter(|path| **path == place.path || path.parent().as_ref() == Some(&place.path) && is_disk(path.as_ref()));
    let disks: Vec<PathBuf> = disks.map(|path| path.as_ref().to_owned()).collect();
    if disks.is_empty() {
        return Err(Failure::input(format!(
            "backup {} has no disk at {place}: see `weft backup files`",
            backup.id.short()
        )));
    }
    Ok(disks)
}

async fn copy_out(disks: impl Iterator<Item = PathBuf>, files: &[PathBuf], to: &Path) -> Outcome {
    let mut command = Command::new("guestfish");
    // Under libvirt, QEMU would run as another user, who cannot enter the mount.
    command.env("LIBGUESTFS_BACKEND", "direct").args(["--ro", "--inspector"]);
    for disk in disks {
        command.arg(format!("--format={}", format_of(&disk))).arg("--add").arg(disk);
    }
    command.args(["--", "copy-out"]).args(files).arg(to).stdin(Stdio::null()).kill_on_drop(true);
    let done = match command.output().await {
        Err(why) if why.kind() == ErrorKind::NotFound => {
            return Err(Failure::input("this needs guestfish: install the package `guestfish` or `libguestfs-tools`"));
        }
        done => done.doing("run guestfish")?,
    };
    let said = String::from_utf8_lossy(&done.stderr);
    let cause = said.lines().find(|line| !line.trim().is_empty()).unwrap_or_default().replace(char::is_control, "?");
    if done.status.success() { Ok(()) } else { Err(Failure::failed(format!("could not copy the files: {cause}"))) }
}

pub fn run(context: Context<'_>, directory: Directory<'_>, arguments: &Arguments) -> Outcome {
    let (name, place) = (&arguments.repository, Place::parse(&arguments.place)?);
    let (settings, to) = (directory.load(name)?, std::path::absolute(&arguments.to).doing("find the directory")?);
    if let Some(file) = arguments.files.iter().find(|file| !file.is_absolute()) {
        return Err(Failure::input(format!("{file:?} does not begin with /: write its whole path in the guest")));
    }
    if to.symlink_metadata().is_ok() {
        return Err(Failure::input(format!("{} exists already: name a new directory", to.display())));
    }
    let point = tempfile::tempdir().doing("create a mount point")?.keep();
    let work = async {
        let repository = directory.open(&settings).await?;
        let backup = choose(&repository, name, &place, (arguments.backup.as_deref(), arguments.date), None).await?;
        let (disks, top) = (disks_of(&repository, &backup, &place).await?, point.join(directory_of(&backup)));
        DirBuilder::new().mode(0o700).create(&to).doing(format!("create {}", to.display()))?;
        let (jobs, requests) = mpsc::channel::<Job>(REQUESTS_AT_ONCE);
        let _session = fuser::spawn_mount(Requests(jobs), &point, &config(name)).doing("mount the backup")?;
        tokio::task::spawn_local(serve(Rc::new(Backups::new(repository, vec![backup.clone()])), requests));
        let disks = disks.iter().map(|disk| top.join(&place.volume).join(disk));
        eprintln!("starting guestfish on backup {}; without KVM that takes minutes", backup.id.short());
        let copied = until_interrupted(copy_out(disks, &arguments.files, &to)).await;
        // QEMU may still have a disk open. For a user other than root, the end of the session unmounts.
        let _ = mounts::unmount(&point, UnmountFlags::DETACH);
        if copied.is_err() {
            // It stays if some files have arrived.
            let _ = std::fs::remove_dir(&to);
        }
        copied.map(|()| backup)
    };
    let backup = LocalSet::new().block_on(&weft_admin::single_thread_runtime()?, work);
    let _ = std::fs::remove_dir(&point);
    let row = Row::of(&backup?);
    context.audience.show(&json!({ "backup": row, "to": to.to_string_lossy() }), |_| {
        format!("copied from backup {} of {} UTC to {}", row.id, units::utc(row.taken_seconds), to.display())
    })
}
