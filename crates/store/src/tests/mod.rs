//! Tests of the whole store on simulated and real disks.

mod attacks;
mod bad_sectors;
mod checkpoint_reads;
mod cold_reads;
mod crash;
mod crash_points;
mod decoders;
mod deferred_writes;
mod direct_writes;
mod disk_identity;
mod emptied;
mod external_journal;
mod file_systems;
mod fills;
mod format_raise;
mod inventory;
mod layers;
mod many_chunks;
mod model;
mod pages;
mod raw_log;
mod raw_log_crash;
mod real_crash;
mod sim_disk;
mod space_and_reads;
mod trim;
