//! After a loss of power that took acknowledged changes with it (decision 0037): sessions send again what the log lacks, and
//! until they have, or were waited for long enough, the group serves none of them.
//!
//! Owns: who has to send again, what came, and who waits to hear that it is safe.
//! Guarantees:
//! - What the log kept is not done again: it would undo a later change that the log kept too, and that nobody sends again.
//! - Of two changes of the same bytes the one wins that was later in the lost log, whichever comes first.
//! - A session is told that its changes are back when all that came is durable on every member that counts, and the metadata
//!   group has closed the recovery. So whoever leads next either asks everybody for everything anew, or nobody for anything.
//!
//! Must not know: what sessions keep, and how; and how a change gets its place in the log.

mod newest;
mod piece;

use super::flush::wish_sync;
use super::gate::{Passage, Phase};
use super::log::Log;
use super::members::Members;
use super::set_changes::SetChanges;
use super::store_reads::StoreReads;
use crate::actions::{Action, Reply, Report};
use crate::core::Context;
use crate::events::{ClientRequest, GroupMap, RequestToken};
use crate::mutants::{Mutant, planted};
use crate::request::refuse;
use crate::tuning::{RECOVERY_PATIENCE, RECOVERY_STALL};
use crate::view::Lookup;
use bytes::Bytes;
use newest::Newest;
use piece::{bytes_of, piece_of};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use weft_proto::control::{Recovered, SetChange};
use weft_types::error::NotServing;
use weft_types::{
    BootTime, ChunkId, DataError, Effect, Epoch, LogPosition, LossGeneration, Origin, PresentBlocks, SessionId, map,
};

/// What a primary knows of the recovery that is under way, if there is one.
#[derive(Default)]
pub(crate) struct Recovery {
    open: Option<Open>,
}

struct Open {
    /// The loss that it makes good. After another one everything is sent anew.
    to: LossGeneration,
    senders: BTreeMap<SessionId, Sender>,
    newest: Newest,
    /// What is being carried out, by its request: it counts when it has its place in the log.
    under_way: BTreeMap<RequestToken, Part>,
    /// Anything was done again.
    changed: bool,
    /// When something was last done or acknowledged, and how far that went.
    progress: (BootTime, LogPosition),
    stage: Stage,
}

struct Sender {
    heard: BootTime,
    state: SenderState,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SenderState {
    Sending,
    /// It has sent all that it kept, and waits to hear that it is safe.
    Done(RequestToken, Origin),
    /// It came too late: what it kept is lost.
    Late,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Taking,
    /// All that came is in the log up to here.
    Settling(LogPosition),
}

/// Bytes of a chunk that are changed, and when they first were.
struct Part {
    chunk: ChunkId,
    range: Range<u32>,
    position: LogPosition,
}

/// What a recovery needs of the other parts.
pub(crate) struct Needs<'a> {
    pub phase: Phase,
    pub log: &'a mut Log,
    pub members: &'a mut Members,
    pub set_changes: &'a mut SetChanges,
    pub store_reads: &'a mut StoreReads,
}

/// What is to be done for a change that was sent again.
pub(crate) enum Again {
    Nothing,
    Wait,
    Do(Piece),
}

/// What is open of a change, as a request of its own.
pub(crate) struct Piece {
    pub token: RequestToken,
    pub change: ClientRequest,
    /// Before it is carried out.
    pub log_end: LogPosition,
}

impl GroupMap {
    /// The recovery that is under way.
    #[must_use]
    pub fn recovering(&self) -> Option<map::Recovery> {
        self.cluster.recoveries.get(&self.record.pg).copied().filter(|recovery| recovery.ended.is_none())
    }
}

impl Open {
    fn begin(map: &GroupMap, to: LossGeneration, now: BootTime) -> Self {
        let sessions = map.cluster.sessions_of.get(&map.record.pg.volume);
        let sender = |session: &SessionId| (*session, Sender { heard: now, state: SenderState::Sending });
        Self {
            to,
            senders: sessions.into_iter().flatten().map(sender).collect(),
            newest: Newest::default(),
            under_way: BTreeMap::new(),
            changed: false,
            progress: (now, LogPosition::ZERO),
            stage: Stage::Taking,
        }
    }

