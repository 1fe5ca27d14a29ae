//! The data thread: disks, placement groups, client I/O.
//!
//! Responsible for: driving one replica machine per placement group and disk (`weft-replication`), the stores under them
//! (`weft-store`) and the data port (`weft-transport`). Guarantees: a machine's actions are carried out in order, and
//! nothing that depends on an append leaves before it; nothing here blocks but a journal that is full; every queue is
//! bounded. Must not know: Raft, who leads the metadata group, how leases are granted: all of that comes over the bridge.
//!
//! # One turn
//! Everything that has arrived (frames, finished syncs and reads, messages of the control thread, the tick) is fed to
//! the machines it concerns; their actions are carried out at once. Then each machine that was touched ends its batch,
//! which appends and sends what gathered, and one sync per disk is begun where somebody waits for it. A write passes no
//! channel and starts no task.
//!
//! # Rooms
//! Each room owns its state and is lent what it needs of the others. Imports go one way: a room knows only what stands above it.
//!
//! | room | subject |
//! |---|---|
//! | `group_key`, `jobs`, `host`, `settings`, `damage`, `damage_events`, `counters` | words that all use; what a node stands on, which the thread and the simulator are |
//! | `control_link`, `peers` | what the control thread hears; connections between nodes |
//! | `probes` | the round trips to the other nodes |
//! | `rest` | whether there is nothing to do |
//! | `rights` | the run of the node, its lease, the applied map, whom the port serves |
//! | `disks` | opening disks, syncs, checkpoints, reads: what may block, on other threads |
//! | `answers` | who waits for an answer |
//! | `groups` | the machines, and carrying out what they decide |
//! | `requests` | requests that no machine has seen: admission, waiting |
//! | `tasks` | how work that waits for others reaches the node |
//! | `upkeep` | background work, all behind one trait |
//! | `report` | what people see |
//! | `node`, `handle` | the rooms together, and the order of a turn; the node as its shell drives it |
//! | `port` | the thread with its data port |

mod answers;
mod control_link;
mod counters;
mod damage;
mod damage_events;
mod disks;
mod group_key;
mod groups;
mod handle;
pub mod host;
mod jobs;
mod node;
mod peers;
mod port;
mod probes;
mod report;
mod requests;
mod rest;
pub(crate) mod rights;
mod settings;
mod tasks;
mod upkeep;

#[cfg(test)]
mod tests;

pub(crate) use disks::opening::format_disk_with;
pub use disks::opening::{
    NodeDisk, OpenDiskError, OpenedDisk, OpenedDisks, check_disk, format_disk, needs_migration, open_disk, open_disks,
    open_on,
};
pub use disks::proof::{CacheLife, MARK_FILE};
pub use handle::DataNodeHandle;
pub use jobs::Completion;
pub use port::network_choice::{Network, NetworkChoice, PROBE_INTERVAL};
pub use port::thread::{DataConfig, DataThread, SpawnError, spawn};
#[cfg(test)]
pub(crate) use port::workers::run_on_a_new_worker;
pub use report::disk_counters::{
    chunk_bytes_counter, damaged_chunks_counter, format_counter, hollow_files_counter, inodes_left_counter,
    lacks_preallocation_counter, panicking_counter, stalled_percent_counter, stopped_resyncs_counter, too_full_counter,
    volume_bytes,
};
pub use requests::request::{REPAIR_SESSION, Speaker};
pub use rest::RESTING_TICK_INTERVAL;
pub use settings::NodeSettings;
pub use weft_local::clock::boot_time;
