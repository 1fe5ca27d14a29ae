//! Whole control nodes over QUIC on loopback addresses.

pub(crate) mod cut;
pub(crate) mod hours;
mod keys;
mod life;
mod members;
mod name_caches;
mod restarts;
mod rig;
mod rights;
mod second_network;
mod slow_system_disk;
mod voters;
