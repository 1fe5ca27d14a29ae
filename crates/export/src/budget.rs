//! The memory of requests, from their arrival until their replies are sent: bounded for each connection, and for a service as a whole.

use crate::mutants::{Mutant, planted};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// NBD clients that negotiate no limit send this much.
pub const MAX_REQUEST_BYTES: usize = 32 << 20;
const CONNECTION_BYTES: u32 = MAX_REQUEST_BYTES as u32;
/// Several connections whose peer has died can be full, and the others still work.
const SERVICE_BYTES: u32 = 8 * CONNECTION_BYTES;
/// What the smallest request counts as, which also bounds their number.
const LEAST_BYTES: usize = 32 << 10;
/// Of one connection's requests that wait for an image's I/O limit. Each takes about 2 KiB.
const PARKED_REQUESTS: u32 = 4096;

/// Clones share the same memory.
#[derive(Clone)]
pub struct Budget {
    service: Arc<Semaphore>,
    connection: Arc<Semaphore>,
    parking: Arc<Semaphore>,
    requests: Arc<AtomicU64>,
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
        Self::within(semaphore(SERVICE_BYTES))
    }

    fn within(service: Arc<Semaphore>) -> Self {
        let (connection, parking) = (semaphore(CONNECTION_BYTES), semaphore(PARKED_REQUESTS));
        Self { service, connection, parking, requests: Arc::default() }
    }

    /// For another connection of the same service.
    #[must_use]
    pub fn for_connection(&self) -> Self {
        Self::within(Arc::clone(&self.service))
    }

    /// First come, first served.
    pub async fn take(&self, bytes: usize) -> Permit {
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.acquire(bytes).await
    }

    async fn acquire(&self, bytes: usize) -> Permit {
        Permit([acquire(&self.connection, cost(bytes)).await, acquire(&self.service, cost(bytes)).await])
    }

    /// Waits for an image's I/O limit without the request's share, so that other images do not wait too (design 11.9). The request must
    /// hold no data and no range. Returns a share of `then_bytes`.
    pub async fn wait_out(&self, delay: impl Future<Output = ()>, permit: Permit, then_bytes: usize) -> Permit {
        let Some(_parked) = self.parking.try_acquire().ok().filter(|_| !planted(Mutant::HoldBudgetUnderLimit)) else {
            delay.await;
            return permit;
        };
        drop(permit);
        delay.await;
        self.acquire(then_bytes).await
    }

    /// How many requests of this connection have had a share.
    #[must_use]
    pub fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }

    #[must_use]
    pub fn try_take(&self, bytes: usize) -> Option<Permit> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        let take = |from: &Arc<Semaphore>| Arc::clone(from).try_acquire_many_owned(cost(bytes)).ok();
        Some(Permit([take(&self.connection)?, take(&self.service)?]))
    }

    /// Ends when no request of this connection is under way.
    pub async fn until_connection_is_idle(&self) {
        drop(acquire(&self.connection, CONNECTION_BYTES).await);
    }

    /// The same, and none waits for a limit.
    pub async fn until_all_are_answered(&self) {
        self.until_connection_is_idle().await;
        drop(acquire(&self.parking, PARKED_REQUESTS).await);
        self.until_connection_is_idle().await;
    }

    /// Ends when no request of any connection is under way.
    pub async fn until_service_is_idle(&self) {
        drop(acquire(&self.service, SERVICE_BYTES).await);
    }
}
