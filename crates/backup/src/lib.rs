//! What is done with snapshots: they are sent as checked streams, taken on a schedule, and replicated to a second cluster.
//!
//! [`send()`] turns a snapshot into [`Record`]s, and [`receive()`] turns those into a snapshot with the same id. Between them lies a
//! channel ([`replication`]), or a file or pipe ([`stream`]). All of it stands on [`weft_volume`]: nodes know nothing of it.
//! The manual is `docs/BACKUP.md`.

mod arrival;
pub mod backups;
pub mod bases;
mod differences;
mod error;
pub mod flatten;
pub mod freeze;
mod image_header;
pub mod links;
pub mod mutants;
mod order;
mod path;
pub mod pattern;
mod rate_limit;
pub mod reader;
mod receive;
pub mod record;
pub mod references;
mod relatives;
pub mod replication;
mod retention;
pub mod schedule;
mod send;
mod series;
mod settings;
pub mod snapshots;
pub mod space;
mod staging;
pub mod status;
pub mod stream;
mod time_of_day;
pub mod usage;
pub mod waiver;

pub use arrival::Arrival;
pub use error::{Error, Result};
pub use path::TreePath;
pub use rate_limit::RateLimit;
pub use receive::receive;
pub use record::{Header, Record, Summary};
pub use relatives::LEAST_SHARED_BYTES;
pub use retention::{LongRetention, Retention};
pub use send::send;
pub use series::{Interval, show_interval, show_times};
pub use settings::tell as record_event;
pub use staging::{Staging, Tree};
pub use time_of_day::TimeOfDay;

/// Reads or writes under way at once, of up to 1 MiB each. Scattered changes are small, so it takes many to keep nodes busy.
const REQUESTS_IN_FLIGHT: usize = 24;
/// Records that wait between who makes them and who takes them.
pub const QUEUED_RECORDS: usize = 8;
