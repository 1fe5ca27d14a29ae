//! ZFS with three copies of one image, in files on the disk that is measured.
//!
//! Guarantees: no pool that the machine has is touched, and all of this one is taken away when the value is dropped.

use super::Outcome;
use crate::scratch::{Scratch, disk_bytes};
use std::fs::File;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use xtask::command::{attempt, capture};

const COPIES: [&str; 3] = ["0", "1", "2"];

/// A command line without quotes, typed in a directory.
pub fn typed(directory: &Path, line: &str) -> Command {
    let mut words = line.split(' ');
    let mut command = Command::new(words.next().unwrap_or_default());
    command.args(words).current_dir(directory);
    command
}

/// A mirror of three: by the kernel where that has ZFS, and otherwise by zfs-fuse.
pub struct Zfs(Scratch);

impl Zfs {
    pub fn start(directory: &Path, image: &Path) -> Outcome<Self> {
        let mut scratch = Scratch::new(directory)?;
        let answers = || attempt(&mut typed(directory, "zpool list"));
        if !answers() {
            scratch.serve(typed(directory, "zfs-fuse --no-daemon --no-kstat-mount"))?;
            (0..100).take_while(|_| !answers()).for_each(|_| std::thread::sleep(Duration::from_millis(100)));
        }
        let disks = COPIES.map(|name| scratch.directory.join(name));
        for disk in &disks {
            File::create(disk)?.set_len(disk_bytes(image.metadata()?.len()))?;
        }
        let mut create = typed(directory, "zpool create -o cachefile=none -m");
        capture(create.arg(scratch.directory.join("mnt")).args(["weft-bench", "mirror"]).args(disks))?;
        // Only from here on is the pool ours to destroy.
        let zfs = Self(scratch);
        let mut copy = File::create(directory.join("mnt/image"))?;
        std::io::copy(&mut File::open(image)?, &mut copy)?;
        copy.sync_all()?;
        Ok(zfs)
    }

    pub fn name(&self) -> &'static str {
        if attempt(&mut self.command("zfs version")) { "OpenZFS" } else { "zfs-fuse" }
    }

    pub fn command(&self, line: &str) -> Command {
        typed(&self.0.directory, line)
    }
}

impl Drop for Zfs {
    fn drop(&mut self) {
        attempt(&mut self.command("zpool destroy weft-bench"));
    }
}
