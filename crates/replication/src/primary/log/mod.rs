//! The log of this epoch: where a change gets its place, and when it counts as acknowledged and readable.
//!
//! Owns: the open batch, the entries that are not on every member yet with whoever waits for them, and the block locks.
//! Guarantees: every entry has the place after the one before it, and leaves with its batch or never. Nobody hears that a change is
//! done before every member that counts has it, on its disk if that was asked for (design 5.1).
//! Must not know: who may be served, what other members are sent, and why a lock is held.

mod batch;
mod locks;
mod sync_predictor;
mod window;

pub(super) use batch::SentBatch;
pub(super) use locks::LockId;
pub(super) use window::{Waiter, Window};

use crate::actions::Action;
use crate::core::Context;
use crate::events::RequestToken;
use crate::mutants::{Mutant, planted};
use crate::scope::Scope;
use crate::view::Lookup;
use batch::Batch;
use bytes::Bytes;
use locks::Locks;
use std::sync::Arc;
use sync_predictor::SyncPredictor;
use weft_proto::data::{AGAIN, Standing};
use weft_proto::replication::SyncWish;
use weft_types::limits::{MAX_INFLIGHT_BYTES_PER_PG, MAX_INFLIGHT_ENTRIES_PER_PG};
use weft_types::{
    AckMode, DiskId, Effect, Entry, EntryHeader, Epoch, LogPosition, LossGeneration, ObjectId, Origin, Sequence,
    TruncateGeneration,
};
use window::Cost;

pub(crate) struct Log {
    pub epoch: Epoch,
    /// First entry of this epoch; `ZERO` until the log before it is settled.
    pub first: LogPosition,
    /// Carried out here: the last entry given to `Action::Append`.
    pub appended: LogPosition,
    /// On every member that counts (design 5.1).
    pub acked: LogPosition,
    /// On every member that is not behind (design 5.5).
    pub readable: LogPosition,
    /// What is not acknowledged yet.
    pub window: Window,
    /// Whether the members are to sync what they get with the open batch, and this one too.
    pub sync: SyncWish,
    /// Something changed that waiting requests may have waited for: they are tried again when the batch ends.
    pub retry_waiting: bool,
    batch: Batch,
    locks: Locks,
    /// Clients that wait for an entry that has left the window, or for its durability.
    late: Vec<(LogPosition, Waiter)>,
    /// Truncations that are not durable everywhere.
    cuts: Vec<(ObjectId, LogPosition)>,
    predictor: SyncPredictor,
}

impl Log {
    pub fn new(epoch: Epoch, appended: LogPosition) -> Self {
        Self {
            epoch,
            first: LogPosition::ZERO,
            appended,
            acked: LogPosition::ZERO,
            readable: LogPosition::ZERO,
            window: Window::default(),
            sync: SyncWish::Later,
            retry_waiting: false,
            batch: Batch::default(),
            locks: Locks::default(),
            late: Vec::new(),
            cuts: Vec::new(),
            predictor: SyncPredictor::default(),
        }
    }

    /// Gives an entry its place in the log. It leaves with the batch.
    pub fn sequence(
        &mut self,
        cx: &mut Context<'_>,
        effect: Effect,
        data: Bytes,
        origin: Option<Origin>,
        waiter: Option<Waiter>,
    ) -> LogPosition {
        let scope = Scope::of(&effect);
        let origin = origin.filter(|origin| origin.operation != AGAIN);
        self.batch.note_generation(cx, &effect);
        let cost = Cost::of(&effect, data.len());
        let cut = if let Effect::Truncate { object, .. } = &effect { Some(*object) } else { None };
        let header = self.next_header(cx, effect, origin, None);
        let position = header.position;
        self.cuts.extend(cut.map(|object| (object, position)));
        let is_durable = waiter.as_ref().is_some_and(|w| w.ack == AckMode::Disk);
        self.batch.durable_entries += usize::from(is_durable);
        if self.predictor.sequenced() || is_durable {
            self.sync = SyncWish::Now;
        }
        self.window.push(position, scope, origin.map(|o| (o.session, o.operation)), waiter, cost);
        self.batch.push(Arc::new(Entry { header, data }), cost.room_bytes);
        position
    }

    /// A resync copy: an effect on `target` alone, at a place of its own (design 5.7).
    pub fn sequence_copy(&mut self, cx: &mut Context<'_>, target: DiskId, effect: Effect, data: Bytes) -> LogPosition {
        let mut header = self.next_header(cx, effect, None, Some(target));
        let position = header.position;
        let copy = Arc::new(Entry { header: header.clone(), data });
        header.effect = Effect::Nothing;
        if planted(Mutant::CopyBlocksReads) {
            let cost = Cost::of(&copy.header.effect, copy.data.len());
            self.window.push(position, Scope::of(&copy.header.effect), None, None, cost);
        }
        self.batch.push_copy(Arc::new(Entry { header, data: Bytes::new() }), target, copy);
        position
    }

    fn next_header(
        &self,
        cx: &mut Context<'_>,
        effect: Effect,
        origin: Option<Origin>,
        only_for: Option<DiskId>,
    ) -> EntryHeader {
        let previous = cx.core.log_end;
        let position = LogPosition::new(self.epoch, Sequence(previous.sequence.0 + 1));
        cx.core.log_end = position;
        EntryHeader { position, previous, origin, only_for, effect }
    }

    pub const fn has_open_batch(&self) -> bool {
        !self.batch.is_empty()
    }

    /// Room that the open batch takes on the disk of every member.
    pub const fn batch_room_bytes(&self) -> u64 {
        self.batch.room_bytes
    }

