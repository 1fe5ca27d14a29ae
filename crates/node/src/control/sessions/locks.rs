//! Lock waits, held open until the wait is over (decision 0009), and lock tests, answered once the holder is known to be alive
//! (decision 0036).
//!
//! Guarantees: no polling of the state while nothing happens; as long as a client waits, the leader probes the sessions that block
//! it, so that an expired one is evicted (design 4.4). Must not know: what makes a wait end.

use crate::control::leader::leadership::Leadership;
use crate::control::leader::replies::unreadable;
use futures_util::future::join_all;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::Instant;
use weft_meta::leader::LeaderEvent;
use weft_meta::locks::{LockWaitState, wait_state};
use weft_proto::control::ControlReply;
use weft_proto::namespace::{NamespaceReply, Query};
use weft_raft::{MetaGroup, SettledWait};
use weft_types::limits::{LOCK_BLOCKER_CHECK, LOCK_POLL_WAIT};
use weft_types::{ErrorKind, InodeNumber, RequestNumber, SessionId};

/// What comes of a look at a wait.
pub enum Look {
    Over(ControlReply),
    /// These are in the way, and the leader asks after them.
    Waits {
        wanted: Vec<SessionId>,
    },
}

/// The simulator looks with the same eyes.
#[must_use]
pub fn look(state: LockWaitState) -> Look {
    match state {
        LockWaitState::Over => Look::Over(ControlReply::LockGranted),
        LockWaitState::Fenced => Look::Over(ControlReply::Refused(ErrorKind::Fenced)),
        LockWaitState::Waiting { blockers } => Look::Waits { wanted: blockers.into_iter().collect() },
    }
}

/// Whose lock a test found in the way, if that session has to be asked after before anybody is told. The simulator asks the same.
#[must_use]
pub fn holder_to_ask(query: &Query, found: &Result<NamespaceReply, ErrorKind>) -> Option<SessionId> {
    match (query, found) {
        (Query::LockConflict { session, .. }, Ok(NamespaceReply::LockConflict(Some(holder)))) => {
            // Who asks lives.
            Some(holder.session).filter(|holder| holder != session)
        }
        _ => None,
    }
}

/// What whoever tested is told: what was found when its holder lives, else why it has to ask again.
#[must_use]
pub fn told(holder: ControlReply, found: Result<NamespaceReply, ErrorKind>) -> ControlReply {
    match holder {
        ControlReply::SessionAlive { .. } => ControlReply::Namespace(Box::new(found)),
        why => why,
    }
}

/// The answer to a question about the namespace, once it may be given. `None`: this node leads no more, or stops. `of_guests` is from
/// [`weft_meta::guests::holders_to_ask`].
pub(crate) async fn judged(
    leader: &Rc<Leadership>,
    query: &Query,
    (found, of_guests): (Result<NamespaceReply, ErrorKind>, Option<Vec<SessionId>>),
) -> Option<ControlReply> {
    let holders = of_guests.unwrap_or_else(|| holder_to_ask(query, &found).into_iter().collect());
    // All at once, so that two dead hosts are fenced in the time of one.
    let asked =
        holders.into_iter().map(|session| leader.ask(move |ticket| LeaderEvent::HolderAsked { ticket, session }));
    for holder in join_all(asked).await {
        if !matches!(holder, Some(ControlReply::SessionAlive { .. })) {
            return holder;
        }
    }
    Some(ControlReply::Namespace(Box::new(found)))
}

/// `AwaitLock`: answered when the wait is over, or after `wait_ms`.
pub(crate) async fn await_lock(
    group: &MetaGroup,
    leader: &Rc<Leadership>,
    session: SessionId,
    inode: InodeNumber,
    request: RequestNumber,
    wait_ms: u32,
) -> ControlReply {
    let deadline = Instant::now() + Duration::from_millis(u64::from(wait_ms)).min(LOCK_POLL_WAIT);
    // Before the first look, so that nothing happens unseen in between.
    let mut settled = group.settled_waits();
    let mut state = match leader.current(|view| wait_state(view, session, inode, request)).await {
        Ok(state) => state,
        Err(reply) => return reply,
    };
    loop {
        match look(state) {
            Look::Over(reply) => return reply,
            Look::Waits { wanted } => {
                for session in wanted {
                    leader.step(LeaderEvent::SessionWanted { session });
                }
            }
        }
        let look_again = deadline.min(Instant::now() + LOCK_BLOCKER_CHECK);
        let _ = tokio::time::timeout_at(look_again, heard_of(&mut settled, (session, request))).await;
        if !leader.is_leading() {
            return leader.not_leader();
        }
        // What is applied here is enough: a wait that is over stays over.
        state = match group.read(|view| wait_state(view, session, inode, request)) {
            Ok(state) => state,
            Err(error) => return unreadable(&error),
        };
        if Instant::now() >= deadline && matches!(state, LockWaitState::Waiting { .. }) {
            return ControlReply::LockWaits;
        }
    }
}

/// Ends when this wait is over, or when so much happened that it may be.
async fn heard_of(settled: &mut tokio::sync::broadcast::Receiver<SettledWait>, wait: SettledWait) {
    while settled.recv().await.is_ok_and(|over| over != wait) {}
}
