//! The pure half of the client: `step(event) -> actions`, and small machines around it. No tokio, clock, randomness, I/O.
//!
//! Responsible for: where an operation goes, when it is sent again, under which number, and what its answer means.
//! Guarantees: same events, same actions. The simulator runs this code on simulated time.
//! Must not know: connections, threads, FUSE.

pub mod awaited_lock;
mod block_tables;
pub mod cap;
pub mod data;
mod detours;
mod fallback;
mod flush_habit;
mod keeping;
pub mod leader;
mod loans;
mod local_disks;
pub mod lock_book;
pub mod loss;
pub mod mutants;
pub mod name_cache;
pub mod numbers;
pub mod operation;
pub mod placement;
pub mod readers;
pub mod retry;
pub mod route;
pub mod same_owner;
pub mod scheduler;
pub mod session;
mod shards;
pub mod size;
mod tail;

#[cfg(test)]
mod tests;

pub use awaited_lock::{AwaitedLock, Heard, LockOutcome};
pub use cap::{Admission, GivingUp, SizeCap};
pub use data::{Action, CoreLeft, CoreProgress, DataCore, DataCoreConfig, Event, LocalRead};
pub use fallback::Fallback;
pub use flush_habit::FlushHabit;
pub use leader::LeaderFinder;
pub use loans::{Borrower, KernelThread};
pub use lock_book::{Before, DescriptionId, LockBook, before_close};
pub use loss::LossWatch;
pub use name_cache::{NameCache, SoleUse, Unshared, namespace_reply};
pub use numbers::{OperationWindow, RequestNumbers};
pub use operation::{AttemptId, FileKey, Operation, OperationResult, Outcome, Ticket};
pub use placement::Placement;
pub use readers::Readers;
pub use route::{RouteTable, Target};
pub use scheduler::Scheduler;
pub use session::{SessionClock, SessionState};
pub use shards::NodeShards;
pub use size::{CapUse, Extension, FileSize, Life};
