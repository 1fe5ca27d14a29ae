//! Data files that vanish from a disk.

use super::disks::bad_files;
use crate::faults::disk_failures::DiskFault;
use crate::faults::fault::Fault;
use crate::plan::mix::Mix;
use weft_store::fault::Random;

/// Files vanish on one copy, from a process or before one begins. Sometimes it leads, sometimes it is to lead later.
pub fn vanished_files(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    bad_files(random, mix, |node, choice, back_ms| DiskFault::Files { node, choice, back_ms })
}

/// Whoever has the disk open goes on, and writes to chunks whose files are gone.
pub fn vanished_from_process(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    bad_files(random, mix, |node, choice, _| DiskFault::Files { node, choice, back_ms: 0 })
}
