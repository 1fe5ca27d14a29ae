//! What follows when a part got further: whom it concerns, and in which order they hear of it.

use super::Primary;
use super::gate::Phase;
use super::peering::hand_over;
use super::repair::{Ended, Then};
use super::rewrite::Outlook;
use crate::actions::Report;
use crate::core::Context;
use crate::events::BadBlock;
use crate::request::refuse;
use crate::withdrawal::give_way;
use weft_proto::control::SetChange;
use weft_types::error::NotServing;
use weft_types::{ChunkId, DataError};

impl Primary {
    /// Everything that is asked again until it is done. Cheap when there is nothing to do.
    pub(super) fn work(&mut self, cx: &mut Context<'_>) {
        self.ask_for_promises(cx);
        if self.gate.phase == Phase::Peering {
            let (peering, needs) = &mut self.lend_to_peering();
            peering.go_on(cx, needs);
        }
        if self.gate.phase == Phase::Serving {
            let (recovery, needs) = &mut self.lend_to_recovery();
            recovery.go_on(cx, needs);
            hand_over(cx, Phase::Serving, &self.members, &mut self.set_changes);
            if let Some(disk) = self.members.caught_up(&self.log, self.set_changes.set_version) {
                self.set_changes.ask(cx, SetChange::Caught { disk });
            }
            self.members.join(cx, &self.log);
            let (resync, needs) = &mut self.lend_to_resync();
            resync.go_on(cx, needs);
            self.rewrite(cx);
        }
    }

    pub(super) fn rewrite(&mut self, cx: &mut Context<'_>) {
        if self.rewrites.is_busy() && self.gate.phase == Phase::Serving && !self.gate.recovery.is_open() {
            let (rewrites, needs) = &mut self.lend_to_rewrites();
            rewrites.go_on(cx, needs);
        }
    }

    pub(super) fn ask_for_promises(&mut self, cx: &mut Context<'_>) {
        if self.gate.phase != Phase::Moved && cx.core.state_is_durable() {
            self.members.prepare(cx, self.log.epoch);
        }
    }

    pub(super) fn recover(&mut self, cx: &mut Context<'_>) {
        if self.gate.recovery.is_open() && self.gate.phase == Phase::Serving {
            let (recovery, needs) = &mut self.lend_to_recovery();
            recovery.go_on(cx, needs);
        }
    }

    /// A member may have got further, or count no more.
    pub(super) fn advance(&mut self, cx: &mut Context<'_>) {
        if self.gate.phase != Phase::Serving {
            return;
        }
        let (acked, readable) = self.members.reach(self.log.appended);
        self.check_acknowledged(cx, acked);
        if self.log.reached(cx, acked, readable) {
            let (reads, needs) = &mut self.lend_to_reads();
            reads.release(cx, needs);
            self.log.retry_waiting |= !self.requests.queue.is_empty();
        }
        self.answer_waiters(cx);
    }

    /// Answers whoever waited for what is now acknowledged or durable.
    pub(super) fn answer_waiters(&mut self, cx: &mut Context<'_>) {
        if self.gate.phase == Phase::Serving {
            let durable = self.members.durable_on_all(cx);
            self.log.answer_waiters(cx, durable);
            self.flushes.answer(cx, &self.gate, durable);
        }
    }

    /// Repairs a block, if there is one to repair.
    pub(super) fn repair(&mut self, cx: &mut Context<'_>, bad: Option<(ChunkId, BadBlock)>, then: Then) {
        let Some((chunk, bad)) = bad else { return };
        if bad.expected.is_none() {
            let error = self.await_rewrite(cx, chunk, bad);
            self.after_repair(cx, Some(Ended { then, result: Err(error) }));
            return self.rewrite(cx);
        }
        let (repairs, needs) = &mut self.lend_to_repairs();
        let ended = repairs.begin(cx, needs, chunk, bad, then);
        self.after_repair(cx, ended);
    }

    /// The answer to a client that needs a block whose hash is lost here. The client asks again while any replica may have the block.
    fn await_rewrite(&mut self, cx: &mut Context<'_>, chunk: ChunkId, bad: BadBlock) -> DataError {
        let outlook = self.rewrites.hurry(&self.members, chunk, cx.clock.now);
        if outlook == Outlook::NoSpaceHere && give_way(cx) {
            return DataError::NotServing { reason: NotServing::Moving };
        }
        if outlook == Outlook::UnderWay || self.resync.does_without(cx, chunk) {
            return DataError::NotServing { reason: NotServing::Overloaded };
        }
        cx.report(Report::Unrepairable { chunk, block: bad.block });
        DataError::Corrupt
    }

    /// Whoever needed the block goes on, or fails.
    pub(super) fn after_repair(&mut self, cx: &mut Context<'_>, ended: Option<Ended>) {
        let Some(Ended { then, result }) = ended else { return };
        match (then, result) {
            (Then::Read(read), Ok(())) => {
                let (reads, needs) = &mut self.lend_to_reads();
                reads.start(cx, needs, read);
            }
            (Then::Read(read), Err(error)) => self.reads.fail(cx, read, error),
            (Then::Merge { merge, edge } | Then::MergeBelow { merge, edge }, Ok(())) => {
                let (requests, needs) = &mut self.lend_to_requests();
                requests.merges.read_edge(cx, needs, merge, edge);
            }
            (Then::Merge { merge, .. } | Then::MergeBelow { merge, .. }, Err(error)) => {
                let (requests, needs) = &mut self.lend_to_requests();
                requests.merges.fail(cx, needs, merge, error);
            }
            (Then::Nothing, _) => {}
        }
    }

    pub(super) fn serve(&mut self, cx: &mut Context<'_>) {
        self.gate.phase = Phase::Serving;
        self.members.peers.iter_mut().for_each(|peer| peer.progress = cx.clock.now);
        cx.report(Report::Serving { epoch: self.log.epoch });
        self.log.retry_waiting = true;
    }

    /// The primary's rights end: nothing is answered at this epoch any more (design 4.3).
    pub(super) fn move_away(&mut self, cx: &mut Context<'_>) {
        if self.gate.phase != Phase::Moved {
            self.refuse_all(cx, &DataError::NotServing { reason: NotServing::Moving });
            self.gate.phase = Phase::Moved;
            self.resync.give_up();
        }
    }

    /// Another one leads.
    pub fn step_down(&mut self, cx: &mut Context<'_>) {
        let known = cx.core.map_version();
        self.refuse_all(cx, &DataError::NotPrimary { known });
        self.log.drop_batch(cx);
    }

    /// Ends every request with an error. Sequenced ones may have happened; the client asks again.
    pub fn refuse_all(&mut self, cx: &mut Context<'_>, error: &DataError) {
        let waiting = self.requests.queue.take().into_iter().map(|waiting| waiting.token);
        let tokens = waiting
            .chain(self.log.drain_waiters())
            .chain(self.flushes.drain())
            .chain(self.requests.merges.drain())
            .chain(self.requests.tidy.drain())
            .chain(self.reads.drain())
            .chain(self.gate.recovery.drain());
        for token in tokens {
            refuse(cx, token, error.clone());
        }
        self.log.drop_locks();
        self.store_reads.forget();
        self.repairs.forget();
        self.rewrites.forget();
    }
}
