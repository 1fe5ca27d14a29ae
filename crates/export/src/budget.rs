//! The memory of requests, from their arrival until their replies are sent: bounded for each connection, and for a service as a whole.

use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// NBD clients that negotiate no limit send this much.
pub const MAX_REQUEST_BYTES: usize = 32 << 20;
const CONNECTION_BYTES: u32 = MAX_REQUEST_BYTES as u32;
/// Several connections whose peer has died can be full, and the others still work.
const SERVICE_BYTES: u32 = 8 * CONNECTION_BYTES;
/// What the smallest request counts as, which also bounds their number.
const LEAST_BYTES: usize = 32 << 10;

/// Clones share the same memory.
#[derive(Clone)]
pub struct Budget {
    service: Arc<Semaphore>,
    connection: Arc<Semaphore>,
}

/// The share of one request.
pub struct Permit(#[expect(dead_code, reason = "dropping them frees the share")] [OwnedSemaphorePermit; 2]);

fn cost(bytes: usize) -> u32 {
    bytes.clamp(LEAST_BYTES, MAX_REQUEST_BYTES) as u32
}

fn semaphore(bytes: u32) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(bytes as usize))
}

async fn acquire(from: &Arc<Semaphore>, bytes: u32) -> OwnedSemaphorePermit {
    match Arc::clone(from).acquire_many_owned(bytes).await {
        Ok(permit) => permit,
        Err(_) => unreachable!("a budget is never closed"),
    }
}

impl Budget {
    #[must_use]
    pub fn of_service() -> Self {
        Self { service: semaphore(SERVICE_BYTES), connection: semaphore(CONNECTION_BYTES) }
    }

    /// For another connection of the same service.
    #[must_use]
    pub fn for_connection(&self) -> Self {
        Self { service: Arc::clone(&self.service), connection: semaphore(CONNECTION_BYTES) }
    }

    /// First come, first served.
    pub async fn take(&self, bytes: usize) -> Permit {
        Permit([acquire(&self.connection, cost(bytes)).await, acquire(&self.service, cost(bytes)).await])
    }

    #[must_use]
    pub fn try_take(&self, bytes: usize) -> Option<Permit> {
        let take = |from: &Arc<Semaphore>| Arc::clone(from).try_acquire_many_owned(cost(bytes)).ok();
        Some(Permit([take(&self.connection)?, take(&self.service)?]))
    }

    /// Ends when no request of this connection is under way.
    pub async fn until_connection_is_idle(&self) {
        drop(acquire(&self.connection, CONNECTION_BYTES).await);
    }

    /// Ends when no request of any connection is under way.
    pub async fn until_service_is_idle(&self) {
        drop(acquire(&self.service, SERVICE_BYTES).await);
    }
}