    /// Everything that was sequenced since the last call, if anything: it is sent and appended now.
    pub fn end_batch(&mut self) -> Option<SentBatch> {
        self.batch.end(&mut self.appended)
    }

    /// What was sequenced and neither appended nor sent does not exist.
    pub fn drop_batch(&mut self, cx: &mut Context<'_>) {
        self.batch = Batch::default();
        cx.core.log_end = self.appended;
    }

    /// Every member that counts is at `acked`, every one that is read with at `readable`. True when that is further than before.
    pub fn reached(&mut self, cx: &mut Context<'_>, acked: LogPosition, readable: LogPosition) -> bool {
        let further = acked > self.acked || readable > self.readable;
        self.acked = self.acked.max(acked);
        self.readable = self.readable.max(readable).max(self.acked);
        if further {
            cx.set_committed(self.readable);
        }
        further
    }

    /// Answers whoever waited for what is now acknowledged, or durable on every member that counts.
    pub fn answer_waiters(&mut self, cx: &mut Context<'_>, durable: LogPosition) {
        while let Some(mut entry) = self.window.pop_through(self.acked) {
            if let Some(waiter) = entry.waiter.take() {
                let in_memory = waiter.ack == AckMode::Memory || planted(Mutant::DiskAckInMemory);
                if in_memory || entry.position <= durable {
                    answer(cx, waiter, entry.position, durable);
                } else {
                    self.late.push((entry.position, waiter));
                }
            }
        }
        if !self.late.is_empty() {
            let acked = self.acked;
            let (ready, rest): (Vec<_>, Vec<_>) = std::mem::take(&mut self.late)
                .into_iter()
                .partition(|(at, waiter)| *at <= acked && (waiter.ack == AckMode::Memory || *at <= durable));
            self.late = rest;
            ready.into_iter().for_each(|(at, waiter)| answer(cx, waiter, at, durable));
        }
        if !self.cuts.is_empty() {
            let before = self.cuts.len();
            self.cuts.retain(|(_, at)| *at > durable);
            self.retry_waiting |= self.cuts.len() < before;
        }
    }

    /// Answers somebody who asks for an entry that has its place, as soon as it is as safe as was asked for.
    pub fn answer_when_acked(
        &mut self,
        cx: &mut Context<'_>,
        position: LogPosition,
        waiter: Waiter,
        durable: LogPosition,
    ) {
        let in_memory = waiter.ack == AckMode::Memory || planted(Mutant::DiskAckInMemory);
        let is_safe = in_memory || position <= durable;
        if position <= self.acked && is_safe {
            answer(cx, waiter, position, durable);
            return;
        }
        if !is_safe {
            self.sync = SyncWish::Now;
        }
        self.late.push((position, waiter));
    }

    pub const fn has_late_waiters(&self) -> bool {
        !self.late.is_empty()
    }

    /// Everybody who waits for an entry. Nobody does afterwards.
    pub fn drain_waiters(&mut self) -> impl Iterator<Item = RequestToken> + '_ {
        let late = std::mem::take(&mut self.late).into_iter().map(|(_, waiter)| waiter);
        self.window.drain_waiters().chain(late).map(|waiter| waiter.token)
    }

    /// What the log knows of an operation, the open batch included (design 5.8).
    pub fn lookup(&self, cx: &Context<'_>, origin: Origin) -> Lookup {
        match self.window.find_origin(cx.view.log_end(), origin.session, origin.operation) {
            Some(position) => Lookup::Answered(position),
            None => cx.view.lookup(origin.session, origin.operation),
        }
    }

    /// The latest truncate generation of an object, the open batch included.
    pub fn object_generation(&self, cx: &Context<'_>, object: ObjectId) -> Option<TruncateGeneration> {
        cx.view.object_generation(object).max(self.batch.generation(object))
    }

    /// Whether a truncation of the object may still be lost.
    pub fn is_cut_volatile(&self, object: ObjectId) -> bool {
        self.cuts.iter().any(|(cut, _)| *cut == object) && !planted(Mutant::WriteBehindVolatileCut)
    }

    pub fn is_full(&self) -> bool {
        self.window.len() >= MAX_INFLIGHT_ENTRIES_PER_PG || self.window.data_bytes() >= MAX_INFLIGHT_BYTES_PER_PG as u64
    }

    /// Somebody wants what was acknowledged so far to be durable.
    pub fn flushed(&mut self) {
        self.predictor.flushed();
    }

    pub fn is_locked(&self, scope: Scope) -> bool {
        self.locks.conflicts(scope)
    }

    /// Nobody else changes this until it is released. The caller has asked whether it is locked.
    pub fn lock(&mut self, scope: Scope) -> LockId {
        self.locks.take(scope)
    }

    pub fn unlock(&mut self, scope: Scope, lock: LockId) {
        self.locks.release(scope, lock);
        self.retry_waiting = true;
    }

    pub fn drop_locks(&mut self) {
        self.locks = Locks::default();
    }
}

/// Tells whoever asked for a change that it is done, and how safe it is (decision 0037).
fn answer(cx: &mut Context<'_>, waiter: Waiter, position: LogPosition, durable: LogPosition) {
    let generation = cx.core.map.as_ref().map_or(LossGeneration(0), |map| map.record.loss_generation);
    let standing = Standing { position, durable, generation };
    cx.act(Action::Placed { token: waiter.token, standing });
    cx.act(Action::Reply { token: waiter.token, result: Ok(waiter.reply) });
}
