//! Real file systems in image files, which can be small and can lose power.

use crate::program::try_run;
use rustix::ioctl::{Opcode, Setter, ioctl, opcode};
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::Command;

/// `FS_IOC_SHUTDOWN`, and its flag for not flushing the file system's log first.
const SHUTDOWN: Opcode = opcode::read::<u32>(b'X', 125);
const WITHOUT_LOG_FLUSH: u32 = 2;

#[derive(Clone, Copy, Debug)]
pub enum Format {
    Ext4,
    Xfs,
    /// ext4 without a journal and with few inodes, to hold other images.
    Carrier,
}

/// Creates a sparse image with an empty file system.
pub fn format(image: &Path, bytes: u64, format: Format) -> io::Result<()> {
    File::create(image)?.set_len(bytes)?;
    let (program, options): (_, &[&str]) = match format {
        Format::Ext4 => ("mkfs.ext4", &["-F", "-m", "0"]),
        Format::Xfs => ("mkfs.xfs", &[]),
        Format::Carrier => ("mkfs.ext4", &["-F", "-m", "0", "-N", "64", "-O", "^has_journal"]),
    };
    try_run(Command::new(program).arg("-q").args(options).arg(image)).map(drop)
}

/// Creates the mount point if it is missing.
pub fn mount(image: &Path, mount_point: &Path) -> io::Result<()> {
    fs::create_dir_all(mount_point)?;
    try_run(Command::new("mount").args(["-o", "loop"]).arg(image).arg(mount_point)).map(drop)
}

/// Formats and mounts.
pub fn create(image: &Path, bytes: u64, kind: Format, mount_point: &Path) -> io::Result<()> {
    format(image, bytes, kind).and_then(|()| mount(image, mount_point))
}

/// Unsynced writes are lost, and every access fails until the next mount.
pub fn shut_down(mount_point: &Path) -> io::Result<()> {
    let root = File::open(mount_point)?;
    // SAFETY: the opcode takes a pointer to a 32-bit number, which is what `Setter` passes.
    Ok(unsafe { ioctl(&root, Setter::<SHUTDOWN, u32>::new(WITHOUT_LOG_FLUSH)) }?)
}
