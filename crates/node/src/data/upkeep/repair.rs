//! Repair of a block that the scrub found bad.
//!
//! A block that a read finds bad is repaired by its machine, under the block's order. This file serves the scrub, on
//! primaries and backups alike: it asks other members for the block and takes only bytes that have exactly the hash
//! which this replica's own trailer holds. That hash is keyed by the block's address, so the bytes are the right ones
//! whoever sent them, and however stale the sender is (attack repair-from-stale). Where the own hash is lost as well
//! nothing is taken; that is reported.
//!
//! Guarantees: few repairs at a time; each is counted and told. Must not know: epochs, positions.

use super::background_work::{BackgroundWork, Occasion};
use crate::bridge::ToControl;
use crate::data::damage::BlockPlace;
use crate::data::group_key::GroupKey;
use crate::data::groups::Machines;
use crate::data::host::Host;
use crate::data::requests::request::REPAIR_SESSION;
use crate::data::settings::NodeSettings;
use crate::data::tasks::{Access, Rooms, ask_there};
use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;
use weft_proto::admin::{WorkPace, WorkProgress};
use weft_proto::data::{Contents, DataReply, DataRequest, ReadRequest};
use weft_store::Repaired;
use weft_types::{BLOCK_SIZE, BlockHash, BlockIndex, ChunkId, EventKind, NodeId, block_hash};

/// Found and not yet worked on; what does not fit is found again in the next round.
const MAX_QUEUED_REPAIRS: usize = 256;
const MAX_REPAIRS_RUNNING: usize = 4;
const REPAIR_ATTEMPTS: u32 = 10;
const LOAD_LOOKS: u32 = 1000;
const LOAD_PAUSE: Duration = Duration::from_millis(10);
const REPAIR_PAUSE: Duration = Duration::from_secs(1);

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
}

#[derive(Default)]
pub(crate) struct Repairs {
    queued: VecDeque<BadBlock>,
    running: Rc<Cell<usize>>,
}

impl Repairs {
    /// What checkpoints could not read is repaired now, and not when the scrub gets there.
    pub(crate) fn take_uncopied_blocks<H: Host>(&mut self, machines: &Machines<'_, H>) {
        for (disk, local) in machines.disks.healthy() {
            let room = MAX_QUEUED_REPAIRS - self.queued.len();
            self.queued.extend(local.store.take_uncopied_blocks().into_iter().take(room).map(|it| BadBlock {
                key: GroupKey { pg: it.pg, disk },
                chunk: it.chunk,
                block: it.block,
                expected: Some(it.expected),
            }));
        }
    }
}

impl<N: Access> BackgroundWork<N> for Repairs {
    fn name(&self) -> &'static str {
        "repair"
    }

    fn state(&self, _: &Rooms<'_, N::Host>) -> (String, Option<WorkProgress>) {
        let bad = self.running.get() + self.queued.len();
        let state = if bad == 0 { "idle".to_owned() } else { format!("fetches good copies of bad blocks: {bad}") };
        (state, None)
    }

    fn pace(&self, _: &NodeSettings) -> WorkPace {
        WorkPace::AtATime(MAX_REPAIRS_RUNNING as u64)
    }

    /// Starts what is queued, a few at a time.
    fn step(&mut self, occasion: Occasion, rooms: &mut Rooms<'_, N::Host>, node: &N) {
        while occasion == Occasion::TurnEnded && self.running.get() < MAX_REPAIRS_RUNNING {
            let Some(bad) = self.queued.pop_front() else { return };
            rooms.machines.counters.damage.found(bad.place());
            self.running.set(self.running.get() + 1);
            let (node, running) = (node.clone(), Rc::clone(&self.running));
            rooms.machines.host.spawn(async move {
                if !repair(&node, bad).await {
                    count_unrepairable(&node, &[bad]);
                }
                running.set(running.get() - 1);
            });
        }
    }
}

/// Whether another replica has a good copy of the block.
pub(super) async fn is_possible<N: Access>(node: &N, bad: BadBlock) -> bool {
    let Some(expected) = bad.expected else { return false };
    fetch(node, bad, expected).await.is_some()
}

