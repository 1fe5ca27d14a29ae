//! The short way of a read: from the files of a replica on this machine, verified against the chunk's block table (design 15).
//!
//! Guarantees: a read that does not verify in time goes to the primary like any other, so no local fault reaches the caller. Must not know:
//! how a file is opened or read.

use super::{Action, DataCore, Pending, State};
use crate::core::block_tables::{Basis, BlockTables};
use crate::core::fallback::Fallback;
use crate::core::local_disks::LocalDisks;
use crate::core::name_cache::Unshared;
use crate::core::operation::{Operation, OperationResult, Outcome, Ticket};
use crate::core::route::{RouteTable, Target};
use crate::mutants::{Mutant, planted};
use bytes::Bytes;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;
use weft_proto::data::{BUSY_INTERVAL, Feedback};
use weft_types::block_table::{BlockEntry, BlockTable};
use weft_types::checksum::block_hashes;
use weft_types::{
    BLOCK_SIZE, BlockHash, BlockRange, BootTime, ChunkId, ChunkIndex, ChunkSize, Lineage, PgId, TruncateGeneration,
};

/// Names the time at which the local node hears of the reads.
pub(super) const REPORT_LOCAL_READS: Ticket = Ticket(u64::MAX - 2);
const PATIENCE: Duration = Duration::from_millis(100);
/// Of the memory for data under way, what the tables may take: a twelfth of the mount's memory.
const SHARE_OF_TABLES: usize = 3;
const MOST_FETCHES: usize = 32;
/// The latencies of reads up to this size can be compared.
const SMALL_READ_BYTES: u32 = 32 << 10;
/// Reads of this size pass through a chunk before its table arrives, so they fetch the tables of the next chunks too.
const LARGE_READ_BYTES: u32 = 256 << 10;
const CHUNKS_AHEAD: u32 = 3;

/// What the shell is to read. It answers with the bytes of `blocks`, which are zeros outside of `runs`.
#[derive(Clone, Debug)]
pub struct LocalRead {
    pub ticket: Ticket,
    pub pg: PgId,
    pub replica: Target,
    pub blocks: BlockRange,
    /// Each with the chunk of the layer that holds it.
    pub runs: Vec<(BlockRange, ChunkId)>,
}

impl LocalRead {
    /// Where a run lies in the answer.
    #[must_use]
    pub fn place_of(&self, run: BlockRange) -> Range<usize> {
        let start = usize::from(run.first.0 - self.blocks.first.0) * BLOCK_SIZE;
        start..start + run.byte_len()
    }

    /// Of the blocks of all runs, in order. `bytes` is the whole answer.
    #[must_use]
    pub fn hashes_of(&self, bytes: &[u8]) -> Vec<BlockHash> {
        let of_run = |&(run, chunk): &(BlockRange, ChunkId)| {
            block_hashes(self.pg.volume, chunk, run, &bytes[self.place_of(run)])
        };
        self.runs.iter().flat_map(of_run).collect()
    }
}

#[derive(Debug)]
pub(super) struct Attempt {
    read: LocalRead,
    /// Of the blocks of all runs, in order.
    hashes: Vec<BlockHash>,
    began: BootTime,
    /// The local reads in flight when it began, itself included.
    depth: usize,
    _counted: Rc<()>,
}

impl Attempt {
    /// `None` when the table names a layer that the lineage lacks.
    fn plan(
        mut read: LocalRead,
        top: ChunkId,
        lineage: &Lineage,
        table: &BlockTable,
        in_flight: &Rc<()>,
        now: BootTime,
    ) -> Option<Self> {
        let mut hashes = Vec::with_capacity(read.blocks.count.into());
        for block in read.blocks.blocks() {
            let BlockEntry::Stored(depth, hash) = table.get(block) else { continue };
            let chunk = match usize::from(depth.0).checked_sub(1) {
                Some(below) => ChunkId { object: top.object.in_layer(lineage.0.get(below)?.layer), ..top },
                None => top,
            };
            hashes.push(hash);
            match read.runs.last_mut() {
                Some((run, of)) if *of == chunk && run.end() == u32::from(block.0) => run.count += 1,
                _ => read.runs.push((BlockRange::new(block, 1), chunk)),
            }
        }
        Some(Self { read, hashes, began: now, depth: Rc::strong_count(in_flight), _counted: Rc::clone(in_flight) })
    }

