//! What the node and the commands take from the machine that they run on: clocks, small files, the mount table, and what people type.
//!
//! Guarantees: ambiguous input is refused, with one sentence that says what to write. Must not know: what a value or a file is for.

pub mod address;
pub mod clock;
pub mod direct_io;
pub mod files;
pub mod mount_table;
pub mod size;
pub mod text;
