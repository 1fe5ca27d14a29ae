//! The result of applying one command: its writes, its reply, and what the node has to pass on.

use crate::command::CommandReply;
use crate::view::Batch;
use weft_types::{InodeNumber, RequestNumber, SessionId, VolumeId};

/// What applying a command does.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Applied {
    /// To be written in one atomic step before the next command is applied.
    pub batch: Batch,
    pub reply: CommandReply,
    /// The map version rose: publish the map, give the leader new facts.
    pub map_changed: bool,
    /// Deletions, size recoveries or sessions changed: give the leader new facts.
    pub work_changed: bool,
    /// Sessions have something to hear: look for it with `read::notices`.
    pub notices_changed: bool,
    /// What mounts may have cached, and is not so any more.
    pub names: Vec<NameChange>,
    /// Sessions that stand in somebody's way: pass each to the leader as `LeaderEvent::SessionWanted`.
    pub wanted_sessions: Vec<SessionId>,
    /// Waits for locks that are over, granted or not: whoever asks after them is to be answered.
    pub settled_waits: Vec<(SessionId, RequestNumber)>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NameChange {
    pub volume: VolumeId,
    pub subject: Subject,
    /// This session named the inode in its request, so it does not use what it has cached of it.
    pub expected_by: Option<SessionId>,
    /// This session opened the file for writing.
    pub new_writer: Option<SessionId>,
}

/// An inode, or one name in it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Subject {
    pub inode: InodeNumber,
    pub name: Option<Vec<u8>>,
}
