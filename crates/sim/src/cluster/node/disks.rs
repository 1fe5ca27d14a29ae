//! The disks of a simulated node: formatting, opening and removing them.

use super::medium::Medium;
use super::{CLUSTER, SimNode};
use std::path::Path;
use weft_node::data::{CacheLife, OpenDiskError, OpenedDisk, OpenedDisks, open_on};
use weft_store::fault::{PowerLoss, SimDisk};
use weft_store::{Identity, Store};
use weft_types::DiskId;

const JOURNAL_LOCATION: &str = "/ssd";

impl SimNode {
    /// Before its first start. Each disk gets a second device for its journal.
    pub fn keep_journals_apart(&mut self, capacity: u64) {
        (self.external_journals, self.disks_made) = (true, 0);
        self.replace_disk(capacity);
    }

    /// Of the first disk.
    pub fn external_journal(&self) -> Option<SimDisk> {
        self.disk.attached(JOURNAL_LOCATION)
    }

    /// The device of the first disk that its next sync goes to.
    pub fn journal_device(&self) -> SimDisk {
        self.external_journal().unwrap_or_else(|| self.disk.clone())
    }

    /// The first one, and then those that were added.
    pub fn disks(&self) -> impl Iterator<Item = (DiskId, &SimDisk)> {
        std::iter::once((self.disk_id, &self.disk)).chain(self.added_disks.iter().map(|(id, disk)| (*id, disk)))
    }

    pub fn has_disk(&self, id: DiskId) -> bool {
        self.disk_id == id || self.added_disks.contains_key(&id)
    }

    pub fn has_good_disk(&self, id: DiskId) -> bool {
        self.has_disk(id) && !(self.disk_id == id && self.disk_lost)
    }

    /// Whether the first disk has less free space than its store keeps in reserve.
    pub fn is_full(&self) -> bool {
        weft_store::Disk::usage(&self.disk).is_ok_and(|usage| usage.free_bytes < self.store_config.reserve_bytes)
    }

    pub(super) fn power_cycle(&self, how: PowerLoss) {
        self.disks().for_each(|(_, disk)| disk.power_cycle(how));
    }

    fn make_disk(&mut self, capacity: u64) -> (DiskId, SimDisk) {
        self.disks_made += 1;
        let (id, disk) = (DiskId(u128::from(self.id.0) * 1000 + u128::from(self.disks_made)), SimDisk::new(capacity));
        // Earlier seeds stay as they were found.
        if self.store_config.staged_bytes > 0 {
            disk.keep_open_files();
        }
        let identity = Identity { cluster: CLUSTER, disk: id, node: self.id };
        // A simulated disk without faults does not fail.
        let _ = if self.external_journals {
            disk.attach(JOURNAL_LOCATION, SimDisk::new(capacity));
            Store::format_with_journal(&disk, identity, &self.store_config, JOURNAL_LOCATION)
        } else {
            Store::format(&disk, identity, &self.store_config)
        };
        if self.names_apart {
            disk.keep_names_apart();
        }
        (id, disk)
    }

    fn put_first(&mut self, disk: (DiskId, SimDisk)) {
        (self.disk_id, self.disk) = disk;
        self.medium = Medium::of(&self.disk);
        (self.disk_lost, self.disk_doomed) = (false, false);
        (self.fitted, self.small, self.full_since) = (None, false, None);
    }

    /// Puts in an empty first disk under a new id.
    pub fn replace_disk(&mut self, capacity: u64) {
        let disk = self.make_disk(capacity);
        self.put_first(disk);
    }

    /// The running process takes up an empty disk. Gives its id and the bytes that data can take of it.
    pub fn add_disk(&mut self, capacity: u64) -> Result<(DiskId, u64), String> {
        let (id, disk) = self.make_disk(capacity);
        let opened = self.open(&disk).map_err(|error| error.to_string())?;
        let usable_bytes = opened.usable_bytes();
        let shards = &self.process.as_ref().ok_or("it does not run")?.turn;
        shards.all().min_by_key(|shard| shard.shard_facts().disks.len()).ok_or("it has no shard")?.add_disk(opened)?;
        self.added_disks.insert(id, disk);
        Ok((id, usable_bytes))
    }

    /// Whether it is out. The last disk stays.
    pub fn take_out(&mut self, id: DiskId) -> bool {
        if id != self.disk_id {
            return self.added_disks.remove(&id).is_some();
        }
        self.added_disks.pop_first().map(|next| self.put_first(next)).is_some()
    }

    fn open(&self, disk: &SimDisk) -> Result<OpenedDisk<SimDisk>, OpenDiskError> {
        let life =
            || Ok(CacheLife { boot_id: format!("boot-{}", self.boot), mount_id: Some(1), journal_mount_id: None });
        open_on(disk.clone(), Path::new(&format!("/node-{}", self.id)), CLUSTER, &self.store_config, life)
    }

    /// All or none: an operator here starts no box with a broken disk.
    pub(super) fn open_disks(&self) -> Result<OpenedDisks<SimDisk>, OpenDiskError> {
        let opened: Vec<_> = self.disks().map(|(_, disk)| self.open(disk)).collect::<Result<_, _>>()?;
        OpenedDisks::gather(opened.into_iter().map(Ok))
    }
}
