//! Flushes (design 5, flush).
//!
//! Owns: the flushes that are not answered. Guarantees: one is answered when every member that counts at that time has reported,
//! under its present incarnation, a durable position at or past everything that was acknowledged when the flush came. Must not
//! know: how a member syncs.

use super::gate::{Gate, Passage};
use super::log::Log;
use super::members::Members;
use crate::actions::{Action, Reply};
use crate::core::Context;
use crate::events::RequestToken;
use crate::mutants::{Mutant, planted};
use crate::request::refuse;
use crate::tuning::{FLUSH_PATIENCE, SYNC_RETRY};
use weft_proto::replication::SyncWish;
use weft_types::error::NotServing;
use weft_types::{BootTime, DataError, LogPosition, LossGeneration, SessionId};

struct Flush {
    token: RequestToken,
    session: SessionId,
    target: LogPosition,
    since: BootTime,
    asked: BootTime,
}

/// What flushes need of the other parts.
pub(crate) struct Needs<'a> {
    pub log: &'a mut Log,
    pub members: &'a mut Members,
    pub gate: &'a Gate,
}

#[derive(Default)]
pub(crate) struct Flushes {
    waiting: Vec<Flush>,
}

impl Flushes {
    /// Carries a flush out, or says that it has to wait for the group to serve.
    pub fn attempt(
        &mut self,
        cx: &mut Context<'_>,
        needs: &mut Needs<'_>,
        token: RequestToken,
        session: SessionId,
    ) -> bool {
        match needs.gate.check(cx, Some(session)) {
            Passage::Wait => return false,
            Passage::Refuse(error) => {
                refuse(cx, token, error);
                return true;
            }
            Passage::Go => {}
        }
        let now = cx.clock.now;
        needs.log.flushed();
        // The position is one of this epoch's log: a larger one of an earlier loss generation cannot meet it. Before anything
        // of this epoch is on every member, what earlier epochs acknowledged is still to be made durable: all of it lies
        // before the first entry of this one.
        let earlier = if planted(Mutant::FlushOfThisEpoch) { LogPosition::ZERO } else { needs.log.first };
        // Nobody hears when the last changes of a fenced session are acknowledged, and a snapshot must not get them later (design 8.2).
        let is_fenced = |session| cx.core.map.as_ref().is_some_and(|map| !map.cluster.live_sessions.contains(&session));
        let left = needs.log.window.last_of(is_fenced).filter(|_| !planted(Mutant::FlushBesideFenced));
        let target = needs.log.acked.max(earlier).max(left.unwrap_or_default());
        self.waiting.push(Flush { token, session, target, since: now, asked: now });
        let durable = needs.members.durable_on_all(cx);
        self.answer(cx, needs.gate, durable);
        if !self.waiting.is_empty() {
            wish_sync(needs.log, needs.members);
        }
        true
    }

    /// Answers those for which enough is durable on every member that counts.
    pub fn answer(&mut self, cx: &mut Context<'_>, gate: &Gate, durable: LogPosition) {
        if self.waiting.is_empty() {
            return;
        }
        let of_map = cx.core.map.as_ref().map_or(LossGeneration(0), |map| map.record.loss_generation);
        let old = planted(Mutant::FlushOldGeneration);
        let generation = if old { LossGeneration(of_map.0.saturating_sub(1)) } else { of_map };
        let mut at = 0;
        while at < self.waiting.len() {
            if self.waiting[at].target > durable {
                at += 1;
                continue;
            }
            // Lease and session are checked when it is answered, not only when it came (design 4.2).
            let result = match gate.check(cx, Some(self.waiting[at].session)) {
                Passage::Wait => {
                    at += 1;
                    continue;
                }
                Passage::Go => Ok(Reply::Flushed(generation)),
                Passage::Refuse(error) => Err(error),
            };
            let flush = self.waiting.swap_remove(at);
            cx.act(Action::Reply { token: flush.token, result });
        }
    }

    /// Refuses what has waited too long, and asks silent members again: requests and reports may be lost with a connection.
    /// True when there was anything to ask.
    pub fn ask_again(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>) -> bool {
        let now = cx.clock.now;
        let mut stale = needs.log.has_late_waiters();
        for flush in &mut self.waiting {
            if now.since(flush.asked) >= SYNC_RETRY {
                flush.asked = now;
                stale = true;
            }
        }
        let waiting = std::mem::take(&mut self.waiting).into_iter();
        let (expired, rest): (Vec<_>, Vec<_>) = waiting.partition(|flush| now.since(flush.since) >= FLUSH_PATIENCE);
        self.waiting = rest;
        for flush in expired {
            refuse(cx, flush.token, DataError::NotServing { reason: NotServing::Overloaded });
        }
        if stale {
            needs.members.forget_syncs();
            wish_sync(needs.log, needs.members);
        }
        stale
    }

    /// Everybody who waits. Nobody does afterwards.
    pub fn drain(&mut self) -> impl Iterator<Item = RequestToken> + use<> {
        std::mem::take(&mut self.waiting).into_iter().map(|flush| flush.token)
    }
}

/// Here and on every other member.
pub(super) fn wish_sync(log: &mut Log, members: &mut Members) {
    log.sync = SyncWish::Now;
    members.wish_sync();
}
