//! What the monitor remembers of the past: a day of load, and a week of used space.
//!
//! Guarantees: bounded, also when the clock jumps; it is of one cluster; a time without measurements stays a gap.
//!
//! | file | subject |
//! |---|---|
//! | `load` | requests, throughput, latency and health, in slots of five minutes |
//! | `space` | the used space of disks and quotas, and when they will be full |
//! | `vms` | the I/O and space of each VM, in slots of a quarter of an hour |
//! | `files` | keeping all across a restart |

mod files;
mod load;
mod space;
pub mod vms;

pub use files::Files;
pub use load::{SLOT_SECONDS, Slot};
pub use space::{Forecast, Gauge, Sample};
use weft_types::ClusterId;

pub const DAY_SECONDS: i64 = 24 * 3600;

#[derive(Clone, PartialEq, Debug, Default)]
pub struct History {
    /// `None` until a cluster has answered.
    cluster: Option<String>,
    pub load: load::Load,
    pub space: space::Space,
    pub vms: vms::Days,
}

impl History {
    /// Forgets what is of another cluster. A node's machine may be set up again with its state directory in place.
    pub fn follow(&mut self, cluster: ClusterId) {
        let cluster = Some(cluster.to_string());
        if self.cluster != cluster {
            *self = Self { cluster, ..Self::default() };
        }
    }
}
