//! Administrative requests: to the metadata leader, to one node, or to all of them.

use crate::error::ConnectError;
use crate::identity::Identity;
use crate::options::ConnectOptions;
use crate::renewal::Renewal;
use crate::shell::control::Control;
use crate::shell::network::Network;
use crate::shell::quic::QuicNetwork;
use futures_util::future::{Either, join_all, select};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, SystemTime};
use weft_local::clock::boot_time;
use weft_proto::admin::{AdminReply, AdminRequest, ClusterStatus};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_types::limits::HOLDER_VERDICT_WAIT;
use weft_types::map::{ClusterMap, NodeRecord, NodeState};
use weft_types::{ErrorKind, KeyId, NodeId, VolumeId};

/// How long a command looks for a leader when no `fail_after` is given.
const PATIENCE: Duration = Duration::from_secs(10);
/// For one answer, and for any progress of a digest.
const NODE_DEADLINE: Duration = Duration::from_secs(60);
/// A new disk's journal is written in full, and on a pool its ballast too: over a gigabyte, on a device that may be busy.
const FORMAT_DEADLINE: Duration = Duration::from_secs(1800);
/// After an answer that is none yet.
const ASK_AGAIN: Duration = Duration::from_millis(100);
/// While a node is waited for, the leader is asked so often whether it still lives.
const LOOK_FOR_THE_DEAD: Duration = Duration::from_millis(500);

/// What one of several nodes said, or why it said nothing.
#[derive(Debug)]
pub struct NodeAnswer {
    pub node: NodeId,
    /// When it came. Others may have taken longer.
    pub at: SystemTime,
    pub reply: Result<AdminReply, ErrorKind>,
}

/// Speaks with the cluster without a session. Must run in a `LocalSet` (see [`crate::block_on`]).
pub struct AdminClient {
    control: Control,
    network: Rc<dyn Network>,
    addresses: Vec<SocketAddr>,
    patience: Duration,
    /// None for a network of a test.
    renewal: Option<Renewal>,
}

impl AdminClient {
    /// Reads the identity and binds a socket; connections are made when they are needed.
    ///
    /// # Errors
    /// When this machine has no identity or the socket cannot be bound.
    pub async fn connect(options: &ConnectOptions) -> Result<Self, ConnectError> {
        let identity = Identity::load(&options.identity)?;
        let network = QuicNetwork::bind(&identity, options)?;
        let addresses = identity.control_addresses.clone();
        let mut client = Self::over(Rc::clone(&network) as Rc<dyn Network>, addresses, options.fail_after);
        client.renewal = Some(Renewal::new(options.identity.clone(), identity, network));
        Ok(client)
    }

    /// With an identity that is in no directory, and stays as it is.
    ///
    /// # Errors
    /// When the socket cannot be bound.
    pub fn connect_as(identity: &Identity, options: &ConnectOptions) -> Result<Self, ConnectError> {
        let network = QuicNetwork::bind(identity, options)?;
        Ok(Self::over(network, identity.control_addresses.clone(), options.fail_after))
    }

    #[must_use]
    pub fn over(network: Rc<dyn Network>, addresses: Vec<SocketAddr>, fail_after: Option<Duration>) -> Self {
        let patience = fail_after.unwrap_or(PATIENCE);
        let control = Control::new(Rc::clone(&network), addresses.clone(), Some(patience));
        Self { control, network, addresses, patience, renewal: None }
    }

