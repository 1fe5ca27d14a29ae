//! A member that does not lead.
//!
//! Owns: who leads it, and whether its log is a prefix of that primary's. `intake` takes entries, `answers` tells others of the
//! store. Guarantees: a promise is durable before it is given, and nothing of an older epoch is accepted (design 5.2); what a
//! resync has yet to bring is written down before anything after it is taken (design 5.7). Must not know: what the other members
//! have.

mod answers;
mod intake;

use crate::actions::Action;
use crate::core::Context;
use crate::divergence::Divergence;
use crate::events::{ReadOutcome, ReadTicket};
use crate::lost_hashes::LostHashes;
use crate::mutants::{Mutant, planted};
use crate::tuning::RESYNC_PARALLEL_CHUNKS;
use crate::withdrawal::withdraws;
use answers::{BlockReads, BlocksAsked, answer_blocks, fetch, list};
use intake::Intake;
use weft_proto::replication::{
    Append, Appended, BeginResync, Envelope, Message, Promised, Resend, ResyncLog, SyncWish,
};
use weft_types::{DiskId, Epoch, Incarnation, LogPosition, Member, PgRecord, SetVersion};

/// Who leads us, as far as this process has been told by its primary.
struct Leader {
    epoch: Epoch,
    disk: DiskId,
    incarnation: Incarnation,
    handshake: u64,
    /// The promise of this epoch is durable and was given.
    given: bool,
    stream: Stream,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stream {
    /// Our log may differ from the primary's: nothing is appended.
    Apart,
    /// Our log is a prefix of the primary's.
    Joined,
}

/// An answer that waits until what it depends on is written down.
enum AfterSave {
    Promise { handshake: u64 },
    ResyncReady { epoch: Epoch, run: u64 },
}

/// How far the committed entries that the primary lacks are saved (design 5.17).
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Saving {
    #[default]
    Idle,
    /// The replica gives no promise meanwhile, so the primary can resync another one.
    UnderWay,
    /// The chunks that have changed behind this position are saved.
    Done(LogPosition),
}

#[derive(Default)]
pub(crate) struct Backup {
    saving: Saving,
    leader: Option<Leader>,
    intake: Intake,
    after_save: Vec<AfterSave>,
    /// Set when the primary is owed a report at the end of the batch.
    report: Option<Resend>,
    sync: SyncWish,
    /// Set of the last resync that was begun here: only a later one can call us complete.
    syncing_since: SetVersion,
    block_reads: BlockReads,
    lost_hashes: LostHashes,
    /// Questions of the primary that wait for a load, the oldest first.
    postponed: Vec<(DiskId, Incarnation, Message)>,
}

impl Backup {
    /// The map may say that a resync was completed (design 5.7).
    pub fn on_map(&mut self, cx: &mut Context<'_>, record: &PgRecord) {
        let config = cx.core.config;
        let promoted =
            record.member(config.disk).is_some_and(|m| m.is_in_sync() && m.incarnation == config.incarnation)
                && record.set_version > self.syncing_since;
        if promoted && cx.core.saved.complete_to.is_some() {
            cx.core.saved.complete_to = None;
            cx.core.saved.loss_generation = record.loss_generation;
            cx.save();
        }
    }

    pub fn on_diverged_saved(&mut self, released: Option<Divergence>) {
        self.saving = released.map_or(Saving::Idle, |divergence| Saving::Done(divergence.after));
    }

    /// Whether a resync may truncate or restart the log.
    fn may_resync(&mut self, cx: &mut Context<'_>, begin: &BeginResync) -> bool {
        let Some(record) = cx.core.map.as_ref().map(|map| &map.record) else { return false };
        let found = match &begin.log {
            ResyncLog::CutAfter(after) => Divergence::behind(cx.view, cx.core.saved, record, *after),
            ResyncLog::Restart { history, .. } => Divergence::find(cx.view, cx.core.saved, record, history),
        };
        // An older map may lack the loss that explains a divergence. The primary asks again.
        let is_map_old = record.set_version < begin.set_version;
        !(found.is_some() && is_map_old) && self.is_saved(cx, found)
    }

