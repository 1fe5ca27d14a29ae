//! When a kept connection is exchanged for a new one while it works: on request, by its age, and to get back from QUIC to TCP.
//!
//! Guarantees: the old one serves until the new one is up, and its calls get their answers; a port that takes TCP without ever
//! carrying a lane costs ever fewer attempts.

use super::{Dial, Shared, by_chance};
use crate::connection::Connection;
use std::future::pending;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const TCP_LOOK: Duration = if cfg!(test) { Duration::from_millis(100) } else { Duration::from_secs(60) };
const LONGEST_TCP_PAUSE: Duration = Duration::from_secs(24 * 3600);
const RETRY: Duration = Duration::from_secs(1);
const DRAIN_LOOK: Duration = Duration::from_secs(1);
/// Longer than any poll that a node holds.
const LONGEST_DRAIN: Duration = Duration::from_secs(60);

pub(super) struct Replacement {
    tcp_pause: Duration,
}

impl Replacement {
    pub(super) const fn new() -> Self {
        Self { tcp_pause: TCP_LOOK }
    }

    /// The next connection. It never returns while the present one is good enough.
    pub(super) async fn of(&mut self, present: &Connection, shared: &Shared, dial: &Dial) -> Connection {
        let aged = async {
            match shared.lifetime.get() {
                Some(lifetime) => sleep(by_chance(lifetime)).await,
                None => pending().await,
            }
        };
        tokio::select! {
            () = shared.replace.notified() => {}
            () = aged => {}
            () = self.until_tcp_is_reached(present, shared) => {}
        }
        loop {
            match dial().await {
                Ok(next) => return next,
                Err(error) => tracing::debug!(%error, "a connection is replaced later"),
            }
            sleep(RETRY).await;
        }
    }

    async fn until_tcp_is_reached(&mut self, present: &Connection, shared: &Shared) {
        let is_quic = present.statistics().is_some_and(|statistics| !statistics.is_tcp);
        let Some((endpoint, address)) = shared.target.as_ref().filter(|_| is_quic) else {
            self.tcp_pause = TCP_LOOK;
            return pending().await;
        };
        sleep(by_chance(self.tcp_pause)).await;
        while !endpoint.reaches_tcp_port(*address).await {
            sleep(by_chance(TCP_LOOK)).await;
        }
        self.tcp_pause = (self.tcp_pause * 4).min(LONGEST_TCP_PAUSE);
    }
}

pub(super) async fn retire(former: Connection) {
    let began = Instant::now();
    sleep(DRAIN_LOOK).await;
    while former.has_pending_calls() && former.is_open() && began.elapsed() < LONGEST_DRAIN {
        sleep(DRAIN_LOOK).await;
    }
    former.close("another connection has taken its place");
}
