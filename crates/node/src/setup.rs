//! Making a cluster, and making a node a member of one.
//!
//! Guarantees: everything that can be checked is checked before anything is changed; a setup that was interrupted is
//! noticed and explained; `node.json` is written last. Must not know: how requests are served.

use crate::config::NodeConfig;
use crate::data::{MARK_FILE, OpenDiskError, format_disk_with};
use crate::disk_size::{self, TooSmall};
use crate::identity::{self, IdentityError, NodeIdentity, credentials_file};
use crate::journal_move::default_directory;
use crate::memory::MemoryPlan;
use crate::place::Place;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use weft_meta::command::NewNode;
use weft_meta::{Command, CommandReply};
use weft_raft::{
    GroupConfig, GroupError, MetaGroup, OpenError, PeerCall, PeerError, RaftPeers, check_store, create_store,
};
use weft_store::StoreConfig;
use weft_transport::ca::{Authority, CaError};
use weft_transport::identity::PeerName;
use weft_transport::join::{JoinAs, JoinError, join as join_cluster};
use weft_transport::token::{Token, TokenError};
use weft_transport::{Credentials, PeerIdentity};
use weft_types::{ClusterId, FeatureLevel, Incarnation, NodeId};

/// The first node's id: `Command::Bootstrap` gives it.
const FIRST_NODE: NodeId = NodeId(1);
/// A single voter elects itself at once; this is for a slow disk.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(30);
const SEGMENT_MIB: std::ops::RangeInclusive<u32> = 8..=64;
const MIN_SEGMENTS: u32 = 4;
/// In the node's directory.
const OUTDATED_STORE: &str = "raft.outdated";

