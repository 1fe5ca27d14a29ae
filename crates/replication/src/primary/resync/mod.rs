//! Resync (design 5.7): brings a syncing member's contents up to this replica's while it takes part in the entry stream, and has
//! it promoted.
//!
//! Owns: the one resync that is under way, and how far it is. `copying` has the contents, chunk by chunk. Guarantees: a member is
//! promoted only when it has everything up to a barrier, durably, and counts from before the barrier was chosen. Must not know:
//! clients' requests, and how a block that does not verify is repaired.

mod compare;
mod copying;
mod space;
mod turns;

pub(super) use copying::CopyRead;

use super::log::Log;
use super::members::{Link, Members, Peer};
use super::set_changes::SetChanges;
use super::store_reads::StoreReads;
use crate::actions::Report;
use crate::core::Context;
use crate::events::{BadBlock, ReadOutcome};
use crate::history::last_common;
use crate::listing::Selection;
use crate::mutants::{Mutant, planted};
use crate::tuning::{DAMAGED_SOURCE_PATIENCE, RESYNC_DEFAULT_BYTES_PER_SECOND, RESYNC_RETRY, RESYNC_STALL};
use crate::view::RemovalMemory;
use bytes::Bytes;
use copying::Copying;
use turns::Turns;
use weft_proto::admin::HealProgress;
use weft_proto::control::SetChange;
use weft_proto::replication::{BeginResync, ListScope, Listing, Message, RemovedChunks, ResyncLog, SyncWish};
use weft_types::map::MemberState;
use weft_types::{BootTime, ChunkId, DiskId, Effect, LogPosition, PgId};

/// What a resync needs of the other parts.
pub(crate) struct Needs<'a> {
    pub log: &'a mut Log,
    pub members: &'a mut Members,
    pub set_changes: &'a mut SetChanges,
    pub store_reads: &'a mut StoreReads,
}

pub(crate) struct Resync {
    run: Option<Run>,
    runs_begun: u64,
    turns: Turns,
    /// Blocks that are in hand and still locked, while the hashes of their chunks are loaded.
    read_copies: Vec<(CopyRead, ReadOutcome)>,
    pub bytes_per_second: u64,
    pub yields: bool,
}

/// One resync of one member. Made anew whenever the stream to it breaks.
struct Run {
    target: DiskId,
    number: u64,
    began: BootTime,
    progress: BootTime,
    asked: BootTime,
    stage: Stage,
    /// Contents before this are complete on the target.
    complete_to: LogPosition,
    /// The journal gives the target everything after `complete_to`: nothing has to be compared.
    by_journal_alone: bool,
    /// What the target is asked to list.
    scope: ListScope,
    /// What this replica lists of its own chunks.
    selection: Selection,
    copying: Copying,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Joining,
    /// The target takes what the journal has, up to here.
    CatchingUp(LogPosition),
    /// This replica lists what it has changed.
    ListingOwn {
        after: Option<ChunkId>,
    },
    Listing {
        page: Option<ChunkId>,
    },
    /// It lists what it has of the chunks that the target has removed.
    ListingRemoved {
        after: Option<ChunkId>,
    },
    Copying,
    Dedupe {
        sent: bool,
    },
    Barrier(LogPosition),
    Promoting,
}

impl Default for Resync {
    fn default() -> Self {
        Self {
            run: None,
            runs_begun: 0,
            turns: Turns::default(),
            read_copies: Vec::new(),
            bytes_per_second: RESYNC_DEFAULT_BYTES_PER_SECOND,
            yields: false,
        }
    }
}

impl Resync {
    /// Level-triggered: begins, goes on with, or gives up a resync.
    pub fn go_on(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>) {
        let now = cx.clock.now;
        let Some(run) = &mut self.run else {
            space::resume(cx, needs.members);
            self.begin_next(cx, needs);
            return;
        };
        let target = run.target;
        if run.has_to_give_way(cx, needs, &mut self.turns) {
            // Ended and not paused, so that another member of the group can be resynced meanwhile.
            self.run = None;
            return;
        }
        let stalled = now.since(run.progress) >= RESYNC_STALL && !planted(Mutant::IgnoreStall);
        let Some(peer) = needs.members.find_mut(target) else {
            self.run = None;
            return;
        };
        let joining_too_long = matches!(peer.link, Link::Joining { since } if now.since(since) >= RESYNC_RETRY);
        if joining_too_long || (stalled && peer.candidate.is_none()) {
            peer.restart(now);
            self.run = None;
            return;
        }
        let (acked, durable) = (peer.acked, peer.durable);
        if run.copying.landed(acked) || run.copying.is_loading() {
            run.progress = now;
        }
        run.next_stage(cx, needs, acked, durable);
    }

