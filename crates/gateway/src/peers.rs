//! The recent connections of a service with floating addresses, stored so that its next owner can reset them.

use crate::store::{Record, ServiceFile};
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::Notify;

/// Twice what can be open. With IPv6 they fill most of an extended attribute.
const MAX_REMEMBERED: usize = 512;
const STORE_PAUSE: Duration = Duration::from_millis(250);

/// The service's end and the client's.
pub type Ends = (SocketAddr, SocketAddr);

/// The oldest comes first.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Recent(Vec<Ends>);

impl Record for Recent {
    const ATTRIBUTE: &'static [u8] = b"trusted.weft.connections";
}

pub struct Peers {
    recent: RefCell<Recent>,
    open: RefCell<BTreeSet<Ends>>,
    changed: Notify,
}

impl Peers {
    /// Without the record, clients only take longer to reconnect.
    pub async fn load(file: &ServiceFile) -> Self {
        let mut recent: Recent = file.read().await.ok().flatten().unwrap_or_default();
        recent.0.truncate(MAX_REMEMBERED);
        Self { recent: RefCell::new(recent), open: RefCell::default(), changed: Notify::new() }
    }

    pub fn opened(&self, ends: Ends) {
        let (Recent(recent), mut open) = (&mut *self.recent.borrow_mut(), self.open.borrow_mut());
        open.insert(ends);
        recent.retain(|known| *known != ends);
        recent.push(ends);
        if let Some(oldest) =
            recent.iter().position(|known| !open.contains(known)).filter(|_| recent.len() > MAX_REMEMBERED)
        {
            recent.remove(oldest);
        }
        self.changed.notify_one();
    }

    /// It stays in the record, because the client may not have learned of its end.
    pub fn closed(&self, ends: Ends) {
        self.open.borrow_mut().remove(&ends);
    }

    pub fn former(&self) -> Vec<Ends> {
        self.recent.borrow().0.iter().filter(|ends| !self.open.borrow().contains(ends)).copied().collect()
    }

    pub async fn keep_stored(&self, file: &ServiceFile) -> Infallible {
        loop {
            self.changed.notified().await;
            let recent = self.recent.borrow().clone();
            if let Err(error) = file.write(&recent).await {
                tracing::warn!(%error, "the list of connections could not be stored, so clients may be slow to notice a failover");
            }
            tokio::time::sleep(STORE_PAUSE).await;
        }
    }
}
