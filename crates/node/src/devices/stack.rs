//! The layers below a file system, and the space of the pools among them, from sysfs and the status of the device mapper's targets.
//!
//! Guarantees: a pool that is failed or read-only has no free space. Must not know: who may ask the device mapper.

use super::BlockDevice;
use super::mapper::Target;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::io;
use weft_store::{PoolKind, PoolSpace};
use weft_types::DiskId;

/// Of dm-vdo's blocks, and of the metadata blocks of dm-thin.
const BLOCK_BYTES: u64 = 4096;
/// What dm-thin's metadata take for each block of data, in half-full nodes.
const MAPPING_BYTES: u64 = 32;
/// One part in so many of dm-thin's metadata stays free, because a pool without any needs a repair.
const METADATA_MARGIN_PARTS: u64 = 20;

/// In the order in which they are listed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Layer {
    Thin,
    Vdo,
    /// It never has the only copy of a write.
    Cache,
    WritebackCache,
    Luks,
    Raid,
}

impl Layer {
    const ALL: [Self; 6] = [Self::Thin, Self::Vdo, Self::Cache, Self::WritebackCache, Self::Luks, Self::Raid];

    const fn name(self) -> &'static str {
        match self {
            Self::Thin => "thin",
            Self::Vdo => "vdo",
            Self::Cache => "cache",
            Self::WritebackCache => "writeback-cache",
            Self::Luks => "luks",
            Self::Raid => "raid",
        }
    }

    /// What sysfs tells. LVM ends the UUIDs of its internal devices with their roles.
    pub(super) fn in_sysfs(device: &BlockDevice) -> Option<Self> {
        let uuid = device.attribute("dm/uuid").unwrap_or_default();
        match (uuid.strip_prefix("LVM-").and_then(|id| id.split_once('-')), device.attribute("bcache/cache_mode")) {
            (Some((_, "tdata")), _) => Some(Self::Thin),
            (Some((_, "vpool")), _) => Some(Self::Vdo),
            (_, Some(modes)) if device.name()?.starts_with("bcache") => {
                Some(if modes.contains("[writeback]") { Self::WritebackCache } else { Self::Cache })
            }
            _ if device.encrypts() => Some(Self::Luks),
            _ => device.attribute("md/level").map(|_| Self::Raid),
        }
    }

    fn of_target(target: &Target) -> Option<Self> {
        match target.kind.as_str() {
            "thin-pool" => Some(Self::Thin),
            "vdo" => Some(Self::Vdo),
            "cache" if !target.status.split(' ').any(|word| word == "writeback") => Some(Self::Cache),
            "cache" | "writecache" => Some(Self::WritebackCache),
            "raid" => Some(Self::Raid),
            _ => None,
        }
    }
}

/// What dm-vdo was given, and what that takes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Saving {
    pub logical_bytes: u64,
    pub physical_bytes: u64,
}