    /// Whether the entries may go. If not, saving them has begun, and the primary prepares this replica again afterwards.
    fn is_saved(&mut self, cx: &mut Context<'_>, found: Option<Divergence>) -> bool {
        let Some(found) = found else { return true };
        match self.saving {
            Saving::Done(after) if after <= found.after => {
                self.saving = Saving::Idle;
                return true;
            }
            Saving::UnderWay => {}
            Saving::Idle | Saving::Done(_) => {
                self.saving = Saving::UnderWay;
                cx.act(Action::SaveDiverged(found));
            }
        }
        false
    }

    pub fn on_durable(&mut self) {
        if self.joined().is_some() {
            self.report.get_or_insert(Resend::No);
        }
    }

    pub fn on_state_saved(&mut self, cx: &mut Context<'_>) {
        if !cx.core.state_is_durable() {
            return;
        }
        for answer in std::mem::take(&mut self.after_save) {
            match answer {
                AfterSave::Promise { handshake } => self.promise(cx, handshake),
                AfterSave::ResyncReady { epoch, run } => {
                    if let Some(leader) = self.leader.as_mut().filter(|l| l.epoch == epoch) {
                        leader.stream = Stream::Joined;
                        self.intake.settles = true;
                        cx.send(leader.disk, leader.incarnation, Message::ResyncReady { epoch, run });
                        self.report.get_or_insert(Resend::No);
                    }
                }
            }
        }
    }

    /// One report and one sync for all messages of the batch.
    pub fn end_batch(&mut self, cx: &mut Context<'_>) {
        if std::mem::take(&mut self.sync) == SyncWish::Now && cx.core.durable < cx.core.log_end {
            cx.act(Action::RequestSync);
        }
        let Some(resend) = self.report.take() else { return };
        let Some(leader) = &self.leader else { return };
        let report = Appended {
            epoch: leader.epoch,
            end: cx.core.log_end,
            durable: cx.core.durable.min(cx.core.log_end),
            credits_bytes: cx.view.credits_bytes(),
            journal_room_bytes: cx.view.journal_room_bytes(),
            resend,
        };
        cx.send(leader.disk, leader.incarnation, Message::Appended(report));
    }

    /// Who leads hears of a loss when there is nothing to write, too.
    pub fn on_tick(&mut self, cx: &mut Context<'_>) {
        self.on_loaded(cx);
        let chunks = self.lost_hashes.next(cx);
        if let Some(leader) = self.joined().filter(|_| !chunks.is_empty()) {
            cx.send(leader.disk, leader.incarnation, Message::LostHashes { epoch: leader.epoch, chunks });
        }
        if !withdraws(cx) {
            return;
        }
        let Some(map) = &cx.core.map else { return };
        let (epoch, primary) = (map.record.epoch, map.record.primary_member().copied());
        if let Some(primary) = primary.filter(|primary| primary.disk != cx.core.config.disk) {
            say_withdrawn(cx, primary.disk, primary.incarnation, epoch);
        }
    }

    pub fn on_message(&mut self, cx: &mut Context<'_>, envelope: Envelope) {
        self.on_message_of(cx, envelope.from, envelope.from_incarnation, envelope.message);
    }

    pub fn on_loaded(&mut self, cx: &mut Context<'_>) {
        for (from, incarnation, message) in std::mem::take(&mut self.postponed) {
            self.on_message_of(cx, from, incarnation, message);
        }
    }

    fn postpone(&mut self, question: (DiskId, Incarnation, Message)) {
        self.postponed.retain(|earlier| *earlier != question);
        // No more are open at a time, so older ones are of a resync that has ended.
        self.postponed.drain(..self.postponed.len().saturating_sub(RESYNC_PARALLEL_CHUNKS));
        self.postponed.push(question);
    }

