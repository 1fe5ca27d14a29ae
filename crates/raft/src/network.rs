//! Raft's own messages between nodes: encoding, and the trait through which the node carries them.
//!
//! Guarantees: every call has a deadline, which allows for slow syncs (design 3.5); a message that claims to come from another node than its sender is
//! refused. Must not know: connections, certificates.

use crate::commit_notices::{CommitNotices, Told};
use crate::guard::{Guard, Unverified};
use crate::marks::Marks;
use crate::mutants::{Mutant, planted};
use crate::slowness::{SharedSlowness, Slowness};
use crate::survey::VoterState;
use crate::types::{LogId, PeerAddress, TypeConfig, Vote, decode, encode};
use openraft::error::{InstallSnapshotError, NetworkError, RPCError, RaftError, RemoteError, Timeout, Unreachable};
use openraft::network::{Backoff, RPCOption, RPCTypes, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse, VoteRequest,
    VoteResponse,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use weft_types::NodeId;

/// How long a peer that could not be reached is left alone. Short, because a restarted node should catch up at once.
const UNREACHABLE_BACKOFF: Duration = Duration::from_millis(200);
/// A voter syncs before it answers, and the candidate may not know yet how long that takes. No timer waits for this deadline.
const VOTE_DEADLINE: Duration = Duration::from_secs(5);

/// Why a message did not get an answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    #[error("node {0} cannot be reached")]
    Unreachable(NodeId),
    #[error("no answer within the deadline")]
    TimedOut,
    #[error("{0}")]
    Failed(String),
}

pub type PeerCall = Pin<Box<dyn Future<Output = Result<Vec<u8>, PeerError>> + Send>>;

/// What carries Raft's messages; the node implements it over its control connections. The receiver hands the bytes to
/// [`crate::MetaGroup::handle_message`] together with the identity of the peer, and sends back what that returns.
pub trait RaftPeers: Send + Sync + 'static {
    /// `address` is where the membership says the node was when it joined; the map may know better.
    /// Messages are at most [`MAX_MESSAGE_BYTES`] long, unless one log entry alone is longer.
    fn call(&self, to: NodeId, address: Option<SocketAddr>, message: Vec<u8>, deadline: Duration) -> PeerCall;
}

/// A batch of log entries or a chunk of a snapshot, and its envelope.
pub const MAX_MESSAGE_BYTES: usize = 4 << 20;

#[derive(Serialize, Deserialize, Debug)]
pub(crate) enum Message {
    Append(AppendEntriesRequest<TypeConfig>),
    Snapshot(InstallSnapshotRequest<TypeConfig>),
    Vote(VoteRequest<u64>),
    /// With the sender's own vote.
    Marks(Vote, Marks),
    /// From a leader or a candidate, with the result of its last survey.
    Survey {
        vote: Vote,
        majority_slowness_ms: u32,
    },
}

impl Message {
    /// The node that this message speaks for.
    pub(crate) fn sender(&self) -> NodeId {
        let vote = match self {
            Self::Append(request) => &request.vote,
            Self::Snapshot(request) => &request.vote,
            Self::Vote(request) => &request.vote,
            Self::Marks(vote, _) | Self::Survey { vote, .. } => vote,
        };
        NodeId(vote.leader_id().node_id)
    }
}

#[derive(Serialize, Deserialize, Debug)]
pub(crate) enum Answer {
    Append(Result<AppendEntriesResponse<u64>, RaftError<u64>>),
    Snapshot(Result<InstallSnapshotResponse<u64>, RaftError<u64, InstallSnapshotError>>),
    Vote(Result<VoteResponse<u64>, RaftError<u64>>),
    /// The message was not handed to Raft.
    Refused(String),
    /// To marks, and to a candidate that is below its mark.
    Marks(Marks),
    Survey(VoterState),
}

pub(crate) struct Network {
    pub(crate) id: NodeId,
    pub(crate) peers: Arc<dyn RaftPeers>,
    pub(crate) appended: watch::Receiver<Option<LogId>>,
    pub(crate) guard: Arc<Guard>,
    pub(crate) timing: crate::Timing,
    pub(crate) slowness: SharedSlowness,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &PeerAddress) -> Peer {
        let notices = CommitNotices::new(self.appended.clone(), self.timing);
        let (peers, guard, slowness) = (self.peers.clone(), self.guard.clone(), self.slowness.clone());
        Peer { id: self.id, to: NodeId(target), address: node.control_address, peers, guard, notices, slowness }
    }
}

pub(crate) struct Peer {
    id: NodeId,
    to: NodeId,
    address: Option<SocketAddr>,
    peers: Arc<dyn RaftPeers>,
    guard: Arc<Guard>,
    notices: CommitNotices,
    slowness: SharedSlowness,
}

type CallError<E> = RPCError<u64, PeerAddress, E>;

impl Peer {
    async fn call<E: std::error::Error + DeserializeOwned>(
        &self,
        message: &Message,
        action: RPCTypes,
        option: &RPCOption,
    ) -> Result<Answer, CallError<E>> {
        let bytes = encode(message).map_err(|error| network(&error))?;
        let deadline = option.hard_ttl();
        match self.peers.call(self.to, self.address, bytes, deadline).await {
            Ok(bytes) => decode(&bytes).map_err(|error| network(&error)),
            Err(error @ PeerError::Unreachable(_)) => Err(Unreachable::new(&error).into()),
            Err(PeerError::TimedOut) => {
                Err(Timeout { action, id: self.id.0, target: self.to.0, timeout: deadline }.into())
            }
            Err(error @ PeerError::Failed(_)) => Err(network(&error)),
        }
    }

