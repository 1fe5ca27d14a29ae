//! Keeps members whose log went back out of the group, and takes this node out when it is such a member (design 3.2).
//!
//! Guarantees: openraft never sees an answer or a vote of a member that is below its mark; a store that was found outdated does not open again.
//! Must not know: how a member gets another store.

use crate::error::OpenError;
use crate::log::RaftLog;
use crate::marks::{KnownLogs, LeaderView, Marks};
use crate::mutants::{Mutant, planted};
use crate::network::{Answer, Message, RaftPeers};
use crate::slowness::Slowness;
use crate::types::{LogId, PeerAddress, TypeConfig, Vote, decode, encode};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::{RaftMetrics, ServerState};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use weft_types::NodeId;

/// In the store's directory, with the reason as text.
const OUTDATED_FILE: &str = "outdated";
/// The leader collects marks and sends those that changed. A copy that is younger than this is recognised only by the leader itself.
const SHARE_INTERVAL: Duration = Duration::from_millis(500);
/// Marks are saved with the log, which costs a sync, in every so many intervals.
const SAVE_EVERY: u64 = 10;

/// The member lacks entries that it has acknowledged, or could not be asked.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Unverified {
    #[error(
        "node {0} lacks metadata that it has acknowledged: `weft cluster recover --dir` on that node brings it back"
    )]
    WentBack(NodeId),
    #[error("the leader cannot check the metadata log of node {0}: {1}")]
    NoAnswer(NodeId, String),
}

pub(crate) struct Guard {
    node: NodeId,
    directory: PathBuf,
    peers: Arc<dyn RaftPeers>,
    known: Mutex<KnownLogs>,
    /// The marks as the log has them on disk. `None` when they have to be written in any case.
    saved: Mutex<Option<Marks>>,
    /// Raft is made after its network, which has this guard.
    metrics: OnceLock<watch::Receiver<RaftMetrics<u64, PeerAddress>>>,
    /// Why this node's own store is outdated.
    outdated: watch::Sender<Option<String>>,
}

impl Guard {
    pub(crate) fn new(node: NodeId, directory: PathBuf, peers: Arc<dyn RaftPeers>, saved: Marks) -> Self {
        let (known, saved) = (Mutex::new(KnownLogs::new(saved.clone())), Mutex::new(Some(saved)));
        Self { node, directory, peers, known, saved, metrics: OnceLock::new(), outdated: watch::Sender::new(None) }
    }

    pub(crate) fn watch(&self, raft: &openraft::Raft<TypeConfig>) {
        self.metrics.get_or_init(|| raft.metrics());
    }

