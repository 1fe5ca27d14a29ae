//! Names and attributes that the kernel may use for a time without asking (design 9.4).
//!
//! Responsible for: the waits and the timer that the cache's loans need. Guarantees: only an answer to GETATTR lends attributes, and only one to
//! LOOKUP lends a name. Must not know: how long a loan may be.

use crate::moved::NodeId;
use crate::server::Server;
use std::rc::Rc;
use std::time::Duration;
use weft_client::crash::Key;
use weft_client::{KernelThread, boot_time};
use weft_types::{Attributes, ErrorKind, FileKind};

/// An old name may go before its time: its thread shows up, or the change was this host's own.
const LOOK_AGAIN: Duration = Duration::from_millis(2);
/// The kernel counts the time of a name from when the thread that asked runs again (design 9.4).
const LATEST_START: Duration = Duration::from_secs(1);
/// So that few answers write to the crash log.
const LOGGED_AHEAD: Duration = Duration::from_millis(50);

impl Server {
    /// The answer to GETATTR, and how long it holds. The kernel has to get it without a wait.
    ///
    /// # Errors
    /// As [`Self::attributes`].
    pub async fn lend_attributes(self: &Rc<Self>, node: NodeId) -> Result<(Attributes, Duration), ErrorKind> {
        let (names, inode) = (self.client.names(), node.inode());
        let mut attributes = self.attributes(inode).await?;
        while names.borrow_mut().old_names_end(inode, boot_time()).is_some() {
            tokio::time::sleep(LOOK_AGAIN).await;
            attributes = self.attributes(inode).await?;
        }
        // The size of an open file changes without the leader, and its pages could hold up the notice that ends a loan.
        if self.client.has_open(inode) {
            return Ok((attributes, Duration::ZERO));
        }
        // Another host's first write does not recall the loan, and `tar -S` does not read a file without blocks.
        if attributes.kind == FileKind::Regular && attributes.size_bytes > 0 && attributes.allocated_bytes == 0 {
            return Ok((attributes, Duration::ZERO));
        }
        if node.is_alias() || self.moved.borrow().is_watched(node, boot_time()) {
            return Ok((attributes, Duration::ZERO));
        }
        let time = names.borrow_mut().lend_attributes(&attributes, boot_time());
        self.log_loan(time, Duration::ZERO);
        if !time.is_zero() && !self.watches_lease.replace(true) {
            weft_client::spawn_local(Rc::clone(self).watch_lease());
        }
        Ok((attributes, time))
    }

    /// How long the answer to LOOKUP holds. `thread` is `None` where the kernel does not name it.
    pub fn lend_name(&self, parent: NodeId, name: Vec<u8>, node: NodeId, thread: Option<KernelThread>) -> Duration {
        if parent.is_alias() || node.is_alias() || self.changes_through_aliases.get() > 0 {
            return Duration::ZERO;
        }
        // The kernel lets root search every directory: where root is nobody, only a look-up can refuse him.
        let Some(thread) = thread.filter(|_| !self.client.root_is_nobody()) else { return Duration::ZERO };
        let time =
            self.client.names().borrow_mut().lend_name((parent.inode(), name), node.inode(), thread, boot_time());
        self.log_loan(time, LATEST_START);
        time
    }

    /// A successor after a crash waits until the kernel has cached nothing.
    fn log_loan(&self, time: Duration, late_by: Duration) {
        let end = boot_time() + time + late_by;
        if !time.is_zero() && end > self.logged_loans_end.get() {
            self.logged_loans_end.set(end + LOGGED_AHEAD);
            self.log.put(Key::Loans, &self.logged_loans_end.get());
        }
    }

    /// Returns when the kernel asks for everything again.
    pub async fn end_loans(&self) {
        while boot_time() < self.client.names().borrow_mut().stop_lending() {
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    async fn watch_lease(self: Rc<Self>) {
        loop {
            let Some(end) = self.client.names().borrow_mut().end_loans_with_lease(boot_time()) else { break };
            tokio::time::sleep(end.since(boot_time())).await;
        }
        self.watches_lease.set(false);
    }
}