    /// Asks the metadata leader.
    ///
    /// # Errors
    /// `TimedOut` when no leader answers, and what it refuses with (`AdminReply::Failed` becomes an error).
    pub async fn request(&self, request: AdminRequest) -> Result<AdminReply, ErrorKind> {
        let request = ControlRequest::Admin(request);
        if let Some(renewal) = &self.renewal {
            // A monitor runs for months, beside commands that change the identity.
            renewal.look_at_file();
            renewal.look_for_addresses(&self.control);
        }
        let began = boot_time();
        let reply = loop {
            match admin_reply(self.control.call(Some(self.patience), || request.clone()).await?) {
                // "Not yet": a host that is not heard stands in the way until it is fenced.
                Err(ErrorKind::WouldBlock) if boot_time().since(began) < HOLDER_VERDICT_WAIT => {
                    tokio::time::sleep(ASK_AGAIN).await;
                }
                Err(ErrorKind::WouldBlock) => {
                    let why = "an unresponsive host blocks the operation, and could not be fenced yet";
                    return Err(ErrorKind::Busy(why.to_owned()));
                }
                reply => break reply?,
            }
        };
        if let AdminReply::Cluster(status) = &reply {
            // A node without a leader may answer from a map that is years old.
            if status.leader.is_some() {
                self.learned(&status.map);
            }
            if let Some(renewal) = self.renewal.as_ref().filter(|_| status.leader.is_some()) {
                let _ = renewal.follow(&self.control, &status.map.authorities).await;
                renewal.renew_in_time(&self.control).await;
            }
        }
        Ok(reply)
    }

    /// Makes another key for this machine; the old one.
    ///
    /// # Errors
    /// When no leader answers, the cluster refuses, or the identity cannot be saved.
    pub async fn change_key(&self) -> Result<KeyId, ErrorKind> {
        let Some(renewal) = &self.renewal else { return Err(ErrorKind::NotSupported) };
        let old = renewal.identity().borrow().credentials.key();
        renewal.change_key(&self.control, self.patience).await.map(|()| old)
    }

    /// The addresses of a map replace those of the identity, for this run and for the next.
    fn learned(&self, map: &ClusterMap) {
        let present = map.nodes.iter().filter(|n| n.state != NodeState::Removed);
        self.control.learned(present.map(|n| n.control_address).collect());
        if let Some(renewal) = &self.renewal {
            renewal.save_addresses(&self.control);
        }
    }

    /// Any control request to the leader; what tools need besides administration.
    ///
    /// # Errors
    /// `TimedOut` when no leader answers.
    pub async fn control(&self, request: ControlRequest) -> Result<ControlReply, ErrorKind> {
        self.control.call(Some(self.patience), || request.clone()).await
    }

    /// As [`Self::control`] for each request, with many under way at once. The answers are in the order of the requests.
    ///
    /// # Errors
    /// As there, for the first that fails.
    pub async fn control_each(&self, requests: Vec<ControlRequest>) -> Result<Vec<ControlReply>, ErrorKind> {
        stream::iter(requests)
            .map(|request| self.control(request))
            .buffered(crate::files::QUERIES_AT_ONCE)
            .try_collect()
            .await
    }

    /// Asks the node at a control address, whether it leads or not.
    ///
    /// # Errors
    /// `Unavailable` when it does not answer.
    pub async fn request_address(&self, address: SocketAddr, request: AdminRequest) -> Result<AdminReply, ErrorKind> {
        let formats = matches!(request, AdminRequest::AddDisk { .. } | AdminRequest::AddDiskWith(_));
        let deadline = if formats { FORMAT_DEADLINE } else { NODE_DEADLINE };
        match self.network.control(address, ControlRequest::Admin(request), deadline).await {
            Ok(reply) => admin_reply(reply),
            Err(error) => Err(ErrorKind::Unavailable(format!("{address}: {error}"))),
        }
    }

    /// Asks these nodes, all at once.
    pub async fn request_nodes(&self, nodes: &[&NodeRecord], request: &AdminRequest) -> Vec<NodeAnswer> {
        join_all(nodes.iter().map(|node| self.answer_of(node, request))).await
    }

