//! The primary: composes its parts, and orders what a step does to them.
//!
//! | part | owns |
//! |---|---|
//! | `log` | the open batch, the entries that are not on every member, the block locks |
//! | `members` | what is known of each other member, and the stream to it |
//! | `set_changes` | what the metadata group was asked to change |
//! | `gate` | the phase, and so who is served now; with it the `recovery` after a loss |
//! | `peering` | how far the way to serving is |
//! | `requests` | clients' changes on their way into the log, and all that waits |
//! | `reads`, `flushes` | those that are not answered |
//! | `repairs` | blocks that are taken from another member |
//! | `resync` | the member that is copied to |
//! | `rewrites` | blocks whose hashes a member has lost |
//! | `store_reads` | for whom each read of the store is |
//!
//! No part knows `Primary`. What it needs of other parts is lent to it for a call (`lending`), and what others have to do next it
//! returns: a block to repair, say. Beside the parts there are `dispatch` (which part a client's request goes to), `follow_up`
//! (what follows when a part got further) and `status`. Guarantees: when something gets further on the members, everybody who
//! waited for it hears of it in the same step.

mod dispatch;
mod flush;
mod follow_up;
mod gate;
mod invariants;
mod lending;
mod log;
mod members;
mod peering;
mod reads;
mod recovery;
mod repair;
mod requests;
mod resync;
mod rewrite;
mod set_changes;
mod status;
mod store_reads;

use crate::actions::{Action, Reply, Report};
use crate::core::Context;
use crate::events::{GroupMap, ReadOutcome, ReadTicket};
use crate::mutants::{Mutant, planted};
use flush::Flushes;
use gate::{Gate, Phase};
use log::Log;
use members::{Link, Members};
use peering::Peering;
use reads::Reads;
use repair::{Repairs, Then};
use requests::{Obstacle, Requests};
use resync::Resync;
use rewrite::Rewrites;
use set_changes::SetChanges;
use store_reads::{ReadPurpose, StoreReads};
use weft_proto::control::SetChange;
use weft_proto::replication::{Appended, Envelope, Message, Resend, SyncWish};
use weft_types::{BlockIndex, ChunkId, DiskId, LogPosition, TruncateGeneration};

pub(crate) struct Primary {
    log: Log,
    members: Members,
    set_changes: SetChanges,
    gate: Gate,
    peering: Peering,
    requests: Requests,
    reads: Reads,
    flushes: Flushes,
    repairs: Repairs,
    resync: Resync,
    rewrites: Rewrites,
    store_reads: StoreReads,
}

impl Primary {
    /// The primary promises itself first: from here on nobody can acknowledge at an older epoch (design 5.2).
    pub fn begin(cx: &mut Context<'_>, map: &GroupMap) -> Self {
        let epoch = map.record.epoch;
        let mut primary = Self {
            log: Log::new(epoch, cx.core.log_end),
            members: Members::default(),
            set_changes: SetChanges::new(epoch, map.record.set_version),
            gate: Gate::new(epoch),
            peering: Peering::new(cx.clock.now),
            requests: Requests::default(),
            reads: Reads::default(),
            flushes: Flushes::default(),
            repairs: Repairs::default(),
            resync: Resync::default(),
            rewrites: Rewrites::default(),
            store_reads: StoreReads::default(),
        };
        primary.members.update(cx, map);
        cx.report(Report::PeeringBegan { epoch });
        cx.core.saved.promised = epoch;
        // Who leads counts, so its resync was completed, also when it hears of that and of its lead at once.
        cx.core.saved.complete_to = None;
        cx.save();
        if map.record.pending_move.is_some() {
            primary.move_away(cx);
        }
        primary
    }

    fn follow_members(&mut self, cx: &Context<'_>, map: &GroupMap) {
        if map.record.set_version != self.set_changes.set_version {
            self.rewrites.on_new_set();
        }
        self.set_changes.on_map(map.record.set_version);
        let had = self.members.live_and_up_to_date();
        self.members.update(cx, map);
        if self.members.live_and_up_to_date() < had && !planted(Mutant::StepInAfterBackoff) {
            self.set_changes.forget_refused_resyncs();
        }
    }

    pub fn on_map(&mut self, cx: &mut Context<'_>, map: &GroupMap) {
        self.follow_members(cx, map);
        let waits = planted(Mutant::MoveAwaitsWrites) && self.log.window.len() > 0;
        if map.record.pending_move.is_some() && !waits && !planted(Mutant::AnswerWhileMoved) {
            self.move_away(cx);
            return;
        }
        let committed = map.record.levelled_epoch == self.log.epoch && self.log.first != LogPosition::ZERO;
        if committed && self.gate.phase != Phase::Serving {
            self.serve(cx);
        }
        self.requests.queue.refuse_struck(cx);
        let (resync, needs) = &mut self.lend_to_resync();
        resync.on_map(cx, needs);
        self.log.retry_waiting = true;
        self.advance(cx);
        self.work(cx);
    }