#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("{}: holds node {node} of cluster {cluster} already; nothing was changed", directory.display())]
    AlreadyMember { directory: PathBuf, node: NodeId, cluster: ClusterId },
    #[error("{}: is not empty; a disk is made only of an empty directory, nothing was changed", .0.display())]
    DiskNotEmpty(PathBuf),
    #[error("{}: holds a metadata store without a node; remove it if it is of no use, nothing was changed", .0.display())]
    StoreLeftOver(PathBuf),
    #[error(
        "{}: this node has metadata; start it, and only if it does not start with them move this directory away and repeat this", .0.display()
    )]
    StoreThere(PathBuf),
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: std::io::Error },
    #[error("{0}; nothing was changed")]
    Token(#[from] TokenError),
    #[error("could not join the cluster: {0}; nothing was changed")]
    Join(JoinError),
    #[error("this token makes clients, not nodes; use `weft client join`, or a token of role node")]
    NotANode,
    #[error(transparent)]
    Disk(#[from] OpenDiskError),
    #[error("{0}; nothing was changed")]
    TooSmall(#[from] TooSmall),
    #[error("{0}; nothing was changed")]
    NotMounted(#[from] crate::mount_points::NotMounted),
    #[error("{0}; nothing was changed")]
    Volatile(#[from] crate::volatile::Volatile),
    #[error("{0}; nothing was changed")]
    Pool(#[from] crate::devices::UnreadablePool),
    #[error(transparent)]
    Journal(#[from] crate::journal_move::JournalError),
    #[error(transparent)]
    SharedSpace(#[from] crate::shared_space::SharedSpace),
    #[error("{why}: set `listen` in {} to an address of that kind; nothing was changed", file.display())]
    OtherFamily { why: String, file: PathBuf },
    #[error("cannot make certificates: {0}")]
    Certificate(#[from] CaError),
    #[error(transparent)]
    Raft(#[from] OpenError),
    #[error("the metadata group did not start: {0}")]
    Group(String),
    #[error("the administrator's identity could not be written: {0}")]
    Admin(String),
    #[error("the system gives no random bytes")]
    NoRandomness,
}

/// What a command line needs to administer the new cluster.
#[derive(Clone, Debug)]
pub struct AdminIdentity {
    pub cluster: ClusterId,
    pub credentials: Credentials,
    pub control_addresses: Vec<SocketAddr>,
}

/// Makes a cluster whose first node is at `place`: certificate authority, the node's identity, its disks, its metadata
/// store. `save_admin` is given the administrator's identity before the node counts as made. Blocks; must not be called
/// on a runtime.
///
/// # Errors
/// When something is there already, or cannot be made.
pub fn initialise(
    place: &Place,
    save_admin: impl FnOnce(&AdminIdentity) -> Result<(), String>,
) -> Result<NodeIdentity, SetupError> {
    check_empty(place)?;
    let cluster = ClusterId(random_id()?);
    identity::begin_setup(&place.layout, "making a cluster")?;
    let authority = Authority::create(cluster)?;
    let credentials = authority.issue(&PeerIdentity::node(cluster, FIRST_NODE))?;
    let control_addresses = vec![place.config.control_address()];
    let name = PeerName::new("admin").unwrap_or_else(|_| PeerName::from_host("admin"));
    let admin = AdminIdentity {
        cluster,
        credentials: authority.issue(&PeerIdentity::admin(cluster, name))?,
        control_addresses: control_addresses.clone(),
    };
    save_admin(&admin).map_err(SetupError::Admin)?;
    credentials.save(&credentials_file(&place.layout))?;
    format_disks(place, cluster, FIRST_NODE)?;
    make_directory(&place.layout.raft())?;
    create_store(&place.layout.raft(), cluster, FIRST_NODE)?;
    bootstrap(place, cluster, &authority)?;
    finish(place, NodeIdentity { cluster, node: FIRST_NODE, incarnation: Incarnation(0), control_addresses })
}

/// Makes `place` a node of the cluster of the token. Blocks; must not be called on a runtime.
///
/// # Errors
/// When something is there already, the token does not open the cluster, or something cannot be made.
pub fn join(place: &Place, token: &str) -> Result<NodeIdentity, SetupError> {
    check_empty(place)?;
    let token: Token = token.parse()?;
    weft_local::address::check_family(place.config.listen, &token.addresses)
        .map_err(|why| SetupError::OtherFamily { why, file: place.config_file.clone() })?;
    identity::begin_setup(&place.layout, "a join")?;
    let who = JoinAs {
        name: name_of(place),
        control_address: Some(place.config.control_address()),
        data_address: Some(place.config.data_address()),
        failure_domain: place.config.failure_domain.clone(),
    };
    let joined =
        match block_on(join_cluster(place.config.listen, &token, &who)).map_err(io_at(place.layout.directory()))? {
            Ok(joined) => joined,
            Err(error) => {
                if may_have_happened(&error) {
                    return Err(SetupError::Join(error));
                }
                // The cluster did not take the token: there is nothing half-done.
                identity::end_setup(&place.layout)?;
                return Err(SetupError::Join(error));
            }
        };
    let Some(node) = joined.node else { return Err(SetupError::NotANode) };
    joined.credentials.save(&credentials_file(&place.layout))?;
    format_disks(place, joined.cluster, node)?;
    make_directory(&place.layout.raft())?;
    create_store(&place.layout.raft(), joined.cluster, node)?;
    let control_addresses = joined.control_addresses;
    finish(place, NodeIdentity { cluster: joined.cluster, node, incarnation: Incarnation(0), control_addresses })
}

/// Looks whether the metadata store of the node is gone, or was found outdated.
///
/// # Errors
/// When there is one, or the directory holds no node.
pub fn check_store_lost(place: &Place) -> Result<(), SetupError> {
    let identity = NodeIdentity::load(&place.layout)?;
    let store = place.layout.raft();
    let is_outdated =
        || matches!(check_store(&store, identity.cluster, identity.node), Err(OpenError::Outdated { .. }));
    if is_empty_or_absent(&store)? || is_outdated() { Ok(()) } else { Err(SetupError::StoreThere(store)) }
}

/// Keeps an outdated store for a person to look at, in the place of an earlier one. The disks may be copies as well.
fn set_outdated_store_aside(place: &Place) -> Result<(), SetupError> {
    for mark in place.disks().map(|disk| disk.join(MARK_FILE)) {
        // Without the mark the disk proves nothing, and its replicas are compared. One that cannot be written does not open.
        if let Err(error) = weft_local::files::remove(&mark) {
            tracing::debug!(%error, path = %mark.display(), "the mark of the last run stays");
        }
    }
    let (store, aside) = (place.layout.raft(), place.layout.directory().join(OUTDATED_STORE));
    if aside.exists() {
        fs::remove_dir_all(&aside).map_err(io_at(&aside))?;
    }
    fs::rename(&store, &aside).map_err(io_at(&store))
}

/// An empty store for a node that has lost its own. The cluster has to know before. It knows the last incarnation, too: the identity may be a copy
/// from before that.
///
/// # Errors
/// As [`check_store_lost`], and when it cannot be made.
pub fn make_store_anew(place: &Place, incarnation: Incarnation) -> Result<(), SetupError> {
    check_store_lost(place)?;
    let identity = NodeIdentity { incarnation, ..NodeIdentity::load(&place.layout)? };
    identity.save(&place.layout)?;
    if !is_empty_or_absent(&place.layout.raft())? {
        set_outdated_store_aside(place)?;
    }
    make_directory(&place.layout.raft())?;
    Ok(create_store(&place.layout.raft(), identity.cluster, identity.node)?)
}

/// Whether the cluster may have used the token up, so that what was begun cannot be taken back.
fn may_have_happened(error: &JoinError) -> bool {
    match error {
        JoinError::NoAddress
        | JoinError::Bind(_)
        | JoinError::Refused(_)
        | JoinError::Hello(_)
        | JoinError::Silent(_)
        | JoinError::Connect { .. } => false,
        JoinError::NoReply { .. } | JoinError::WrongAuthority | JoinError::Credentials(_) | JoinError::Inconsistent => {
            true
        }
    }
}

/// Refuses a place in which anything was set up, or whose disks would not fit.
fn check_empty(place: &Place) -> Result<(), SetupError> {
    let layout = &place.layout;
    if identity::has_only_begun(layout) && is_empty_or_absent(&layout.raft())? {
        // A setup that was broken off before anything was made.
        identity::end_setup(layout)?;
    }
    match NodeIdentity::load(layout) {
        Ok(found) => {
            let directory = layout.directory().to_owned();
            return Err(SetupError::AlreadyMember { directory, node: found.node, cluster: found.cluster });
        }
        Err(IdentityError::Absent(_)) => {}
        Err(error) => return Err(error.into()),
    }
    if !is_empty_or_absent(&layout.raft())? {
        return Err(SetupError::StoreLeftOver(layout.raft()));
    }
    for path in place.disks() {
        if !is_empty_or_absent(&path)? {
            return Err(SetupError::DiskNotEmpty(path));
        }
    }
    place
        .disks()
        .chain([layout.directory().to_owned()])
        .try_for_each(|path| crate::mount_points::check_mounted(&path))?;
    crate::volatile::check_new_node(place)?;
    place.disks().try_for_each(|disk| crate::shared_space::check(&disk, place.disks()))?;
    place.disks().try_for_each(|disk| crate::devices::check_pool(&disk))?;
    disk_size::check_new(&place.disks().collect::<Vec<_>>(), place.config.journal_mib)?;
    make_directory(layout.directory())?;
    Ok(place.disks().try_for_each(|disk| default_directory(place, &disk, place.config.journal_mib).map(drop))?)
}

pub(crate) fn name_of(place: &Place) -> String {
    if place.config.name.is_empty() { host_name() } else { place.config.name.clone() }
}

fn format_disks(place: &Place, cluster: ClusterId, node: NodeId) -> Result<(), SetupError> {
    let config = store_config(&place.config);
    for path in place.disks() {
        make_directory(&path)?;
        let journal = default_directory(place, &path, place.config.journal_mib)?;
        format_disk_with(&path, journal.as_deref(), cluster, node, &config)?;
    }
    Ok(())
}

fn finish(place: &Place, identity: NodeIdentity) -> Result<NodeIdentity, SetupError> {
    identity.save(&place.layout)?;
    identity::end_setup(&place.layout)?;
    Ok(identity)
}

/// The shares of a node's memory as the configuration wants them.
#[must_use]
pub fn memory_plan(config: &NodeConfig) -> MemoryPlan {
    // A worker raises its limit to this.
    let descriptors = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum.unwrap_or(u64::MAX);
    MemoryPlan::of(config.memory_mib, config.disks.len()).within_descriptors(descriptors, config.disks.len())
}

/// A disk's store as the configuration wants it. Formatting and opening reduce its reserves for a small disk.
#[must_use]
pub fn store_config(config: &NodeConfig) -> StoreConfig {
    let segment_mib = (config.journal_mib / 8).clamp(*SEGMENT_MIB.start(), *SEGMENT_MIB.end());
    let segments = (config.journal_mib / segment_mib).max(MIN_SEGMENTS);
    let memory = memory_plan(config);
    StoreConfig {
        segment_bytes: segment_mib << 20,
        segments,
        retained_segments: segments / 4,
        open_chunks: memory.open_chunks,
        hash_cache_bytes: ((config.checksum_cache_mib as usize) << 20) / config.disks.len().max(1),
        max_entries: memory.journal_entries,
        backlog_bytes: memory.backlog_bytes,
        ..StoreConfig::default()
    }
}

/// The first commit: runs the group of one for as long as that takes.
fn bootstrap(place: &Place, cluster: ClusterId, authority: &Authority) -> Result<(), SetupError> {
    let config = GroupConfig::new(place.layout.raft(), cluster, FIRST_NODE)?;
    let address = place.config.control_address();
    let command = Command::Bootstrap {
        cluster,
        authority_certificate: authority.certificate().to_vec(),
        authority_key: authority.key().to_vec(),
        node: NewNode {
            name: name_of(place),
            control_address: address,
            data_address: place.config.data_address(),
            failure_domain: place.config.failure_domain.clone(),
        },
    };
    let run = async {
        let group = MetaGroup::open(config, Arc::new(Nobody)).await?;
        let done = first_commit(&group, address, command).await;
        group.shutdown().await;
        done
    };
    block_on(async { tokio::time::timeout(BOOTSTRAP_TIMEOUT, run).await })
        .map_err(io_at(&place.layout.raft()))?
        .unwrap_or_else(|_| Err(SetupError::Group("it took too long; check the disk".to_owned())))
}

async fn first_commit(group: &MetaGroup, address: SocketAddr, command: Command) -> Result<(), SetupError> {
    let failed = |error: GroupError| SetupError::Group(error.to_string());
    group.bootstrap(address).await.map_err(failed)?;
    lead(group).await.map_err(failed)?;
    match group.propose(command).await.map_err(failed)? {
        CommandReply::Joined { node: FIRST_NODE, .. } => {
            let known_by = vec![(FIRST_NODE, Incarnation(0))];
            group.propose(Command::UseFeatures { up_to: FeatureLevel::KNOWN, known_by }).await.map(drop).map_err(failed)
        }
        other => Err(SetupError::Group(format!("unexpected reply {other:?}"))),
    }
}

/// Waits until the only voter of a group leads it.
pub(crate) async fn lead(group: &MetaGroup) -> Result<(), GroupError> {
    loop {
        match group.linearizable().await {
            Err(GroupError::NotLeader { .. } | GroupError::TimedOut { .. }) => {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            led => return led,
        }
    }
}

/// The peers of a group of one.
pub(crate) struct Nobody;

impl RaftPeers for Nobody {
    fn call(&self, to: NodeId, _: Option<SocketAddr>, _: Vec<u8>, _: Duration) -> PeerCall {
        Box::pin(async move { Err(PeerError::Unreachable(to)) })
    }
}

pub(crate) fn block_on<T>(work: impl Future<Output = T>) -> std::io::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(tokio::task::LocalSet::new().block_on(&runtime, work))
}

/// Disks and store sync what is in them; that they are there at all is synced here.
fn make_directory(path: &Path) -> Result<(), SetupError> {
    weft_local::files::make_directory(path, weft_local::files::Readers::Everybody).map_err(io_at(path))
}

fn io_at(path: &Path) -> impl FnOnce(std::io::Error) -> SetupError {
    let path = path.to_owned();
    move |source| SetupError::Io { path, source }
}

fn is_empty_or_absent(path: &Path) -> Result<bool, SetupError> {
    is_empty(path).map_err(io_at(path))
}

/// Whether nothing is in a directory, or there is none.
///
/// # Errors
/// When it cannot be listed.
pub fn is_empty(path: &Path) -> std::io::Result<bool> {
    match fs::read_dir(path) {
        // A file system of its own begins with `lost+found`.
        Ok(mut entries) => Ok(entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == "lost+found"))),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

/// 128 bits that nobody else has drawn.
pub(crate) fn random_id() -> Result<u128, SetupError> {
    let mut bytes = [0; 16];
    match rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty()) {
        Ok(16) => Ok(u128::from_le_bytes(bytes)),
        _ => Err(SetupError::NoRandomness),
    }
}

fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
