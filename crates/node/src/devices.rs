//! Finds out what lies under a directory: flash or a hard disk, dm-crypt, caches and pools. Everything here blocks.
//!
//! | file | subject |
//! |---|---|
//! | this one | the devices in sysfs |
//! | `stack` | the layers, and the space of pools |
//! | `mapper`, `service` | the privileged calls, and the service that makes them for a confined node |
//! | `watch` | the threads that follow the stack of an open disk |
//! | `write_back` | the record of a disk's write-back cache |
//!
//! Guarantees: in doubt the class is unknown, and the directory counts as not encrypted. Must not know: what the cluster makes of it.

mod mapper;
pub mod service;
pub mod stack;
pub mod watch;
pub mod write_back;

use stack::{Layer, Stack};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use weft_store::{JournalFacts, RealDisk};
use weft_types::DiskId;
use weft_types::devices::{Detected, DeviceClass};

const BLOCK_DEVICES: &str = "/sys/dev/block";
const BLOCK_DEVICES_BY_NAME: &str = "/sys/class/block";
/// Device mapper ids of the targets that encrypt. dm-verity and dm-integrity also begin with `CRYPT-`.
const ENCRYPTING_UUIDS: [&str; 2] = ["CRYPT-LUKS", "CRYPT-PLAIN"];
/// Names of devices that claim to rotate whatever is behind them.
const VIRTUAL_DEVICES: [&str; 3] = ["vd", "xvd", "loop"];

/// The sysfs directory of a block device.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct BlockDevice(PathBuf);

impl BlockDevice {
    /// Under the directory, or under the one in which it would be created.
    fn under(path: &Path) -> Option<Self> {
        Self::numbered(number_under(path)?)
    }

    pub(crate) fn numbered(device: u64) -> Option<Self> {
        Self::at(&Path::new(BLOCK_DEVICES).join(format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device))))
    }

    /// By its file in `/dev`, which need not be visible to this process.
    pub(crate) fn named(file: &str) -> Option<Self> {
        let all = Path::new(BLOCK_DEVICES_BY_NAME);
        let Some(mapped) = file.strip_prefix("/dev/mapper/") else {
            return Self::at(&all.join(file.strip_prefix("/dev/")?));
        };
        let is_it = |at: &PathBuf| fs::read_to_string(at.join("dm/name")).is_ok_and(|name| name.trim_end() == mapped);
        Self::at(&fs::read_dir(all).ok()?.flatten().map(|entry| entry.path()).find(is_it)?)
    }

    /// The kernel's, as `sda` or `dm-3`.
    pub(crate) fn name(&self) -> Option<&str> {
        self.0.file_name()?.to_str()
    }

    /// Of a loop device.
    pub(crate) fn backing_file(&self) -> Option<String> {
        Some(fs::read_to_string(self.0.join("loop/backing_file")).ok()?.trim_end_matches('\n').to_owned())
    }

    /// A partition has the traits of its disk.
    pub(crate) fn at(link: &Path) -> Option<Self> {
        let directory = link.canonicalize().ok()?;
        Some(Self(if directory.join("partition").exists() { directory.parent()?.to_owned() } else { directory }))
    }

    /// What a RAID or a mapped device is made of.
    pub(crate) fn parts(&self) -> Vec<Option<Self>> {
        let entries = fs::read_dir(self.0.join("slaves")).into_iter().flatten();
        entries.map(|entry| Self::at(&entry.ok()?.path())).collect()
    }

    /// That of its slowest part.
    fn class(&self) -> Option<DeviceClass> {
        let parts = self.parts();
        if !parts.is_empty() {
            let classes: Option<Vec<DeviceClass>> = parts.iter().map(|part| part.as_ref()?.class()).collect();
            return classes?.into_iter().max();
        }
        let is_rotational = fs::read_to_string(self.0.join("queue/rotational")).ok()?.trim() != "0";
        Some(if is_rotational { DeviceClass::Hdd } else { DeviceClass::Ssd })
    }

    fn has_hard_disk(&self) -> bool {
        let parts = self.parts();
        if !parts.is_empty() {
            return parts.iter().flatten().any(Self::has_hard_disk);
        }
        let is_virtual = self.name().is_some_and(|name| VIRTUAL_DEVICES.iter().any(|prefix| name.starts_with(prefix)));
        !is_virtual && self.class() == Some(DeviceClass::Hdd)
    }

    fn attribute(&self, name: &str) -> Option<String> {
        Some(fs::read_to_string(self.0.join(name)).ok()?.trim_end().to_owned())
    }

    fn encrypts(&self) -> bool {
        self.attribute("dm/uuid").is_some_and(|uuid| ENCRYPTING_UUIDS.iter().any(|prefix| uuid.starts_with(prefix)))
    }

    fn is_encrypted(&self) -> bool {
        let parts = self.parts();
        self.encrypts() || !parts.is_empty() && parts.iter().all(|part| part.as_ref().is_some_and(Self::is_encrypted))
    }

    /// Each once, the upper ones first.
    fn with_all_below(&self) -> Vec<Self> {
        let (mut all, mut next) = (vec![self.clone()], 0);
        while let Some(device) = all.get(next) {
            let new: Vec<Self> = device.parts().into_iter().flatten().filter(|part| !all.contains(part)).collect();
            all.extend(new);
            next += 1;
        }
        all
    }

    /// `None` unless it belongs to the device mapper.
    fn mapped_number(&self) -> Option<u64> {
        let number = self.attribute("dev").filter(|_| self.0.join("dm").exists())?;
        let (major, minor) = number.split_once(':')?;
        Some(rustix::fs::makedev(major.parse().ok()?, minor.parse().ok()?))
    }

    fn has_mapped_part(&self) -> bool {
        self.with_all_below().iter().any(|device| device.mapped_number().is_some())
    }

    /// Whether a cache can be attached, or change its mode, while the device is in use.
    fn can_change(&self) -> bool {
        self.has_mapped_part() || self.with_all_below().iter().any(|device| device.0.join("bcache").exists())
    }
}