    fn sender(&mut self, session: SessionId, now: BootTime) -> &mut Sender {
        self.senders.entry(session).or_insert(Sender { heard: now, state: SenderState::Sending })
    }

    /// Whether every session has sent all, or was waited for long enough.
    fn has_all(&mut self, cx: &mut Context<'_>) -> bool {
        let now = cx.clock.now;
        let patience = if planted(Mutant::RecoverInHaste) { Duration::ZERO } else { RECOVERY_PATIENCE };
        let mut late = 0;
        for sender in self.senders.values_mut().filter(|sender| sender.state == SenderState::Sending) {
            if now.since(sender.heard) < patience {
                return false;
            }
            late += 1;
        }
        if late > 0 {
            self.senders
                .values_mut()
                .filter(|sender| sender.state == SenderState::Sending)
                .for_each(|sender| sender.state = SenderState::Late);
            cx.report(Report::SessionsLate { sessions: late });
        }
        true
    }

    /// Gives the last word of every session a place behind all that came.
    fn close_log(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>) {
        for sender in self.senders.values() {
            if let SenderState::Done(_, origin) = sender.state {
                needs.log.sequence(cx, Effect::Nothing, Bytes::new(), Some(origin), None);
            }
        }
        self.stage = Stage::Settling(cx.core.log_end);
        self.progress.0 = cx.clock.now;
        wish_sync(needs.log, needs.members);
    }
}

impl Recovery {
    /// Whether a session that would be served otherwise has to wait, because others may still bring back what it would miss.
    pub fn check(&self, cx: &Context<'_>, epoch: Epoch, session: Option<SessionId>) -> Passage {
        let map = cx.core.map.as_ref().filter(|map| map.recovering().is_some());
        let Some(map) = map.filter(|_| !planted(Mutant::ServeBeforeRecovery)) else { return Passage::Go };
        let has_sent = |session| {
            let sender = self.open.as_ref().and_then(|open| open.senders.get(&session));
            sender.is_some_and(|sender| sender.state != SenderState::Sending)
        };
        match session {
            // What a forced replica missed comes first (decision 0033).
            None if map.is_unheard() => Passage::Go,
            // It asks by an old map: with the new one it knows what it has to send again.
            Some(session) if !has_sent(session) => {
                Passage::Refuse(DataError::NotServing { reason: NotServing::Peering(epoch) })
            }
            _ => Passage::Wait,
        }
    }

    /// A change that was acknowledged before the loss. What is to be done for it is done by whoever carries out changes.
    pub fn take(
        &mut self,
        cx: &mut Context<'_>,
        needs: &mut Needs<'_>,
        token: RequestToken,
        (written, position, change): (LossGeneration, LogPosition, &ClientRequest),
    ) -> Again {
        let (Some(session), Some((chunk, range))) = (change.session(), bytes_of(change)) else {
            return refused(cx, token, DataError::Malformed);
        };
        if change.is_of_an_earlier_epoch(cx) {
            let known = cx.core.map_version();
            return refused(cx, token, DataError::NotPrimary { known });
        }
        match needs.phase.check(cx, Some(session)) {
            Passage::Wait => return Again::Wait,
            Passage::Refuse(error) => return refused(cx, token, error),
            Passage::Go => {}
        }
        let Some(open) = self.open_for(cx, written) else { return lost(cx, token) };
        let now = cx.clock.now;
        let in_order = !planted(Mutant::LastSentWins);
        let sender = open.sender(session, now);
        sender.heard = now;
        if sender.state != SenderState::Sending || open.stage != Stage::Taking {
            return lost(cx, token);
        }
        // The cut that it was written after was durable by then, so the log has that too, or nobody knows what to cut.
        let uncut = change.generation().is_some_and(|(object, wanted)| {
            needs.log.object_generation(cx, object).is_some_and(|known| known < wanted)
        });
        if uncut {
            return lost(cx, token);
        }
        let kept =
            cx.view.history().iter().any(|last| last.epoch == position.epoch && last.sequence >= position.sequence);
        // Room that is reserved, and keeps what is there, is in nobody's way.
        let reserves = matches!(change.bare(), ClientRequest::Fill(fill) if fill.present == PresentBlocks::Keep);
        let part =
            if reserves || !in_order { Some(range.clone()) } else { open.newest.open_part(chunk, &range, position) };
        let part = part.filter(|_| !kept || planted(Mutant::RedoWhatWasKept));
        let Some(part) = part else {
            cx.act(Action::Reply { token, result: Ok(change.good_reply()) });
            return Again::Nothing;
        };
        // What lies beside a later change is done bit by bit: its session sends the whole again until nothing is left.
        let doing = if part == range { token } else { RequestToken(u64::MAX - needs.store_reads.new_id()) };
        let Some(change) = piece_of(change, &part) else { return refused(cx, token, DataError::Malformed) };
        if !reserves {
            open.under_way.insert(doing, Part { chunk, range: part, position });
        }
        Again::Do(Piece { token: doing, change, log_end: cx.core.log_end })
    }

