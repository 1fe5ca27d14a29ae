//! When a quiet connection gets a packet.
//!
//! To wake a thread costs more than a packet does. So one side asks and the other only answers, and all connections ask on the
//! beat of the heartbeats. Guarantees: the dialing side asks no later than the interval says. Must not know: who dials.

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::time::{Sleep, sleep_until};
use weft_local::clock::until_multiple_of;
use weft_types::limits::HEARTBEAT_INTERVAL as BEAT;

/// The accepting side waits so much longer, for the other's packet.
const PATIENCE: Duration = Duration::from_millis(100);
/// The dialing side may ask so much sooner, to meet a beat. More than a beat, so that it can change over to a better one.
const LEEWAY: Duration = BEAT.saturating_add(Duration::from_millis(50));
/// From the packet after which quinn waits for a keep-alive to the setting of its timer.
const TURN: Duration = Duration::from_millis(5);

/// The longest quiet time of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct KeepAlive(pub Duration);

impl KeepAlive {
    /// `None`: so short an interval leaves no time to wait for a beat.
    pub(super) fn new(interval: Duration) -> Option<Self> {
        (interval > LEEWAY + TURN).then_some(Self(interval))
    }

    /// For quinn. The wait for the beat comes on top.
    pub(super) fn when_dialing(self) -> Duration {
        self.0.saturating_sub(LEEWAY)
    }

    pub(super) fn when_accepting(self) -> Duration {
        self.0 + PATIENCE
    }

    /// How much later a timer ends that is set to `wait`. Quinn has one timer for all that a connection waits for, so a keep-alive
    /// is known by its length. What is due soon after it, the idle timeout or a retransmission, may be late by `LEEWAY`.
    fn delay(self, wait: Duration, until_multiple_of: impl Fn(Duration) -> Duration) -> Option<Duration> {
        self.when_dialing().checked_sub(wait).filter(|passed| *passed <= TURN)?;
        let delay_to_multiple_of = |interval: Duration| {
            let first = until_multiple_of(interval);
            let more = wait.saturating_sub(first).div_duration_f64(interval).ceil() as u32;
            (first + interval * more).saturating_sub(wait)
        };
        // Where the other connections of the endpoint ask too.
        let common = delay_to_multiple_of(self.0);
        Some(if common <= LEEWAY { common } else { delay_to_multiple_of(BEAT) })
    }

    fn delay_of(self, deadline: Instant) -> Option<Duration> {
        self.delay(deadline.saturating_duration_since(TokioRuntime.now()), until_multiple_of)
    }
}

/// Tokio for quinn, with keep-alives on the beat.
#[derive(Debug)]
pub(super) struct OnTheBeat(pub KeepAlive);

impl Runtime for OnTheBeat {
    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        let end = deadline + self.0.delay_of(deadline).unwrap_or_default();
        Box::pin(Timer { keep_alive: self.0, sleep: Box::pin(sleep_until(end.into())) })
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        TokioRuntime.spawn(future);
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

#[derive(Debug)]
struct Timer {
    keep_alive: KeepAlive,
    sleep: Pin<Box<Sleep>>,
}

impl AsyncTimer for Timer {
    fn reset(mut self: Pin<&mut Self>, deadline: Instant) {
        match self.keep_alive.delay_of(deadline) {
            // A `Sleep` that is only reset still wakes the thread at its earlier time.
            Some(delay) => self.sleep.set(sleep_until((deadline + delay).into())),
            None => self.sleep.as_mut().reset(deadline.into()),
        }
    }

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        Future::poll(self.sleep.as_mut(), context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::limits::{CONNECTION_KEEP_ALIVE, CONTROL_KEEP_ALIVE};

    const MS: Duration = Duration::from_millis(1);

    /// When the keep-alive goes after a packet, by the wall clock.
    fn next_ms(keep_alive: KeepAlive, packet_ms: u32, timer_set_ms: u32) -> u32 {
        let until_multiple_of = |interval: Duration| interval - MS * (timer_set_ms % interval.as_millis() as u32);
        let wait = keep_alive.when_dialing() - MS * (timer_set_ms - packet_ms);
        timer_set_ms + (wait + keep_alive.delay(wait, until_multiple_of).unwrap()).as_millis() as u32
    }

    #[test]
    fn a_keep_alive_falls_on_a_beat_within_its_interval() {
        for keep_alive in [CONNECTION_KEEP_ALIVE, CONTROL_KEEP_ALIVE].map(KeepAlive) {
            for (packet_ms, turn_ms) in (0..1000).flat_map(|packet_ms| [(packet_ms, 0), (packet_ms, 5)]) {
                let next_ms = next_ms(keep_alive, packet_ms, packet_ms + turn_ms);
                assert_eq!(next_ms % 250, 0, "after {packet_ms}");
                assert!(MS * (next_ms - packet_ms) <= keep_alive.0, "{next_ms} after {packet_ms}");
            }
        }
    }

    #[test]
    fn connections_soon_ask_together_and_once_in_an_interval() {
        const ANSWER_MS: u32 = 26;
        for (keep_alive, interval_ms) in [(CONNECTION_KEEP_ALIVE, 500), (CONTROL_KEEP_ALIVE, 1000)] {
            let next = |asked_ms| next_ms(KeepAlive(keep_alive), asked_ms + ANSWER_MS, asked_ms + ANSWER_MS);
            for first_ms in 0..1000 {
                let settled_ms = next(next(next(next(first_ms))));
                assert_eq!((settled_ms % interval_ms, next(settled_ms) - settled_ms), (0, interval_ms));
            }
        }
    }

    #[test]
    fn an_interval_that_would_make_quinn_ask_without_a_pause_is_refused() {
        assert_eq!([0, 300].map(|interval_ms| KeepAlive::new(MS * interval_ms)), [None, None]);
    }

    #[test]
    fn other_timers_end_in_time() {
        for wait_ms in [0, 1, 25, 100, 194, 201, 600, 3000] {
            assert_eq!(KeepAlive(CONNECTION_KEEP_ALIVE).delay(MS * wait_ms, |_| MS * 7), None);
        }
    }
}
