//! The metadata leader: being it, and finding it.

pub(crate) mod extents;
pub(crate) mod fenced_mounts;
pub(crate) mod leadership;
pub(crate) mod membership;
pub mod name_leases;
mod repeats;
pub(crate) mod replies;
pub(crate) mod route;
mod trash_space;
pub(crate) mod volume_sizes;
