//! Directories that another host has moved while this host's kernel has them cached.
//!
//! The kernel keeps one name for a directory. When LOOKUP returns it under another parent, the kernel moves that name, but only if it gets
//! the rename lock and the old parent's lock without waiting (`__d_unalias`). Otherwise it repeats the system call once, and then fails with
//! ESTALE. A rename between two directories holds the rename lock itself, so it would fail both times.
//!
//! So the repeated call gets an *alias*: a new node id with the same inode number, for which the kernel has no name yet. So does a call
//! that makes a name. Every other call gets the usual id, so that working directories, watches and locks follow the directory.
//!
//! Guarantees: nothing is lent of an alias or within it; an alias needs no state, so it outlasts this process. Bounded.

#[cfg(test)]
mod tests;
mod tracker;

pub use tracker::Tracker;

/// Apart from the adapter's other planted bugs, because the simulator's kernel has no locks.
#[allow(dead_code)]
pub mod mutants {
    weft_types::planted_bugs! {
        /// A system call that the kernel repeats gets the same node id for a moved directory again.
        RepeatMovedDirectory,
        /// A name is removed through an alias while the kernel may use it in the directory itself.
        RemoveLentNameThroughAlias,
    }
}

use crate::names::Place;
use crate::server::Server;
use mutants::{Mutant, planted};
use std::time::Duration;
use weft_client::{Borrower, KernelThread, boot_time};
use weft_types::{Attributes, FileKind, InodeNumber};

const ALIAS: u64 = 1 << 63;
/// Of an alias. The bits above them tell the aliases of one directory apart.
const INODE_BITS: u32 = 48;
const LOOK_AGAIN: Duration = Duration::from_millis(1);
/// A thread that has sent a request goes to sleep as soon as it gets a processor.
const LOOKS_AT_THREAD: usize = 20;

/// What the kernel calls an inode: its number, or an alias.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct NodeId(pub u64);

impl NodeId {
    fn alias(self, serial: u64) -> Option<Self> {
        (self.0 >> INODE_BITS == 0).then_some(Self(ALIAS | (serial << INODE_BITS) | self.0))
    }

    pub const fn is_alias(self) -> bool {
        self.0 & ALIAS != 0
    }

    pub const fn inode(self) -> InodeNumber {
        InodeNumber(if self.is_alias() { self.0 & ((1 << INODE_BITS) - 1) } else { self.0 })
    }
}

/// The number and the arguments of the system call in which a thread waits, if this process may see them.
async fn system_call_of(thread: KernelThread) -> Option<String> {
    for _ in 0..LOOKS_AT_THREAD {
        // The read takes a lock of the thread's process.
        let read = move || std::fs::read_to_string(format!("/proc/{}/syscall", thread.0));
        let call = tokio::task::spawn_blocking(read).await.ok()?.ok()?;
        if !call.starts_with("running") {
            return Some(call);
        }
        tokio::time::sleep(LOOK_AGAIN).await;
    }
    None
}

impl Server {
    /// The id with which LOOKUP is answered.
    pub async fn node_for(
        &self,
        parent: NodeId,
        name: &[u8],
        found: &Attributes,
        thread: Option<KernelThread>,
    ) -> NodeId {
        let node = NodeId(found.inode.0);
        match (name, thread) {
            (b".", _) => parent,
            (b"..", _) => node,
            (_, Some(thread)) if found.kind == FileKind::Directory => {
                let has_moved = self.moved.borrow().has_moved(node, parent, name);
                let call = if has_moved { system_call_of(thread).await } else { None };
                if has_moved {
                    // A repeated call then shows itself by asking for them.
                    self.kernel.forget_attributes(parent.inode());
                }
                self.moved.borrow_mut().look_up(node, (parent, name), (thread, call), boot_time())
            }
            _ => {
                self.moved.borrow_mut().told(parent, name, Some(found));
                node
            }
        }
    }

    /// Removes or moves names. The kernel applies that only to the parents that it has named, so with an alias among them it must
    /// have none of the names on loan.
    pub async fn change_names<T>(&self, places: &[&Place], change: impl Future<Output = T>) -> T {
        if !places.iter().any(|place| place.parent_node.is_alias()) || planted(Mutant::RemoveLentNameThroughAlias) {
            return change.await;
        }
        self.changes_through_aliases.update(|count| count + 1);
        for place in places {
            let place = (place.parent, place.name.clone());
            while self.client.names().borrow().is_name_lent(&place, boot_time()) {
                tokio::time::sleep(LOOK_AGAIN).await;
            }
        }
        let changed = change.await;
        self.changes_through_aliases.update(|count| count - 1);
        changed
    }
}
