//! `weft monitor`: a process beside a node, or anywhere, that looks at the cluster for people and for other programs.
//!
//! Responsible for: metrics for Prometheus, health over HTTP, a page to read, and telling somebody when something is wrong. Guarantees: it only reads; a
//! node neither knows it nor waits for it; on a network it answers only who knows its token. Must not know: how data are stored.
//!
//! | file | subject |
//! |---|---|
//! | `watch` | the threads, and the loop that polls the cluster |
//! | `endpoint` | the address and password of the HTTP server |
//! | `access` | as whom it asks the cluster |
//! | `memory` | what was seen last, and the load of the last hour |
//! | `history` | a day of load and a week of used space, and their files |
//! | `capacity` | how much fits into a volume, and when it will be full |
//! | `replacement` | which disks to replace, and the command for it |
//! | `images` | the list of images, with their hosts, snapshots and backups |
//! | `vms` | the list of VMs, and the view of one |
//! | `local_mounts` | how long the requests of this machine's mounts take |
//! | `alarms` | what began and what ended, told once |
//! | `hooks` | the threads that deliver alarms |
//! | `outbox` | the queue and the retries of one receiver |
//! | `spool` | undelivered alarms on the disk |
//! | `receiver` | one delivery to a program or a URL |
//! | `picture` | what the page shows |
//! | `metrics` | what Prometheus reads |
//! | `exposition` | the text formats of the metrics |
//! | `http` | who may ask for what |

mod access;
mod alarms;
mod capacity;
mod endpoint;
mod exposition;
mod history;
mod hooks;
mod http;
mod images;
mod local_mounts;
mod local_user;
mod memory;
mod metrics;
pub mod mutants;
mod outbox;
mod picture;
mod receiver;
mod replacement;
mod spool;
mod vms;
mod watch;

pub use access::Access;
pub use capacity::Capacity;
pub use endpoint::Endpoint;
pub use history::Forecast;
pub use hooks::Hooks;
pub use local_mounts::print_mount_statistics;
pub use receiver::WEBHOOK_VARIABLE;
pub use receiver::{Receiver, SERVICE_SETTINGS};
pub use watch::Monitor;
