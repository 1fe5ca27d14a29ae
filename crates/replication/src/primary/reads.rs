//! Clients' reads (design 5.6).
//!
//! Owns: the reads that are not answered. Guarantees: what is answered is on every member that is read with, and lease and session
//! still hold when the bytes are in hand. Must not know: how a block that does not verify is repaired.

use super::gate::{Gate, Passage};
use super::log::Log;
use super::store_reads::{ReadPurpose, StoreReads};
use crate::actions::{Action, Reply, Report};
use crate::core::Context;
use crate::events::{BadBlock, ReadOutcome, RequestToken};
use crate::layers;
use crate::mutants::{Mutant, planted};
use crate::request::refuse;
use crate::scope::Scope;
use crate::tuning::{MAX_READ_ATTEMPTS, REQUEST_PATIENCE};
use crate::withdrawal::beyond_repair;
use std::collections::BTreeMap;
use weft_proto::data::{Contents, ListRequest, ReadRequest, SurveyRequest};
use weft_types::error::NotServing;
use weft_types::io_route::Reuse;
use weft_types::limits::MAX_IO_BYTES;
use weft_types::{
    BLOCK_SIZE, BlockIndex, BlockRange, BootTime, ChunkId, ChunkSize, DataError, Lineage, LogPosition, ObjectId,
    SessionId, TruncateGeneration,
};

/// No entry has this position.
const AWAITS_LOAD: LogPosition = LogPosition::ZERO;

pub(crate) enum ReadKind {
    Bytes(ReadRequest),
    Table(ReadRequest),
    Presence(ChunkId),
    /// How far the object reaches as of this truncate generation.
    Extent(ObjectId, TruncateGeneration),
    Survey(SurveyRequest),
    Chunks(ListRequest),
}

struct ClientRead {
    token: RequestToken,
    session: Option<SessionId>,
    kind: ReadKind,
    /// No entry of these layers is waited for: none changes what is read (design 8.4).
    lineage: Lineage,
    scope: Scope,
    /// How often the read has found each block bad. A repaired block that goes bad again says nothing about the other blocks.
    attempts: BTreeMap<(ObjectId, BlockIndex), u8>,
    since: BootTime,
    stage: Stage,
}

enum Stage {
    /// Waits for this entry to become readable, then reads.
    Blocked(LogPosition),
    Reading,
    /// Has the answer; waits for an entry that came in between to become readable.
    Held(LogPosition, Reply),
}

/// What reads need of the other parts.
pub(crate) struct Needs<'a> {
    pub log: &'a Log,
    pub store_reads: &'a mut StoreReads,
    pub gate: &'a Gate,
}

#[derive(Default)]
pub(crate) struct Reads {
    reads: BTreeMap<u64, ClientRead>,
    /// How many of them wait for entries to become readable.
    blocked: usize,
}

impl Reads {
    /// Begins a read; false when the group does not serve it now.
    pub fn attempt(
        &mut self,
        cx: &mut Context<'_>,
        needs: &mut Needs<'_>,
        token: RequestToken,
        session: Option<SessionId>,
        kind: ReadKind,
        lineage: &Lineage,
    ) -> bool {
        match needs.gate.check(cx, session) {
            Passage::Wait => return false,
            Passage::Refuse(error) => {
                refuse(cx, token, error);
                return true;
            }
            Passage::Go => {}
        }
        if let ReadKind::Bytes(read) | ReadKind::Table(read) = &kind
            && let Some(wanted) = read.contents.generation()
            && !planted(Mutant::ReadAnyGeneration)
        {
            match needs.log.object_generation(cx, read.chunk.object) {
                // The cut that the reader knows of has to happen here first: what it cuts off is not read any more.
                Some(current) if current < wanted => return false,
                Some(current) if current > wanted && read.contents == Contents::Of(wanted) => {
                    refuse(cx, token, DataError::StaleGeneration { current });
                    return true;
                }
                _ => {}
            }
        }
        let chunk_size = cx.core.chunk_size();
        let Some(scope) = scope_of(&kind, chunk_size) else {
            refuse(cx, token, DataError::Malformed);
            return true;
        };
        let id = needs.store_reads.new_id();
        let read = ClientRead {
            token,
            session,
            kind,
            lineage: lineage.clone(),
            scope,
            attempts: BTreeMap::new(),
            since: cx.clock.now,
            stage: Stage::Reading,
        };
        self.reads.insert(id, read);
        self.start(cx, needs, id);
        true
    }

