//! A connection to the cluster for administrative requests, as blocking calls.
//!
//! Turns what can go wrong (nobody answers, the request is refused, an answer of another kind) into one sentence.

use crate::identity;
use std::cell::RefCell;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::task::LocalSet;
use weft_client::{AdminClient, ConnectOptions, Identity, NodeAnswer};
use weft_command::{Failure, Outcome, While};
use weft_proto::admin::{AdminReply, AdminRequest, ClusterStatus, PlacementReport, TokenRole, VolumeSummary};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::provisioning::Provisioning;
use weft_types::access::Rights;
use weft_types::map::{NodeRecord, NodeState, VolumeRecord};
use weft_types::{AckMode, AuthorityId, ChunkSize, DiskId, ErrorKind, KeyId, NodeId, VolumeId};

/// How long a command waits for the metadata group before it says that nobody answers.
pub const PATIENCE: Duration = Duration::from_secs(10);
/// How a node refuses a client's administrative request.
pub const NEEDS_ADMINISTRATOR: &str = "this needs the administrator's identity";
const ASK_AGAIN: Duration = Duration::from_millis(200);

/// Lets one node or client join, once.
pub struct JoinToken {
    /// Names the token in lists and for revocation.
    pub id: String,
    /// The secret that the new member presents.
    pub text: String,
}

pub struct Admin {
    // Before the runtime: its sockets are given back while that still lives.
    client: RefCell<Rc<AdminClient>>,
    is_client: bool,
    borrowed: Option<Borrowed>,
    tasks: LocalSet,
    runtime: Runtime,
}

/// The identity of a node of this machine. Only the node renews it.
struct Borrowed {
    directory: PathBuf,
    patience: Duration,
    in_use: RefCell<(KeyId, Vec<AuthorityId>)>,
}

fn version_of(identity: &Identity) -> (KeyId, Vec<AuthorityId>) {
    (identity.credentials.key(), identity.credentials.authority_ids())
}

fn client_as(identity: &Identity, patience: Duration, tasks: &LocalSet, runtime: &Runtime) -> Outcome<Rc<AdminClient>> {
    let mut options = ConnectOptions::new(Path::new(""));
    options.fail_after = Some(patience);
    let connected = tasks.block_on(runtime, async { AdminClient::connect_as(identity, &options) });
    connected.map(Rc::new).map_err(|error| Failure::failed(error.to_string()))
}

impl Admin {
    /// # Errors
    /// When the identity does not read, or no node answers within `patience`.
    pub fn connect_with(identity: &Path, patience: Duration) -> Outcome<Self> {
        let runtime = single_thread_runtime()?;
        let mut options = ConnectOptions::new(identity);
        options.fail_after = Some(patience);
        let tasks = LocalSet::new();
        let connected = tasks.block_on(&runtime, AdminClient::connect(&options));
        let client = connected
            .map_err(|e| Failure::failed(format!("could not use the identity in {}: {e}", identity.display())))?;
        let is_client = identity::is_client(identity);
        Ok(Self { client: RefCell::new(Rc::new(client)), is_client, borrowed: None, tasks, runtime })
    }

    /// Connects as somebody whose identity is not in a directory of its own.
    ///
    /// # Errors
    /// When no socket can be had.
    pub fn connect_as(identity: &Identity, patience: Duration) -> Outcome<Self> {
        let (runtime, tasks) = (single_thread_runtime()?, LocalSet::new());
        let client = RefCell::new(client_as(identity, patience, &tasks, &runtime)?);
        Ok(Self { client, is_client: identity::has_client_role(identity), borrowed: None, tasks, runtime })
    }

    /// Connects as the node in this directory, and follows it when it gets another key or certificate.
    ///
    /// # Errors
    /// When there is no node, or its identity does not read.
    pub fn connect_as_node(directory: &Path, patience: Duration) -> Outcome<Self> {
        let identity = identity::of_node_in(directory)?;
        let in_use = RefCell::new(version_of(&identity));
        let borrowed = Some(Borrowed { directory: directory.to_owned(), patience, in_use });
        Ok(Self { borrowed, ..Self::connect_as(&identity, patience)? })
    }

    /// Whether the identity is only a client's. The cluster then refuses all but the status and the list of volumes, and leaves
    /// other clients' volumes out of both.
    #[must_use]
    pub const fn is_client(&self) -> bool {
        self.is_client
    }

