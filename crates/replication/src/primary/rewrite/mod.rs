//! Rewrites the blocks whose hashes a replica has lost, from any up-to-date replica that knows them (design 5.15).
//!
//! It works on one chunk at a time, in rounds. A round locks the chunk, waits until every up-to-date replica has all earlier entries, takes
//! their digests, reads one piece, and sequences it as a copy for its target alone. Guarantees: a copy states what its blocks are at its own place
//! in the log, so it changes nothing that a client can see, and a copy that is lost does no harm. Must not know: clients, and the resync.

mod piece;

use super::log::{LockId, Log};
use super::members::{Members, Peer};
use super::store_reads::{ReadPurpose, StoreReads};
use crate::actions::Report;
use crate::core::Context;
use crate::events::ReadOutcome;
use crate::lost_hashes::LostHashes;
use crate::mutants::{Mutant, planted};
use crate::scope::Scope;
use crate::tuning::{MAX_REWRITE_CHUNKS, RESYNC_COPY_BYTES, REWRITE_RETRY, REWRITE_TIMEOUT};
use bytes::Bytes;
use piece::{Digest, Piece, Search, unknown_blocks};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use weft_proto::replication::{ChunkDigest, Message};
use weft_types::{BLOCK_SIZE, BlockIndex, BlockRange, BootTime, ChunkId, DiskId, LogPosition};

/// The questions of rewrites use the messages of resyncs and repairs, whose numbers stay below this.
const FIRST_QUESTION: u64 = 1 << 62;
const PIECE_BLOCKS: u16 = (RESYNC_COPY_BYTES / BLOCK_SIZE) as u16;
/// The pace may be zero while other groups have their turn.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

pub(super) const fn has_asked(question: u64) -> bool {
    question >= FIRST_QUESTION
}

/// What rewrites need of the other parts.
pub(crate) struct Needs<'a> {
    pub log: &'a mut Log,
    pub members: &'a Members,
    pub store_reads: &'a mut StoreReads,
    pub bytes_per_second: u64,
}

/// What becomes of the blocks of a chunk whose hashes the primary itself has lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Outlook {
    UnderWay,
    /// Every replica in sync has answered, and none has some of them.
    NoCopy,
    NoSpaceHere,
}

#[derive(Default)]
pub(crate) struct Rewrites {
    own: LostHashes,
    queue: VecDeque<ChunkId>,
    /// Clients wait for these, so they come first and keep to no pace.
    awaited: BTreeSet<ChunkId>,
    /// Chunks that could not be made whole, and when each is tried again.
    put_off: BTreeMap<ChunkId, (Outlook, BootTime)>,
    task: Option<Task>,
    /// The place of the last copy. The next round waits for it, which lets writes to the chunk in.
    last_copy: LogPosition,
    next_round: BootTime,
}

/// The work on one chunk.
struct Task {
    chunk: ChunkId,
    skipped: BTreeSet<BlockIndex>,
    /// The replicas that were among the sources whenever a block was skipped.
    skipped_among: BTreeSet<DiskId>,
    /// Halved when no source can give a piece, because one bad block fails all of it.
    most_blocks: u16,
    rewritten_blocks: BTreeMap<DiskId, u64>,
    round: Option<Round>,
}

struct Round {
    lock: Option<LockId>,
    began: BootTime,
    /// No entry behind this one changes the chunk.
    settled_at: LogPosition,
    /// The number of the open question. Zero until the replicas have `settled_at`.
    question: u64,
    unanswered: Vec<DiskId>,
    /// The primary's comes first.
    digests: Vec<Digest>,
    reading: Option<Piece>,
    failed_sources: Vec<DiskId>,
}

fn whole(chunk: ChunkId) -> Scope {
    Scope::Blocks(chunk, BlockRange::new(BlockIndex(0), u16::MAX))
}

