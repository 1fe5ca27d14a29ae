//! Who is served now.
//!
//! Owns: the phase of this primary, and the recovery after a loss, because both keep sessions waiting. Guarantees: lease, session
//! and phase are looked at in the very step that gives a change its place or a read its answer (design 4.2). Must not know: what a
//! request does.

use super::log::Log;
use super::recovery::Recovery;
use crate::core::Context;
use crate::events::{ClientRequest, GroupMap};
use crate::mutants::{Mutant, planted};
use weft_types::error::NotServing;
use weft_types::{DataError, Epoch, SessionId};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    /// The log before this epoch is not settled, or it is not committed yet who has it.
    Peering,
    Serving,
    /// The map moves the primary away, or a later one was heard of: nothing is answered any more (design 4.3).
    Moved,
}

/// What becomes of a request at the gate.
pub(crate) enum Passage {
    Go,
    Wait,
    Refuse(DataError),
}

impl Phase {
    /// Lease, session and phase, as they are now. A request that names a newer map than this one does not come here before that
    /// map has (design 4.2): the node holds it back, because only then does it know which groups it leads.
    pub fn check(self, cx: &Context<'_>, session: Option<SessionId>) -> Passage {
        let Some(map) = cx.core.map.as_ref() else { return Passage::Wait };
        if self == Self::Moved {
            return Passage::Refuse(DataError::NotServing { reason: NotServing::Moving });
        }
        let leased = cx.clock.has_lease() || planted(Mutant::ServeWithoutLease);
        if self != Self::Serving || !leased || (session.is_some() && map.is_unheard()) {
            return Passage::Wait;
        }
        match session.filter(|_| !planted(Mutant::ServeStruck)) {
            Some(session) if !map.cluster.live_sessions.contains(&session) => Passage::Refuse(DataError::Fenced),
            _ => Passage::Go,
        }
    }
}

pub(crate) struct Gate {
    epoch: Epoch,
    pub phase: Phase,
    pub recovery: Recovery,
}

impl Gate {
    pub fn new(epoch: Epoch) -> Self {
        Self { epoch, phase: Phase::Peering, recovery: Recovery::default() }
    }

    /// Whether a session is served now. `None` is the metadata group, which asks for nobody.
    pub fn check(&self, cx: &Context<'_>, session: Option<SessionId>) -> Passage {
        match self.phase.check(cx, session) {
            Passage::Go => self.recovery.check(cx, self.epoch, session),
            passage => passage,
        }
    }

    /// Whether a request may be carried out now. What was acknowledged before waits for nobody.
    pub fn check_request(&self, cx: &Context<'_>, request: &ClientRequest) -> Passage {
        if request.is_again() { self.phase.check(cx, request.session()) } else { self.check(cx, request.session()) }
    }

    /// Why a request has waited for so long.
    pub fn reason_to_wait(&self, cx: &Context<'_>, log: &Log, request: &ClientRequest) -> NotServing {
        match self.phase {
            Phase::Peering => NotServing::Peering(self.epoch),
            Phase::Moved => NotServing::Moving,
            Phase::Serving if !cx.clock.has_lease() => NotServing::NoLease,
            Phase::Serving if cx.core.map.as_ref().is_some_and(GroupMap::is_unheard) => NotServing::Truncating,
            Phase::Serving if !has_minimum(cx) => NotServing::BelowMinimum,
            Phase::Serving => match request.generation() {
                Some((object, wanted)) if log.object_generation(cx, object).is_some_and(|have| have < wanted) => {
                    NotServing::Truncating
                }
                _ => NotServing::Overloaded,
            },
        }
    }
}

/// design 5.3: writes wait while too few members are up to date.
pub(super) fn has_minimum(cx: &Context<'_>) -> bool {
    if planted(Mutant::NoMinimum) {
        return true;
    }
    cx.core.map.as_ref().is_some_and(|map| {
        let up_to_date = map.record.boxes_with(|m| m.is_level());
        up_to_date >= usize::from(map.record.min_in_sync)
    })
}