    /// The digests of a volume's replicas on these nodes, for as long as each makes progress. `show` gets the chunks done, and all.
    pub async fn digests(&self, nodes: &[&NodeRecord], volume: VolumeId, show: impl Fn(u64, u64)) -> Vec<NodeAnswer> {
        let (id, counts) = (boot_time().nanoseconds, RefCell::new(BTreeMap::<NodeId, (u64, u64)>::new()));
        let follow = async |node: &NodeRecord| {
            let mut advanced = boot_time();
            loop {
                let answer = self.answer_of(node, &AdminRequest::Digest { volume, id }).await;
                let count = match answer.reply {
                    Ok(AdminReply::Digesting { chunks_done, chunks_total }) => {
                        (chunks_done, chunks_total.max(chunks_done))
                    }
                    _ => return answer,
                };
                let mut counts = counts.borrow_mut();
                if counts.insert(node.id, count) != Some(count) {
                    advanced = boot_time();
                } else if boot_time().since(advanced) >= NODE_DEADLINE {
                    let why = format!("it has read no checksums for {} s", NODE_DEADLINE.as_secs());
                    return NodeAnswer { reply: Err(ErrorKind::Unavailable(why)), ..answer };
                }
                show(counts.values().map(|count| count.0).sum(), counts.values().map(|count| count.1).sum());
            }
        };
        join_all(nodes.iter().map(|node| follow(node))).await
    }

    async fn answer_of(&self, node: &NodeRecord, request: &AdminRequest) -> NodeAnswer {
        let reply = self.request_address(node.control_address, request.clone()).await;
        NodeAnswer { node: node.id, at: SystemTime::now(), reply }
    }

    /// Asks the nodes that are live in `status`, all at once. A connection to a dead node ends seconds after the leader knows of its
    /// death. So a node that the leader misses meanwhile is left out, and the status that says so is returned in place of the first.
    pub async fn request_live_nodes(
        &self,
        status: ClusterStatus,
        request: &AdminRequest,
    ) -> (ClusterStatus, Vec<NodeAnswer>) {
        let answers = RefCell::new(Vec::<NodeAnswer>::new());
        let ask = async |node| {
            let answer = self.answer_of(node, request).await;
            answers.borrow_mut().push(answer);
        };
        let is_awaited = |node: &NodeRecord| {
            live(&status).any(|asked| asked.id == node.id) && !answers.borrow().iter().any(|had| had.node == node.id)
        };
        let others_are_dead = async {
            loop {
                tokio::time::sleep(LOOK_FOR_THE_DEAD).await;
                let reply = self.control(ControlRequest::Admin(AdminRequest::ClusterStatus)).await;
                if let Ok(AdminReply::Cluster(later)) = reply.and_then(admin_reply)
                    && !live(&later).any(is_awaited)
                {
                    return *later;
                }
            }
        };
        let later = match select(pin!(join_all(live(&status).map(ask))), pin!(others_are_dead)).await {
            Either::Left(_) => None,
            Either::Right((later, _)) => Some(later),
        };
        let mut answers = answers.into_inner();
        answers.sort_by_key(|answer| answer.node);
        (later.unwrap_or(status), answers)
    }

    /// The current map.
    ///
    /// # Errors
    /// When no leader answers.
    pub async fn map(&self) -> Result<ClusterMap, ErrorKind> {
        match self.request(AdminRequest::ClusterStatus).await? {
            AdminReply::Cluster(status) => Ok(status.map),
            other => Err(ErrorKind::Io(format!("unexpected answer to a status request: {other:?}"))),
        }
    }

    /// Control addresses that the identity names.
    #[must_use]
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }
}

fn live(status: &ClusterStatus) -> impl Iterator<Item = &NodeRecord> {
    status.map.nodes.iter().filter(|node| node.state == NodeState::Live)
}

fn admin_reply(reply: ControlReply) -> Result<AdminReply, ErrorKind> {
    match reply {
        ControlReply::Admin(reply) => match *reply {
            AdminReply::Failed(error) => Err(error),
            reply => Ok(reply),
        },
        ControlReply::Refused(error) => Err(error),
        ControlReply::NotLeader { .. } => Err(ErrorKind::Unavailable("the node passed the request on".into())),
        other => Err(ErrorKind::Io(format!("unexpected answer to an administrative request: {other:?}"))),
    }
}