/// Left to the caller of [`repair`], which also fails for a block that a guest has overwritten meanwhile.
pub(super) fn count_unrepairable<N: Access>(node: &N, blocks: &[BadBlock]) {
    node.act(|rooms| blocks.iter().for_each(|bad| rooms.machines.counters.damage.unrepairable(bad.place())));
}

/// Returns whether another replica had a good copy of the block.
pub(super) async fn repair<N: Access>(node: &N, bad: BadBlock) -> bool {
    let BadBlock { key, chunk, block, expected } = bad;
    let fetched = match expected {
        None => Err("its own hash is lost as well"),
        Some(expected) => fetch(node, bad, expected).await.ok_or("no other member has a good copy now"),
    };
    let has_good_copy = fetched.is_ok();
    // The scrub leaves nothing in the caches.
    for _ in (0..LOAD_LOOKS).take_while(|_| has_good_copy) {
        if node
            .act(|rooms| rooms.machines.disks.get(key.disk).is_none_or(|disk| disk.store.has_hashes(key.pg, &[chunk])))
        {
            break;
        }
        node.settle();
        node.host().sleep(LOAD_PAUSE).await;
    }
    node.act(|rooms| {
        let machines = &mut rooms.machines;
        let (kind, what) = match fetched {
            // The next read or scrub finds the block again.
            Ok(_)
                if machines.disks.get(key.disk).is_some_and(|disk| {
                    disk.is_stalled(machines.host.now()) || !disk.store.has_hashes(key.pg, &[chunk])
                }) =>
            {
                return;
            }
            Ok((from, bytes)) => {
                match machines.disks.of_group(key).and_then(|disk| disk.repair(key.pg, chunk, block, &bytes)) {
                    Ok(Repaired::Done) => {}
                    // Written anew since the scrub read it.
                    Ok(Repaired::OtherContent { .. } | Repaired::Unknown) => return,
                    Err(error) => return machines.fail_disk(key.disk, &error.to_string()),
                }
                machines.counters.count_repair(bad.place());
                (EventKind::ScrubRepaired, format!("was repaired from node {from}"))
            }
            Err(why) => (EventKind::ScrubUnrepairable, format!("was not repaired: {why}")),
        };
        let text = format!("scrub: block {block} of chunk {chunk} of group {} on disk {} {what}", key.pg, key.disk);
        tracing::warn!("{text}");
        machines.tell_control(ToControl::Event(kind, text));
    });
    has_good_copy
}

/// Asks all members, again after a pause: just after a start nobody is connected yet.
async fn fetch<N: Access>(node: &N, bad: BadBlock, expected: BlockHash) -> Option<(NodeId, bytes::Bytes)> {
    for attempt in 0..REPAIR_ATTEMPTS {
        if attempt > 0 {
            node.host().sleep(REPAIR_PAUSE).await;
        }
        if let Some(found) = ask_members(node, bad, expected).await {
            return Some(found);
        }
    }
    None
}

/// Good bytes, and from whom.
async fn ask_members<N: Access>(node: &N, bad: BadBlock, expected: BlockHash) -> Option<(NodeId, bytes::Bytes)> {
    let BadBlock { key, chunk, block, .. } = bad;
    let (map_version, members) = node.act(|rooms| {
        let group = rooms.machines.groups.groups.get(&key)?;
        Some((rooms.machines.map.version(), group.others.clone()))
    })?;
    let request = DataRequest::Read(ReadRequest {
        pg: key.pg,
        map_version,
        session: REPAIR_SESSION,
        chunk,
        offset_bytes: u32::from(block.0) * BLOCK_SIZE as u32,
        length_bytes: BLOCK_SIZE as u32,
        contents: Contents::Any,
    });
    for member in members {
        let Some((Ok(DataReply::Read), bytes)) = ask_there(node, member, &request).await else { continue };
        if bytes.len() == BLOCK_SIZE && block_hash(key.pg.volume, chunk, block, &bytes) == expected {
            return Some((member.1, bytes));
        }
    }
    None
}