    /// Picks the next member that needs one.
    fn begin_next(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>) {
        let now = cx.clock.now;
        let mut begin = None;
        let mut out = Vec::new();
        for peer in needs.members.peers.iter_mut().filter(|p| p.live && self.turns.allows(p.disk, now)) {
            match (peer.state, &peer.link) {
                (MemberState::Syncing, Link::Joined)
                    if peer.awaits_space() && !planted(Mutant::RestartStoppedResync) => {}
                (MemberState::Syncing, Link::Promised(_)) if peer.candidate.is_none() => begin = Some(peer.disk),
                // Joined by an earlier run that broke off, or by a promotion that was refused.
                (MemberState::Syncing, Link::Joined | Link::Apart | Link::Joining { .. })
                    if peer.candidate.is_none() =>
                {
                    peer.restart(now);
                }
                (state, _) if state.is_out() && !peer.may_be_dead(cx) => out.push(peer.disk),
                _ => {}
            }
        }
        if let Some(disk) = begin {
            return self.begin(cx, needs, disk);
        }
        for change in out.into_iter().rev().map(|disk| SetChange::BeginSync { disk }) {
            needs.set_changes.ask(cx, change.clone());
            // The leader refuses a member in quarantine or maintenance for as long as that lasts.
            if !needs.set_changes.was_repeated(&change) || planted(Mutant::RefusedTargetBlocksOthers) {
                break;
            }
        }
    }

    fn begin(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>, disk: DiskId) {
        let (now, epoch, appended) = (cx.clock.now, needs.log.epoch, needs.log.appended);
        if cx.view.log_end() != appended {
            return;
        }
        self.runs_begun += 1;
        let number = self.runs_begun;
        let Some(peer) = needs.members.find_mut(disk) else { return };
        let Link::Promised(theirs) = &peer.link else { return };
        let history = cx.view.history();
        let common = last_common(&history, &theirs.history).min(theirs.end);
        // design 5.7: the smaller of what it was complete to and where the logs part.
        let of_theirs = theirs.complete_to.unwrap_or(theirs.end);
        let complete_to = if planted(Mutant::StartAtTheirEnd) { of_theirs } else { of_theirs.min(common) };
        let cut_allowed = common == theirs.end || common >= theirs.committed;
        let (log, joins_at) = if common >= cx.view.log_start() && cut_allowed {
            (ResyncLog::CutAfter(common), common)
        } else {
            (ResyncLog::Restart { at: appended, history }, appended)
        };
        let set_version = needs.set_changes.set_version;
        let begin = BeginResync { epoch, run: number, expect_end: theirs.end, complete_to, set_version, log };
        peer.link = Link::Joining { since: now };
        peer.cursor = joins_at;
        self.run = Some(Run {
            target: disk,
            number,
            began: now,
            progress: now,
            asked: now,
            stage: Stage::Joining,
            complete_to,
            by_journal_alone: joins_at == complete_to,
            scope: ListScope::All,
            selection: Selection::default(),
            copying: Copying::new(now),
        });
        cx.send(disk, peer.incarnation, Message::BeginResync(Box::new(begin)));
    }

    /// An answer of the target.
    pub fn on_message(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>, from: DiskId, message: Message) {
        let (epoch, number) = match &message {
            Message::ResyncReady { epoch, run }
            | Message::Changed { epoch, run, .. }
            | Message::ChunkHashed { epoch, run, .. }
            | Message::DedupeTaken { epoch, run, .. } => (*epoch, *run),
            _ => return,
        };
        let is_of_this_run = |run: &&mut Run| run.target == from && run.number == number && epoch == needs.log.epoch;
        let Some(run) = self.run.as_mut().filter(is_of_this_run) else { return };
        let now = cx.clock.now;
        match message {
            Message::ResyncReady { .. } => {
                let Some(peer) = needs.members.find_mut(from) else { return };
                if run.stage == Stage::Joining {
                    peer.link = Link::Joined;
                    peer.progress = now;
                    run.progress = now;
                    run.stage = Stage::CatchingUp(needs.log.appended);
                }
            }
            Message::Changed { chunks, removed, listing, .. } => {
                run.progress = now;
                run.on_changed(cx, needs, &chunks, &removed, listing);
            }
            Message::ChunkHashed { chunk, digest, .. } => {
                run.progress = now;
                run.copying.on_hashes(cx, needs.log, run.target, chunk, digest.as_ref());
            }
            Message::DedupeTaken { taken, .. } if run.stage == (Stage::Dedupe { sent: true }) => {
                run.progress = now;
                if taken {
                    run.choose_barrier(cx, needs);
                } else {
                    run.stage = Stage::Dedupe { sent: false };
                }
            }
            _ => {}
        }
    }