    pub fn on_tick(&mut self, cx: &mut Context<'_>) {
        if self.gate.phase == Phase::Moved {
            return;
        }
        self.rewrites.look_here(cx);
        self.work(cx);
        self.members.discount_own_delay(cx);
        for disk in self.members.silent(cx.clock.now, self.gate.phase, self.log.appended) {
            self.set_changes.ask(cx, SetChange::Remove { disk });
        }
        self.set_changes.ask_again(cx);
        let (flushes, needs) = &mut self.lend_to_flushes();
        if flushes.ask_again(cx, needs) {
            self.advance(cx);
        }
        for id in self.repairs.stale(cx.clock.now) {
            let (repairs, needs) = &mut self.lend_to_repairs();
            let ended = repairs.go_on(cx, needs, id);
            self.after_repair(cx, ended);
        }
        self.requests.queue.expire(cx, &self.log, &self.gate);
        self.reads.expire(cx);
        self.members.talk_to_idle(cx, &self.log);
        self.on_loaded(cx);
    }

    /// Whoever waits for hashes asks again.
    pub fn on_loaded(&mut self, cx: &mut Context<'_>) {
        let (reads, needs) = &mut self.lend_to_reads();
        reads.on_loaded(cx, needs);
        for bad in self.resync.on_loaded(cx, &mut self.log) {
            self.repair(cx, Some(bad), Then::Nothing);
        }
        self.rewrite(cx);
        self.log.retry_waiting = true;
    }

    /// This member has synced more.
    pub fn on_durable(&mut self, cx: &mut Context<'_>) {
        self.answer_waiters(cx);
    }

    pub fn on_state_saved(&mut self, cx: &mut Context<'_>) {
        self.work(cx);
    }

    pub fn on_message(&mut self, cx: &mut Context<'_>, envelope: Envelope) {
        let (from, epoch) = (envelope.from, self.log.epoch);
        let Some(peer) = self.members.find_mut(from) else { return };
        if peer.incarnation != envelope.from_incarnation {
            return;
        }
        peer.left_in_silence = None;
        match envelope.message {
            Message::Appended(report) if report.epoch == epoch => self.on_report(cx, from, &report),
            Message::Promised(promised) if promised.epoch == epoch && promised.handshake == peer.handshake => {
                peer.take_promise(promised, cx.clock.now);
            }
            Message::Deposed { promised } if promised > epoch => self.move_away(cx),
            Message::Fetched { epoch: of, after, entries, trimmed } if of == epoch => {
                if self.gate.phase == Phase::Peering && !trimmed {
                    let (peering, needs) = &mut self.lend_to_peering();
                    peering.on_fetched(cx, needs, from, after, &entries);
                }
            }
            Message::CannotLevel { epoch: of, .. } if of == epoch => peer.link = Link::Apart,
            Message::Withdrawn { epoch: of } if of == epoch => peer.withdrawn = true,
            Message::LostHashes { epoch: of, chunks } if of == epoch => {
                if peer.is_up_to_date() {
                    self.rewrites.add(cx, chunks);
                }
            }
            Message::ChunkHashed { epoch: of, run, digest, .. } if of == epoch && rewrite::has_asked(run) => {
                self.rewrites.on_digest(run, from, digest);
            }
            Message::FetchedBlocks { epoch: of, repair, bytes, .. } if of == epoch && rewrite::has_asked(repair) => {
                let (rewrites, needs) = &mut self.lend_to_rewrites();
                rewrites.on_blocks(cx, needs, repair, &bytes);
            }
            Message::FetchedBlocks { epoch: of, repair, hashes, bytes, .. } if of == epoch => {
                let (repairs, needs) = &mut self.lend_to_repairs();
                let ended = repairs.on_blocks(cx, needs, from, repair, (&hashes, &bytes));
                self.after_repair(cx, ended);
            }
            message => {
                let (resync, needs) = &mut self.lend_to_resync();
                resync.on_message(cx, needs, from, message);
            }
        }
        self.work(cx);
    }

    /// A member tells how far its log reaches, or asks for something again.
    fn on_report(&mut self, cx: &mut Context<'_>, from: DiskId, report: &Appended) {
        let Some(peer) = self.members.find_mut(from) else { return };
        if report.resend == Resend::Prepare {
            if !matches!(peer.link, Link::Preparing { .. }) {
                peer.restart(cx.clock.now);
                self.resync.stream_broke(&mut self.members, from);
            }
            return;
        }
        let mut further = peer.take_report(report, cx.clock.now);
        if planted(Mutant::SyncedIsEnough) && report.durable == report.end {
            peer.durable = self.log.appended;
            further = true;
        }
        if report.resend == Resend::FromEnd && peer.is_joined() && report.end < peer.cursor {
            peer.rewind(report.end);
            self.resync.stream_broke(&mut self.members, from);
        }
        if further {
            self.advance(cx);
        }
    }

