//! One mount, two processes: the one that serves it leaves it to another, and programs that use it wait for that moment only.
//!
//! | who | says | then |
//! |---|---|---|
//! | the one that serves | `Offer`: who it is | the next one asks the cluster for the session |
//! | the next one | `Ready` | the first takes no more requests and makes everything durable |
//! | the one that serves | `Left`, and two descriptors | the next one has all that it needs |
//! | the next one | `Taken` | from here on the mount is its own |
//!
//! Guarantees: until `Taken` was said the first process can go on, and does when the other is silent or gone; nobody else reads the kernel's
//! requests meanwhile. What is said is text with names, so that releases understand each other. Must not know: what requests mean.

mod giving;
mod messages;
mod taking;
mod unanswered;

pub use giving::{Mount, listen};
pub use messages::MountLeft;
pub use taking::{served_by, take};
pub use unanswered::Unanswered;