    /// Asks for hashes and reads what is to be copied, within the allowance. Runs with every batch, before it leaves.
    pub fn pump(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>) {
        let Some(run) = &mut self.run else { return };
        let Some(peer) = needs.members.find(run.target) else { return };
        if !keeps_up(cx, peer) {
            return;
        }
        match run.stage {
            Stage::Dedupe { sent: false } if planted(Mutant::NoDedupeCopy) => run.choose_barrier(cx, needs),
            Stage::Dedupe { sent: false } => {
                // Leaves before this batch's entries: the table is that of `at`.
                let (epoch, at, table) = (needs.log.epoch, cx.view.log_end(), cx.view.dedupe_table());
                run.stage = Stage::Dedupe { sent: true };
                run.asked = cx.clock.now;
                cx.send(peer.disk, peer.incarnation, Message::Dedupe { epoch, run: run.number, at, table });
            }
            Stage::Copying if planted(Mutant::CopyAwaitsWrites) && needs.log.window.len() > 0 => {}
            Stage::Copying => {
                if run.copying.refill(cx.clock.now, self.bytes_per_second, self.yields) {
                    run.progress = cx.clock.now;
                }
                if run.copying.ask_hashes(cx, needs.log.epoch, run.number, peer) {
                    run.copying.read(cx, needs.log, needs.store_reads, run.number, peer);
                } else {
                    run.stage = Stage::Dedupe { sent: false };
                    needs.log.retry_waiting = true;
                }
            }
            _ => {}
        }
    }

    /// The blocks of a copy are in hand. Returns one that has to be repaired before it can be copied.
    pub fn on_copy_read(
        &mut self,
        cx: &mut Context<'_>,
        log: &mut Log,
        read: CopyRead,
        outcome: ReadOutcome,
    ) -> Option<(ChunkId, BadBlock)> {
        if !cx.view.has_hashes(&[read.chunk]) {
            self.read_copies.push((read, outcome));
            return None;
        }
        read.unlock(log);
        let run = self.run.as_mut().filter(|run| run.number == read.run)?;
        run.copying.on_read(cx, log, run.target, &read, outcome)
    }

    /// Returns the blocks that have to be repaired before they can be copied.
    pub fn on_loaded(&mut self, cx: &mut Context<'_>, log: &mut Log) -> Vec<(ChunkId, BadBlock)> {
        if let Some(run) = &mut self.run {
            let was_loading = run.copying.is_loading();
            run.copying.on_loaded(cx, log, run.target);
            // No message follows for a chunk that was equal.
            if was_loading {
                run.copying.landed(LogPosition::ZERO);
            }
        }
        let copies = std::mem::take(&mut self.read_copies).into_iter();
        copies.filter_map(|(read, outcome)| self.on_copy_read(cx, log, read, outcome)).collect()
    }

    /// A newer map: the promotion is known, or was refused, or the member is gone.
    pub fn on_map(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>) {
        let Some(run) = &mut self.run else { return };
        let waits = matches!(run.stage, Stage::Barrier(_) | Stage::Promoting);
        let Some(peer) = needs.members.find(run.target) else {
            self.run = None;
            return;
        };
        if peer.is_in_sync() {
            cx.report(Report::ResyncComplete { disk: run.target, bytes_copied: run.copying.bytes_copied });
            self.turns = Turns::default();
            self.run = None;
        } else if peer.state.is_out() || !peer.live || matches!(peer.link, Link::Preparing { .. }) {
            self.run = None;
        } else if waits && peer.candidate.is_none() {
            // The set changed under the request: choose a new barrier in the new set.
            run.choose_barrier(cx, needs);
        }
    }

