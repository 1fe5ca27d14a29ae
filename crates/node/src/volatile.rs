//! Finds storage that lies in memory or ignores fsync, and refuses it for a new disk, journal or node. Everything here blocks.
//!
//! Guarantees: what exists already goes on running, and is reported through counters. Storage whose backing cannot be traced, as that
//! of a virtual machine, counts as durable. Must not know: what health makes of the counters.

use crate::devices::{self, BlockDevice};
use crate::mount_points::resolved;
use crate::mutants::{Mutant, planted};
use crate::place::Place;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use weft_local::mount_table::{MountTable, Mounted, unescaped};
use weft_types::DiskId;

/// With `1`, storage in memory is neither refused nor reported.
pub const ALLOW_VARIABLE: &str = "WEFT_ALLOW_VOLATILE";
/// A node reports this counter, and the two below, only for what is in memory.
pub const DIRECTORY_COUNTER: &str = "directory_in_memory";

/// Magic numbers of statfs(2).
const FILE_SYSTEMS: [(u32, &str); 3] = [(0x0102_1994, "tmpfs"), (0x8584_58f6, "ramfs"), (0x9584_58f6, "hugetlbfs")];
const OVERLAY: u32 = 0x794c_7630;
/// The kernel's names of block devices, without their numbers.
const DEVICES: [&str; 3] = ["zram", "ram", "nullb"];
/// A path may name something else in this mount namespace than where it was opened, and so lead in a circle.
const MOST_LAYERS: u8 = 16;

// A process runs one node.
static IS_ALLOWED: AtomicBool = AtomicBool::new(false);
static COUNTERS: OnceLock<Vec<String>> = OnceLock::new();

#[must_use]
pub fn disk_counter(disk: DiskId) -> String {
    format!("disk_in_memory_{disk}")
}

#[must_use]
pub fn journal_counter(disk: DiskId) -> String {
    format!("journal_in_memory_{disk}")
}

/// The name of the counter that is reported for a disk, or its journal, on a file system that ignores fsync.
#[must_use]
pub fn unsynced_counter(disk: DiskId) -> String {
    format!("disk_ignores_syncs_{disk}")
}

#[derive(Debug, thiserror::Error)]
#[error(
    "{} {hazard} {what}: name a directory on {} (only for tests: {ALLOW_VARIABLE}=1 in the environment of the node and of this \
     command allows it)",
    path.display(),
    if matches!(hazard, Hazard::InMemory(_)) { "a disk" } else { "ext4 or XFS with their default options" }
)]
pub struct Volatile {
    path: PathBuf,
    hazard: Hazard,
    what: &'static str,
}

#[derive(Debug, thiserror::Error)]
enum Hazard {
    #[error("is in memory ({0}), so a reboot would destroy")]
    InMemory(String),
    #[error("is on {0}, where fsync does not make data durable, so a power loss could destroy")]
    Unsynced(&'static str),
}

/// The kind of mount that holds the path, if fsync does not make data durable there. The path need not exist yet.
fn unsynced(path: &Path) -> Option<&'static str> {
    let mount = mount_of(resolved(path).ancestors().find(|at| at.exists())?)?;
    unsynced_kind(&mount.filesystem, &mount.options)
}

fn unsynced_kind(file_system: &str, options: &str) -> Option<&'static str> {
    let has = |wanted: [&str; 2]| options.split(',').any(|option| wanted.contains(&option));
    match file_system {
        "ext2" => Some("ext2"),
        "overlay" if has(["volatile", "fsync=volatile"]) => Some("an overlay with the option `volatile`"),
        _ => has(["nobarrier", "barrier=0"]).then_some("a file system without write barriers"),
    }
}

/// What keeps this path in memory, as in "tmpfs" or "loop3 on tmpfs". `None` when it outlives a reboot, or that cannot be traced. The
/// path need not exist yet. It does not look at [`ALLOW_VARIABLE`].
#[must_use]
pub fn in_memory(path: &Path) -> Option<String> {
    under_file(resolved(path).ancestors().find(|at| at.exists())?, MOST_LAYERS)
}

/// Has the effect of [`ALLOW_VARIABLE`] in this process.
pub fn allow() {
    IS_ALLOWED.store(true, Ordering::Relaxed);
}

#[must_use]
pub fn is_allowed() -> bool {
    IS_ALLOWED.load(Ordering::Relaxed) || std::env::var_os(ALLOW_VARIABLE).is_some_and(|value| value == "1")
}

/// `what` completes "a reboot would destroy ...".
///
/// # Errors
/// When the path would not keep what is synced there.
pub fn check(path: &Path, what: &'static str) -> Result<(), Volatile> {
    if is_allowed() { Ok(()) } else { refuse(path, what) }
}

/// For a node that is about to be made.
///
/// # Errors
/// When its directory or one of its disks is in memory.
pub fn check_new_node(place: &Place) -> Result<(), Volatile> {
    check(place.layout.directory(), "the node's identity and metadata")?;
    check(&place.layout.raft(), "the node's metadata")?;
    place.disks().try_for_each(|disk| check(&disk, "the disk"))
}

fn refuse(path: &Path, what: &'static str) -> Result<(), Volatile> {
    match in_memory(path).map(Hazard::InMemory).or_else(|| unsynced(path).map(Hazard::Unsynced)) {
        Some(hazard) if !planted(Mutant::AcceptMemory) => Err(Volatile { path: path.to_owned(), hazard, what }),
        _ => Ok(()),
    }
}