    /// For a command that would take a node's refusal for silence. `doing` completes "could not ...".
    ///
    /// # Errors
    /// When the identity is only a client's.
    pub fn require_administrator(&self, doing: &str) -> Outcome {
        if self.is_client { Err(refused(&ErrorKind::Refused(NEEDS_ADMINISTRATOR.to_owned()), doing)) } else { Ok(()) }
    }

    fn client(&self) -> Rc<AdminClient> {
        self.follow_node();
        Rc::clone(&self.client.borrow())
    }

    /// Whether the node's identity has changed. The connection stays as it is while the node's directory cannot be read.
    fn follow_node(&self) -> bool {
        let Some(Borrowed { directory, patience, in_use }) = &self.borrowed else { return false };
        let changed = identity::of_node_in(directory).ok().filter(|now| version_of(now) != *in_use.borrow());
        let Some(now) = changed else { return false };
        let Ok(client) = client_as(&now, *patience, &self.tasks, &self.runtime) else { return false };
        self.client.replace(client);
        in_use.replace(version_of(&now));
        true
    }

    fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.tasks.block_on(&self.runtime, future)
    }

    /// Asks the metadata leader.
    ///
    /// # Errors
    /// When it refuses or does not answer; the sentence begins with what was being `doing`.
    pub fn ask(&self, request: AdminRequest, doing: &str) -> Outcome<AdminReply> {
        let reply = match self.block_on(self.client().request(request.clone())) {
            // The certificate was replaced while the request was on its way. What is refused has had no effect.
            Err(ErrorKind::Refused(_)) if self.follow_node() => self.block_on(self.client().request(request)),
            reply => reply,
        };
        reply.map_err(|kind| refused(&kind, doing))
    }

    /// Sends the metadata leader a request that is not administrative and needs no session.
    ///
    /// # Errors
    /// As `ask`.
    pub fn control(&self, request: ControlRequest, doing: &str) -> Outcome<ControlReply> {
        self.block_on(self.client().control(request)).map_err(|kind| refused(&kind, doing))
    }

    /// As `control` for each request, with many under way at once. The answers are in the order of the requests.
    ///
    /// # Errors
    /// As `ask`.
    pub fn control_each(&self, requests: Vec<ControlRequest>, doing: &str) -> Outcome<Vec<ControlReply>> {
        self.block_on(self.client().control_each(requests)).map_err(|kind| refused(&kind, doing))
    }

    /// Makes another key for the identity that this command uses; the old one.
    ///
    /// # Errors
    /// When the cluster refuses or does not answer, or the identity cannot be saved.
    pub fn change_key(&self) -> Outcome<KeyId> {
        self.block_on(self.client().change_key()).map_err(|kind| refused(&kind, "create a new key for this machine"))
    }

    /// Asks every node that should be up; the answers of those that did answer, and who did not.
    ///
    /// # Errors
    /// When no list of nodes is to be had.
    pub fn ask_live_nodes(&self, request: &AdminRequest) -> Outcome<Vec<(NodeId, Result<AdminReply, ErrorKind>)>> {
        let answers = self.ask_live_of(&self.status()?, request);
        Ok(answers.into_iter().map(|answer| (answer.node, answer.reply)).collect())
    }

    /// The same, of those that are live in this status. All are asked at once: one that has just died takes its time.
    pub fn ask_live_of(&self, status: &ClusterStatus, request: &AdminRequest) -> Vec<NodeAnswer> {
        self.ask_those(status, |node| node.state == NodeState::Live, request)
    }

    /// Asks some nodes of this status, all at once.
    pub fn ask_those(
        &self,
        status: &ClusterStatus,
        is_asked: impl Fn(&NodeRecord) -> bool,
        request: &AdminRequest,
    ) -> Vec<NodeAnswer> {
        let nodes: Vec<_> = status.map.nodes.iter().filter(|node| is_asked(node)).collect();
        self.block_on(self.client().request_nodes(&nodes, request))
    }

    /// As [`AdminClient::digests`].
    pub fn digests(&self, nodes: &[&NodeRecord], volume: VolumeId, show: impl Fn(u64, u64)) -> Vec<NodeAnswer> {
        self.block_on(self.client().digests(nodes, volume, show))
    }

    /// As `ask_live_of`, but it waits for no node that the leader misses meanwhile. Then the status is the one that says so.
    pub fn ask_while_live(&self, status: ClusterStatus, request: &AdminRequest) -> (ClusterStatus, Vec<NodeAnswer>) {
        self.block_on(self.client().request_live_nodes(status, request))
    }

    /// Asks one node for what it alone knows.
    ///
    /// # Errors
    /// `Unavailable` when it does not answer, and what it refuses with.
    pub fn ask_node(&self, node: &NodeRecord, request: AdminRequest) -> Result<AdminReply, ErrorKind> {
        self.block_on(self.client().request_address(node.control_address, request))
    }

    /// Whether the process of a node answers at all. A refusal is no answer.
    #[must_use]
    pub fn answers_within(&self, node: &NodeRecord, patience: Duration) -> bool {
        let client = self.client();
        let answer = client.request_address(node.control_address, AdminRequest::ClusterStatus);
        self.block_on(async { tokio::time::timeout(patience, answer).await }).is_ok_and(|answer| answer.is_ok())
    }

    /// The status as the metadata leader has it, for commands that act on it or report that something is done.
    ///
    /// # Errors
    /// As `ask`, and when no leader is elected within [`PATIENCE`].
    pub fn leader_status(&self) -> Outcome<ClusterStatus> {
        first_from_a_leader(PATIENCE, || self.status())
    }

    /// Without a leader it is the view of one node. After a reboot that may be an old map, or an empty one.
    ///
    /// # Errors
    /// As `ask`.
    pub fn status(&self) -> Outcome<ClusterStatus> {
        match self.ask(AdminRequest::ClusterStatus, "read the cluster's status")? {
            AdminReply::Cluster(status) => Ok(*status),
            other => Err(unexpected(&other)),
        }
    }

    /// # Errors
    /// As `ask`.
    pub fn volumes(&self) -> Outcome<Vec<VolumeSummary>> {
        match self.ask(AdminRequest::ListVolumes, "list the volumes")? {
            AdminReply::Volumes(volumes) => Ok(volumes),
            other => Err(unexpected(&other)),
        }
    }

    /// # Errors
    /// When there is no volume of this name; names those there are.
    pub fn volume(&self, name: &str) -> Outcome<VolumeSummary> {
        let volumes = self.volumes()?;
        let names: Vec<&str> = volumes.iter().map(|v| v.record.name.as_str()).collect();
        let missing = Failure::input(match (self.is_client, names.join(", ")) {
            (true, own) if own.is_empty() => format!("there is no volume `{name}` that this client's identity may use"),
            (true, own) => format!("there is no volume `{name}` that this client's identity may use; there are: {own}"),
            (false, all) if all.is_empty() => format!("there is no volume `{name}`; there are none yet"),
            (false, all) => format!("there is no volume `{name}`; there are: {all}"),
        });
        volumes.into_iter().find(|v| v.record.name == name).ok_or(missing)
    }

    /// # Errors
    /// As `ask`.
    pub fn create_volume(
        &self,
        name: &str,
        replicas: u8,
        chunk_size: ChunkSize,
        ack: AckMode,
        pg_count: u16,
    ) -> Outcome<VolumeRecord> {
        let request = AdminRequest::CreateVolume { name: name.to_owned(), replicas, chunk_size, ack, pg_count };
        match self.ask(request, &format!("create volume `{name}`"))? {
            AdminReply::Volume(record) => Ok(record),
            other => Err(unexpected(&other)),
        }
    }

    /// Gives a volume that was just created its trash. A new cluster raises its feature level a moment after its start.
    ///
    /// # Errors
    /// It fails when the cluster still refuses the change after 15 seconds.
    pub fn give_trash(&self, name: &str, keep_seconds: u64) -> Outcome {
        const LEVEL_RISES_WITHIN: Duration = Duration::from_secs(15);
        let (began, change) = (
            std::time::Instant::now(),
            weft_proto::provisioning::ProvisioningChange::SetTrash { name: name.to_owned(), keep_seconds },
        );
        loop {
            match self.ask(AdminRequest::Provision(change.clone()), &format!("give volume `{name}` a trash")) {
                Err(_) if began.elapsed() < LEVEL_RISES_WITHIN => std::thread::sleep(Duration::from_millis(50)),
                set => return set.map(drop),
            }
        }
    }

    /// Where replicas are to move, if the disks in `drain` were drained too. Changes nothing.
    ///
    /// # Errors
    /// As `ask`.
    pub fn placement(&self, drain: Vec<DiskId>) -> Outcome<PlacementReport> {
        match self.ask(AdminRequest::Placement { drain }, "read the planned replica placement")? {
            AdminReply::Placement(report) => Ok(*report),
            other => Err(unexpected(&other)),
        }
    }

    /// Classes, policies and quotas.
    ///
    /// # Errors
    /// As `ask`.
    pub fn provisioning(&self) -> Outcome<Provisioning> {
        match self.block_on(self.client().request(AdminRequest::Provisioning)) {
            Ok(AdminReply::Provisioning(report)) => Ok(*report),
            Ok(other) => Err(unexpected(&other)),
            Err(kind) => Err(refused(&kind, "read the classes and quotas")),
        }
    }

    /// A token for a node, or for a client that may use all volumes.
    ///
    /// # Errors
    /// As `ask`.
    pub fn create_token(&self, role: TokenRole, name: &str, valid: Duration) -> Outcome<JoinToken> {
        self.token(AdminRequest::CreateToken { role, valid_seconds: valid.as_secs(), name: name.to_owned() }, name)
    }

    /// # Errors
    /// As `ask`.
    pub fn create_client_token(&self, name: &str, rights: Rights, valid: Duration) -> Outcome<JoinToken> {
        self.token(
            AdminRequest::CreateClientToken { valid_seconds: valid.as_secs(), name: name.to_owned(), rights },
            name,
        )
    }

    fn token(&self, request: AdminRequest, name: &str) -> Outcome<JoinToken> {
        match self.ask(request, &format!("create a token for `{name}`"))? {
            AdminReply::Token { text, id } => Ok(JoinToken { id, text }),
            other => Err(unexpected(&other)),
        }
    }
}

