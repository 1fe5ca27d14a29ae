//! What all parts of the `weft` program share and what needs no cluster: the failure type with its exit code, units, names, the log, and the
//! mounts and processes of this machine.
//!
//! Must not know: any command, the command line, or how results are printed.

mod failure;
pub mod log;
pub mod mount_point;
pub mod mount_status;
pub mod mounts;
mod names;
pub mod process;
pub mod proxmox;
mod shell;
pub mod units;

pub use failure::{Failure, Outcome, While};
pub use names::check_name;
pub use shell::shell_word;
pub use weft_local::{address, text};
