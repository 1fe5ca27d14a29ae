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
mod in_use;
mod kind;
mod manifest;
mod nbd;
mod ovf;
mod package;
mod packed;
mod path;
mod qcow2;
mod qemu;
mod raw;
mod shell;
mod source;
mod target;
#[cfg(test)]
mod tests;
mod vmdk;

pub use beside::Beside;
pub use draft::{Draft, clear_left_over};
pub use export::{ExportOptions, Exported, export, stored_format};
pub use in_use::{Running, Use, is_running, use_of, warn_of_image};
pub use kind::Format;
pub use path::ImagePath;
pub use qemu::create_qcow2;
pub use source::{Source, SourceOptions, open};
pub use target::{Target, TargetFormat};

/// Bytes moved at once: what one data request of the client carries.
const PIECE_BYTES: u64 = weft_types::limits::MAX_IO_BYTES as u64;
/// Pieces under way at once: enough to keep three nodes busy, little enough to bound memory.
const PIECES_IN_FLIGHT: usize = 8;