/// Looks at a node's storage when it starts. Nothing in memory is added later, and a journal moves only while the node is stopped.
pub(crate) fn examine<'d>(place: &Place, disks: impl Iterator<Item = (&'d Path, DiskId)>) {
    if is_allowed() {
        return;
    }
    let found = |path: &Path| {
        let medium = in_memory(path);
        medium.inspect(|medium| tracing::warn!("{} is in memory ({medium}): a reboot destroys it", path.display()))
    };
    let layout = &place.layout;
    let directory = found(layout.directory()).or_else(|| found(&layout.raft()));
    let mut counters = Vec::from_iter(directory.map(|_| DIRECTORY_COUNTER.to_owned()));
    for (path, disk) in disks {
        let location = devices::journal_of(path).and_then(|journal| journal.location);
        // An administrator may have linked or mounted the journal elsewhere by hand.
        let journal = location.map_or_else(|| path.join("journal"), PathBuf::from);
        counters
            .extend(found(path).map(|_| disk_counter(disk)).or_else(|| found(&journal).map(|_| journal_counter(disk))));
        counters.extend(unsynced(path).or_else(|| unsynced(&journal)).map(|_| unsynced_counter(disk)));
    }
    COUNTERS.get_or_init(|| counters);
}

pub(crate) fn counters() -> impl Iterator<Item = (String, u64)> {
    COUNTERS.get().into_iter().flatten().map(|name| (name.clone(), 1))
}

/// Of a file, directory or block device that exists.
fn under_file(path: &Path, layers: u8) -> Option<String> {
    let (layers, file) = (layers.checked_sub(1)?, fs::metadata(path).ok()?);
    if file.file_type().is_block_device() {
        return under_device(&BlockDevice::numbered(file.rdev())?, layers);
    }
    let magic = rustix::fs::statfs(path).ok()?.f_type as u32;
    if let Some((_, name)) = FILE_SYSTEMS.iter().find(|(known, _)| *known == magic) {
        return Some((*name).to_owned());
    }
    if magic == OVERLAY {
        let options = mount_of(path)?.options;
        let upper = options.split(',').find_map(|option| option.strip_prefix("upperdir="))?;
        return Some(format!("an overlay on {}", under_file(&unescaped(upper.as_bytes()), layers)?));
    }
    // The files of btrfs carry the number of no block device.
    let device = BlockDevice::numbered(file.dev()).or_else(|| BlockDevice::named(&mount_of(path)?.source))?;
    under_device(&device, layers)
}

/// One part in memory is enough: it may be a stripe, or a cache with dirty data.
fn under_device(device: &BlockDevice, layers: u8) -> Option<String> {
    let (layers, name) = (layers.checked_sub(1)?, device.name()?);
    if DEVICES.contains(&name.trim_end_matches(|c: char| c.is_ascii_digit())) {
        return Some(name.to_owned());
    }
    let below = match device.backing_file() {
        Some(file) => under_backing_file(&file, layers),
        None => device.parts().iter().flatten().find_map(|part| under_device(part, layers)),
    };
    Some(format!("{name} on {}", below?))
}

fn under_backing_file(file: &str, layers: u8) -> Option<String> {
    if file.starts_with("/memfd:") {
        return Some("a memfd".to_owned());
    }
    // The node's unit hides the device files.
    if let Some(device) = BlockDevice::named(file) {
        return under_device(&device, layers);
    }
    match file.strip_suffix(" (deleted)") {
        Some(former) => under_file(Path::new(former).parent()?, layers),
        None => under_file(Path::new(file), layers),
    }
}

/// The file system that holds a path.
pub(crate) fn mount_of(path: &Path) -> Option<Mounted> {
    MountTable::read().ok()?.holding(&path.canonicalize().ok()?).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::plant;
    use std::os::unix::fs::symlink;

    #[test]
    fn a_path_on_tmpfs_is_refused_by_whatever_link_and_before_it_exists() {
        let files = tempfile::tempdir().unwrap();
        symlink("/dev/shm", files.path().join("fast")).unwrap();
        let path = files.path().join("fast/not/there/yet");
        let why = refuse(&path, "the disk").unwrap_err().to_string();
        assert!(why.contains("yet is in memory (tmpfs), so a reboot would destroy the disk"), "{why}");
        plant(Some(Mutant::AcceptMemory));
        assert!(refuse(&path, "the disk").is_ok());
    }

    #[test]
    fn stacked_devices_are_in_memory_when_any_part_is() {
        let sys = tempfile::tempdir().unwrap();
        let put = |path: &str, text: &str| {
            let path = sys.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let map = |name: &str, parts: &[&str]| {
            fs::create_dir_all(sys.path().join(name).join("slaves")).unwrap();
            for (at, part) in parts.iter().enumerate() {
                symlink(sys.path().join(part), sys.path().join(format!("{name}/slaves/{at}"))).unwrap();
            }
        };
        for file in ["sda/size", "zram0/size", "ram12/ram12p1/partition"] {
            put(file, "1\n");
        }
        put("loop0/loop/backing_file", "/dev/shm/gone.img (deleted)\n");
        put("loop1/loop/backing_file", "/memfd:disk (deleted)\n");
        put("loop2/loop/backing_file", "/dev/in-another-namespace\n");
        map("md0", &["sda", "ram12/ram12p1"]);
        map("dm-0", &["md0"]);
        map("dm-1", &["sda"]);
        map("dm-2", &["dm-2"]);
        for (name, medium) in [
            ("sda", None),
            ("zram0", Some("zram0")),
            ("loop0", Some("loop0 on tmpfs")),
            ("loop1", Some("loop1 on a memfd")),
            ("loop2", None),
            ("dm-0", Some("dm-0 on md0 on ram12")),
            ("dm-1", None),
            ("dm-2", None),
        ] {
            let device = BlockDevice::at(&sys.path().join(name)).unwrap();
            assert_eq!(under_device(&device, MOST_LAYERS).as_deref(), medium, "{name}");
        }
    }
}
