//! The kinds of faults that a plan can contain. Their names are the values of `--off`.

use super::disk_changes::DiskChange;
use super::disk_failures::DiskFault;
use super::journals::Missed;
use super::operators::Away;
use super::placement::Wish;
use super::raft::{LeaderFault, LogFault};
use super::replica_damage::Damage;
use super::sickness::Sickness;
use super::stale_requests::Stale;
use super::triggers::{Blows, Moment, Role};
use weft_history::pairs::{self, Pair};
use weft_types::FeatureLevel;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// A process dies; its parent may see it and start it again.
    Crash {
        node: u64,
        parent: bool,
        back_ms: u64,
    },
    CleanStop {
        node: u64,
        back_ms: u64,
    },
    PowerCut {
        node: u64,
        back_ms: u64,
    },
    /// All at once.
    PowerCutOfAll {
        back_ms: u64,
    },
    /// The power fails at the n-th change of the disk from now.
    PowerCutWithin {
        node: u64,
        operations: u64,
        back_ms: u64,
    },
    /// Nothing gets from one to the other, or neither way.
    Partition {
        from: u64,
        to: u64,
        both: bool,
        heal_ms: u64,
    },
    Isolate {
        node: u64,
        heal_ms: u64,
    },
    /// One client does not reach one node.
    ClientPartition {
        client: u64,
        node: u64,
        both: bool,
        heal_ms: u64,
    },
    BreakLinks {
        node: u64,
    },
    Pause {
        node: u64,
        ms: u64,
    },
    PauseClient {
        client: u64,
        ms: u64,
    },
    CrashClient {
        client: u64,
    },
    Evict {
        client: u64,
    },
    UnseatLeader,
    SlowDisk {
        node: u64,
        times: u64,
        ms: u64,
    },
    /// Syncs fail from now on: the disk is lost.
    FailSync {
        node: u64,
    },
    /// A bit of a file flips on one copy.
    FlipBit {
        node: u64,
        choice: u64,
    },
    /// A part of a file cannot be read any more, on one copy.
    Unreadable {
        node: u64,
        choice: u64,
    },
    /// A write to a file of one copy is answered, and lost or done somewhere else.
    Stray {
        node: u64,
        choice: u64,
        lost: bool,
    },
    Full {
        node: u64,
        ms: u64,
    },
    /// Bits of several files flip on one copy, beside a level one that is whole.
    Rot {
        node: u64,
        choice: u64,
    },
    /// The disk has so much room from now on, and nobody else takes of it.
    Fit {
        node: u64,
        room_kib: u64,
    },
    /// The disk of whoever leads a group is slow.
    SlowLeading {
        group: u64,
        times: u64,
        ms: u64,
    },
    /// The disk is replaced by an empty one.
    ReplaceDisk {
        node: u64,
        back_ms: u64,
    },
    MovePrimary {
        choice: u64,
    },
    /// A member of a group and some clients reach each other, and nobody else.
    Split {
        group: u64,
        role: Role,
        clients: u64,
        heal_ms: u64,
    },
    /// A node heartbeats, and hears of no map.
    Deafen {
        node: u64,
        ms: u64,
    },
    /// The next so many messages with bytes of clients to other members arrive with one bit flipped.
    DamageBytes {
        node: u64,
        messages: u64,
    },
    /// Everybody but the leader of the metadata group is killed. One is back after so long, the others much later.
    LeaveTheLeader {
        back_ms: u64,
    },
    /// An empty node joins; its process is killed after so long, and started again.
    AddNode {
        crash_ms: u64,
    },
    /// An operator stops a node and removes it.
    RemoveNode {
        node: u64,
        away: Away,
    },
    /// An operator tries to remove whatever is down.
    RemoveTheDead {
        ms: u64,
    },
    /// An operator makes a replica primary that is no more than stale; a rash one, one that need not be.
    ForceReplica {
        rash: bool,
        ms: u64,
    },
    /// Another member of the cluster asks for the end of a client's session.
    SpeakForAnother {
        client: u64,
    },
    /// Another client writes, reads and frees in the name of this one's session.
    StealSession {
        client: u64,
        choice: u64,
    },
    Ambush {
        moment: Moment,
        blows: Blows,
    },
    /// Many stored chunks of one running node get this kind of damage.
    DamageChunks {
        fault: pairs::Fault,
        choice: u64,
    },
    /// The fault hits the next node that is seen to do the work.
    BesideWork(Pair),
    /// Something rare happens to a disk.
    Disk(DiskFault),
    /// A write to a journal does not reach its disk.
    MissedWrite(Missed),
    /// A member is struck for the part that it plays.
    Damage(Damage),
    /// What a node said or was long ago comes back.
    Stale(Stale),
    /// Something happens to Raft's log of a node.
    Log(LogFault),
    /// And to whoever leads the metadata group.
    Leader(LeaderFault),
    Sick(Sickness),
    /// Somebody wants replicas elsewhere.
    Wish(Wish),
    /// The next process of a box is of a release that knows so much.
    Install {
        node: u64,
        knows: FeatureLevel,
    },
    ChangeDisks {
        node: u64,
        change: DiskChange,
    },
}

impl Fault {
    /// Name of its kind.
    #[must_use]
    pub fn kind(&self) -> String {
        let all = format!("{self:?}");
        all.split([' ', '{']).next().unwrap_or_default().to_owned()
    }
}