    /// A change has its place in the log.
    pub fn sequenced(&mut self, token: RequestToken) {
        if let Some(open) = &mut self.open
            && let Some(part) = open.under_way.remove(&token)
        {
            open.newest.put(part.chunk, &part.range, part.position);
        }
    }

    /// A piece could not be carried out now. Its session's request waits.
    pub fn put_off(&mut self, piece: RequestToken) {
        if let Some(open) = &mut self.open {
            open.under_way.remove(&piece);
        }
    }

    /// A piece is being carried out, or is in the log already, which ended there before.
    pub fn carried_out(&mut self, cx: &Context<'_>, log_end_before: LogPosition) {
        if let Some(open) = &mut self.open {
            open.changed = true;
            if cx.core.log_end > log_end_before {
                open.progress.0 = cx.clock.now;
            }
        }
    }

    /// A session has nothing more to send, or asks what became of what it sent. Returns whether its request has to wait.
    pub fn on_sent_all(
        &mut self,
        cx: &mut Context<'_>,
        needs: &mut Needs<'_>,
        token: RequestToken,
        request: ClientRequest,
    ) -> Option<ClientRequest> {
        let ClientRequest::SentAll { origin, written, .. } = &request else { return None };
        let (origin, written) = (*origin, *written);
        if request.is_of_an_earlier_epoch(cx) {
            let known = cx.core.map_version();
            return refuse(cx, token, DataError::NotPrimary { known });
        }
        match needs.phase.check(cx, Some(origin.session)) {
            Passage::Wait => return Some(request),
            Passage::Refuse(error) => return refuse(cx, token, error),
            Passage::Go => {}
        }
        let now = cx.clock.now;
        let Some(open) = self.open_for(cx, written) else {
            if was_taken(cx, needs.log, origin, written) {
                cx.act(Action::Reply { token, result: Ok(request.good_reply()) });
                return None;
            }
            return refuse_lost(cx, token);
        };
        let is_taking = open.stage == Stage::Taking;
        let sender = open.sender(origin.session, now);
        match sender.state {
            SenderState::Late => return refuse_lost(cx, token),
            // Asked again: the earlier request has no answer to wait for.
            SenderState::Done(earlier, _) => {
                refuse(cx, earlier, DataError::NotServing { reason: NotServing::Overloaded });
            }
            SenderState::Sending if !is_taking => return refuse_lost(cx, token),
            SenderState::Sending => {}
        }
        sender.heard = now;
        sender.state = SenderState::Done(token, origin);
        needs.log.retry_waiting = true;
        None
    }

    /// The recovery that takes what was written under a generation, if it is under way.
    fn open_for(&mut self, cx: &Context<'_>, written: LossGeneration) -> Option<&mut Open> {
        let map = cx.core.map.as_ref()?;
        let under_way = map.recovering().filter(|recovery| recovery.from == written)?;
        if self.open.as_ref().is_none_or(|known| known.to != under_way.to) {
            self.open = Some(Open::begin(map, under_way.to, cx.clock.now));
        }
        self.open.as_mut()
    }