impl Saving {
    #[must_use]
    pub fn percent(self) -> u64 {
        (self.logical_bytes.saturating_sub(self.physical_bytes) * 100).checked_div(self.logical_bytes).unwrap_or(0)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Stack {
    pub layers: BTreeSet<Layer>,
    /// Of the pool with the least free space. `None` without a pool, and when it cannot be read.
    pub pool: Option<PoolSpace>,
    pub saving: Option<Saving>,
}

/// The answers of the device mapper, by device number.
pub(super) trait Targets {
    fn status(&self, device: u64) -> io::Result<Target>;
    fn vdo_statistics(&self, device: u64) -> io::Result<String>;
}

fn used_of_total(word: &str) -> Option<(u64, u64)> {
    let (used, total) = word.split_once('/')?;
    Some((used.parse().ok()?, total.parse().ok()?))
}

/// The format is in the kernel's thin-provisioning.rst.
fn thin_space(target: &Target) -> Option<PoolSpace> {
    let total_bytes = target.length_bytes;
    let [_, metadata, data, _, "rw" | "out_of_data_space", ..] = target.status.split(' ').collect::<Vec<_>>()[..]
    else {
        return Some(PoolSpace { total_bytes, free_bytes: 0 });
    };
    let ((used_metadata, all_metadata), (used, all)) = (used_of_total(metadata)?, used_of_total(data)?);
    let free_metadata = all_metadata.saturating_sub(used_metadata + all_metadata / METADATA_MARGIN_PARTS);
    let free_blocks = all.saturating_sub(used).min(free_metadata * BLOCK_BYTES / MAPPING_BYTES);
    Some(PoolSpace { total_bytes, free_bytes: free_blocks * total_bytes.checked_div(all)? })
}

/// The index and the block map count as neither used nor free.
fn vdo_space(target: &Target, statistics: &str) -> Option<(PoolSpace, Saving)> {
    let bytes = |blocks: &str| blocks.parse::<u64>().ok().map(|blocks| blocks * BLOCK_BYTES);
    let statistic = |name: &str| bytes(statistics.split_once(&format!(" {name} : "))?.1.split_once(',')?.0);
    let [_, mode, _, _, _, used, all] = target.status.split_whitespace().collect::<Vec<_>>()[..] else { return None };
    let saving =
        Saving { logical_bytes: statistic("logicalBlocksUsed")?, physical_bytes: statistic("dataBlocksUsed")? };
    let free_bytes = bytes(all)?.saturating_sub(bytes(used)?);
    let total_bytes = saving.physical_bytes + free_bytes;
    Some((PoolSpace { total_bytes, free_bytes: if mode == "read-only" { 0 } else { free_bytes } }, saving))
}

impl Stack {
    /// Without the device mapper: pools of LVM are recognised, but not measured.
    pub(super) fn in_sysfs(top: &BlockDevice) -> Self {
        Self { layers: top.with_all_below().iter().filter_map(Layer::in_sysfs).collect(), ..Self::default() }
    }

    pub(super) fn with_targets(top: &BlockDevice, targets: &impl Targets) -> io::Result<Self> {
        let (mut stack, mut pools) = (Self::in_sysfs(top), Vec::new());
        for device in top.with_all_below().iter().filter_map(BlockDevice::mapped_number) {
            let target = targets.status(device)?;
            let unknown = || io::Error::other(format!("the status of {} is `{}`", target.kind, target.status));
            // A failed cache no longer tells its mode.
            if target.kind == "cache" && !target.status.contains(' ') {
                return Err(unknown());
            }
            let layer = Layer::of_target(&target);
            stack.layers.extend(layer);
            if layer == Some(Layer::Thin) {
                pools.push(thin_space(&target).ok_or_else(unknown)?);
            } else if layer == Some(Layer::Vdo) {
                let (space, saving) = vdo_space(&target, &targets.vdo_statistics(device)?).ok_or_else(unknown)?;
                pools.push(space);
                stack.saving = Some(saving);
            }
        }
        stack.pool = pools.into_iter().min_by_key(|pool| pool.free_bytes);
        Ok(stack)
    }

    #[must_use]
    pub fn pool_kind(&self) -> Option<PoolKind> {
        let kinds = [(Layer::Vdo, PoolKind::Deduplicating), (Layer::Thin, PoolKind::Thin)];
        kinds.into_iter().find(|(layer, _)| self.layers.contains(layer)).map(|(_, kind)| kind)
    }

    #[must_use]
    pub fn has_unreadable_pool(&self) -> bool {
        self.pool_kind().is_some() && self.pool.is_none()
    }

    /// For a node's report, which every release can pass on.
    pub(crate) fn counters(&self, disk: DiskId) -> impl Iterator<Item = (String, u64)> {
        let layers = self.layers.iter().map(|layer| (layer.name(), 1));
        let pool =
            self.pool.into_iter().flat_map(|it| [("pool_bytes", it.total_bytes), ("pool_free_bytes", it.free_bytes)]);
        let saving = self.saving.into_iter();
        let saving = saving.flat_map(|it| [("logical_bytes", it.logical_bytes), ("physical_bytes", it.physical_bytes)]);
        layers.chain(pool).chain(saving).map(move |(name, value)| (counter(name, disk), value))
    }

    #[must_use]
    pub fn from_counters(counters: &[(String, u64)], disk: DiskId) -> Self {
        let value = |name: &str| {
            let wanted = counter(name, disk);
            counters.iter().find(|(name, _)| *name == wanted).map(|(_, value)| *value)
        };
        let (pool, saving) =
            (value("pool_bytes").zip(value("pool_free_bytes")), value("logical_bytes").zip(value("physical_bytes")));
        Self {
            layers: Layer::ALL.into_iter().filter(|layer| value(layer.name()).is_some()).collect(),
            pool: pool.map(|(total_bytes, free_bytes)| PoolSpace { total_bytes, free_bytes }),
            saving: saving.map(|(logical_bytes, physical_bytes)| Saving { logical_bytes, physical_bytes }),
        }
    }
}

fn counter(name: &str, disk: DiskId) -> String {
    format!("{name}_below_{disk}")
}

/// As in "vdo, luks (pool 12 % full, saves 61 %)". A plain device gives an empty text.
impl fmt::Display for Stack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.layers.iter().map(|layer| layer.name()).collect::<Vec<_>>().join(", "))?;
        if self.has_unreadable_pool() {
            return f.write_str(" (pool unreadable)");
        }
        let Some(pool) = self.pool else { return Ok(()) };
        write!(f, " (pool {} % full", 100 - (pool.free_bytes * 100).checked_div(pool.total_bytes).unwrap_or(0))?;
        self.saving.iter().try_for_each(|saving| write!(f, ", saves {} %", saving.percent()))?;
        f.write_str(")")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    const GIB: u64 = 1 << 30;
    const THIN_POOL: &str = "1 300/1024 4096/16384 - rw discard_passdown queue_if_no_space - 256 ";
    const VDO: &str = "/dev/dm-0 normal - online online 800000 1062144";
    const STATISTICS: &str =
        "{ version : 36, dataBlocksUsed : 262144, overheadBlocksUsed : 537856, logicalBlocksUsed : 1048576, ";

