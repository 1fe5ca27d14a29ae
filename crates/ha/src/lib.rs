//! Restarts the VMs of a dead libvirt host on another one, without a cluster manager and without power fencing (design 14, decision 0066).
//!
//! Each VM has a record in `/.weft-ha` of its volume, which names the mount session that runs it. Must not know: the command line.
//!
//! | file | subject |
//! |---|---|
//! | `record`, `phase`, `store` | the records of VMs and hosts, and how their volume keeps them |
//! | `decision`, `admission`, `standbys` | pure: what an agent does next, which starts the hook admits, which host is first in line |
//! | `definition`, `libvirt` | a domain's XML, and calls of `virsh` |
//! | `placement`, `memory` | which host takes which VM when several need memory at once |
//! | `needs`, `checks`, `readiness`, `drift` | what a domain refers to, whether this host has it, and whether definitions differ |
//! | `whereabouts`, `writers`, `endings` | which files have a VM's latest writes, and the evidence for that |
//! | `layout`, `drives`, `xml`, `pending` | the description of disks by which standbys follow a guest |
//! | `cloned` | pure: the definition of a VM's clone |
//! | `headers` | the backing files of a VM that does not run |
//! | `edits`, `migration` | which definition was changed last, and why a guest could not migrate |
//! | `paths`, `pinning` | the files that no client may delete |
//! | `guard`, `network` | stopping this host's guests while their mount has no lease |
//! | `linger` | how long a node outlasts guests when all machines are powered off |
//! | `remount` | replacing a mount that is fenced or dead |
//! | `hook` | libvirt's hook |
//! | `agent`, `volume`, `resources` | `weft ha run`: gathers facts, and carries out what `decision` plans |
//! | `overview` | the state of a VM for lists and health |

pub mod admission;
mod agent;
mod checks;
pub mod cloned;
pub mod decision;
pub mod definition;
pub mod drift;
pub mod drives;
pub mod edits;
pub mod endings;
pub mod guard;
mod headers;
pub mod hook;
pub mod layout;
pub mod libvirt;
pub mod linger;
mod memory;
mod migration;
#[cfg(test)]
mod model;
pub mod mutants;
mod needs;
mod network;
pub mod overview;
pub mod paths;
pub mod pending;
pub mod phase;
mod pinning;
pub mod placement;
mod readiness;
pub mod record;
mod remount;
mod resources;
pub mod standbys;
pub mod store;
mod volume;
pub mod whereabouts;
mod writers;
pub mod xml;

pub use agent::run;
pub use weft_types::LEAVING_MARK;

/// What `weft client list` shows for the session of an agent.
pub const AGENT_PROGRAM: &str = "weft ha run";