    pub const fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// One step further, if what is known allows it.
    pub fn go_on(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>) {
        let Some(map) = cx.core.map.as_ref() else { return };
        let Some(under_way) = map.recovering() else {
            self.end(cx, needs.log);
            return;
        };
        let live = map.cluster.live_sessions.clone();
        let Some(open) = self.open_for(cx, under_way.from) else { return };
        open.senders.retain(|session, sender| {
            let stays = live.contains(session);
            if let SenderState::Done(token, _) = sender.state
                && !stays
            {
                refuse(cx, token, DataError::Fenced);
            }
            stays
        });
        let now = cx.clock.now;
        // Nobody leads the metadata group, so no session can have heard of the loss either.
        if !cx.clock.has_lease() {
            open.senders.values_mut().for_each(|sender| sender.heard = now);
            open.progress.0 = now;
        }
        if needs.log.acked > open.progress.1 {
            open.progress = (now, needs.log.acked);
        }
        if open.stage == Stage::Taking && open.has_all(cx) {
            open.close_log(cx, needs);
        }
        if let Stage::Settling(last) = open.stage {
            let safe = !open.changed || (needs.log.acked >= last && needs.members.durable_on_all(cx) >= last);
            if safe || planted(Mutant::RecoverInMemory) {
                needs.set_changes.ask(cx, SetChange::Recovered { outcome: Recovered::Taken });
            }
        }
        // Too few members are there to take anything. What is left is served, and who sent something hears of a loss.
        if now.since(open.progress.0) >= RECOVERY_STALL {
            needs.set_changes.ask(cx, SetChange::Recovered { outcome: Recovered::GivenUp });
        }
    }

    /// The metadata group has closed it.
    fn end(&mut self, cx: &mut Context<'_>, log: &mut Log) {
        let Some(open) = self.open.take() else { return };
        for sender in open.senders.values() {
            if let SenderState::Done(token, origin) = sender.state {
                let written =
                    cx.core.map.as_ref().and_then(|map| map.cluster.recoveries.get(&map.record.pg)).map(|r| r.from);
                if written.is_some_and(|written| was_taken(cx, log, origin, written)) {
                    cx.act(Action::Reply { token, result: Ok(Reply::Done) });
                } else {
                    refuse_lost(cx, token);
                }
            }
        }
        log.retry_waiting = true;
    }

    /// Whoever waits to hear that its changes are safe. Everything is sent anew afterwards.
    pub fn drain(&mut self) -> impl Iterator<Item = RequestToken> + use<> {
        let senders = self.open.take().into_iter().flat_map(|open| open.senders.into_values());
        senders.filter_map(|sender| match sender.state {
            SenderState::Done(token, _) => Some(token),
            SenderState::Sending | SenderState::Late => None,
        })
    }
}

/// Whether the recovery is over and took in what this session had sent: then its last word has a place in the log, of the
/// epoch that closed it.
fn was_taken(cx: &Context<'_>, log: &Log, origin: Origin, written: LossGeneration) -> bool {
    let Some(map) = &cx.core.map else { return false };
    let last = map.cluster.recoveries.get(&map.record.pg);
    let Some(ended) = last.and_then(|last| last.closed(written)) else { return false };
    matches!(log.lookup(cx, origin), Lookup::Answered(place) if place.epoch == ended)
}

fn refuse_lost(cx: &mut Context<'_>, token: RequestToken) -> Option<ClientRequest> {
    let current = cx.core.map.as_ref().map_or(LossGeneration(0), |map| map.record.loss_generation);
    refuse(cx, token, DataError::Lost { current })
}

fn lost(cx: &mut Context<'_>, token: RequestToken) -> Again {
    refuse_lost(cx, token);
    Again::Nothing
}

fn refused(cx: &mut Context<'_>, token: RequestToken, error: DataError) -> Again {
    refuse(cx, token, error);
    Again::Nothing
}
