//! The FUSE adapter: decodes a kernel request, calls the client, replies. No storage logic.
//!
//! Threads: the client's thread reads the kernel's requests itself and serves those that programs make most without another
//! hop. All others it passes on to fuser's thread, which decodes them and hands them back as jobs.
//!
//! ```ignore
//! let mut options = MountOptions::new(ConnectOptions::new("/etc/weft"), "vms", "/mnt/vms");
//! options.read_only = false;
//! let mounted = weft_fuse::mount(options)?;            // the error is one sentence for a person
//! mounted.run_until_unmounted_or_signalled()?;         // SIGTERM and SIGINT: commit, close, unmount
//! ```

mod adapter;
mod attributes;
mod create_race;
mod device;
mod direct;
mod directories;
mod errno;
mod files;
mod former;
mod handles;
mod handover;
mod invalidate;
mod kernel;
mod killed;
mod lending;
mod locks;
mod logged_handles;
mod marks;
mod mount;
mod moved;
pub mod mutants;
mod names;
mod negotiated;
mod nobody;
mod preflight;
mod ranges;
mod recovery;
pub mod rollback;
mod server;
mod signals;
mod supervision;
mod transfer;
mod uses;

pub use handover::served_by;
pub use marks::GuestLocks;
pub use mount::{Connector, MountError, MountOptions, Mounted, mount, mount_with, serve_supervised};
pub use supervision::{ROLE_FLAG, Role, supervise};