    pub(crate) fn known(&self) -> MutexGuard<'_, KnownLogs> {
        // Every change under the lock is one assignment.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn of_raft<T>(&self, read: impl FnOnce(&RaftMetrics<u64, PeerAddress>) -> Option<T>) -> Option<T> {
        read(&self.metrics.get()?.borrow())
    }

    fn membership(&self) -> Option<LogId> {
        self.of_raft(|raft| *raft.membership_config.log_id())
    }

    pub(crate) fn floor(&self, member: NodeId, leadership: Vote) -> Option<LogId> {
        let membership = self.membership();
        self.known().floor(member, leadership, membership).filter(|_| !planted(Mutant::FollowRevertedLog))
    }

    /// Whether a candidate or a voter with this log has lost entries.
    pub(crate) fn is_below_mark(&self, member: NodeId, last: Option<LogId>) -> bool {
        let membership = self.membership();
        last < self.known().marks.of(member, membership) && !planted(Mutant::CountRevertedVoter)
    }

    /// Asks the member for the newest entry that it must have, with an append of no entries, which every release answers.
    pub(crate) async fn verify(
        &self,
        (member, address): (NodeId, Option<SocketAddr>),
        leadership: Vote,
        deadline: Duration,
    ) -> Result<(), Unverified> {
        let Some(floor) = self.floor(member, leadership) else { return Ok(()) };
        let probe =
            AppendEntriesRequest { vote: leadership, prev_log_id: Some(floor), entries: vec![], leader_commit: None };
        let silent = |why: String| Unverified::NoAnswer(member, why);
        match self.ask((member, address), &Message::Append(probe), deadline).await.map_err(silent)? {
            Answer::Append(Ok(AppendEntriesResponse::Conflict)) => Err(self.went_back(member, leadership, floor)),
            // The next message gets the same answer, and openraft acts on it.
            Answer::Append(Ok(AppendEntriesResponse::HigherVote(_))) => Ok(()),
            Answer::Append(Ok(_)) => {
                self.known().acknowledged(member, leadership, Some(floor));
                Ok(())
            }
            other => Err(silent(format!("{other:?}"))),
        }
    }

    pub(crate) fn went_back(&self, member: NodeId, leadership: Vote, floor: LogId) -> Unverified {
        let (mut known, why) = (self.known(), Unverified::WentBack(member));
        if !known.has_gone_back(member, leadership) {
            tracing::warn!(%why, "a member of the metadata group is not counted");
        }
        known.went_back(member, leadership, floor);
        why
    }

    pub(crate) async fn ask(
        &self,
        (member, address): (NodeId, Option<SocketAddr>),
        message: &Message,
        deadline: Duration,
    ) -> Result<Answer, String> {
        let bytes = encode(message).map_err(|error| error.to_string())?;
        let answer = self.peers.call(member, address, bytes, deadline).await.map_err(|error| error.to_string())?;
        decode(&answer).map_err(|error| error.to_string())
    }

    /// Marks that another member sent. [`keep`] compares this node's own with its log.
    pub(crate) fn learn(&self, marks: Marks) {
        self.known().marks.merge(marks);
    }

    /// Lets a member compare its log with its mark. An earlier release refuses the message, which counts as sent.
    pub(crate) async fn send_marks(&self, to: (NodeId, Option<SocketAddr>), own_vote: Vote) -> Result<(), String> {
        let message = Message::Marks(own_vote, self.known().marks.clone());
        self.ask(to, &message, SHARE_INTERVAL).await.map(drop)
    }

    pub(crate) async fn save(&self, log: &RaftLog) {
        let saved = || self.saved.lock().unwrap_or_else(PoisonError::into_inner);
        let marks = self.known().marks.clone();
        let has_changed = saved().as_ref() != Some(&marks);
        // A log that cannot be written ends Raft with its next entry.
        if has_changed && log.save_marks(&marks).await.is_ok() {
            *saved() = Some(marks);
        }
    }

    /// Saves the marks although they may not have changed, which measures a sync.
    async fn measure_sync(&self, log: &RaftLog) {
        *self.saved.lock().unwrap_or_else(PoisonError::into_inner) = None;
        self.save(log).await;
    }

    /// Every leader has all committed entries. One that has a later term at such a place was elected by members that lost them.
    pub(crate) fn check_leader(&self, append: &AppendEntriesRequest<TypeConfig>) {
        let Some(applied) = self.of_raft(|raft| raft.last_applied) else { return };
        let mut sent = append.prev_log_id.iter().chain(append.entries.iter().map(|entry| &entry.log_id));
        if sent.any(|entry| entry.index <= applied.index && *entry > applied) && !planted(Mutant::MixHistories) {
            self.give_up("the other voters were recovered from older metadata than this node has");
        }
    }

    pub(crate) fn give_up(&self, why: &str) {
        if self.is_outdated() {
            return;
        }
        if let Err(error) = weft_local::files::replace(
            &self.directory.join(OUTDATED_FILE),
            why.as_bytes(),
            weft_local::files::Readers::OwnerOnly,
        ) {
            tracing::error!(%error, "the outdated metadata store could not be marked; move it away before you recover");
        }
        let refusal = OpenError::Outdated { directory: self.directory.clone(), why: why.to_owned() };
        self.outdated.send_replace(Some(refusal.to_string()));
    }

    pub(crate) fn is_outdated(&self) -> bool {
        self.outdated.borrow().is_some()
    }

    pub(crate) async fn until_outdated(&self) -> String {
        let mut outdated = self.outdated.subscribe();
        // The sender lives as long as `self`.
        outdated.wait_for(Option::is_some).await.ok().and_then(|why| why.clone()).unwrap_or_default()
    }

    pub(crate) fn leader_view(&self) -> Option<LeaderView> {
        self.of_raft(|raft| {
            (raft.state == ServerState::Leader).then(|| LeaderView {
                leadership: raft.vote,
                membership: *raft.membership_config.log_id(),
                members: raft.membership_config.nodes().map(|(id, _)| NodeId(*id)).collect(),
                committed: raft.last_applied,
            })
        })
    }

    pub(crate) fn address_of(&self, member: NodeId) -> Option<SocketAddr> {
        self.of_raft(|raft| raft.membership_config.membership().get_node(&member.0)?.control_address)
    }

    /// On the leader: sends the marks to the members that lack them. `sent` is what each has got.
    async fn share(self: &Arc<Self>, leader: &LeaderView, sent: &mut BTreeMap<NodeId, Marks>) {
        self.known().collect(leader);
        let marks = self.known().marks.clone();
        sent.retain(|member, had| *had == marks && self.known().is_verified(*member, leader.leadership));
        let mut sending = JoinSet::new();
        for member in leader.members.iter().copied().filter(|id| *id != self.node && !sent.contains_key(id)) {
            let (guard, vote) = (Arc::clone(self), leader.leadership);
            sending.spawn(
                async move { guard.send_marks((member, guard.address_of(member)), vote).await.map(|()| member) },
            );
        }
        sent.extend(sending.join_all().await.into_iter().flatten().map(|member| (member, marks.clone())));
    }
}

