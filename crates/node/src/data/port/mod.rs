//! The shell that drives a data node in its thread.
//!
//! | file | subject |
//! |---|---|
//! | `thread` | the thread: how it starts, what it waits for, how it ends |
//! | `thread_host`, `workers` | what the node stands on there; the threads that may block |
//! | `server`, `dialers` | the data port; connections to the other nodes |
//! | `replication_port`, `route`, `network_choice` | the port on the replication network; the connections to one peer; which is used |
//! | `link` | what leaves on such a connection in one frame |

pub(crate) mod dialers;
pub(crate) mod link;
pub(crate) mod network_choice;
mod replication_port;
mod route;
mod server;
pub(crate) mod thread;
pub(crate) mod thread_host;
pub(crate) mod workers;