    /// The stream to a member broke or went back: copies under way may be lost; they are compared again.
    pub fn stream_broke(&mut self, members: &mut Members, disk: DiskId) {
        let Some(run) = self.run.as_mut().filter(|run| run.target == disk) else { return };
        let Some(peer) = members.find_mut(disk) else { return };
        if peer.is_joined() {
            return run.copying.lost();
        }
        if matches!(run.stage, Stage::Barrier(_)) {
            // Its promotion was never asked for, so nobody else can believe in it.
            peer.candidate = None;
        }
        self.run = None;
    }

    /// A copy leaves with its batch or never: the journal here has nothing in its place, and that is what a target gets that
    /// takes the batch later. Whatever was being copied is compared again then.
    pub fn copies_lost(&mut self, target: DiskId) {
        if let Some(run) = self.run.as_mut().filter(|run| run.target == target)
            && !planted(Mutant::CopyFromJournal)
        {
            run.copying.lost();
        }
    }

    /// Whether a member will be in sync without this replica's copy of the chunk, and can then give its own.
    pub fn does_without(&self, cx: &Context<'_>, chunk: ChunkId) -> bool {
        let is_unchanged = |run: &Run| cx.view.chunk_version(chunk).is_some_and(|version| version <= run.complete_to);
        self.run.as_ref().is_some_and(|run| !run.copying.has_met_damage && (run.by_journal_alone || is_unchanged(run)))
    }

    pub fn give_up(&mut self) {
        self.read_copies.clear();
        self.run = None;
    }

    pub fn heal_progress(&self, pg: PgId, now: BootTime) -> Option<HealProgress> {
        let run = self.run.as_ref()?;
        let open = run.copying.open_chunks();
        Some(HealProgress {
            pg,
            target: run.target,
            chunks_total: run.copying.chunks_total.max(open),
            chunks_done: run.copying.chunks_total.saturating_sub(open),
            bytes_copied: run.copying.bytes_copied,
            bytes_equal: run.copying.bytes_equal,
            running_ms: u64::try_from(now.since(run.began).as_millis()).unwrap_or(u64::MAX),
        })
    }
}

/// Whether the target gets the next batch from memory. Only then does it get the copies in that batch.
fn keeps_up(cx: &Context<'_>, target: &Peer) -> bool {
    let takes = target.takes_live() || (target.is_joined() && planted(Mutant::CopyFromJournal));
    takes && target.cursor == cx.view.log_end()
}

impl Run {
    /// Whether the target lacks free space, or another target should get its turn.
    fn has_to_give_way(&self, cx: &mut Context<'_>, needs: &mut Needs<'_>, turns: &mut Turns) -> bool {
        let now = cx.clock.now;
        let takes_space =
            self.stage == Stage::Copying && (self.copying.adds_blocks || planted(Mutant::OverwritesNeedHeadroom));
        if takes_space && space::stop_if_short(cx, needs.members, self.target, self.complete_to) {
            return true;
        }
        let is_blocked = self.copying.blocked_since.is_some_and(|since| now.since(since) >= RESYNC_STALL);
        let passes_on = is_blocked && !planted(Mutant::BlockedResyncKeepsTurn);
        passes_on && turns.pass_on(needs.members, self.target, now)
    }

    /// `acked` and `durable` are the target's positions.
    fn next_stage(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>, acked: LogPosition, durable: LogPosition) {
        let (now, target) = (cx.clock.now, self.target);
        let asks_again = now.since(self.asked) >= RESYNC_RETRY;
        match self.stage {
            Stage::CatchingUp(end) if acked >= end => self.list(cx, needs),
            Stage::ListingOwn { after } => self.list_own(cx, needs, after),
            Stage::ListingRemoved { after } => self.list_removed(cx, after),
            Stage::Listing { .. } if asks_again => self.ask_listing(cx, needs),
            // An outvoted primary cannot withdraw before the target is up to date, and its lost hashes block the resync (decision 0059).
            Stage::Copying if self.copying.has_met_damage && now.since(self.began) >= DAMAGED_SOURCE_PATIENCE => {
                let other =
                    needs.members.peers.iter().find(|peer| peer.is_up_to_date() && peer.live && peer.is_joined());
                if let Some(other) = other.filter(|_| cx.core.is_outvoted && !planted(Mutant::DamagedSourceLeadsOn)) {
                    needs.set_changes.ask(cx, SetChange::Yield { to: other.disk });
                }
            }
            Stage::Dedupe { sent: true } if asks_again => self.stage = Stage::Dedupe { sent: false },
            Stage::Barrier(barrier) => {
                if durable >= barrier || planted(Mutant::PromoteBeforeBarrier) {
                    self.stage = Stage::Promoting;
                    needs.set_changes.ask(cx, SetChange::Promote { disk: target });
                } else if asks_again {
                    self.asked = now;
                    // What it synced it may have told in a report that was lost.
                    if let Some(peer) = needs.members.find_mut(target) {
                        (peer.sync_asked, peer.sync) = (LogPosition::ZERO, SyncWish::Now);
                    }
                }
            }
            _ => {}
        }
    }

