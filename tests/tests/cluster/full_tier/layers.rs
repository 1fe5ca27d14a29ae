//! A container engine keeps its layers on the mount: overlayfs writes there, and leaves whiteouts.

use rustix::fs::{AtFlags, CWD, Mode, OFlags, RenameFlags, linkat, openat, renameat_with};
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt};
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use weft_tests::cluster::{Cluster, wait_until};
use weft_tests::program::run;

const PATIENCE: Duration = Duration::from_secs(30);

fn is_whiteout(path: &Path) -> bool {
    let found = fs::symlink_metadata(path).unwrap();
    found.file_type().is_char_device() && found.rdev() == 0
}

#[test]
fn layers_of_containers_are_kept_on_the_mount() {
    let cluster = Cluster::start();
    let room = cluster.mount().join("layers");
    let (lower, merged) = (cluster.files().join("lower"), cluster.files().join("merged"));
    for directory in [&room, &room.join("upper"), &room.join("work"), &lower, &lower.join("etc"), &merged] {
        fs::create_dir(directory).unwrap();
    }
    for name in ["moved", "deleted", "changed", "etc/deep"] {
        fs::write(lower.join(name), name).unwrap();
    }
    let layers = Layers { lower: &lower, room: &room, merged: &merged };
    layers.mount();
    fs::rename(merged.join("moved"), merged.join("there")).unwrap();
    fs::remove_file(merged.join("deleted")).unwrap();
    fs::write(merged.join("changed"), "new").unwrap();
    fs::remove_dir_all(merged.join("etc")).unwrap();
    fs::create_dir(merged.join("etc")).unwrap();
    layers.unmount();
    assert!(is_whiteout(&room.join("upper/moved")) && is_whiteout(&room.join("upper/deleted")));
    layers.mount();
    let mut names: Vec<_> = fs::read_dir(&merged).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, ["changed", "etc", "there"]);
    assert_eq!(fs::read_to_string(merged.join("there")).unwrap(), "moved");
    assert_eq!(fs::read_to_string(merged.join("changed")).unwrap(), "new");
    assert_eq!(fs::read_dir(merged.join("etc")).unwrap().count(), 0);
    layers.unmount();
    renames_that_leave_a_whiteout(&room);
    files_without_a_name(&room);
}

struct Layers<'l> {
    lower: &'l Path,
    room: &'l Path,
    merged: &'l Path,
}

impl Layers<'_> {
    fn mount(&self) {
        let (lower, room) = (self.lower.display(), self.room.display());
        let options = format!("lowerdir={lower},upperdir={room}/upper,workdir={room}/work");
        let _ = run(Command::new("mount").args(["-t", "overlay", "overlay", "-o", &options]).arg(self.merged));
    }

    fn unmount(&self) {
        let _ = run(Command::new("umount").arg(self.merged));
    }
}

fn renames_that_leave_a_whiteout(room: &Path) {
    let (from, to) = (room.join("from"), room.join("to"));
    let rename = |flags| renameat_with(CWD, &from, CWD, &to, flags | RenameFlags::WHITEOUT);
    // Onto nothing, then onto a file, then onto an empty directory.
    fs::write(&from, "1").unwrap();
    rename(RenameFlags::empty()).unwrap();
    assert!(is_whiteout(&from) && fs::read_to_string(&to).unwrap() == "1");
    fs::remove_file(&from).unwrap();
    fs::write(&from, "2").unwrap();
    rename(RenameFlags::NOREPLACE).unwrap_err();
    rename(RenameFlags::EXCHANGE).unwrap_err();
    rename(RenameFlags::empty()).unwrap();
    assert!(is_whiteout(&from) && fs::read_to_string(&to).unwrap() == "2");
    for path in [&from, &to] {
        fs::remove_file(path).unwrap();
        fs::create_dir(path).unwrap();
    }
    fs::write(from.join("within"), "3").unwrap();
    rename(RenameFlags::empty()).unwrap();
    assert!(is_whiteout(&from) && fs::read_to_string(to.join("within")).unwrap() == "3");
    let left: Vec<_> = fs::read_dir(room).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(left.len(), 4, "{left:?}");
}

/// `O_TMPFILE`, as engines write a file before it has its name.
fn files_without_a_name(room: &Path) {
    let directory = room.join("nameless");
    fs::create_dir(&directory).unwrap();
    let nameless = || openat(CWD, &directory, OFlags::TMPFILE | OFlags::RDWR, Mode::from_raw_mode(0o640));
    // The cluster uses it some seconds after all its boxes were first heard.
    wait_until("files without a name", PATIENCE, || nameless().is_ok());
    let (kept, dropped) = (File::from(nameless().unwrap()), File::from(nameless().unwrap()));
    for file in [&kept, &dropped] {
        file.write_all_at(b"whole", 0).unwrap();
    }
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);
    let descriptor = format!("/proc/self/fd/{}", kept.as_raw_fd());
    linkat(CWD, descriptor, CWD, directory.join("named"), AtFlags::SYMLINK_FOLLOW).unwrap();
    drop((kept, dropped));
    let names: Vec<_> = fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["named"]);
    let named = directory.join("named");
    assert_eq!(fs::read_to_string(&named).unwrap(), "whole");
    let found = fs::metadata(&named).unwrap();
    assert_eq!((found.nlink(), found.mode() & 0o777), (1, 0o640));
}
