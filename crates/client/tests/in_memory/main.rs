//! The client against a cluster in memory, in one test program.

mod crashes;
mod dying_nodes;
mod locks;
mod long_waits;
mod session;
mod silent_groups;
mod snapshots;
mod times;