fn is_believed(peer: &Peer) -> bool {
    peer.is_joined() && (peer.is_up_to_date() || planted(Mutant::RewriteFromAnybody))
}

impl Rewrites {
    pub fn is_busy(&self) -> bool {
        self.task.is_some() || !self.queue.is_empty() || !self.awaited.is_empty()
    }

    pub fn look_here(&mut self, cx: &Context<'_>) {
        let chunks = self.own.next(cx);
        self.add(cx, chunks);
    }

    pub fn add(&mut self, cx: &Context<'_>, chunks: Vec<ChunkId>) {
        for chunk in chunks {
            let is_due = self.put_off.get(&chunk).is_none_or(|(_, until)| cx.clock.now >= *until);
            let is_known = self.queue.contains(&chunk) || self.task.as_ref().is_some_and(|task| task.chunk == chunk);
            if is_due && !is_known && self.queue.len() < MAX_REWRITE_CHUNKS {
                self.queue.push_back(chunk);
            }
        }
    }

    /// A client needs a block of this chunk whose hash is lost here.
    pub(super) fn hurry(&mut self, members: &Members, chunk: ChunkId, now: BootTime) -> Outlook {
        // A client may have overwritten the lost blocks since, so that nothing has renewed the verdict.
        match self.put_off.get(&chunk).filter(|(_, until)| now < *until) {
            _ if !members.peers.iter().any(Peer::is_in_sync) => return Outlook::NoCopy,
            Some((Outlook::UnderWay, _)) | None => {}
            Some((outlook, _)) => return *outlook,
        }
        if self.awaited.len() < MAX_REWRITE_CHUNKS {
            self.awaited.insert(chunk);
        }
        Outlook::UnderWay
    }

    /// A replica that has joined the in-sync set may have what the others lack.
    pub fn on_new_set(&mut self) {
        self.put_off.clear();
    }

    /// The log has dropped its locks.
    pub fn forget(&mut self) {
        *self = Self::default();
    }

    /// Level-triggered.
    pub fn go_on(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>) {
        let now = cx.clock.now;
        if self.task.as_ref().is_none_or(|task| task.round.is_none()) {
            self.begin_round(cx, needs);
        }
        let Some(Task { chunk, round: Some(round), .. }) = &mut self.task else { return };
        if now.since(round.began) >= REWRITE_TIMEOUT {
            // Other chunks may need no answer from whatever is slow.
            return self.end_task(cx, needs, Some(Outlook::UnderWay));
        }
        if round.question == 0 {
            if needs.log.readable < round.settled_at {
                return;
            }
            round.question = FIRST_QUESTION + needs.store_reads.new_id();
            for peer in needs.members.peers.iter().filter(|peer| is_believed(peer) && peer.acked >= round.settled_at) {
                let question = Message::HashChunk { epoch: needs.log.epoch, run: round.question, chunk: *chunk };
                cx.send(peer.disk, peer.incarnation, question);
                round.unanswered.push(peer.disk);
            }
        }
        let own = cx.core.config.disk;
        if round.digests.first().is_none_or(|(disk, _)| *disk != own) {
            if !cx.view.has_hashes(&[*chunk]) {
                return;
            }
            round.digests.insert(0, (own, cx.view.chunk_digest(*chunk)));
        }
        let has_waited = now.since(round.began) >= REWRITE_TIMEOUT / 2;
        if round.reading.is_none() && (round.unanswered.is_empty() || has_waited) {
            self.read_piece(cx, needs);
        }
    }

