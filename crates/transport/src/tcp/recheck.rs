//! When one lane of an endpoint has stalled, tests all others at once.
//!
//! A firewall forgets all flows together, and a switch drops the large frames of all. An idle stream shows that only when it is used, so a write
//! that needs several lanes would wait for each of them in turn. Guarantees: a lane gets at most one round of probes in `PAUSE`.

use super::{GREETING_BYTES, stall};
use crate::connection::Connection;
use crate::error::CloseReason;
use crate::lane::Channel;
use crate::outgoing::OutgoingFrame;
use bytes::Bytes;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use weft_proto::frame::{FrameKind, Service};

/// The probes of one round find further stalls, which need no round of their own.
const PAUSE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Recheck {
    stalled: Notify,
    last_round: Cell<Option<Instant>>,
}

impl Recheck {
    /// Includes a connection until it ends, if TCP carries it.
    pub(crate) fn include(self: &Rc<Self>, connection: &Connection) {
        if !connection.statistics().is_some_and(|statistics| statistics.is_tcp) {
            return;
        }
        let (recheck, connection) = (Rc::clone(self), connection.clone());
        crate::spawn_local(async move {
            loop {
                tokio::select! {
                    biased;
                    reason = connection.closed() => return recheck.ended(&reason),
                    () = recheck.stalled.notified() => probe(&connection),
                }
            }
        });
    }

    fn ended(&self, reason: &CloseReason) {
        let is_stall =
            matches!(reason, CloseReason::Lane(why) | CloseReason::Peer(why) if why.ends_with(stall::REASON));
        let is_due = self.last_round.get().is_none_or(|last| last.elapsed() >= PAUSE);
        if is_stall && is_due {
            self.last_round.set(Some(Instant::now()));
            self.stalled.notify_waiters();
        }
    }
}

/// Gives each idle stream bytes that the peer's kernel has to acknowledge: a reply to no call, which every release ignores.
fn probe(connection: &Connection) {
    static LARGER_THAN_A_FRAME: [u8; GREETING_BYTES] = [0; GREETING_BYTES];
    for channel in Channel::ALL {
        let outgoing = connection.outgoing(channel);
        if outgoing.queued_bytes() == 0 {
            // Heartbeats must not wait behind a frame that may be lost.
            let payload = Bytes::from_static(if channel == Channel::Bulk { &LARGER_THAN_A_FRAME } else { &[] }).into();
            let (kind, service) = (FrameKind::Reply, Service::Transport);
            // It cannot be too long.
            let _ = outgoing.push(OutgoingFrame { kind, service, correlation: 0, header: &(), payload });
        }
    }
}
