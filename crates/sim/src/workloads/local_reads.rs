//! A local replica that returns any version that a block has ever had, and clients that read one file while they write it in turn, as the
//! hosts of a migrating guest do (design 15).
//!
//! Checked: each block of that file is a linearizable register. All other file workloads read through the same replica, under their own
//! oracles. Must not know: when a block table may be used.

use super::client::{client_at, step_client};
use super::images::{Done, File, User};
use super::read_ahead::find_or_make;
use super::sim_session::{Files, Who};
use super::{CHUNK_BYTES, value_of};
use crate::failure::Oracle;
use crate::world::{MS, World};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::rc::Rc;
use weft_client::core::{Event, LocalRead, Operation};
use weft_client::{Access, Durability};
use weft_history::{End, Read, Register, Write};
use weft_types::limits::{NAME_LEASE, NAME_LEASE_MARGIN};
use weft_types::{BLOCK_SIZE, BlockIndex, BlockRange, ChunkId, NodeId};

const NAME: &str = "read locally";
const BLOCKS: u64 = 2 * CHUNK_BYTES as u64 / BLOCK_SIZE as u64;
const ROUNDS: usize = 8;
const THINK_MS: u64 = 1500;
const MOST_READS: u64 = 150;
const READ_MS: u64 = 15;
const MOST_WRITES: u64 = 12;
const WRITE_MS: u64 = 40;

#[derive(Default)]
pub struct LocalHistory {
    /// Of all layers of a chunk, the oldest first.
    versions: BTreeMap<(ChunkId, BlockIndex), Vec<Bytes>>,
    registers: BTreeMap<u64, Register>,
    losses: Vec<u64>,
}

fn family(chunk: ChunkId) -> ChunkId {
    ChunkId { object: chunk.object.root(), ..chunk }
}

impl LocalHistory {
    /// A mount may learn of a loss only with its next lease.
    pub fn lost(&mut self, now: u64) {
        self.losses.truncate(1);
        self.losses.extend([now, now + (NAME_LEASE + NAME_LEASE_MARGIN).as_nanos() as u64]);
    }

    pub(super) fn remember(&mut self, operation: &Operation) {
        let Operation::Write { chunk, offset_bytes, data, .. } = operation.bare() else { return };
        let offset = *offset_bytes as usize;
        for block in offset.div_ceil(BLOCK_SIZE)..(offset + data.len()) / BLOCK_SIZE {
            let start = block * BLOCK_SIZE - offset;
            self.versions
                .entry((family(*chunk), BlockIndex(block as u16)))
                .or_default()
                .push(data.slice(start..start + BLOCK_SIZE));
        }
    }
}

pub(super) fn serve(world: &mut World, Who { index, life, id }: Who, read: &LocalRead) {
    let (ledger, ticket) = (world.oracles.ledger.clone(), read.ticket);
    let mut bytes = vec![0; read.blocks.byte_len()];
    for (chunk, block) in read.runs.iter().flat_map(|(run, chunk)| run.blocks().map(|block| (*chunk, block))) {
        world.report.count("blocks read from local files");
        let pages = &mut *ledger.open();
        let versions = pages.local.versions.get(&(family(chunk), block)).map_or(&[][..], Vec::as_slice);
        // A stale table most likely names one of the last two.
        let choices = if pages.random.chance(80) { 2 } else { versions.len() as u64 + 1 };
        if let Some(version) = versions.iter().nth_back(pages.random.below(choices) as usize) {
            bytes[read.place_of(BlockRange::new(block, 1))].copy_from_slice(version);
        }
    }
    let bytes = (!ledger.chance(1)).then(|| bytes.into());
    let delay_ns = ledger.below(if ledger.below(500) == 0 { 300 * MS } else { MS });
    world.after(delay_ns, "local read", move |world| {
        client_at(world, index, life, move |world| {
            step_client(world, index, life, id, Event::LocalRead { ticket, bytes })
        });
    });
}

pub(super) fn turn_on(world: &mut World, files: &Rc<Files>) {
    let Who { index, life, id } = files.session().who;
    files.session().reads_locally.set(true);
    step_client(world, index, life, id, Event::LocalNode(Some(NodeId(index as u64 % 3 + 1))));
}

pub(super) fn start_shared_reads(files: &Rc<Files>) {
    User::start_rounds(files, ROUNDS, THINK_MS, one_round);
}

async fn one_round(user: &User) -> Done {
    let (session, ledger) = (&user.session, &user.session.ledger);
    let writes = ledger.chance(40);
    let file = user.open(find_or_make(user, NAME).await?, if writes { Access::Write } else { Access::Read }).await?;
    if writes {
        file.extend_to(BLOCKS * BLOCK_SIZE as u64).await?;
    }
    let writer = async {
        for _ in 0..if writes { ledger.below(MOST_WRITES) } else { 0 } {
            session.think(WRITE_MS).await;
            write(user, &file).await?;
        }
        Ok(())
    };
    let reader = async {
        for _ in (0..ledger.below(if writes { MOST_READS / 3 } else { MOST_READS })).take_while(|_| session.goes_on()) {
            session.think(READ_MS).await;
            read(user, &file).await?;
        }
        Ok(())
    };
    let (written, read): (Done, Done) = tokio::join!(biased; writer, reader);
    check(user);
    written.and(read).and(file.close().await)
}

async fn write(User { session, .. }: &User, file: &File) -> Done {
    let (block, value, start) = (session.ledger.below(BLOCKS), session.ledger.new_value(), session.now());
    let record = |end: End| {
        let write = Write { start, end, session: session.who.id.0 };
        session.ledger.open().local.registers.entry(block).or_default().writes.insert(value, write);
    };
    record(End::Open);
    file.write(block * BLOCK_SIZE as u64, value.to_le_bytes().repeat(BLOCK_SIZE / 8).into(), Durability::Volume)
        .await?;
    record(End::Answered(session.now()));
    Ok(())
}

async fn read(User { session, .. }: &User, file: &File) -> Done {
    let (block, start) = (session.ledger.below(BLOCKS), session.now());
    let bytes = file.read(block * BLOCK_SIZE as u64, BLOCK_SIZE as u32).await?;
    let mut pages = session.ledger.open();
    match value_of(&bytes) {
        Ok(value) => {
            pages.local.registers.entry(block).or_default().reads.push(Read { value, start, end: session.now() })
        }
        Err(why) => pages.fail(Oracle::Torn, format!("block {block} of `{NAME}`: {why}")),
    }
    Ok(())
}

fn check(user: &User) {
    let mut pages = user.session.ledger.open();
    let LocalHistory { registers, losses, .. } = &pages.local;
    if let Some((block, what)) =
        registers.iter().find_map(|(block, register)| Some((*block, register.check(losses, &[]).err()?)))
    {
        pages.fail(Oracle::Linearizable, format!("block {block} of `{NAME}`: {what}"));
    }
}
