//! Start and stop of the control thread: binds its ports, opens Raft, spawns the tasks, and shuts them down in order.

use super::cluster::maps::Maps;
use super::cluster::network_probes;
use super::cluster::peers::{Peers, carry_raft, raft_wire};
use super::cluster::second_network::SecondNetwork;
use super::data_link::{DataLink, DataSide};
use super::disks::fullness;
use super::exit::{Exit, ExitSignal};
use super::identities::joining;
use super::leader::extents::Extents;
use super::leader::membership;
use super::lifecycle::registration::Registration;
use super::lifecycle::{admission, progress};
use super::local_node::LocalNode;
use super::node::{Base, Node};
use super::requests::server::Server;
use crate::bridge::ToData;
use crate::disk_changes::DiskChanges;
use crate::identity::{IdentityError, NodeIdentity};
use crate::layout::NodeLayout;
use futures_util::FutureExt as _;
use std::cell::Cell;
use std::future::Future;
use std::net::{IpAddr, SocketAddr};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use weft_raft::{GroupConfig, MetaGroup, OpenError};
use weft_transport::join::JoinServer;
use weft_transport::quic::BindError;
use weft_transport::{Credentials, Endpoint, EndpointConfig, Handler, Hello, HelloRole};
use weft_types::Incarnation;

/// Longest wait for the data thread to sync its disks when the node stops.
const DATA_STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// Longest wait for Raft when the node ends by a fault, which may be a disk that hangs.
const FAILED_STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// So long the followers hear a leader that stops after its last commit: two of Raft's heartbeats.
const LAST_COMMIT_SPREADS: Duration = Duration::from_millis(300);

/// What the control thread is started with.
pub struct ControlConfig {
    pub layout: NodeLayout,
    pub identity: NodeIdentity,
    pub credentials: Credentials,
    pub group: GroupConfig,
    pub endpoint: EndpointConfig,
    /// A second address for the control port, which only nodes use.
    pub replication_listen: Option<IpAddr>,
    pub join_address: SocketAddr,
    pub disk_changes: DiskChanges,
    /// Other users of this machine could read the node's files until now.
    pub keys_were_open: bool,
    /// The process that published itself to the parent (see `supervisor::WorkerFacts`); `None` when there is no parent.
    pub publish_as_process: Option<u32>,
}

