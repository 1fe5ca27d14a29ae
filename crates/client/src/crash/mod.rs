//! A session that outlives a crash of its process (design 4.7): what is logged while it runs, and how the next process recovers from that.

mod log;
mod notes;
mod recovery;

pub use log::{CrashLog, KernelRequest, Key};
pub(crate) use notes::{Notes, Progress};
pub use notes::{once, served};
pub use recovery::Recovery;