    fn verifies(&self, bytes: &[u8], hashes: Option<Vec<BlockHash>>) -> bool {
        bytes.len() == self.read.blocks.byte_len()
            && (hashes.unwrap_or_else(|| self.read.hashes_of(bytes)) == self.hashes || planted(Mutant::TrustLocalFile))
    }
}

#[derive(Debug)]
struct Unreported {
    to: Target,
    count: u32,
    bytes: u64,
    took: Duration,
}

#[derive(Debug)]
pub(super) struct Local {
    pub(super) tables: BlockTables,
    pub(super) disks: LocalDisks,
    fetches: usize,
    /// Each attempt holds a clone.
    in_flight: Rc<()>,
    unreported: Option<Unreported>,
}

impl Local {
    pub(super) fn new(routes: &RouteTable, bytes_in_flight: usize) -> Self {
        let size = routes.volume().map_or(ChunkSize::DEFAULT, |volume| volume.chunk_size);
        let tables = BlockTables::new(size, bytes_in_flight / SHARE_OF_TABLES);
        Self { tables, disks: LocalDisks::default(), fetches: 0, in_flight: Rc::default(), unreported: None }
    }

    /// Any operation has ended.
    pub(super) fn finished(&mut self, now: BootTime, ticket: Ticket, pending: &Pending, result: &OperationResult) {
        match *pending.operation.bare() {
            Operation::Table { chunk, .. } => {
                self.fetches -= 1;
                let bytes = if let Ok(Outcome::Read(bytes)) = result { Some(&bytes[..]) } else { None };
                self.tables.fetch_ended(chunk, ticket, bytes);
            }
            Operation::Read { length_bytes: ..=SMALL_READ_BYTES, unshared: Some(_), .. } if pending.attempts == 1 => {
                self.disks.primary_served(now.since(pending.started));
            }
            _ => {}
        }
    }
}

impl DataCore {
    /// Whether a lease for local reads is of any use.
    #[must_use]
    pub fn has_local_replicas(&self) -> bool {
        self.local.disks.has_replicas()
    }

    fn local_basis(
        &self,
        now: BootTime,
        pg: PgId,
        unshared: Unshared,
        generation: TruncateGeneration,
    ) -> Result<(Target, Basis), Fallback> {
        let has_map = self.routes.version() >= unshared.map || planted(Mutant::TableByOldMap);
        let replica = if has_map { self.local.disks.replica(pg, now) } else { Err(Fallback::NoLease) }?;
        Ok((
            replica,
            Basis { unshared_since: unshared.since, generation, group: (replica.epoch, self.routes.loss(pg)) },
        ))
    }

    /// Begins an admitted operation: locally if it is a read whose blocks are known, and otherwise at the primary.
    pub(super) fn read_locally_or_send(&mut self, now: BootTime, ticket: Ticket, actions: &mut Vec<Action>) {
        let Some(pending) = self.pending.get(&ticket) else { return };
        let (&Operation::Read { chunk, offset_bytes, length_bytes, generation, unshared: Some(unshared) }, Some(pg)) =
            (pending.operation.bare(), pending.pg)
        else {
            return self.send(now, ticket, actions);
        };
        let (lineage, blocks) =
            (pending.operation.lineage().clone(), BlockRange::covering(&(offset_bytes..offset_bytes + length_bytes)));
        let attempt = self.local_basis(now, pg, unshared, generation).and_then(|(replica, basis)| {
            let replica = Target { address: self.shards.address(&replica), ..replica };
            let table = self.local.tables.look_up(chunk, blocks, &basis, now)?;
            Attempt::plan(
                LocalRead { ticket, pg, replica, blocks, runs: Vec::new() },
                chunk,
                &lineage,
                table,
                &self.local.in_flight,
                now,
            )
            .ok_or(Fallback::OldChecksums)
        });
        let wanted_tables =
            u32::from(attempt.is_ok())..=if length_bytes >= LARGE_READ_BYTES { CHUNKS_AHEAD } else { 0 };
        match (attempt, self.pending.get_mut(&ticket)) {
            (Ok(attempt), Some(pending)) => {
                actions.push(Action::ReadLocal(attempt.read.clone()));
                pending.state = State::Local(Box::new(attempt));
                self.arm(ticket, (!planted(Mutant::AwaitLocalDisk)).then_some(now + PATIENCE));
            }
            (attempt, _) => {
                actions.extend(attempt.err().map(Action::FellBack));
                self.send(now, ticket, actions);
            }
        }
        for index in wanted_tables.filter_map(|ahead| chunk.index.0.checked_add(ahead)) {
            let chunk = ChunkId { index: ChunkIndex(index), ..chunk };
            self.fetch_table_if_wanted(now, (chunk, generation, &lineage), unshared, actions);
        }
    }