    fn on_message_of(&mut self, cx: &mut Context<'_>, from: DiskId, from_incarnation: Incarnation, message: Message) {
        let Some(epoch) = epoch_of_primary(&message) else { return };
        if self.saving == Saving::UnderWay {
            return;
        }
        let old = epoch < cx.core.promised();
        if !old && withdraws(cx) {
            say_withdrawn(cx, from, from_incarnation, epoch);
            return;
        }
        if let Message::Prepare { epoch, handshake } = message {
            self.on_prepare(cx, from, from_incarnation, epoch, handshake);
            return;
        }
        // design 5.2: nothing of an older epoch, whatever the connection it waited in.
        if old && !(planted(Mutant::SkipEpochCheck) && matches!(message, Message::Append(_))) {
            let promised = cx.core.promised();
            cx.send(from, from_incarnation, Message::Deposed { promised });
            return;
        }
        let led = self
            .leader
            .as_ref()
            .is_some_and(|l| l.epoch == epoch && l.disk == from && l.incarnation == from_incarnation && l.given);
        if !led && !old {
            self.ask_for_prepare(cx, from, from_incarnation, epoch);
            return;
        }
        match message {
            Message::Append(append) => self.on_append(cx, &append, from),
            Message::Level { expect_end, cut_after, .. } => self.on_level(cx, expect_end, cut_after),
            Message::Sync { .. } => {
                self.sync = SyncWish::Now;
                self.report.get_or_insert(Resend::No);
            }
            Message::Fetch { after, .. } => {
                if !fetch(cx, from, from_incarnation, epoch, after) {
                    self.postpone((from, from_incarnation, message));
                }
            }
            Message::HashChunk { chunk, .. } if !cx.view.has_hashes(&[chunk]) => {
                self.postpone((from, from_incarnation, message))
            }
            Message::BeginResync(begin) => self.on_begin_resync(cx, *begin),
            Message::FetchBlocks { repair, chunk, range, at_least, .. } => {
                let asked = BlocksAsked { to: from, to_incarnation: from_incarnation, epoch, repair, chunk, range };
                self.on_fetch_blocks(cx, asked, at_least);
            }
            other => self.on_resync_question(cx, from, from_incarnation, other),
        }
    }

    fn joined(&self) -> Option<&Leader> {
        self.leader.as_ref().filter(|l| l.stream == Stream::Joined)
    }

    /// Promises are durable before they are given (design 5.2).
    fn on_prepare(
        &mut self,
        cx: &mut Context<'_>,
        from: DiskId,
        incarnation: Incarnation,
        epoch: Epoch,
        handshake: u64,
    ) {
        let promised = cx.core.promised();
        if epoch < promised {
            cx.send(from, incarnation, Message::Deposed { promised });
            return;
        }
        if let Some(leader) = self.leader.as_mut().filter(|l| l.epoch == epoch) {
            if leader.disk != from || leader.incarnation != incarnation || handshake < leader.handshake {
                return;
            }
            if handshake > leader.handshake {
                leader.handshake = handshake;
                // The stream begins anew.
                leader.stream = Stream::Apart;
                self.intake = Intake::default();
            }
        } else {
            let (disk, given, stream) = (from, false, Stream::Apart);
            self.leader = Some(Leader { epoch, disk, incarnation, handshake, given, stream });
            self.intake = Intake::default();
            self.report = None;
        }
        if epoch > cx.core.saved.promised {
            cx.core.saved.promised = epoch;
            cx.save();
        }
        if cx.core.state_is_durable() || planted(Mutant::PromiseInMemory) {
            self.promise(cx, handshake);
        } else {
            self.after_save.push(AfterSave::Promise { handshake });
        }
    }

    fn promise(&mut self, cx: &mut Context<'_>, handshake: u64) {
        let Some(leader) = self.leader.as_mut().filter(|l| l.handshake == handshake) else { return };
        leader.given = true;
        let promised = Promised {
            epoch: leader.epoch,
            handshake,
            end: cx.core.log_end,
            start: cx.view.log_start(),
            committed: cx.view.committed(),
            durable: cx.core.durable.min(cx.core.log_end),
            history: cx.view.history(),
            complete_to: complete_to(cx),
            credits_bytes: cx.view.credits_bytes(),
            journal_room_bytes: cx.view.journal_room_bytes(),
        };
        cx.send(leader.disk, leader.incarnation, Message::Promised(Box::new(promised)));
    }