    /// Devices of 1 GiB, each on top of the next: UUID, target and status.
    struct Chain<'c>(&'c [(&'c str, &'c str, &'c str)]);

    impl Targets for Chain<'_> {
        fn status(&self, device: u64) -> io::Result<Target> {
            let (_, kind, status) = self.0[rustix::fs::minor(device) as usize];
            Ok(Target { kind: kind.to_owned(), length_bytes: GIB, status: status.to_owned() })
        }

        fn vdo_statistics(&self, _: u64) -> io::Result<String> {
            Ok(STATISTICS.to_owned())
        }
    }

    impl Chain<'_> {
        /// With the device mapper, and without it.
        fn read(&self) -> (Stack, Stack) {
            let sys = tempfile::tempdir().unwrap();
            let directory = |minor: usize| sys.path().join(format!("dm-{minor}"));
            for (minor, (uuid, ..)) in self.0.iter().enumerate() {
                let at = directory(minor);
                ["dm", "slaves"].iter().for_each(|name| fs::create_dir_all(at.join(name)).unwrap());
                fs::write(at.join("dm/uuid"), format!("{uuid}\n")).unwrap();
                fs::write(at.join("dev"), format!("254:{minor}\n")).unwrap();
                std::os::unix::fs::symlink(directory(minor + 1), at.join("slaves/next")).unwrap();
            }
            let top = BlockDevice::at(&directory(0)).unwrap();
            (Stack::with_targets(&top, self).unwrap(), Stack::in_sysfs(&top))
        }
    }

    fn thin(status: &str) -> (Stack, Stack) {
        Chain(&[("LVM-a", "thin", "0 -"), ("LVM-b-tpool", "thin-pool", status), ("LVM-c-tdata", "linear", "")]).read()
    }

    #[test]
    fn a_thin_pool_has_the_space_that_both_its_data_and_its_metadata_allow() {
        let free_bytes = |status: &str| thin(status).0.pool.unwrap().free_bytes;
        assert_eq!(free_bytes(THIN_POOL), GIB / 4 * 3);
        assert_eq!(free_bytes(&THIN_POOL.replace("300/", "972/")), 128 * (64 << 10));
        for status in [&THIN_POOL.replace("300/", "1000/"), &THIN_POOL.replace("rw", "ro"), "Fail"] {
            assert_eq!(free_bytes(status), 0, "{status}");
        }
        let (measured, unmeasured) = thin(THIN_POOL);
        assert_eq!([measured.to_string(), unmeasured.to_string()], ["thin (pool 25 % full)", "thin (pool unreadable)"]);
    }

    #[test]
    fn the_fullest_pool_counts_and_the_stack_reaches_a_command_whole() {
        let nearly_full = THIN_POOL.replace("4096/", "16000/");
        let chain = [("", "thin-pool", &*nearly_full), ("LVM-a-vpool", "vdo", VDO), ("CRYPT-LUKS2-a", "crypt", "")];
        let (both, vdo) = (Chain(&chain).read().0, Chain(&chain[1..]).read().0);
        assert_eq!(vdo.pool, Some(PoolSpace { total_bytes: 2 * GIB, free_bytes: GIB }));
        assert_eq!(both.to_string(), "thin, vdo, luks (pool 98 % full, saves 75 %)");
        assert_eq!(both.pool_kind(), Some(PoolKind::Deduplicating));
        let counters: Vec<_> = both.counters(DiskId(1)).collect();
        assert_eq!([1, 2].map(|disk| Stack::from_counters(&counters, DiskId(disk))), [both, Stack::default()]);
    }

    #[test]
    fn a_cache_is_told_by_its_mode_and_is_no_pool() {
        for (mode, text) in [("writethrough", "cache"), ("writeback", "writeback-cache")] {
            let status = format!("8 27/2048 128 0/16384 0 0 0 0 0 0 0 3 metadata2 {mode} no_discard_passdown 2");
            let stack = Chain(&[("LVM-a", "cache", &status), ("LVM-b-real", "linear", "")]).read().0;
            assert_eq!((stack.to_string().as_str(), stack.pool_kind()), (text, None));
        }
    }
}