/// Shares and saves the marks, and holds this node to its own, until Raft has ended.
pub(crate) async fn keep(guard: Arc<Guard>, raft: openraft::Raft<TypeConfig>, log: RaftLog) {
    // A node that starts during a slow election must know that before it stands itself.
    guard.measure_sync(&log).await;
    let mut sent = BTreeMap::new();
    for round in 1u64.. {
        tokio::time::sleep(weft_local::clock::until_multiple_of(SHARE_INTERVAL)).await;
        // The marks first: the log can only have grown since they were collected.
        let marks = guard.known().marks.clone();
        let own = raft.with_raft_state(|state| (state.committed, *state.membership_state.effective().log_id()));
        let Ok((committed, membership)) = own.await else { return };
        // An installed snapshot counts as committed before the log follows it.
        if committed.max(log.last()) < marks.of(guard.node, membership) {
            guard.give_up("it lacks entries that this node has acknowledged, so it is an earlier copy");
        }
        if guard.is_outdated() {
            return raft.runtime_config().elect(false);
        }
        if round % SAVE_EVERY == 0 {
            // An idle follower that forgot its slow disk would stand for election during the leader's next sync.
            if log.slowness.read(Slowness::own).is_zero() || planted(Mutant::ForgetSlowDisk) {
                guard.save(&log).await;
            } else {
                guard.measure_sync(&log).await;
            }
        }
        match guard.leader_view().filter(|leader| leader.members.len() > 1) {
            Some(leader) => guard.share(&leader, &mut sent).await,
            None => sent.clear(),
        }
    }
}

/// # Errors
/// When the store was found outdated.
pub(crate) fn check_not_outdated(directory: &Path) -> Result<(), OpenError> {
    match std::fs::read_to_string(directory.join(OUTDATED_FILE)) {
        Ok(why) => Err(OpenError::Outdated { directory: directory.to_owned(), why }),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(OpenError::io(format!("reading {}", directory.display()))(error)),
    }
}