    /// Reads the store, or waits until what it would see may be seen.
    pub fn start(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>, id: u64) {
        let Some(read) = self.reads.get_mut(&id) else { return };
        if let ReadKind::Chunks(request) = &read.kind {
            let reply = Reply::Chunks(layers::list(cx.view, request, cx.core.chunk_size()));
            return self.have_answer(cx, needs, id, reply);
        }
        // A busy chunk is never without an unreadable entry, so a table waits only once, in `have_answer`.
        if let Some(until) = read.waits_for(needs.log).filter(|_| !matches!(read.kind, ReadKind::Table(_))) {
            read.stage = Stage::Blocked(until);
            self.blocked += 1;
            return;
        }
        read.stage = Stage::Reading;
        let lineage = read.lineage.clone();
        let size = cx.core.chunk_size();
        let from_hashes = match &read.kind {
            ReadKind::Survey(request) => Some(layers::survey(cx.view, request, size).map(Reply::Surveyed)),
            ReadKind::Presence(chunk) if chunk.object.is_upper() => {
                let is_loaded = layers::has_hashes(cx.view, &[*chunk], &lineage.with_top(chunk.object), size);
                Some(is_loaded.then(|| Reply::Presence(layers::presence(cx.view, *chunk, &lineage, size))))
            }
            _ => None,
        };
        match from_hashes {
            Some(Some(reply)) => return self.answer(cx, needs, id, reply),
            Some(None) => {
                read.stage = Stage::Blocked(AWAITS_LOAD);
                self.blocked += 1;
                return;
            }
            None => {}
        }
        let action = |ticket| match (&read.kind, read.scope) {
            (ReadKind::Presence(_), Scope::Blocks(chunk, _)) => Action::ReadPresence { ticket, chunk },
            (ReadKind::Table(_), Scope::Blocks(chunk, _)) => Action::ReadTable { ticket, chunk, lineage },
            (_, Scope::Blocks(chunk, range)) => {
                Action::ReadBlocks { ticket, chunk, range, lineage, reuse: Reuse::Possible }
            }
            (_, Scope::Object(object)) => Action::ReadObject { ticket, object, lineage },
        };
        needs.store_reads.read(cx, needs.log, ReadPurpose::Client(id), action);
    }

    /// Returns a block that has to be repaired before the read can go on.
    pub fn on_bytes(
        &mut self,
        cx: &mut Context<'_>,
        needs: &Needs<'_>,
        id: u64,
        outcome: ReadOutcome,
    ) -> Option<(ChunkId, BadBlock)> {
        let read = self.reads.get_mut(&id)?;
        let (ReadKind::Bytes(request) | ReadKind::Table(request)) = &read.kind else { return None };
        match outcome {
            ReadOutcome::Done { bytes, .. } if matches!(read.kind, ReadKind::Table(_)) => {
                self.have_answer(cx, needs, id, Reply::Table(bytes));
            }
            ReadOutcome::Done { bytes, bad } if bad.is_empty() => {
                let start = request.offset_bytes as usize % BLOCK_SIZE;
                let end = start + request.length_bytes as usize;
                if end > bytes.len() {
                    self.fail(cx, id, DataError::DiskFailed);
                    return None;
                }
                let bytes = bytes.slice(start..end);
                self.have_answer(cx, needs, id, Reply::Read(bytes));
            }
            ReadOutcome::Done { bad, .. } => {
                let counted = if planted(Mutant::FewRepairsARead) { BlockIndex(0) } else { bad[0].block };
                let attempts = read.attempts.entry((bad[0].object, counted)).or_default();
                *attempts += 1;
                let chunk = ChunkId { object: bad[0].object, ..request.chunk };
                if *attempts < MAX_READ_ATTEMPTS {
                    return Some((chunk, bad[0]));
                }
                let error = beyond_repair(cx);
                if error == DataError::Corrupt {
                    cx.report(Report::Unrepairable { chunk, block: bad[0].block });
                }
                self.fail(cx, id, error);
            }
            ReadOutcome::Failed => self.fail(cx, id, DataError::DiskFailed),
        }
        None
    }

    /// `looked_up` is the object's generation at the place of the log at which its end was looked up.
    pub fn on_extent(
        &mut self,
        cx: &mut Context<'_>,
        needs: &Needs<'_>,
        id: u64,
        looked_up: Option<TruncateGeneration>,
        (end_bytes, allocated_bytes): (u64, u64),
    ) {
        let Some(ReadKind::Extent(object, generation)) = self.reads.get(&id).map(|read| &read.kind) else { return };
        // A cut that has not arrived here yet: these ends are of an earlier life of the contents, and what is left of
        // them after the cut is no longer than the size that was committed with it (attack size-of-old-generation).
        // Not by what is known now: a cut that was sequenced since the lookup says nothing about an end from before it.
        let beside = planted(Mutant::EndBesideLaterCut);
        let known = if beside { needs.log.object_generation(cx, *object) } else { looked_up };
        let old = known.unwrap_or_default() < *generation && !planted(Mutant::EndOfOldGeneration);
        let end_bytes = if old { 0 } else { end_bytes };
        self.have_answer(cx, needs, id, Reply::ObjectExtent { end_bytes, allocated_bytes });
    }