fn number_under(path: &Path) -> Option<u64> {
    Some(std::path::absolute(path).ok()?.ancestors().find_map(|at| fs::metadata(at).ok())?.dev())
}

/// The path need not exist yet.
#[must_use]
pub fn stack_below(path: &Path) -> Stack {
    let (Some(device), Some(top)) = (number_under(path), BlockDevice::under(path)) else { return Stack::default() };
    let asked = top.has_mapped_part().then(|| service::ask(&service::Request::Read { device }).ok()).flatten();
    asked.unwrap_or_else(|| Stack::in_sysfs(&top))
}

/// The lowest device of LVM that holds a pool below the path. Directories with the same one share their free space.
pub(crate) fn pool_device(path: &Path) -> Option<u64> {
    let is_pool = |device: &&BlockDevice| matches!(Layer::in_sysfs(device), Some(Layer::Thin | Layer::Vdo));
    BlockDevice::under(path)?.with_all_below().iter().rfind(is_pool)?.mapped_number()
}

#[derive(Debug, thiserror::Error)]
#[error(
    "{} is on a thin or deduplicating pool whose free space cannot be read: run `systemctl start weft-devices.socket` on that machine, \
     and repeat the command",
    .0.display()
)]
pub struct UnreadablePool(PathBuf);

/// For a new disk.
pub(crate) fn check_pool(path: &Path) -> Result<(), UnreadablePool> {
    if stack_below(path).has_unreadable_pool() { Err(UnreadablePool(path.to_owned())) } else { Ok(()) }
}

#[must_use]
pub fn is_encrypted(path: &Path) -> bool {
    BlockDevice::under(path).is_some_and(|device| device.is_encrypted())
}

/// Whether a physical disk that rotates is under the directory.
pub(crate) fn is_on_hard_disk(path: &Path) -> bool {
    BlockDevice::under(path).is_some_and(|device| device.has_hard_disk())
}

/// `None` when the directory is not a disk.
#[must_use]
pub fn journal_of(disk: &Path) -> Option<JournalFacts> {
    weft_store::journal_facts(&RealDisk::new(disk).ok()?).ok()
}

/// `None` when the directory is not a disk.
pub(crate) fn disk_in(directory: &Path) -> Option<DiskId> {
    Some(weft_store::identity_of(&RealDisk::new(directory).ok()?).ok()?.disk)
}

/// `None` when the directory is not a disk, for it may be a mount point without its file system.
pub(crate) fn detect(disk: &Path, node_directory: &Path) -> Option<Detected> {
    let location = journal_of(disk)?.location;
    // An administrator may have linked or mounted the journal elsewhere by hand.
    let journal = location.as_ref().map_or_else(|| disk.join("journal"), PathBuf::from);
    Some(Detected {
        class: BlockDevice::under(disk).and_then(|device| device.class()),
        encrypted: [disk, &journal, node_directory].into_iter().all(is_encrypted),
        external_journal: location.is_some(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stacked_devices_have_the_class_of_their_slowest_part_and_are_encrypted_only_as_a_whole() {
        let sys = tempfile::tempdir().unwrap();
        let put = |path: &str, text: &str| {
            let path = sys.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let map = |name: &str, uuid: &str, parts: &[&str]| {
            put(&format!("{name}/dm/uuid"), uuid);
            fs::create_dir(sys.path().join(name).join("slaves")).unwrap();
            for (at, part) in parts.iter().enumerate() {
                std::os::unix::fs::symlink(sys.path().join(part), sys.path().join(format!("{name}/slaves/{at}")))
                    .unwrap();
            }
        };
        put("nvme/queue/rotational", "0\n");
        put("nvme/p1/partition", "1\n");
        put("sda/queue/rotational", "1\n");
        map("luks", "CRYPT-LUKS2-0f-data\n", &["nvme/p1"]);
        map("lvm-on-luks", "LVM-a\n", &["luks"]);
        map("half", "LVM-b\n", &["luks", "sda"]);
        map("integrity", "CRYPT-INTEGRITY-x\n", &["sda"]);
        map("broken", "LVM-c\n", &["luks", "gone"]);
        let (ssd, hdd) = (Some(DeviceClass::Ssd), Some(DeviceClass::Hdd));
        for (name, class, encrypted) in [
            ("nvme/p1", ssd, false),
            ("luks", ssd, true),
            ("lvm-on-luks", ssd, true),
            ("half", hdd, false),
            ("integrity", hdd, false),
            ("broken", None, false),
        ] {
            let device = BlockDevice::at(&sys.path().join(name)).unwrap();
            assert_eq!((device.class(), device.is_encrypted()), (class, encrypted), "{name}");
        }
        put("vda/queue/rotational", "1\n");
        map("guest", "LVM-d\n", &["vda"]);
        let has_hard_disk = |name| BlockDevice::at(&sys.path().join(name)).unwrap().has_hard_disk();
        assert_eq!(["sda", "half", "luks", "vda", "guest"].map(has_hard_disk), [true, true, false, false, false]);
    }
}
