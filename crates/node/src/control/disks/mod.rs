//! This node's disks as the cluster sees them: added, resized, released, converted, filling up.

pub(crate) mod changes;
pub(crate) mod conversion_turn;
mod descriptions;
pub(crate) mod fullness;
