//! The migration, on disks that the earlier formats' own code wrote.

mod damage;
mod decoders;
mod histories;
mod samples;

use crate::fault::SimDisk;
use crate::tests::model::expected;
use crate::{Disk, RecoveryReport, Result, Store, StoreConfig};

fn open(disk: &SimDisk) -> Result<(Store<SimDisk>, RecoveryReport)> {
    Store::open(disk.clone(), expected(), StoreConfig::small())
}

fn leave_free(disk: &SimDisk, bytes: u64) {
    disk.sync_all().unwrap();
    let usage = disk.usage().unwrap();
    disk.set_capacity(usage.total_bytes - usage.free_bytes + bytes);
}
