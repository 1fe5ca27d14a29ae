//! Messages of the scrub: between the replicas of a group, and to the administrator (decision 0059).

use serde::{Deserialize, Serialize};
use weft_types::{ChunkId, DiskId, Epoch, LogPosition, MapVersion, PgId};

/// From the primary of a group to one of its replicas. Refused in any other epoch.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ScrubRequest {
    pub pg: PgId,
    pub map_version: MapVersion,
    pub epoch: Epoch,
    pub disk: DiskId,
    pub step: ScrubStep,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum ScrubStep {
    /// Answered by [`ChunkSums`] of the chunks from `from` up to `until`, once the replica's log contains `at_least`.
    Sums { from: ChunkId, until: Option<ChunkId>, at_least: LogPosition },
    /// No primary sends this from feature level 16 on. It keeps the numbers of the later variants.
    Outvoted { chunks: Vec<ChunkId> },
    /// The replica is about to become the primary, and compares the group then.
    Compare { trust: Option<DiskId> },
    /// The replica saves this chunk aside, if its disk has space for `chunks_left` of them.
    Save { chunk: ChunkId, chunks_left: u64 },
    /// The replica is wrong in so many chunks, and has saved all that a resync overwrites. It leaves the in-sync set, and is resynced in full.
    Withdraw { chunks: u64 },
    /// As `Compare`, for [`ScrubAction::StartAgainstMajority`].
    CompareAgainstMajority { trust: DiskId },
    /// From the node of a retired replica to the primary. Answered by `DataReply::History`. Needs `FeatureLevel::LOG_HISTORIES`.
    History,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ChunkSums {
    pub chunks: Vec<ChunkSum>,
    /// The first chunk that the answer does not cover, if that lies before the end that was asked for.
    pub next: Option<ChunkId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ChunkSum {
    pub chunk: ChunkId,
    /// Of the last entry that changed it.
    pub version: LogPosition,
    pub contents: SummedContents,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum SummedContents {
    /// No block is present, which equals no chunk.
    Empty,
    /// BLAKE3 over the numbers and hashes of its blocks.
    Sum([u8; 16]),
    /// Its hashes are lost.
    Unknown,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum ScrubAction {
    Status,
    /// Scrub now. Where the replicas differ and this disk has one, it counts as right, unless a majority disagrees with it.
    Start {
        trust: Option<DiskId>,
    },
    /// As `Start`, and the disk counts as right against a majority too.
    StartAgainstMajority {
        trust: DiskId,
    },
    /// As `Status`, of only those primaries whose last comparison ended at this obstacle.
    StoppedBy(Obstacle),
    /// Leaves the rest to the regular scrub.
    Cancel,
    /// As `Status`, of only those replicas whose last scrub on request was cancelled. Of the same level.
    Cancelled,
}

/// Why replicas still differ although a majority or the administrator has said which is right.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Obstacle {
    /// A majority disagrees with the disk that the administrator trusts.
    MajorityAgainstTrust,
    /// What the repair would overwrite cannot be saved.
    NotSaved,
}

/// Where the scrub of one replica stands.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ReplicaScrub {
    pub pg: PgId,
    pub disk: DiskId,
    pub is_primary: bool,
    /// A verification that an administrator asked for has not ended.
    pub verifies: bool,
    /// The same of a comparison and its repairs. It counts only on the primary.
    pub compares: bool,
    /// Found and repaired since the administrator asked.
    pub repaired_blocks: u64,
    /// Chunks in which this replica was outvoted since then.
    pub outvoted_chunks: u64,
    /// As of the last verification.
    pub unrepairable_blocks: u64,
    /// As of the last comparison: chunks that differ, and of which the scrub cannot tell the right copy or met an [`Obstacle`].
    pub undecided_chunks: u64,
}
