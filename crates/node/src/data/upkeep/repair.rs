//! Repair of the bad blocks that a verification finds in one chunk.
//!
//! A block that a read finds bad is repaired by its machine, under the block's order. This file serves the scrub and the like, on
//! primaries and backups alike: it asks other members for runs of blocks and takes only bytes that have exactly the hash
//! which this replica holds. That hash is keyed by the block's address, so the bytes are the right ones
//! whoever sent them, and however stale the sender is (attack repair-from-stale). Where the own hash is lost as well
//! nothing is taken: the primary rewrites such a block (design 5.15).
//!
//! Guarantees: each repair is counted and told; a block counts as good only when it has been read again. Must not know: epochs, positions.

use super::verification::damaged_in;
use crate::data::damage::BlockPlace;
use crate::data::damage_events::Topic;
use crate::data::group_key::GroupKey;
use crate::data::groups::Machines;
use crate::data::host::Host;
use crate::data::requests::request::REPAIR_SESSION;
use crate::data::tasks::{Access, Place, ask_there};
use bytes::Bytes;
use std::time::Duration;
use weft_proto::data::{Contents, DataReply, DataRequest, ReadRequest};
use weft_store::{Repaired, StoreError};
use weft_types::{
    BLOCK_SIZE, BlockHash, BlockIndex, BlockRange, BootTime, ChunkId, DataError, ErrorKind, NodeId, block_hash,
};

/// How long a chunk waits for good copies: just after a start nobody is connected yet, and a rewrite takes a moment.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);
const REPAIR_PAUSE: Duration = Duration::from_secs(1);
/// For the disk to load the hashes of a chunk, or to write the good copies that memory holds.
const DISK_PATIENCE: Duration = Duration::from_secs(15);
const DISK_PAUSE: Duration = Duration::from_millis(10);

/// A block that does not verify.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BadBlock {
    pub(crate) key: GroupKey,
    pub(crate) chunk: ChunkId,
    pub(crate) block: BlockIndex,
    pub(crate) expected: Option<BlockHash>,
}

impl BadBlock {
    const fn place(self) -> BlockPlace {
        (self.key, self.chunk, self.block)
    }

    fn told(self, what: &str) -> String {
        let Self { key, chunk, block, .. } = self;
        format!("scrub: block {block} of chunk {chunk} of group {} on disk {} {what}", key.pg, key.disk)
    }
}

struct GoodCopy {
    of: BadBlock,
    from: NodeId,
    bytes: Bytes,
}

#[derive(Clone, Copy)]
pub(super) enum Aim {
    Repair,
    /// Only asks whether other replicas have good copies.
    Rehearse,
}

/// The repair of one chunk, read by read.
pub(super) struct ChunkRepair {
    aim: Aim,
    /// What is left of it: all reads of a chunk share it, or a ruined disk would never be verified to its end.
    patience: Duration,
    pub(super) repaired_blocks: u64,
    /// Those that stay bad.
    pub(super) left: Vec<BadBlock>,
}

impl ChunkRepair {
    pub(super) const fn new(aim: Aim, patience: Duration) -> Self {
        Self { aim, patience, repaired_blocks: 0, left: Vec::new() }
    }

    /// `damaged` is what one read has found. Fails when this disk does not read or write now.
    pub(super) async fn mend<N: Access>(&mut self, node: &N, mut damaged: Vec<BadBlock>) -> Result<(), ErrorKind> {
        let (found, host) = (damaged.len(), node.host());
        let until = host.now() + self.patience;
        while let Some(&BadBlock { key, chunk, .. }) = damaged.first() {
            let (copies, range) = (fetch(node, &damaged).await, covering(&damaged));
            match self.aim {
                Aim::Repair => put_back(node, key, chunk, &copies).await?,
                Aim::Rehearse => damaged.retain(|bad| copies.iter().all(|copy| copy.of.block != bad.block)),
            }
            // What guests have overwritten meanwhile is no loss.
            let mut still = damaged_in(node, key, chunk, range).await?;
            still.retain(|it| damaged.iter().any(|bad| bad.block == it.block));
            damaged = still;
            if !has_hope(node, &damaged, until) {
                break;
            }
            host.sleep(REPAIR_PAUSE).await;
            self.patience = until.since(host.now());
        }
        self.repaired_blocks += (found - damaged.len()) as u64;
        self.left.extend(damaged);
        Ok(())
    }