/// An answer of a kind that does not belong to the question: the peer is of another make.
#[must_use]
pub fn unexpected(reply: &AdminReply) -> Failure {
    Failure::failed(format!(
        "the cluster gave an answer that this program does not expect ({reply:?}): use the same version of weft on both sides"
    ))
}

fn first_from_a_leader(patience: Duration, mut ask: impl FnMut() -> Outcome<ClusterStatus>) -> Outcome<ClusterStatus> {
    let began = Instant::now();
    loop {
        let status = ask()?;
        if status.leader.is_some() {
            return Ok(status);
        }
        if began.elapsed() >= patience {
            return Err(refused(
                &ErrorKind::Unavailable("there is no metadata leader".to_owned()),
                "read the cluster's status",
            ));
        }
        std::thread::sleep(ASK_AGAIN);
    }
}

fn refused(kind: &ErrorKind, doing: &str) -> Failure {
    let sentence = format!("could not {doing}: {kind}");
    match kind {
        // The request was wrong, not the cluster: nothing was changed.
        ErrorKind::Invalid(_) | ErrorKind::NotFound | ErrorKind::Exists | ErrorKind::NameTooLong => {
            Failure::input(sentence)
        }
        ErrorKind::TimedOut { .. } | ErrorKind::Unavailable(_) => {
            Failure::failed(format!("{sentence}; check that a majority of the nodes is running"))
        }
        _ => Failure::failed(sentence),
    }
}