    fn begin_round(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>) {
        if needs.log.readable < self.last_copy || planted(Mutant::KeepLostHashes) {
            return;
        }
        if !self.awaited.is_empty() && self.task.as_ref().is_some_and(|task| !self.awaited.contains(&task.chunk)) {
            // Its replica names it again.
            self.end_task(cx, needs, None);
        }
        if self.awaited.is_empty() && cx.clock.now < self.next_round {
            return;
        }
        if self.task.is_none() {
            let Some(chunk) = self.awaited.first().copied().or_else(|| self.queue.pop_front()) else { return };
            let (skipped, skipped_among, rewritten_blocks) = Default::default();
            self.task =
                Some(Task { chunk, skipped, skipped_among, most_blocks: PIECE_BLOCKS, rewritten_blocks, round: None });
        }
        let Some(task) = self.task.as_mut().filter(|task| !needs.log.is_locked(whole(task.chunk))) else { return };
        task.round = Some(Round {
            lock: (!planted(Mutant::RewriteWithoutLock)).then(|| needs.log.lock(whole(task.chunk))),
            began: cx.clock.now,
            settled_at: cx.core.log_end,
            question: 0,
            unanswered: Vec::new(),
            digests: Vec::new(),
            reading: None,
            failed_sources: Vec::new(),
        });
    }

    fn round_that_asked(&mut self, question: u64) -> Option<&mut Round> {
        self.task.as_mut()?.round.as_mut().filter(|round| round.question == question)
    }

    pub fn on_digest(&mut self, question: u64, from: DiskId, digest: Option<ChunkDigest>) {
        if let Some(round) = self.round_that_asked(question).filter(|round| round.unanswered.contains(&from)) {
            round.unanswered.retain(|disk| *disk != from);
            round.digests.push((from, digest));
        }
    }

    /// Asks for the data of the next piece, or ends the work on the chunk.
    fn read_piece(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>) {
        let Some(Task { chunk, skipped, skipped_among, most_blocks, round: Some(round), .. }) = &mut self.task else {
            return;
        };
        if round.digests.iter().any(|(disk, _)| !skipped_among.contains(disk)) {
            // That replica was not asked for them.
            skipped.clear();
        }
        let search = Search { skipped, failed: &round.failed_sources, most_blocks: *most_blocks };
        let Some(piece) = Piece::next(&round.digests, &search) else {
            let outlook = round.outlook(cx, needs.members);
            return self.end_task(cx, needs, outlook);
        };
        let own = cx.core.config.disk;
        let (free_bytes, journal_bytes) = match needs.members.find(piece.target) {
            Some(peer) => (peer.credits_bytes, peer.journal_room_bytes),
            None => (cx.view.credits_bytes(), cx.view.journal_room_bytes()),
        };
        // The target may have lost the space of these blocks together with their file.
        if piece.needs_data() && free_bytes < piece.range.byte_len() as u64 {
            let outlook =
                if piece.target == own { Some(Outlook::NoSpaceHere) } else { round.outlook(cx, needs.members) };
            return self.end_task(cx, needs, outlook);
        }
        if journal_bytes == 0 {
            return self.end_task(cx, needs, Some(Outlook::UnderWay));
        }
        let question = FIRST_QUESTION + needs.store_reads.new_id();
        let (chunk, range, source, needs_data) = (*chunk, piece.range, piece.source, piece.needs_data());
        (round.question, round.reading) = (question, Some(piece));
        if !needs_data {
            self.on_blocks(cx, needs, question, &Bytes::new());
        } else if source == own {
            needs.store_reads.read_blocks(cx, needs.log, ReadPurpose::Rewrite(question), chunk, range);
        } else {
            let (epoch, at_least) = (needs.log.epoch, round.settled_at);
            needs.members.send(cx, source, Message::FetchBlocks { epoch, repair: question, chunk, range, at_least });
        }
    }

    pub fn on_read(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>, question: u64, outcome: ReadOutcome) {
        let bytes = if let ReadOutcome::Done { bytes, .. } = outcome { bytes } else { Bytes::new() };
        self.on_blocks(cx, needs, question, &bytes);
    }