    /// The target has everything that the journal could give: list what may differ on either side.
    fn list(&mut self, cx: &mut Context<'_>, needs: &Needs<'_>) {
        self.progress = cx.clock.now;
        if self.by_journal_alone {
            self.stage = Stage::Dedupe { sent: false };
            return;
        }
        let is_all = cx.view.removed_since(self.complete_to).memory == RemovalMemory::Forgotten;
        self.selection = Selection { is_all, changed_since: Some(self.complete_to), ..Selection::default() };
        self.list_own(cx, needs, None);
    }

    /// Returns where the next step goes on, if there is one.
    fn list_step(&mut self, cx: &Context<'_>, after: Option<ChunkId>) -> Option<ChunkId> {
        let (chunks, last) = self.selection.step(cx.view, after);
        self.copying.add(chunks);
        self.progress = cx.clock.now;
        last
    }

    fn list_own(&mut self, cx: &mut Context<'_>, needs: &Needs<'_>, after: Option<ChunkId>) {
        if let after @ Some(_) = self.list_step(cx, after) {
            self.stage = Stage::ListingOwn { after };
            return;
        }
        if !self.selection.is_all {
            let changes = cx.view.removed_since(self.complete_to);
            if changes.memory == RemovalMemory::Forgotten {
                return self.list(cx, needs);
            }
            self.copying.add(changes.chunks.into_iter().filter(|_| !planted(Mutant::ListWithoutRemovals)));
            self.scope = ListScope::Since { position: self.complete_to, removed: changes.removed };
        }
        self.selection = Selection::default();
        self.stage = Stage::Listing { page: None };
        self.ask_listing(cx, needs);
    }

    fn ask_listing(&mut self, cx: &mut Context<'_>, needs: &Needs<'_>) {
        let Stage::Listing { page } = self.stage else { return };
        self.asked = cx.clock.now;
        let (epoch, run, scope) = (needs.log.epoch, self.number, self.scope.clone());
        needs.members.send(cx, self.target, Message::ListChanged { epoch, run, scope, page });
    }

    fn on_changed(
        &mut self,
        cx: &mut Context<'_>,
        needs: &Needs<'_>,
        chunks: &[ChunkId],
        removed: &[RemovedChunks],
        listing: Listing,
    ) {
        let Stage::Listing { page } = self.stage else { return };
        // The answer to a repeated question must not start a second series of pages.
        if listing == Listing::More && chunks.last().copied() <= page {
            return;
        }
        if !planted(Mutant::OneSidedDelta) {
            self.copying.add(chunks.iter().copied());
            // The target dropped them; ours have to be copied.
            removed.iter().for_each(|run| self.selection.add_tail(*run));
            self.selection.is_all |= listing == Listing::CompleteOfAll;
        }
        if listing == Listing::More {
            self.stage = Stage::Listing { page: chunks.last().copied() };
            self.ask_listing(cx, needs);
            return;
        }
        self.list_removed(cx, None);
    }

    fn list_removed(&mut self, cx: &mut Context<'_>, after: Option<ChunkId>) {
        if let after @ Some(_) = self.list_step(cx, after) {
            self.stage = Stage::ListingRemoved { after };
            return;
        }
        self.copying.chunks_total = self.copying.open_chunks();
        self.stage = Stage::Copying;
        let chunks = self.copying.chunks_total;
        cx.report(Report::ResyncBegan { disk: self.target, from: self.complete_to, chunks });
    }

    /// design 5.7: from before the barrier's number is chosen, the candidate counts for everything.
    fn choose_barrier(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>) {
        let Some(peer) = needs.members.find_mut(self.target) else { return };
        peer.candidate = Some(needs.set_changes.set_version);
        peer.progress = cx.clock.now;
        peer.sync = SyncWish::Now;
        self.asked = cx.clock.now;
        self.stage = Stage::Barrier(needs.log.sequence(cx, Effect::Nothing, Bytes::new(), None, None));
    }
}