    /// The sender leads an epoch that we have not promised in this run.
    fn ask_for_prepare(&self, cx: &mut Context<'_>, to: DiskId, to_incarnation: Incarnation, epoch: Epoch) {
        let end = cx.core.log_end;
        let report = Appended {
            epoch,
            end,
            durable: LogPosition::ZERO,
            credits_bytes: 0,
            journal_room_bytes: 0,
            resend: Resend::Prepare,
        };
        cx.send(to, to_incarnation, Message::Appended(report));
    }

    fn on_level(&mut self, cx: &mut Context<'_>, expect_end: LogPosition, cut_after: LogPosition) {
        let Some(leader) = &self.leader else { return };
        if cx.core.log_end != expect_end {
            // A late copy, or entries of this epoch arrived since: cutting now could drop what we acknowledged.
            let resend = if leader.stream == Stream::Joined { Resend::FromEnd } else { Resend::Prepare };
            self.report = Some(resend);
            return;
        }
        if cut_after < expect_end {
            if cut_after < cx.view.committed() {
                let (epoch, end) = (leader.epoch, cx.core.log_end);
                cx.send(leader.disk, leader.incarnation, Message::CannotLevel { epoch, end });
                return;
            }
            let found =
                cx.core.map.as_ref().and_then(|map| Divergence::behind(cx.view, cx.core.saved, &map.record, cut_after));
            if !self.is_saved(cx, found) {
                return;
            }
            cx.cut_log(cut_after);
        }
        let Some(leader) = &mut self.leader else { return };
        leader.stream = Stream::Joined;
        self.report.get_or_insert(Resend::No);
    }

    fn on_append(&mut self, cx: &mut Context<'_>, append: &Append, from: DiskId) {
        if self.joined().is_none() && !planted(Mutant::SkipEpochCheck) {
            self.report = Some(Resend::Prepare);
            return;
        }
        let resend = self.intake.take(cx, append, from);
        if append.sync != SyncWish::Later {
            self.sync = SyncWish::Now;
        }
        // The end of the sync reports. If that takes long, the primary asks with an empty append.
        let is_syncing = append.entries.last().is_some_and(|last| last.header.position == cx.core.log_end)
            && cx.core.durable < cx.core.log_end;
        if append.sync == SyncWish::BeforeReport && resend == Resend::No && is_syncing {
            return;
        }
        if resend != Resend::No || self.report.is_none() {
            self.report = Some(resend);
        }
    }

    /// design 5.7: what is missing is remembered durably before the first entry after the gap is taken.
    fn on_begin_resync(&mut self, cx: &mut Context<'_>, begin: BeginResync) {
        let Some(leader) = &self.leader else { return };
        if cx.core.log_end != begin.expect_end || leader.stream == Stream::Joined {
            self.report = Some(Resend::Prepare);
            return;
        }
        let leader = (leader.epoch, leader.disk, leader.incarnation);
        if !self.may_resync(cx, &begin) {
            return;
        }
        self.saving = Saving::Idle;
        self.syncing_since = self.syncing_since.max(begin.set_version);
        let complete_to = cx.core.saved.complete_to.map_or(begin.complete_to, |p| p.min(begin.complete_to));
        if cx.core.saved.complete_to != Some(complete_to) {
            cx.core.saved.complete_to = Some(complete_to);
            cx.save();
        }
        cx.core.is_outvoted &= begin.complete_to != LogPosition::ZERO;
        match begin.log {
            ResyncLog::CutAfter(after) if after == cx.core.log_end => {}
            ResyncLog::CutAfter(after) if after >= cx.view.committed() => cx.cut_log(after),
            ResyncLog::CutAfter(_) => {
                let ((epoch, disk, incarnation), end) = (leader, cx.core.log_end);
                cx.send(disk, incarnation, Message::CannotLevel { epoch, end });
                return;
            }
            ResyncLog::Restart { at, history } => {
                cx.act(Action::ResetLog { at, history });
                cx.core.log_end = at;
                cx.core.committed = cx.core.committed.min(at);
                cx.core.durable = cx.core.durable.min(at);
            }
        }
        self.after_save.push(AfterSave::ResyncReady { epoch: begin.epoch, run: begin.run });
        self.on_state_saved(cx);
    }