    fn fetch_table_if_wanted(
        &mut self,
        now: BootTime,
        (chunk, generation, lineage): (ChunkId, TruncateGeneration, &Lineage),
        unshared: Unshared,
        actions: &mut Vec<Action>,
    ) {
        let pg = self.routes.pg_of(chunk);
        let Ok((_, basis)) = self.local_basis(now, pg, unshared, generation) else { return };
        if self.local.fetches >= MOST_FETCHES || !self.local.tables.wants_fetch(chunk, &basis, now) {
            return;
        }
        let ticket = self.own_ticket();
        let changes = self.pending.values().filter_map(|pending| pending.operation.changed_blocks());
        let under_way = changes.filter(|(of, _)| *of == chunk).map(|(_, blocks)| blocks);
        self.local.tables.fetch_begins(chunk, basis, ticket, under_way, now);
        self.local.fetches += 1;
        self.start_own(now, ticket, Some(pg), Operation::Table { chunk, generation }.on(lineage), actions);
    }

    pub(super) fn local_read_ended(
        &mut self,
        now: BootTime,
        ticket: Ticket,
        bytes: Option<Bytes>,
        hashes: Option<Vec<BlockHash>>,
        actions: &mut Vec<Action>,
    ) {
        let Some(Pending { operation, state: State::Local(attempt), .. }) = self.pending.get(&ticket) else { return };
        let Operation::Read { chunk, offset_bytes, length_bytes, .. } = *operation.bare() else { return };
        let (replica, took, has_files) = (attempt.read.replica, now.since(attempt.began), bytes.is_some());
        let Some(bytes) = bytes.filter(|bytes| attempt.verifies(bytes, hashes)) else {
            // A checkpoint may have replaced the file, or may not have written these blocks yet.
            actions.push(Action::CloseLocal(attempt.read.clone()));
            let blocks = if has_files { attempt.read.blocks } else { self.local.tables.all_blocks() };
            self.local.tables.not_local(chunk, blocks);
            if !has_files {
                self.local.disks.failed(replica.disk, now);
            }
            actions.push(Action::FellBack(if has_files { Fallback::Mismatch } else { Fallback::NoFile }));
            return self.send(now, ticket, actions);
        };
        self.local.disks.served(replica.disk, (length_bytes <= SMALL_READ_BYTES).then_some(took), attempt.depth, now);
        let report = self.local.unreported.get_or_insert_with(|| {
            self.wakes.insert((now + BUSY_INTERVAL, REPORT_LOCAL_READS));
            Unreported { to: replica, count: 0, bytes: 0, took: Duration::ZERO }
        });
        report.count += 1;
        report.bytes += u64::from(length_bytes);
        report.took += took;
        let start = offset_bytes as usize % BLOCK_SIZE;
        self.finish(now, ticket, Ok(Outcome::Read(bytes.slice(start..start + length_bytes as usize))), actions);
    }

    pub(super) fn local_read_is_late(&mut self, now: BootTime, ticket: Ticket, actions: &mut Vec<Action>) {
        if let Some(Pending { state: State::Local(attempt), .. }) = self.pending.get(&ticket) {
            self.local.disks.pause(attempt.read.replica.disk, now);
            self.send(now, ticket, actions);
            actions.push(Action::FellBack(Fallback::SlowDisk));
        }
    }

    pub(super) fn report_local_reads(&mut self, actions: &mut Vec<Action>) {
        if let Some(Unreported { to, count, bytes, took }) =
            self.local.unreported.take().filter(|_| !planted(Mutant::HideLocalReads))
        {
            let feedback =
                Feedback::LocalReads { count, bytes, took_us: u64::try_from(took.as_micros()).unwrap_or(u64::MAX) };
            actions.push(Action::Tell { node: to.node, address: to.address, feedback });
        }
    }
}
