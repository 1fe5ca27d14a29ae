//! The files of one session: what a program does with them, and what the session does for them.
//!
//! Responsible for: everything about open files but carrying requests out, which is the `Session`'s. The simulator runs the same lines on
//! a session of its own (decision 0034). Guarantees: nothing here looks at a clock, sleeps or starts a task but through the session. Must not
//! know: sockets, and how a request finds the leader.
//!
//! Each file knows only what stands above it:
//!
//! | file | subject |
//! |---|---|
//! | `requests` | what is asked for a file, and what the answers mean |
//! | `known_file` | what this session knows of an open file, and who else knows it |
//! | `size_cap` | the right to make one file longer: asking for it, giving it up |
//! | `open_inode` | one open inode: who may do what at the same time |
//! | `admission` | waiting for the scheduler |
//! | `allocation` | the room that files take |
//! | `tree` | all names below some directories, in few requests |
//! | `object_space` | the space of all objects of a volume, in one request for each group |
//! | `listing` | the size and space of many files |
//! | `table` | all files that the session has open |
//! | `local_lease` | the lease under which a busy file is read from a local replica |
//! | `snapshots` | taking snapshots and clones |
//! | `pausing` | standing still while somebody takes one |
//! | `upkeep` | what is done once a second, and when other sessions want something |
//! | `handle` | an open file as programs have it, with its operations |

mod admission;
mod allocation;
mod chunk_walk;
mod handle;
mod known_file;
mod listing;
mod local_lease;
mod object_space;
mod open_inode;
mod own_space;
mod pausing;
mod requests;
mod size_cap;
mod snapshots;
mod table;
#[cfg(test)]
mod tests;
mod tree;
pub mod upkeep;

pub use admission::{LimitDelay, Taken, until_room};
pub use handle::{Change, Difference, FileHandle, FileLeft, LockRequest, OpenFile, Seek};
pub use listing::{FileLineage, LayeredFile, ListedFile, Listings};
pub use object_space::ObjectSpace;
pub use requests::cached_query;
pub use snapshots::{Sealed, Snapshots};
pub use table::FileTable;

pub(crate) use requests::{record_in, record_of, unexpected};
pub(crate) use tree::QUERIES_AT_ONCE;
