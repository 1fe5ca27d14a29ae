//! The metadata group's brain, as two pure state machines.
//!
//! 1. **Replicated state** ([`apply`]): a deterministic function of an ordered key-value view and a stamped command to a
//!    write batch and a reply. The Raft state machine calls it for every committed entry, in order, and writes the batch
//!    (with its own last-applied mark) in one atomic step. The simulator does the same over a [`MemoryView`].
//! 2. **Leader** ([`leader::Leader`]): what only the Raft leader knows and forgets when it steps down: who answered when,
//!    who acknowledged which map version, what is to be proposed next.
//!
//! Questions about the state: [`read`] (map, volumes, sessions, tokens, events, authority) and
//! [`namespace::query`] (proto `Query`). They read the same view and change nothing.
//!
//! Imports point one way. From the bottom: `view`, `records`, `keys`, `codec`, `features` and `command`; the transaction `txn`; a volume's
//! records (`space`, `reclaim`, `findings`, `layers`, `locks`); `namespace`; the cluster's (`groups`, `nodes`, `recovery`, `volumes`,
//! `sessions`, `identities`); and `apply`, which dispatches to them.
//!
//! Guarantees: same view and same command give the same bytes; no clock, randomness or I/O; whatever differs between
//! machines (wall time, random ids, certificates) is an input in the command, put there by the proposer.
//! Must not know: Raft, sled, sockets, files, or how a placement group replicates.
//!
//! ```text
//! let applied = weft_meta::apply(&view, &Stamped { at, command })?;   // Err: the state cannot be read; stop the node
//! view.write(applied.batch);                                         // atomically, with last-applied
//! answer(applied.reply);
//! if applied.map_changed || applied.work_changed { leader.step(Applied { facts: read::facts(&view)? }, now) }
//! ```

mod applied;
mod apply;
pub mod authority;
pub mod balance;
mod cluster;
mod codec;
pub mod command;
mod completions;
pub mod dry_run;
mod events;
pub mod failure_domains;
mod features;
mod findings;
pub mod groups;
pub mod guests;
mod identities;
#[cfg(feature = "mutants")]
pub mod internals;
pub mod kept;
pub mod keys;
pub mod layers;
pub mod leader;
pub mod locks;
pub mod mutants;
pub mod namespace;
mod nodes;
pub mod placement;
pub mod policy;
pub mod provisioning;
pub mod quarantine;
pub mod quota;
pub mod read;
mod reclaim;
pub mod records;
pub mod recovery;
pub mod replay;
mod sessions;
mod space;
pub mod spare_space;
mod survivor;
mod txn;
mod upgrade;
pub mod upkeep;
pub mod view;
mod volumes;
pub mod voters;
mod wishes;
pub mod writers;

pub use applied::Applied;
pub use apply::apply;
pub use command::{Command, CommandReply, SetRefusal, Stamped};
pub use nodes::outdated_store;
pub use view::{Batch, Key, MemoryView, StateError, Value, View};
