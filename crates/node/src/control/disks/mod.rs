//! This node's disks as the cluster sees them: added, resized, released, filling up.

pub(crate) mod changes;
mod descriptions;
pub(crate) mod fullness;
