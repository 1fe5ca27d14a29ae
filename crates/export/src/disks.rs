//! The files that one service has in use.
//!
//! Guarantees: a file has one [`Disk`], so the requests of all connections, dead ones included, share one order (design 11.3).

use crate::disk::{Disk, Locking};
use futures_util::future::join_all;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;
use weft_client::Client;
use weft_types::InodeNumber;

/// Beyond this many, unused files are closed however recently they were used.
const MAX_IDLE_FILES: usize = 4096;

pub struct Disks {
    client: Client,
    locking: Locking,
    open: RefCell<BTreeMap<InodeNumber, Rc<Disk>>>,
    closing: Arc<Mutex<()>>,
}

impl Disks {
    #[must_use]
    pub fn new(client: Client, locking: Locking) -> Rc<Self> {
        Rc::new(Self { client, locking, open: RefCell::default(), closing: Arc::default() })
    }

    #[must_use]
    pub const fn client(&self) -> &Client {
        &self.client
    }

    /// It stays open, and locked, at least while the caller keeps it.
    #[must_use]
    pub fn get(&self, inode: InodeNumber) -> Rc<Disk> {
        let new = || Rc::new(Disk::new(self.client.clone(), inode, self.locking, Arc::clone(&self.closing)));
        let disk = Rc::clone(self.open.borrow_mut().entry(inode).or_insert_with(new));
        disk.last_use.set(Instant::now());
        disk
    }

    /// Closes the files that no request and no connection has, and that were last asked for at least `idle` ago.
    pub async fn close_idle(&self, idle: Duration) {
        let idle = if self.open.borrow().len() > MAX_IDLE_FILES { Duration::ZERO } else { idle };
        self.close_where(|disk| disk.last_use.get().elapsed() >= idle).await;
    }

    /// Closes a file unless a request has it.
    pub async fn close(&self, inode: InodeNumber) {
        self.close_where(|disk| disk.inode() == inode).await;
    }

    async fn close_where(&self, is_chosen: impl Fn(&Disk) -> bool) {
        let closing = Arc::clone(&self.closing).lock_owned().await;
        let mut unused = Vec::new();
        self.open.borrow_mut().retain(|_, disk| {
            let goes = Rc::strong_count(disk) == 1 && is_chosen(disk);
            unused.extend(goes.then(|| Rc::clone(disk)));
            !goes
        });
        // In a task of its own: if the caller is cancelled, a late unlock must still not follow the next lock.
        let closed = tokio::task::spawn_local(async move {
            join_all(unused.iter().map(|disk| disk.close())).await;
            drop(closing);
        });
        // It fails only when the runtime ends.
        let _ = closed.await;
    }
}
