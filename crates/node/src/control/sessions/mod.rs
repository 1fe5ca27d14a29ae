//! Requests of client sessions, served by the metadata leader.

mod alternations;
pub(crate) mod file_activity;
pub mod growths;
pub(crate) mod lives;
pub mod locks;
pub(crate) mod names;
pub(crate) mod opening;
pub(crate) mod programs;
pub mod questions;
pub(crate) mod watch;