    fn on_fetch_blocks(&mut self, cx: &mut Context<'_>, asked: BlocksAsked, at_least: LogPosition) {
        // design 6: a member that is not in the stream, or not far enough, has an old block that verifies.
        // An incomplete one is asked only for blocks whose hashes the primary knows (design 5.15).
        let old = self.joined().is_none() || cx.core.log_end < at_least;
        if old && !planted(Mutant::RepairFromAnybody) {
            answer_blocks(cx, &asked, None);
        } else {
            self.block_reads.begin(cx, asked);
        }
    }

    pub fn on_blocks_read(&mut self, cx: &mut Context<'_>, ticket: ReadTicket, outcome: &ReadOutcome) {
        self.block_reads.on_read(cx, ticket, outcome);
    }

    fn on_resync_question(&mut self, cx: &mut Context<'_>, from: DiskId, incarnation: Incarnation, message: Message) {
        let answer = match message {
            Message::ListChanged { epoch, run, scope, page } => list(cx, epoch, run, &scope, page),
            Message::HashChunk { epoch, run, chunk } => {
                Message::ChunkHashed { epoch, run, chunk, digest: cx.view.chunk_digest(chunk) }
            }
            Message::Dedupe { epoch, run, at, table } => {
                let taken = self.joined().is_some() && cx.core.log_end == at;
                if taken {
                    cx.act(Action::ReplaceDedupe(table));
                    // From here on we may be believed in.
                    self.intake.settles = false;
                }
                Message::DedupeTaken { epoch, run, taken }
            }
            _ => return,
        };
        cx.send(from, incarnation, answer);
    }
}

fn say_withdrawn(cx: &mut Context<'_>, to: DiskId, to_incarnation: Incarnation, epoch: Epoch) {
    if !planted(Mutant::WithdrawSilently) {
        cx.send(to, to_incarnation, Message::Withdrawn { epoch });
    }
}

/// The epoch at which a primary speaks; `None` for what only a primary receives.
fn epoch_of_primary(message: &Message) -> Option<Epoch> {
    match message {
        Message::Prepare { epoch, .. }
        | Message::Fetch { epoch, .. }
        | Message::Level { epoch, .. }
        | Message::Sync { epoch }
        | Message::ListChanged { epoch, .. }
        | Message::HashChunk { epoch, .. }
        | Message::Dedupe { epoch, .. }
        | Message::FetchBlocks { epoch, .. } => Some(*epoch),
        Message::Append(append) => Some(append.epoch),
        Message::BeginResync(begin) => Some(begin.epoch),
        Message::Promised(_)
        | Message::Deposed { .. }
        | Message::Fetched { .. }
        | Message::CannotLevel { .. }
        | Message::Appended(_)
        | Message::ResyncReady { .. }
        | Message::Changed { .. }
        | Message::ChunkHashed { .. }
        | Message::DedupeTaken { .. }
        | Message::FetchedBlocks { .. }
        | Message::JournalPressure { .. }
        | Message::LostHashes { .. }
        | Message::PoolPressure(_)
        | Message::Withdrawn { .. } => None,
    }
}

/// How far this member was complete. One that is outvoted and does not count is compared with all that there is.
fn complete_to(cx: &Context<'_>) -> Option<LogPosition> {
    let me = cx.core.config.disk;
    let counts = cx.core.map.as_ref().and_then(|map| map.record.member(me)).is_some_and(Member::is_in_sync);
    if !counts && cx.core.is_outvoted { Some(LogPosition::ZERO) } else { cx.core.saved.complete_to }
}
