//! Clients and what they do.
//!
//! `client`, `operations` and `sim_session` model a client around its production core. `registers`, `churn` and
//! `private_blocks` draw block operations for its threads. The other modules are applications that use files. Must not
//! know: how data is replicated.

mod churn;
pub mod client;
mod connections;
#[cfg(all(test, feature = "mutants"))]
mod crowded_mount;
pub mod dentry_cache;
mod directory_race;
pub mod growing;
mod hints;
mod images;
#[cfg(test)]
mod large_image;
pub mod limited_files;
pub mod local_reads;
mod locks;
mod names;
pub mod operations;
mod private_blocks;
pub mod read_ahead;
mod registers;
mod session_observer;
pub mod shared_flushes;
#[cfg(all(test, feature = "mutants"))]
mod silent_host_scripts;
pub mod sim_session;
mod small_files;
mod snapshot_consistency;
#[cfg(all(test, feature = "mutants"))]
mod snapshot_scripts;

use churn::Churn;
use client::{Session, SimClient};
use operations::Op;
use private_blocks::PrivateWorkload;
use weft_types::{BLOCK_SIZE, ChunkId, ChunkIndex, ObjectId, SessionId};

pub const HALF: usize = BLOCK_SIZE / 2;
/// Of a block; each is a register.
pub const HALF_BLOCKS: u16 = 2;
pub const CHUNK_BYTES: u32 = 64 << 10;
/// Objects whose blocks are registers; others only have to be equal everywhere in the end.
pub const REGISTER_OBJECTS: u64 = 2;
pub const CHUNKS: u32 = 3;
pub const BLOCKS: u16 = 3;
/// Objects from here on belong to no file: only the workloads know of them.
pub const FIRST_OBJECT: u64 = 1 << 32;

#[derive(Default)]
pub struct Workloads {
    clients: Vec<SimClient>,
    churn: Churn,
    private: PrivateWorkload,
}

impl Workloads {
    pub fn add_client(&mut self, client: SimClient) {
        self.clients.push(client);
    }

    pub fn clients(&self) -> &[SimClient] {
        &self.clients
    }

    pub fn clients_mut(&mut self) -> &mut [SimClient] {
        &mut self.clients
    }

    fn session(&mut self, index: usize, life: u64, id: SessionId) -> Option<&mut Session> {
        let client = self.clients.get_mut(index).filter(|c| c.life == life)?;
        client.session.as_mut().filter(|session| session.id == id)
    }

    /// Ends every session and its tasks.
    pub fn end_clients(&mut self) {
        self.clients.iter_mut().filter_map(|client| client.session.take()).for_each(|session| session.sim().end());
    }

    /// What clients wait for.
    pub fn open_operations(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for client in &self.clients {
            let Some(session) = &client.session else { continue };
            for (ticket, running) in &session.running {
                let since = running.start as f64 / 1e9;
                lines.push(format!("client {}: {ticket:?} since {since:.3}: {}", client.index, running.op.name()));
            }
        }
        lines
    }

    /// Reads that are not answered, of clients that are awake, and when they began.
    pub fn reads_under_way(&self, now: u64) -> Vec<((u64, u32, u16), u64)> {
        let mut reads = Vec::new();
        for client in self.clients.iter().filter(|client| client.paused_until <= now) {
            let Some(session) = client.session.as_ref().filter(|session| !session.core.is_fenced()) else { continue };
            for running in session.running.values() {
                if let Op::Read { object, chunk, block } = running.op {
                    reads.push(((object, chunk, block), running.start.max(client.paused_until)));
                }
            }
        }
        reads
    }

    /// When the oldest write of a client that is awake began, or the client woke. A write that an overloaded node has refused
    /// waits for other writes, and begins again with each refusal.
    pub fn oldest_write(&self, now: u64) -> Option<u64> {
        let awake = self.clients.iter().filter(|client| client.paused_until <= now);
        let running = awake.flat_map(|client| {
            let of_session = client.session.iter().flat_map(|session| session.running.values());
            of_session.map(|running| (&running.op, running.start.max(running.refused).max(client.paused_until)))
        });
        running.filter(|(op, _)| matches!(op, Op::Write { .. })).map(|(_, began)| began).min()
    }

    /// The operation that has waited longest, and when it began.
    pub fn oldest_operation(&self) -> Option<(u64, String)> {
        let running =
            self.clients.iter().flat_map(|client| &client.session).flat_map(|session| session.running.values());
        running.min_by_key(|running| running.start).map(|running| (running.start, running.op.name()))
    }

    /// Clients whose tasks have begun something and not ended it.
    pub fn busy_tasks(&self) -> usize {
        self.clients.iter().filter_map(|client| client.session.as_ref()).map(|session| session.sim().busy()).sum()
    }
}

pub fn value_of(bytes: &[u8]) -> Result<u64, String> {
    let (words, _) = bytes.as_chunks::<8>();
    let first = words.first().map_or(0, |word| u64::from_le_bytes(*word));
    if words.iter().all(|word| u64::from_le_bytes(*word) == first) {
        Ok(first)
    } else {
        Err("half a block is torn".to_owned())
    }
}

pub fn chunk_id(object: u64, chunk: u32) -> ChunkId {
    ChunkId { object: ObjectId(FIRST_OBJECT + object), index: ChunkIndex(chunk) }
}