/// # Errors
/// When the kernel gives no event descriptor.
pub fn single_thread_runtime() -> Outcome<Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().doing("start the event loop")
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::map::ClusterMap;
    use weft_types::{ClusterId, MapVersion};

    fn status(version: u64, leader: Option<NodeId>) -> Outcome<ClusterStatus> {
        let map = ClusterMap {
            cluster: ClusterId(1),
            version: MapVersion(version),
            nodes: Vec::new(),
            disks: Vec::new(),
            volumes: Vec::new(),
            pgs: Vec::new(),
            live_sessions: Vec::new(),
            forced: Vec::new(),
            recoveries: Vec::new(),
            listed: Vec::new(),
            authorities: Vec::new(),
        };
        Ok(ClusterStatus { map, leader, answering: NodeId(1), last_heartbeat_ms: Vec::new(), free_bytes: Vec::new() })
    }

    #[test]
    fn no_command_acts_on_the_map_of_a_node_without_a_leader() {
        let mut answers = [status(0, None), status(9, Some(NodeId(2)))].into_iter();
        let found = first_from_a_leader(Duration::MAX, || answers.next().unwrap());
        assert_eq!(found.unwrap().map.version, MapVersion(9));
        let refusal = first_from_a_leader(Duration::ZERO, || status(0, None)).unwrap_err();
        assert!(refusal.to_string().contains("no metadata leader"), "{refusal}");
    }
}
