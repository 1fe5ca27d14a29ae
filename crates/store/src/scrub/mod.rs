//! What the scrub needs of a disk (decision 0059): sums over the contents of chunks, copies of outvoted chunks, and its own progress.
//!
//! Must not know: other replicas, the pace.

mod aside;
mod progress;
mod sums;

pub use aside::{ASIDE_DIR, AsideDir, AsideJob, write_note};
pub use progress::{Progress, ReplicaProgress};
pub use sums::{ContentSum, SumJob};
