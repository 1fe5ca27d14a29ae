//! Finds a TCP stream that is stalled although its peer can be reached, so that the connection is dialed again.
//!
//! TCP cannot repair a flow that a firewall forgot or whose large frames a switch drops. After a gap in the network it waits up to as long again,
//! because each retransmission doubles its timer. A new connection takes milliseconds in all three cases.
//!
//! Guarantees: a stream counts as stalled only by the kernel's own retransmission timer, so a peer that is busy or does not read is never given
//! up here. While QUIC gets no answer either, the connection stays. An idle lane has no timer.

use super::stream::Life;
use crate::mutants::{Mutant, planted};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::pin::{Pin, pin};
use std::task::{Context, Waker};
use std::time::Duration;
use tokio::time::sleep;
use weft_local::clock::until_multiple_of;
use weft_types::limits::HEARTBEAT_INTERVAL;

pub(super) const REASON: &str = "TCP is stalled while QUIC gets through";

/// The kernel retransmits no sooner (`TCP_RTO_MIN`).
const FIRST_RETRANSMISSION: Duration = Duration::from_millis(200);
/// Between two checks of a socket with unacknowledged bytes.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// What became of the bytes that were written to a socket, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Sent {
    Acknowledged,
    InFlight,
    /// The retransmission timer has fired, and nothing was acknowledged since.
    Stalled {
        acknowledged_bytes: u64,
    },
}

impl Sent {
    fn on(socket: BorrowedFd<'_>) -> Self {
        // SAFETY: the struct consists of integers.
        let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
        let mut length = size_of_val(&info) as libc::socklen_t;
        // SAFETY: the descriptor is open, and the kernel writes at most `length` bytes. After an error all fields are still zero.
        unsafe {
            libc::getsockopt(
                socket.as_raw_fd(),
                libc::IPPROTO_TCP,
                libc::TCP_INFO,
                (&raw mut info).cast(),
                &raw mut length,
            );
        }
        // A live peer with a closed window leaves at most one probe in a row unanswered (`tcp_invalid_ratelimit`).
        if info.tcpi_retransmits > 0 || info.tcpi_probes > 1 {
            Self::Stalled { acknowledged_bytes: info.tcpi_bytes_acked }
        } else if info.tcpi_unacked > 0 || info.tcpi_notsent_bytes > 0 {
            Self::InFlight
        } else {
            Self::Acknowledged
        }
    }

    const fn is_stalled(self) -> bool {
        matches!(self, Self::Stalled { .. })
    }
}

/// The state of the lane's worst stream.
fn sent(life: &Life) -> Sent {
    let streams = life.streams.borrow();
    let open = streams.iter().filter_map(std::rc::Weak::upgrade);
    open.map(|stream| Sent::on(stream.socket.borrow().as_fd())).max().unwrap_or(Sent::Acknowledged)
}

/// After this, the answer to a retransmission that is on its way now has arrived.
fn answer_time(round_trip: Duration) -> Duration {
    2 * (CHECK_INTERVAL + round_trip)
}

/// Returns when the lane should be given up.
pub(super) async fn until_only_tcp_is_stalled(life: &Life) {
    let mut ping = Ping::default();
    loop {
        life.wrote.notified().await;
        // After a heartbeat the check shares the wake-up of the next one.
        sleep(until_multiple_of(HEARTBEAT_INTERVAL).max(FIRST_RETRANSMISSION)).await;
        loop {
            // This check covers what was written so far.
            let _ = pin!(life.wrote.notified()).enable();
            match sent(life) {
                Sent::Acknowledged => break,
                stall @ Sent::Stalled { .. } if !planted(Mutant::WaitForRetransmission) => {
                    if outlasts_a_ping(life, stall, &mut ping).await {
                        return;
                    }
                }
                _ => sleep(CHECK_INTERVAL).await,
            }
        }
    }
}

async fn outlasts_a_ping(life: &Life, stall: Sent, ping: &mut Ping) -> bool {
    let received = || life.quic.stats().udp_rx.datagrams;
    let before = received();
    while received() == before && !planted(Mutant::RedialDuringGap) {
        ping.send(&life.quic).await;
        sleep(CHECK_INTERVAL).await;
        if sent(life) != stall {
            return false;
        }
    }
    sleep(answer_time(life.quic.rtt())).await;
    sent(life) == stall
}

/// Makes the peer's QUIC send an acknowledgement. quinn has no call for that, so this writes a byte to a QUIC stream. A peer that uses TCP reads
/// none, in any release; the stream's window bounds what it keeps.
#[derive(Default)]
struct Ping(Option<(quinn::SendStream, quinn::RecvStream)>);

impl Ping {
    async fn send(&mut self, quic: &quinn::Connection) {
        if self.0.is_none() {
            self.0 = tokio::time::timeout(CHECK_INTERVAL, quic.open_bi()).await.ok().and_then(Result::ok);
        }
        if let Some((stream, _)) = &mut self.0 {
            // Without room in the window, the next keep-alive does the same.
            let _ = Pin::new(stream).poll_write(&mut Context::from_waker(Waker::noop()), &[0]);
        }
    }
}

/// Runs an exchange on a new socket whose peer has just answered over QUIC.
pub(super) async fn unless_stalled<T>(
    socket: BorrowedFd<'_>,
    round_trip: Duration,
    exchange: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let stalled = async {
        loop {
            let before = Sent::on(socket);
            sleep(if before.is_stalled() { answer_time(round_trip) } else { CHECK_INTERVAL }).await;
            if before.is_stalled() && Sent::on(socket) == before {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        result = exchange => result,
        () = stalled => Err(io::Error::new(io::ErrorKind::TimedOut, "the peer acknowledges no segment of the greeting")),
    }
}