    /// `bytes` are empty if the source has no good copy of all of them.
    pub fn on_blocks(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>, question: u64, bytes: &Bytes) {
        let Some(piece) = self.round_that_asked(question).and_then(|round| round.reading.take()) else { return };
        let Some(task) = &mut self.task else { return };
        let Some(round) = &task.round else { return };
        let Some(entries) = piece.entries(cx.core.config.pg.volume, task.chunk, &round.digests, bytes) else {
            task.note_failure(&piece);
            return self.read_piece(cx, needs);
        };
        for (effect, data) in entries {
            self.last_copy = needs.log.sequence_copy(cx, piece.target, effect, data);
        }
        *task.rewritten_blocks.entry(piece.target).or_default() += piece.blocks();
        task.most_blocks = PIECE_BLOCKS.min(2 * task.most_blocks);
        task.end_round(needs.log);
        let pause = Duration::from_micros(bytes.len() as u64 * 1_000_000 / needs.bytes_per_second.max(1));
        // Only a tick ends a pause, and the next pieces make up for the time by which it came late.
        let is_on_schedule = cx.clock.now.since(self.next_round) <= 2 * crate::TICK_INTERVAL;
        let from = if is_on_schedule { self.next_round } else { cx.clock.now };
        self.next_round = (from + pause).min(cx.clock.now + LONGEST_PAUSE);
    }

    /// `outlook` is `None` for a chunk that need not be put off.
    fn end_task(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>, outlook: Option<Outlook>) {
        let Some(mut task) = self.task.take() else { return };
        task.end_round(needs.log);
        let chunk = task.chunk;
        for (disk, blocks) in task.rewritten_blocks {
            cx.report(Report::Rewritten { disk, chunk, blocks });
        }
        self.awaited.remove(&chunk);
        self.put_off.remove(&chunk);
        if let Some(outlook) = outlook {
            if self.put_off.len() >= MAX_REWRITE_CHUNKS {
                self.put_off.pop_last();
            }
            let pause = if outlook == Outlook::UnderWay { REWRITE_TIMEOUT } else { REWRITE_RETRY };
            self.put_off.insert(chunk, (outlook, cx.clock.now + pause));
        }
    }
}

impl Task {
    fn end_round(&mut self, log: &mut Log) {
        if let Some(lock) = self.round.take().and_then(|round| round.lock) {
            log.unlock(whole(self.chunk), lock);
        }
    }

    /// The next attempt has another source, or fewer blocks, or leaves this block out.
    fn note_failure(&mut self, piece: &Piece) {
        let Some(round) = &mut self.round else { return };
        round.failed_sources.push(piece.source);
        let search = Search { skipped: &self.skipped, failed: &round.failed_sources, most_blocks: self.most_blocks };
        if Piece::next(&round.digests, &search).is_some() {
            return;
        }
        round.failed_sources.clear();
        if self.most_blocks == 1 {
            // `read_piece` has forgotten the skipped blocks of a round with fewer sources.
            self.skipped_among = round.digests.iter().map(|(disk, _)| *disk).collect();
            self.skipped.insert(piece.range.first);
        }
        self.most_blocks = (self.most_blocks / 2).max(1);
    }
}

impl Round {
    /// When no piece is left to rewrite. `None`: no replica has lost anything of the chunk.
    fn outlook(&self, cx: &Context<'_>, members: &Members) -> Option<Outlook> {
        let has_lost = |(_, digest): &Digest| digest.as_ref().is_some_and(|it| unknown_blocks(it).next().is_some());
        let has_answered = |peer: &Peer| self.digests.iter().any(|(disk, _)| *disk == peer.disk);
        let have_all_answered = members.peers.iter().filter(|peer| peer.is_in_sync()).all(has_answered);
        let is_lost_here = self.digests.iter().any(|digest| digest.0 == cx.core.config.disk && has_lost(digest));
        let outlook = if have_all_answered && is_lost_here { Outlook::NoCopy } else { Outlook::UnderWay };
        self.digests.iter().any(has_lost).then_some(outlook)
    }
}
