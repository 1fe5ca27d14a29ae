//! Examines a directory and its file system. Leaves no file behind, and survives a disk that hangs.

use super::mounting;
use super::run::run;
use crate::facts::{Directory, Entry};
use std::fs;
use std::io;
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use weft_command::mounts;

const PATIENCE: Duration = Duration::from_secs(20);
const SYNCS: usize = 15;
/// A slow disk has shown itself by then.
const SYNCS_END_AFTER: Duration = Duration::from_secs(3);

pub(super) fn examine(path: PathBuf, measures_sync: bool) -> Directory {
    let (sender, receiver) = std::sync::mpsc::channel();
    let examined = path.clone();
    std::thread::spawn(move || drop(sender.send(look_at(&examined, measures_sync))));
    let found = receiver.recv_timeout(PATIENCE).unwrap_or_else(|_| {
        Err(io::Error::other(format!("its file system has not answered within {} s", PATIENCE.as_secs())))
    });
    found.unwrap_or_else(|error| Directory { path, trouble: Some(error.to_string()), ..Directory::default() })
}

fn look_at(path: &Path, measures_sync: bool) -> io::Result<Directory> {
    let unmounted = weft_node::mount_points::check_mounted(path).err().map(|error| error.to_string());
    let entry = entry(path)?;
    let existing = path.ancestors().find(|at| at.is_dir()).unwrap_or(Path::new("/"));
    let resolved: PathBuf = existing.canonicalize()?.join(path.strip_prefix(existing).unwrap_or(path)).iter().collect();
    let holder = mounts::MountTable::read().unwrap_or_default().holding(&resolved).cloned();
    let (mount_point, filesystem, source) =
        holder.map_or_else(Default::default, |it| (it.point, it.filesystem, it.source));
    let space = rustix::fs::statvfs(existing)?;
    let (stack, free_bytes) = (weft_node::devices::stack_below(existing), space.f_bavail * space.f_frsize);
    let sync = (measures_sync && entry != Entry::BlockDevice).then(|| median_sync(existing));
    Ok(Directory {
        path: path.to_owned(),
        entry,
        device: fs::metadata(existing)?.dev(),
        free_bytes: stack.pool.map_or(free_bytes, |pool| pool.free_bytes.min(free_bytes)),
        stack,
        is_in_memory: weft_node::volatile::in_memory(existing).is_some(),
        is_mounted_at_boot: is_mounted_at_boot(&mount_point),
        journal: weft_node::devices::journal_of(path).and_then(|journal| journal.location).map(PathBuf::from),
        sync_us: sync.as_ref().and_then(|sync| Some(sync.as_ref().ok()?.as_micros() as u64)),
        trouble: sync.and_then(Result::err).map(|error| format!("it cannot be written to: {error}")),
        resolved,
        filesystem,
        source,
        mount_point,
        unmounted,
    })
}

fn entry(path: &Path) -> io::Result<Entry> {
    let kind = match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Entry::Absent),
        found => found?.file_type(),
    };
    Ok(match kind {
        _ if kind.is_block_device() => Entry::BlockDevice,
        _ if !kind.is_dir() => Entry::Other,
        _ if weft_node::setup::is_empty(path)? => Entry::EmptyDirectory,
        _ => Entry::UsedDirectory,
    })
}

fn is_mounted_at_boot(mount_point: &Path) -> bool {
    let place = mount_point.to_string_lossy();
    let has_unit =
        || run(&["systemctl", "show", "--value", "--property=FragmentPath", &place]).is_ok_and(|file| !file.is_empty());
    mount_point.parent().is_none() || mounting::fstab().iter().any(|line| line.target == mount_point) || has_unit()
}

/// Overwrites one allocated block, as the journal does.
fn median_sync(directory: &Path) -> io::Result<Duration> {
    let (file, block) = (tempfile::tempfile_in(directory)?, [0x5a; 4096]);
    file.write_all_at(&block, 0).and_then(|()| file.sync_all())?;
    let (began, mut times) = (Instant::now(), Vec::new());
    while times.is_empty() || times.len() < SYNCS && began.elapsed() < SYNCS_END_AFTER {
        let one = Instant::now();
        file.write_all_at(&block, 0).and_then(|()| file.sync_data())?;
        times.push(one.elapsed());
    }
    times.sort_unstable();
    Ok(times[times.len() / 2])
}

pub(super) fn why_too_small(disks: &[PathBuf], journal_mib: u32) -> Option<String> {
    let refusal = weft_node::disk_size::check_new(disks, journal_mib).err()?;
    Some(refusal.sentence(|mib| format!("add --journal-mib {mib}")))
}