    /// Counts and tells the blocks that stay bad.
    pub(super) fn give_up<N: Access>(&self, node: &N) {
        let Some(first) = self.left.first() else { return };
        let why = match first.expected {
            None => "its own hash is lost as well",
            Some(_) => "no other replica has a good copy now",
        };
        node.act(|rooms| {
            let machines = &mut rooms.machines;
            self.left.iter().for_each(|bad| _ = machines.counters.damage.unrepairable(bad.place()));
            let text = first.told(&format!("was not repaired: {why}"));
            machines.note_damage(first.key.disk, Topic::UnrepairableByScrub, self.left.len() as u64, text);
        });
    }

    /// All of the chunk has been read and mended: it leaves health, unless blocks stay bad.
    pub(super) fn end<N: Access>(&self, node: &N, key: GroupKey, chunk: ChunkId) {
        node.act(|rooms| {
            let machines = &mut rooms.machines;
            let Some(disk) = machines.disks.get(key.disk) else { return };
            // Lost hashes are in health by themselves.
            let is_noted = |bad: &BadBlock| bad.expected.is_none() && disk.store.has_lost_hashes(key.pg, chunk);
            if matches!(self.aim, Aim::Repair) && self.left.iter().all(is_noted) {
                disk.store.clear_suspect(key.pg, chunk);
                machines.counters.damage.acquit(key, chunk);
            }
        });
    }
}

/// Whether the good copies that this disk has taken outlast a crash by now.
pub(super) async fn until_written<N: Access>(node: &N, key: GroupKey) -> bool {
    wait_for_disk(node, |machines| machines.disks.get(key.disk).is_none_or(|it| !it.store.has_repairs_in_memory()))
        .await
}

async fn wait_for_disk<N: Access>(node: &N, mut is_done: impl FnMut(&mut Machines<'_, N::Host>) -> bool) -> bool {
    let host = node.host();
    let until = host.now() + DISK_PATIENCE;
    while !node.act(|rooms| is_done(&mut rooms.machines)) {
        if host.now() >= until {
            return false;
        }
        node.settle();
        host.sleep(DISK_PAUSE).await;
    }
    true
}

/// Whether it is worth asking again.
fn has_hope<N: Access>(node: &N, damaged: &[BadBlock], until: BootTime) -> bool {
    let Some(&BadBlock { key, .. }) = damaged.first() else { return false };
    node.act(|rooms| {
        let machines = &rooms.machines;
        machines.host.now() < until && machines.groups.groups.get(&key).is_some_and(|group| !group.others.is_empty())
    })
}

/// Of at least one block.
fn covering(blocks: &[BadBlock]) -> BlockRange {
    let indexes = || blocks.iter().map(|bad| bad.block.0);
    let (first, last) = (indexes().min().unwrap_or_default(), indexes().max().unwrap_or_default());
    BlockRange::new(BlockIndex(first), last - first + 1)
}

async fn put_back<N: Access>(node: &N, key: GroupKey, chunk: ChunkId, copies: &[GoodCopy]) -> Result<(), ErrorKind> {
    let attempt = |machines: &mut Machines<'_, N::Host>| {
        try_to_put_back(machines, key, chunk, copies).unwrap_or_else(|error| {
            machines.fail_disk(key.disk, &error.to_string());
            true
        })
    };
    let is_done = copies.is_empty() || wait_for_disk(node, attempt).await;
    is_done.then_some(()).ok_or_else(|| ErrorKind::Io(format!("chunk {chunk} cannot be written now")))
}