    pub fn on_connection_made(&mut self, cx: &mut Context<'_>, disk: DiskId) {
        if let Some(peer) = self.members.find_mut(disk) {
            peer.left_in_silence = None;
        }
        self.on_connection_reset(cx, disk);
    }

    pub fn on_connection_reset(&mut self, cx: &mut Context<'_>, disk: DiskId) {
        if let Some(peer) = self.members.find_mut(disk)
            && peer.connection_reset(cx)
        {
            self.resync.stream_broke(&mut self.members, disk);
        }
        self.ask_for_promises(cx);
    }

    pub fn on_blocks_read(&mut self, cx: &mut Context<'_>, ticket: ReadTicket, outcome: ReadOutcome) {
        match self.store_reads.finish(ticket) {
            Some(ReadPurpose::Merge { merge, edge }) => {
                let (requests, needs) = &mut self.lend_to_requests();
                match requests.merges.on_edge_read(cx, needs, (merge, edge), outcome) {
                    Some(Obstacle::BadBlock(chunk, bad)) if bad.object != chunk.object => {
                        let lower = ChunkId { object: bad.object, ..chunk };
                        self.repair(cx, Some((lower, bad)), Then::MergeBelow { merge, edge });
                    }
                    Some(Obstacle::BadBlock(chunk, bad)) => {
                        self.repair(cx, Some((chunk, bad)), Then::Merge { merge, edge });
                    }
                    Some(Obstacle::Waits(waiting)) => requests.queue.push(cx, waiting),
                    None => {}
                }
            }
            Some(ReadPurpose::Client(read)) => {
                let (reads, needs) = &mut self.lend_to_reads();
                let bad = reads.on_bytes(cx, needs, read, outcome);
                self.repair(cx, bad, Then::Read(read));
            }
            Some(ReadPurpose::Fold(fold)) => {
                let (requests, needs) = &mut self.lend_to_requests();
                let bad = requests.tidy.on_read(cx, needs, fold, outcome);
                self.repair(cx, bad, Then::Nothing);
            }
            Some(ReadPurpose::Copy(copy)) => {
                let bad = self.resync.on_copy_read(cx, &mut self.log, copy, outcome);
                self.repair(cx, bad, Then::Nothing);
            }
            Some(ReadPurpose::Repair(repair)) => {
                let (repairs, needs) = &mut self.lend_to_repairs();
                let ended = repairs.on_read(cx, needs, repair, outcome);
                self.after_repair(cx, ended);
            }
            Some(ReadPurpose::Rewrite(question)) => {
                let (rewrites, needs) = &mut self.lend_to_rewrites();
                rewrites.on_read(cx, needs, question, outcome);
            }
            None => {}
        }
    }

    pub fn on_presence_read(&mut self, cx: &mut Context<'_>, ticket: ReadTicket, runs: Vec<(BlockIndex, u16)>) {
        if let Some(ReadPurpose::Client(read)) = self.store_reads.finish(ticket) {
            let (reads, needs) = &mut self.lend_to_reads();
            reads.have_answer(cx, needs, read, Reply::Presence(runs));
        }
    }

    pub fn on_object_read(
        &mut self,
        cx: &mut Context<'_>,
        ticket: ReadTicket,
        generation: Option<TruncateGeneration>,
        end_bytes: u64,
        allocated_bytes: u64,
    ) {
        if let Some(ReadPurpose::Client(read)) = self.store_reads.finish(ticket) {
            let (reads, needs) = &mut self.lend_to_reads();
            reads.on_extent(cx, needs, read, generation, (end_bytes, allocated_bytes));
        }
    }

    pub const fn on_resync_rate(&mut self, bytes_per_second: u64, yields: bool) {
        self.resync.bytes_per_second = bytes_per_second;
        self.resync.yields = yields;
    }

    /// One append here and one message to each member for all that was sequenced since the last call.
    pub fn end_batch(&mut self, cx: &mut Context<'_>) {
        if std::mem::take(&mut self.log.retry_waiting) {
            self.retry_waiting(cx);
        }
        self.recover(cx);
        let (resync, needs) = &mut self.lend_to_resync();
        resync.pump(cx, needs);
        self.members.catch_up(cx, &self.log);
        if let Some(batch) = self.log.end_batch() {
            for disk in self.members.send_batch(cx, &self.log, &batch) {
                self.resync.copies_lost(disk);
            }
            // The network is under way while the journal is written; acknowledgements follow the append in the list.
            let own = cx.core.config.disk;
            cx.act(Action::Append(if batch.has_copies_for(own) { batch.with_copies_for(own) } else { batch.entries }));
            self.advance(cx);
        }
        self.store_reads.release(cx);
        if std::mem::take(&mut self.log.sync) == SyncWish::Now && cx.core.durable < self.log.appended {
            cx.act(Action::RequestSync);
        }
        self.members.send_syncs(cx, &self.log);
        self.check_invariants(cx);
    }
}