    /// Before the first message of a leadership, and for as long as the follower lacks entries that it has acknowledged.
    async fn verify<E: std::error::Error>(&self, leadership: Vote, option: &RPCOption) -> Result<(), CallError<E>> {
        if self.guard.known().is_verified(self.to, leadership) {
            return Ok(());
        }
        let verified = self.guard.verify((self.to, self.address), leadership, option.hard_ttl()).await;
        verified.map_err(|why| Unreachable::new(&why).into())
    }

    async fn append(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, CallError<RaftError<u64>>> {
        if self.notices.is_needless(&rpc).await {
            return Ok(AppendEntriesResponse::Success);
        }
        let (told, leadership, previous) = (Told::by(&rpc), rpc.vote, rpc.prev_log_id);
        self.verify(leadership, &option).await?;
        // Before the message leaves: what is acknowledged meanwhile may have reached the follower after it.
        let floor = self.guard.floor(self.to, leadership);
        match self.call(&Message::Append(rpc), RPCTypes::AppendEntries, &option).await? {
            Answer::Append(Ok(AppendEntriesResponse::Success)) => {
                self.guard.known().acknowledged(self.to, leadership, told.last);
                self.notices.acknowledged(told);
                Ok(AppendEntriesResponse::Success)
            }
            Answer::Append(Ok(AppendEntriesResponse::Conflict)) => match floor.filter(|floor| previous <= Some(*floor))
            {
                Some(floor) => Err(Unreachable::new(&self.guard.went_back(self.to, leadership, floor)).into()),
                None => Ok(AppendEntriesResponse::Conflict),
            },
            Answer::Append(result) => self.answered(result),
            other => Err(Self::unexpected(&other)),
        }
    }

    fn answered<T, E: std::error::Error>(&self, result: Result<T, E>) -> Result<T, CallError<E>> {
        result.map_err(|error| RemoteError::new(self.to.0, error).into())
    }

    /// Refusals are for a person to look at (a removed node, another cluster): no use in asking again at once.
    fn unexpected<E: std::error::Error>(answer: &Answer) -> CallError<E> {
        let why = match answer {
            Answer::Refused(why) => why.clone(),
            _ => "an answer to another question".to_owned(),
        };
        Unreachable::new(&PeerError::Failed(why)).into()
    }
}

fn network<E: std::error::Error, F: std::error::Error + 'static>(error: &F) -> CallError<E> {
    NetworkError::new(error).into()
}

impl RaftNetwork<TypeConfig> for Peer {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, CallError<RaftError<u64>>> {
        let deadline = option.hard_ttl() + self.slowness.read(Slowness::message_allowance);
        let timed_out =
            Timeout { action: RPCTypes::AppendEntries, id: self.id.0, target: self.to.0, timeout: deadline };
        // One deadline for the check of the follower's log and the append together.
        match tokio::time::timeout(deadline, self.append(rpc, RPCOption::new(deadline))).await {
            Ok(answer) => answer,
            Err(_) => Err(timed_out.into()),
        }
    }

    async fn install_snapshot(
        &mut self,
        rpc: InstallSnapshotRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, CallError<RaftError<u64, InstallSnapshotError>>> {
        let (leadership, installs) = (rpc.vote, rpc.meta.last_log_id.filter(|_| rpc.done));
        self.verify(leadership, &option).await?;
        match self.call(&Message::Snapshot(rpc), RPCTypes::InstallSnapshot, &option).await? {
            Answer::Snapshot(Ok(answer)) if installs.is_some() && answer.vote == leadership => {
                self.guard.known().acknowledged(self.to, leadership, installs);
                Ok(answer)
            }
            Answer::Snapshot(result) => self.answered(result),
            other => Err(Self::unexpected(&other)),
        }
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, CallError<RaftError<u64>>> {
        let (own_vote, own_last) = (rpc.vote, rpc.last_log_id);
        let option = if planted(Mutant::VotesExpireEarly) { option } else { RPCOption::new(VOTE_DEADLINE) };
        match self.call(&Message::Vote(rpc), RPCTypes::Vote, &option).await? {
            Answer::Vote(Ok(answer)) if self.guard.is_below_mark(self.to, answer.last_log_id) => {
                // If they do not arrive, the next election sends them again.
                drop(self.guard.send_marks((self.to, self.address), own_vote).await);
                Err(Unreachable::new(&Unverified::WentBack(self.to)).into())
            }
            Answer::Marks(marks) => {
                self.guard.learn(marks);
                Err(Unreachable::new(&Unverified::WentBack(self.id)).into())
            }
            Answer::Vote(Ok(answer)) if answer.last_log_id > own_last => {
                self.slowness.record(|known, _| known.met_longer_log());
                Ok(answer)
            }
            Answer::Vote(result) => self.answered(result),
            other => Err(Self::unexpected(&other)),
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(UNREACHABLE_BACKOFF))
    }
}