/// False while the disk would make this thread wait.
fn try_to_put_back<H: Host>(
    machines: &mut Machines<'_, H>,
    key: GroupKey,
    chunk: ChunkId,
    copies: &[GoodCopy],
) -> Result<bool, StoreError> {
    let is_wanted = machines.run.is_running() && machines.groups.groups.contains_key(&key);
    let Some(disk) = machines.disks.get_mut(key.disk).filter(|disk| is_wanted && disk.failure().is_none()) else {
        return Ok(true);
    };
    // The scrub leaves nothing in the caches.
    if disk.store.is_full_of_repairs()
        || !disk.store.has_hashes(key.pg, &[chunk])
        || !disk.can_write_here(machines.host.now())?
    {
        return Ok(false);
    }
    let mut taken = Vec::new();
    for copy in copies {
        // Otherwise it was written anew since it was read.
        if disk.repair(key.pg, chunk, copy.of.block, &copy.bytes)? == Repaired::Done {
            machines.counters.count_repair(copy.of.place());
            taken.push(copy);
        }
    }
    if let Some(first) = taken.first() {
        let text = first.of.told(&format!("was repaired from node {}", first.from));
        machines.note_damage(key.disk, Topic::RepairedByScrub, taken.len() as u64, text);
    }
    Ok(true)
}

/// Asks the members for all blocks at once. One that has a bad block among them refuses all, so those are halved until it gives the good ones.
async fn fetch<N: Access>(node: &N, damaged: &[BadBlock]) -> Vec<GoodCopy> {
    let provable: Vec<BadBlock> = damaged.iter().copied().filter(|bad| bad.expected.is_some()).collect();
    let members = |key| node.act(|rooms| Some(rooms.machines.groups.groups.get(&key)?.others.clone()));
    let Some(members) = provable.first().and_then(|bad| members(bad.key)) else { return Vec::new() };
    let (mut copies, mut runs) = (Vec::new(), vec![(provable, members)]);
    while let Some((mut wanted, members)) = runs.pop() {
        let mut refusing = Vec::new();
        for member in members {
            if wanted.is_empty() {
                break;
            }
            if ask_member(node, member, &mut wanted, &mut copies).await == Err(Refused) {
                refusing.push(member);
            }
        }
        if !refusing.is_empty() && wanted.len() > 1 {
            let second_half = wanted.split_off(wanted.len() / 2);
            runs.extend([(second_half, refusing.clone()), (wanted, refusing)]);
        }
    }
    copies
}

/// The member has a bad block in the range.
#[derive(PartialEq, Eq)]
struct Refused;

/// Moves the blocks of which this member gives a good copy from `wanted` to `copies`.
async fn ask_member<N: Access>(
    node: &N,
    member: Place,
    wanted: &mut Vec<BadBlock>,
    copies: &mut Vec<GoodCopy>,
) -> Result<(), Refused> {
    let (BadBlock { key, chunk, .. }, range) = (wanted[0], covering(wanted));
    let request = DataRequest::Read(ReadRequest {
        pg: key.pg,
        map_version: node.act(|rooms| rooms.machines.map.version()),
        session: REPAIR_SESSION,
        chunk,
        offset_bytes: u32::from(range.first.0) * BLOCK_SIZE as u32,
        length_bytes: range.byte_len() as u32,
        contents: Contents::Any,
    });
    let bytes = match ask_there(node, member, &request).await {
        Some((Ok(DataReply::Read), bytes)) if bytes.len() == range.byte_len() => bytes,
        Some((Err(DataError::Corrupt), _)) => return Err(Refused),
        _ => return Ok(()),
    };
    wanted.retain(|&bad| {
        let start = usize::from(bad.block.0 - range.first.0) * BLOCK_SIZE;
        let bytes = bytes.slice(start..start + BLOCK_SIZE);
        let is_good = Some(block_hash(key.pg.volume, chunk, bad.block, &bytes)) == bad.expected;
        copies.extend(is_good.then(|| GoodCopy { of: bad, from: member.1, bytes }));
        !is_good
    });
    Ok(())
}
