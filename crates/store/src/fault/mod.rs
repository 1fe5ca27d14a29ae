//! Disks that fail on purpose, for crash tests, the simulator and the real-process fault tests.
//!
//! Responsible for: losing, tearing and refusing exactly what a real disk may. Guarantees: decided by a seed alone.
//! Must not know: formats of the files on it.

mod first_change;
mod forgery;
mod name_changes;
mod platter;
mod recording_disk;
mod sim_disk;
mod volatile_disk;

pub use crate::journal_home::relink_journal;
pub use first_change::first_change;
pub use forgery::forge_block;
pub use platter::{Platter, Survivors};
pub use recording_disk::{Inode, Names, Operation, RecordingDisk, RecordingFile};
pub use sim_disk::{Cached, PowerLoss, SimDisk, SimFile, SimLock};
pub use volatile_disk::{VolatileDisk, VolatileFile};
pub use weft_types::random::Random;
