//! One file for each chunk, with its hashes in a trailer: disk formats 1 to 4.
//!
//! A disk is written this way until the cluster's feature level allows its conversion. Must not know: slots, the store.

pub(crate) mod checkpoint;
pub(crate) mod chunk_file;
mod closed_trailers;
mod for_slots;
pub(crate) mod inventory;
mod remains;
pub(crate) mod survey;
mod touched;
pub(crate) mod trim;