/// Why it did not start. Each needs a person.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    #[error(transparent)]
    Bind(#[from] BindError),
    #[error("{0}")]
    Socket(#[from] std::io::Error),
    #[error(transparent)]
    Group(#[from] OpenError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("the metadata state cannot be read: {0}")]
    State(#[from] weft_meta::StateError),
}

/// Runs the control thread until `stop` is done or something ends it. Must run in a `LocalSet`.
///
/// # Errors
/// When it cannot start.
pub async fn run(config: ControlConfig, data: DataSide, stop: impl Future<Output = ()>) -> Result<Exit, ControlError> {
    let endpoint = Endpoint::bind(config.endpoint, &config.credentials)?;
    let control_address = endpoint.local_address()?;
    let node_id = config.identity.node;
    let hello = Rc::new(Cell::new(Hello {
        cluster: config.identity.cluster,
        role: HelloRole::Node { node: node_id, incarnation: Incarnation(0) },
    }));
    if let Some(why) = admission::find_original(&endpoint, (control_address, hello.get()), &config.identity).await {
        return Ok(Exit::NeedsAPerson(why));
    }
    let server = Rc::new(Server::default());
    let second = config.replication_listen.map(|ip| {
        let port = EndpointConfig { bind: SocketAddr::new(ip, control_address.port()), ..config.endpoint };
        let known = crate::replication_peers::load(&config.layout);
        Rc::new(SecondNetwork::new(port, Rc::clone(&hello), Rc::clone(&server) as Rc<dyn Handler>, known))
    });
    let dialed_handler = Rc::downgrade(&server) as Weak<dyn Handler>;
    let peers = Rc::new(Peers::new(endpoint.clone(), Rc::clone(&hello), dialed_handler, second.clone()));
    let (wire, raft_calls) = raft_wire();
    let group = MetaGroup::open(config.group, Arc::new(wire)).await?;
    let mut tasks = JoinSet::new();
    start(&mut tasks, carry_raft(Rc::clone(&peers), raft_calls));

    let credentials = config.credentials;
    let local = Rc::new(LocalNode::new(
        config.layout,
        config.identity,
        credentials.clone(),
        Rc::clone(&hello),
        control_address,
        config.join_address,
    ));
    let maps = Rc::new(Maps::new(&group, local.clone(), peers.clone())?);
    peers.learn(&maps.current());
    let (ending, ended) = oneshot::channel();
    let exit = Rc::new(ExitSignal::new(ending));
    let link = Rc::new(DataLink::new(data.shards, exit.clone()));
    let extents = Extents::new(endpoint.clone(), Rc::clone(&hello), second.clone());
    let base = Base { local, group, peers, maps, data: link, exit };
    let node = Node::new(base, extents, config.disk_changes, config.publish_as_process);
    server.serve_for(&node.port);
    let serving = endpoint.serve(hello, Rc::clone(&server) as Rc<dyn Handler>);
    let handler = joining::handler(Rc::downgrade(&node.route));
    let join_server = Rc::new(JoinServer::start(config.join_address, &credentials, handler)?);
    tracing::info!(node = %node_id, control = %control_address, "node starts");

    let Base { local, group, peers, maps, data: link, .. } = &node.base;
    if let Some(second) = &second {
        start(&mut tasks, network_probes::send(second.clone(), local.clone(), peers.clone(), maps.clone()));
        start(&mut tasks, network_probes::save_addresses(second.clone(), local.clone()));
    }
    start(&mut tasks, node.leader.clone().follow_leadership());
    start(&mut tasks, node.admission.clone().end_when_outdated());
    start(&mut tasks, progress::report(local.clone(), group.clone(), link.clone()));
    start(&mut tasks, node.leader.clone().tick());
    start(&mut tasks, node.map_feed.clone().follow_changes());
    start(&mut tasks, membership::keep(group.clone(), node.leader.clone(), maps.clone()));
    start(&mut tasks, fullness::watch(node_id, maps.clone(), link.clone(), node.route.clone(), node.disks.clone()));
    start(
        &mut tasks,
        super::leader::volume_sizes::follow(node_id, node.leader.clone(), maps.clone(), peers.clone(), link.clone()),
    );
    start(&mut tasks, node.disks.clone().keep_described());
    let known = maps.clone();
    let own_record = move || known.current().nodes.iter().find(|record| record.id == node_id).cloned();
    start(&mut tasks, crate::ineffective::warn_of_membership(node.disks.changes.place().config.clone(), own_record));
    start(&mut tasks, node.key_usage.clone().commit_regularly());
    start(&mut tasks, node.copies.clone().keep_map());
    start(&mut tasks, node.copies.clone().keep_copy());
    start(&mut tasks, node.checks.clone().after_recovery());
    if config.keys_were_open {
        start(&mut tasks, node.reports.clone().report_open_keys());
    }
    start(&mut tasks, node.ca_rotation.clone().advance());
    start(&mut tasks, node.renewal(endpoint.clone(), Rc::clone(&join_server)).follow());
    start(&mut tasks, node.registration.clone().live(data.opened));
    start(&mut tasks, node.reports.clone().forward(data.from_data));

    let exit = tokio::select! {
        () = stop => {
            stop_cleanly(link, &node.registration, group).await;
            Exit::Stopped
        }
        exit = ended => exit.unwrap_or_else(|_| Exit::Restart("the control thread lost its end".to_owned())),
    };
    tracing::info!(?exit, "node ends");
    drop(join_server);
    serving.abort();
    // Ends every task, also those that wait for a peer.
    tasks.shutdown().await;
    peers.close();
    if let Some(second) = &second {
        second.close("the node is stopping").await;
    }
    if exit == Exit::Stopped {
        group.shutdown().await;
    } else if tokio::time::timeout(FAILED_STOP_TIMEOUT, group.shutdown()).await.is_err() {
        tracing::warn!("Raft does not end; its state is rebuilt from the log at the next start");
    }
    endpoint.close("the node is stopping").await;
    Ok(exit)
}

/// Boxed for the reason that [`weft_transport::spawn_local`] gives.
fn start(tasks: &mut JoinSet<()>, task: impl Future<Output = ()> + 'static) {
    tasks.spawn_local(task.boxed_local());
}

/// Nothing is served any more, everything is durable, and the others know before this process is gone (design 4.1).
async fn stop_cleanly(data: &DataLink, registration: &Registration, group: &MetaGroup) {
    let (done, stopped) = oneshot::channel();
    data.send(ToData::Stop { done }).await;
    match tokio::time::timeout(DATA_STOP_TIMEOUT, stopped).await {
        Ok(Ok(())) => {}
        // It may still write: its lease must lapse by itself.
        Ok(Err(_)) => return tracing::error!("the data thread ended without a clean stop"),
        Err(_) => {
            return tracing::error!(timeout_s = DATA_STOP_TIMEOUT.as_secs(), "the data thread did not stop in time");
        }
    }
    registration.surrender().await;
    if group.status().is_leader() && group.status().voters.len() > 1 {
        tokio::time::sleep(LAST_COMMIT_SPREADS).await;
    }
}