    /// The bytes may show entries that came while they were read: those have to be readable too before anybody sees them.
    pub fn have_answer(&mut self, cx: &mut Context<'_>, needs: &Needs<'_>, id: u64, reply: Reply) {
        let Some(read) = self.reads.get_mut(&id) else { return };
        if let Some(until) = read.waits_for(needs.log) {
            read.stage = Stage::Held(until, reply);
            self.blocked += 1;
            return;
        }
        self.answer(cx, needs, id, reply);
    }

    fn answer(&mut self, cx: &mut Context<'_>, needs: &Needs<'_>, id: u64, reply: Reply) {
        let Some(read) = self.reads.remove(&id) else { return };
        let result = match needs.gate.check(cx, read.session) {
            Passage::Wait if planted(Mutant::LeaseCheckedOnce) => Ok(reply),
            Passage::Go => Ok(reply),
            Passage::Refuse(error) => Err(error),
            Passage::Wait => Err(DataError::NotServing { reason: NotServing::NoLease }),
        };
        cx.act(Action::Reply { token: read.token, result });
    }

    pub fn fail(&mut self, cx: &mut Context<'_>, id: u64, error: DataError) {
        if let Some(read) = self.reads.remove(&id) {
            refuse(cx, read.token, error);
        }
    }

    /// More has become readable.
    pub fn release(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>) {
        let readable = needs.log.readable;
        self.go_on(cx, needs, |until| until <= readable && until != AWAITS_LOAD);
    }

    pub fn on_loaded(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>) {
        self.go_on(cx, needs, |until| until == AWAITS_LOAD);
    }

    fn go_on(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>, is_due: impl Fn(LogPosition) -> bool) {
        if self.blocked == 0 {
            return;
        }
        for id in self.blocked_where(|_, until| is_due(until)) {
            self.blocked -= 1;
            let Some(read) = self.reads.get_mut(&id) else { continue };
            match std::mem::replace(&mut read.stage, Stage::Reading) {
                Stage::Held(_, reply) => self.answer(cx, needs, id, reply),
                Stage::Blocked(_) | Stage::Reading => self.start(cx, needs, id),
            }
        }
    }

    /// Refuses what has waited too long.
    pub fn expire(&mut self, cx: &mut Context<'_>) {
        if self.blocked == 0 {
            return;
        }
        let now = cx.clock.now;
        for id in self.blocked_where(|read, _| now.since(read.since) >= REQUEST_PATIENCE) {
            self.blocked -= 1;
            self.fail(cx, id, DataError::NotServing { reason: NotServing::Overloaded });
        }
    }

    fn blocked_where(&self, holds: impl Fn(&ClientRead, LogPosition) -> bool) -> Vec<u64> {
        let chosen = self.reads.iter().filter(|(_, read)| read.stage.until().is_some_and(|until| holds(read, until)));
        chosen.map(|(id, _)| *id).collect()
    }

    /// Everybody who reads. Nobody does afterwards.
    pub fn drain(&mut self) -> impl Iterator<Item = RequestToken> + use<> {
        self.blocked = 0;
        std::mem::take(&mut self.reads).into_values().map(|read| read.token)
    }
}

impl ClientRead {
    /// The last entry that it would show and that is not readable yet. The end of an object counts every sequenced entry,
    /// readable or not (design 7, size).
    fn waits_for(&self, log: &Log) -> Option<LogPosition> {
        let waits = !matches!(self.kind, ReadKind::Extent(..)) && !planted(Mutant::ReadUncommitted);
        log.window.last_conflict(self.scope, log.readable).filter(|_| waits)
    }
}

impl Stage {
    const fn until(&self) -> Option<LogPosition> {
        match self {
            Self::Blocked(until) | Self::Held(until, _) => Some(*until),
            Self::Reading => None,
        }
    }
}

fn scope_of(kind: &ReadKind, chunk_size: ChunkSize) -> Option<Scope> {
    match kind {
        ReadKind::Bytes(request) => {
            let end = u64::from(request.offset_bytes) + u64::from(request.length_bytes);
            let fits = request.length_bytes > 0
                && request.length_bytes as usize <= MAX_IO_BYTES
                && end <= u64::from(chunk_size.bytes());
            fits.then(|| Scope::Blocks(request.chunk, BlockRange::covering(&(request.offset_bytes..end as u32))))
        }
        ReadKind::Presence(chunk) | ReadKind::Table(ReadRequest { chunk, .. }) => {
            Some(Scope::Blocks(*chunk, BlockRange::new(BlockIndex(0), chunk_size.blocks())))
        }
        ReadKind::Extent(object, _) => Some(Scope::Object(*object)),
        ReadKind::Survey(request) => Some(Scope::Object(request.from.object)),
        ReadKind::Chunks(request) => Some(Scope::Object(request.from.object)),
    }
}
