//! Images in and out of volumes: sources and targets outside (raw files, and other formats by way of QEMU's tools), and the
//! copying between them and a file of a volume. Holes stay holes in both directions.
//!
//! Writes progress bars and warnings to standard error. Must not know: the command line, or how results are printed.

mod appliance;
mod beside;
mod chain;
pub mod copy;
mod draft;
mod export;
mod foreign;
mod grain_tables;
pub mod hardware;
mod in_use;
mod kind;
mod later_snapshots;
mod machine;
mod manifest;
mod naming;
mod nbd;
mod ovf;
mod ovf_hardware;
mod package;
mod packed;
mod path;
mod qcow2;
mod qemu;
mod raw;
mod shell;
mod source;
mod stream;
mod target;
#[cfg(test)]
mod tests;
mod vhdx;
mod vmdk;
mod vmx;

pub use beside::Beside;
pub use draft::{Draft, clear_left_over};
pub use export::{ExportOptions, Exported, export, stored_format};
pub use foreign::{HEAD_BYTES, is_metadata_backup};
pub use in_use::{Running, Use, is_running, use_of};
pub use kind::Format;
pub use later_snapshots::later_snapshot;
pub use machine::Machine;
pub use naming::{check_name_of_copy, compression_named_by, format_named_by, warn_of_local_name, warn_of_name};
pub use path::ImagePath;
pub use qemu::create_qcow2;
pub use source::{Source, SourceOptions, open};
pub use target::{Target, TargetFormat, check_regular_target};

/// Bytes moved at once: what one data request of the client carries.
const PIECE_BYTES: u64 = weft_types::limits::MAX_IO_BYTES as u64;
/// Pieces under way at once: enough to keep three nodes busy, little enough to bound memory.
const PIECES_IN_FLIGHT: usize = 8;
