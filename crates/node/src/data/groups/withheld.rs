//! The messages and replies that a node holds back until their replica's entries have left the backlog (design 6.2).
//!
//! Guarantees: what one replica says leaves in order; replicas do not wait for each other. Must not know: who writes, and how
//! anything leaves.

use crate::data::group_key::GroupKey;
use crate::mutants::{Mutant, planted};
use std::collections::{BTreeMap, VecDeque};
use weft_proto::replication::Message;
use weft_replication::{Action, Reply};
use weft_store::JournalMark;
use weft_types::{DiskId, LogPosition};

/// Past either of these the data thread waits for the writers.
const MOST_ACTIONS: usize = 8192;
const MOST_READ_BYTES: usize = 8 << 20;

/// Whoever hears of it counts on this node's entries, also after its process has died (design 5.4).
pub(super) fn tells_what_is_here(action: &Action) -> bool {
    match action {
        Action::Send(envelope) => !matches!(envelope.message, Message::Append(_)),
        Action::Reply { result, .. } => result.is_ok(),
        Action::RequestChange(_) => true,
        _ => false,
    }
}

fn read_bytes(action: &Action) -> usize {
    match action {
        Action::Reply { result: Ok(Reply::Read(bytes)), .. } => bytes.len(),
        _ => 0,
    }
}

#[derive(Default)]
struct Waiting {
    /// Behind the group's last entry.
    latest: JournalMark,
    /// The same when the last turn ended. Only entries up to there can have been acknowledged by other members.
    earlier: JournalMark,
    first_of_turn: Option<LogPosition>,
    actions: VecDeque<(JournalMark, Action)>,
}

impl Waiting {
    /// A primary that is alone in sync commits an entry in the turn that makes it, and tells that to the members that it copies to.
    fn is_committed_in_this_turn(&self, message: &Message) -> bool {
        matches!(message, Message::Append(append) if self.first_of_turn.is_some_and(|first| append.committed >= first))
            && !planted(Mutant::CommitUnwrittenAlone)
    }
}

/// Has only groups whose entries were deferred.
#[derive(Default)]
pub(crate) struct Withheld {
    groups: BTreeMap<GroupKey, Waiting>,
    actions: usize,
    read_bytes: usize,
}

impl Withheld {
    pub(super) fn has(&self, key: GroupKey) -> bool {
        self.groups.contains_key(&key)
    }

    pub(super) fn keys(&self) -> Vec<GroupKey> {
        self.groups.keys().copied().collect()
    }

    pub(super) const fn is_full(&self) -> bool {
        self.actions > MOST_ACTIONS || self.read_bytes > MOST_READ_BYTES
    }

    pub(super) fn note_staged(&mut self, key: GroupKey, first: Option<LogPosition>, mark: JournalMark) {
        let waiting = self.groups.entry(key).or_default();
        waiting.latest = mark;
        waiting.first_of_turn = waiting.first_of_turn.into_iter().chain(first).min();
    }

    pub(super) fn end_turn(&mut self) {
        for waiting in self.groups.values_mut() {
            (waiting.earlier, waiting.first_of_turn) = (waiting.latest, None);
        }
    }

    /// Gives the action back unless it has to wait.
    pub(super) fn pass(&mut self, key: GroupKey, action: Action, written: impl Fn() -> JournalMark) -> Option<Action> {
        let Some(waiting) = self.groups.get_mut(&key) else { return Some(action) };
        let needed = match &action {
            _ if planted(Mutant::AnswerUnwritten) => return Some(action),
            action if tells_what_is_here(action) => waiting.latest,
            Action::Send(_) if planted(Mutant::CommitUnwritten) => JournalMark::default(),
            Action::Send(envelope) if waiting.is_committed_in_this_turn(&envelope.message) => waiting.latest,
            // An append says what is committed. Its own entries travel while they are written here.
            Action::Send(_) => waiting.earlier,
            _ => return Some(action),
        };
        if waiting.actions.is_empty() && needed <= written() {
            return Some(action);
        }
        self.actions += 1;
        self.read_bytes += read_bytes(&action);
        waiting.actions.push_back((needed, action));
        None
    }

    /// The next action of a group that may leave. `None` for `written`: its disk has failed, and all come out.
    pub(super) fn next(&mut self, key: GroupKey, written: Option<JournalMark>) -> Option<Action> {
        let waiting = self.groups.get_mut(&key)?;
        let is_written = |mark: JournalMark| written.is_none_or(|written| mark <= written);
        let Some((needed, _)) = waiting.actions.front() else {
            if is_written(waiting.latest) {
                self.groups.remove(&key);
            }
            return None;
        };
        if !is_written(*needed) {
            return None;
        }
        let (_, action) = waiting.actions.pop_front()?;
        self.actions -= 1;
        self.read_bytes -= read_bytes(&action);
        Some(action)
    }

    /// The stream to a member has broken. What waits for it must not go on behind the gap (design 5.2).
    pub(super) fn forget_messages(&mut self, key: GroupKey, to: DiskId) {
        let Some(waiting) = self.groups.get_mut(&key).filter(|_| !planted(Mutant::WithholdOverGap)) else { return };
        let before = waiting.actions.len();
        waiting.actions.retain(|(_, action)| !matches!(action, Action::Send(envelope) if envelope.to == to));
        self.actions -= before - waiting.actions.len();
    }
}
