//! Clusters that CI runs too: failing disks, power losses, recovery, one guest, gateways and backups.

mod backups;
mod bad_directories;
mod bad_input;
mod dying_disks;
mod fresh_reads;
mod gateways;
mod guest_survives_a_node;
mod isolation;
mod joining;
mod lost_metadata;
pub mod mount_crashes;
mod package_files;
mod power_cut;
mod private_files;
mod stopped_volume;
mod two_of_three_nodes_gone;
