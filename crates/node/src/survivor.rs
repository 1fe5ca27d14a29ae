//! One node's metadata, or saved ones, become those of the cluster, for most of those who voted are gone for good (decision 0046).
//!
//! Guarantees: the store that the node has is not touched until another one is complete beside it; the two change places in one step, and the
//! former stays. Must not know: how people name nodes.

use crate::identity::{IdentityError, NodeIdentity, credentials_file, load_credentials};
use crate::known::is_trusted;
use crate::place::Place;
use crate::preflight::{PreflightError, check_stopped};
use crate::setup::{Nobody, block_on, is_empty, lead};
use crate::{authority_keys, disk_copies, lost_identity};
use rustix::fs::{CWD, RenameFlags, renameat_with, syncfs};
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use weft_local::files::Readers;
use weft_meta::recovery::Step;
use weft_meta::{Command, CommandReply, read};
use weft_proto::admin::Event;
use weft_raft::{GroupConfig, GroupError, MetaGroup, OpenError, copy_as_only_voter, restore_as_only_voter};
use weft_transport::Credentials;
use weft_types::map::{ClusterMap, NodeRecord, NodeState};
use weft_types::{ClusterId, NodeId};

/// In the node's directory. The new store is made there, and then the former one is.
const FORMER_STORE: &str = "raft.former";
/// In there until the new store is made of it.
const BASIS: &str = "basis";
/// The copy may have ten thousand entries to apply.
const PATIENCE: Duration = Duration::from_secs(120);

/// What the cluster goes on from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Basis<'a> {
    OwnStore,
    /// A file that `weft cluster backup` made.
    Saved(&'a Path),
}

/// What has become of it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    OnlyLooked,
    /// The former store is there, if the node had any.
    GoesOn {
        former: Option<PathBuf>,
    },
}

/// What the node, or the saved state, knows of the cluster.
#[derive(Debug)]
pub struct Known {
    pub node: NodeId,
    pub nodes: Vec<NodeRecord>,
    pub last_event: Option<Event>,
    /// A disk of the node has the newest map that it had applied.
    pub has_saved_map: bool,
    /// It gets a new identity, with which no node that still runs would talk to it.
    pub has_lost_identity: bool,
    /// The key of the certificate authority is lost too, so every host has to join again.
    pub has_new_authority: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum SurvivorError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("{}: is left over from an earlier recovery; remove it if you no longer need it, and repeat the command; \
         nothing was changed", .0.display())]
    FormerStoreThere(PathBuf),
    #[error("{}: {source}; nothing was changed", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{0}; nothing was changed")]
    Store(#[from] OpenError),
    #[error("the metadata group of one node did not start: {0}; nothing was changed")]
    Group(String),
    #[error("{0}; nothing was changed")]
    Runs(#[from] PreflightError),
    #[error("{0}; nothing was changed")]
    Refused(String),
    #[error("{}: these are the metadata of cluster {found}, and the node of this directory belongs to {expected}; nothing was changed", path.display())]
    OtherCluster { path: PathBuf, found: ClusterId, expected: ClusterId },
    #[error(
        "{}: {source}; the new metadata are in place, the former are in {FORMER_STORE} beside them, and a power loss \
         may undo this: check the disk before you start the node", path.display()
    )]
    NotDurable { path: PathBuf, source: io::Error },
}

/// Asks `choose` which nodes are gone for good, and lets the node at `place` go on without them; it has to be stopped. `None` leaves all as it is.
/// Blocks; must not be called on a runtime.
///
/// # Errors
/// When the node runs, what it is to go on from is damaged, or enough voters are left.
pub fn go_on(
    place: &Place,
    basis: Basis<'_>,
    choose: impl FnOnce(&Known) -> Option<BTreeSet<NodeId>>,
) -> Result<Outcome, SurvivorError> {
    let (identity, has_lost_identity) = match (NodeIdentity::load(&place.layout), basis) {
        (Err(IdentityError::Absent(_)), Basis::Saved(path)) => {
            (lost_identity::of_disks(place, path).map_err(SurvivorError::Refused)?, true)
        }
        (loaded, _) => (loaded?, false),
    };
    check_stopped(place)?;
    let store = place.layout.directory().join(FORMER_STORE);
    if store.exists() {
        return Err(SurvivorError::FormerStoreThere(store));
    }
    weft_local::files::make_directory(&store, Readers::OwnerOnly).map_err(at(&store))?;
    let exchanged = make(place, (&identity, has_lost_identity), &store, basis, choose).and_then(|chosen| {
        if chosen {
            exchange(&place.layout.raft(), &store).map_err(at(&store))?;
        }
        Ok(chosen)
    });
    if !matches!(exchanged, Ok(true)) {
        // It never took the place of the other, so nothing of it is in use.
        std::fs::remove_dir_all(&store).map_err(at(&store))?;
        return exchanged.map(|_| Outcome::OnlyLooked);
    }
    // What lies there now is the former store: it stays, whatever fails from here on.
    let path = place.layout.directory().to_owned();
    if let Err(source) = File::open(&path).and_then(|directory| directory.sync_all()) {
        return Err(SurvivorError::NotDurable { path, source });
    }
    if has_lost_identity {
        // Last, so that the command can be repeated until the node is whole.
        identity.save(&place.layout)?;
    }
    let had_none = is_empty(&store).is_ok_and(|empty| empty) && std::fs::remove_dir(&store).is_ok();
    Ok(Outcome::GoesOn { former: (!had_none).then_some(store) })
}

/// Whether it was to be.
fn make(
    place: &Place,
    (identity, has_lost_identity): (&NodeIdentity, bool),
    store: &Path,
    basis: Basis<'_>,
    choose: impl FnOnce(&Known) -> Option<BTreeSet<NodeId>>,
) -> Result<bool, SurvivorError> {
    let (whose, address) = ((identity.cluster, identity.node), place.config.control_address());
    let begins_in = store.join(BASIS);
    std::fs::create_dir(&begins_in).map_err(at(&begins_in))?;
    match basis {
        Basis::OwnStore => copy_as_only_voter(&place.layout.raft(), &begins_in, whose, address)?,
        Basis::Saved(path) => restore_as_only_voter(path, &begins_in, whose, address)?,
    }
    let config = GroupConfig::new(begins_in.clone(), identity.cluster, identity.node)?;
    let run = async {
        let group = MetaGroup::open(config, Arc::new(Nobody)).await?;
        let done = commit(&group, place, (identity, has_lost_identity), basis, choose).await;
        let begun = match done {
            Ok(true) => group.begin_history(store, identity.cluster, address).map_err(SurvivorError::from),
            _ => Ok(()),
        };
        group.shutdown().await;
        begun.and(done)
    };
    let chosen = block_on(async { tokio::time::timeout(PATIENCE, run).await })
        .map_err(at(store))?
        .unwrap_or_else(|_| Err(SurvivorError::Group("it took too long; check the disk".to_owned())))?;
    std::fs::remove_dir_all(&begins_in).map_err(at(&begins_in))?;
    Ok(chosen)
}

async fn commit(
    group: &MetaGroup,
    place: &Place,
    (identity, has_lost_identity): (&NodeIdentity, bool),
    basis: Basis<'_>,
    choose: impl FnOnce(&Known) -> Option<BTreeSet<NodeId>>,
) -> Result<bool, SurvivorError> {
    let failed = |error: GroupError| SurvivorError::Group(error.to_string());
    lead(group).await.map_err(failed)?;
    let unreadable = |error: weft_meta::StateError| SurvivorError::Group(error.to_string());
    let map = || group.read(|view| read::cluster_map(view, None)).map_err(unreadable);
    let last_event = group.read(|view| read::events(view, 0, 1)).map_err(unreadable)?.pop();
    if let (Basis::Saved(path), found) = (basis, map()?.cluster)
        && found != identity.cluster
    {
        return Err(SurvivorError::OtherCluster { path: path.to_owned(), found, expected: identity.cluster });
    }
    let saved = place.disks().filter_map(|disk| disk_copies::read_map(&disk, identity.cluster));
    let saved = saved.max_by_key(|(version, _)| *version).map(|(_, map)| map);
    let has_saved_map = saved.is_some();
    let signers = || group.read(|view| weft_meta::authority::signers(view)).map_err(unreadable);
    let backup = if let Basis::Saved(path) = basis { Some(path) } else { None };
    // The saved map has no keys, and takes the place of the records that have.
    let known_keys = [signers()?, authority_keys::find(place, backup)].concat();
    propose(group, Command::Recovery(Step::Prepare { last_incarnation: identity.incarnation, saved })).await?;
    let wanted = signers()?;
    let restored = authority_keys::restored(&wanted, &[known_keys, wanted.clone()].concat());
    let has_new_authority = restored.is_none();
    let step = match restored {
        Some(step) => step,
        None if has_lost_identity => authority_keys::new_authority(identity.cluster).map_err(SurvivorError::Refused)?,
        None => {
            let why = "this node has no key of the certificate authority that these metadata name: recover on the node whose \
                       disk has them, or from a file of `weft cluster backup`";
            return Err(SurvivorError::Refused(why.to_owned()));
        }
    };
    propose(group, Command::Recovery(step)).await?;
    let map = map()?;
    let (credentials, key_changes) = if has_lost_identity {
        group.read(|view| lost_identity::issue(view, identity)).map_err(SurvivorError::Refused)?
    } else {
        (load_credentials(&place.layout, identity)?, Vec::new())
    };
    check_member(&credentials, identity, &map)?;
    let known = Known {
        node: identity.node,
        nodes: map.nodes,
        last_event,
        has_saved_map,
        has_lost_identity,
        has_new_authority,
    };
    let Some(gone) = choose(&known) else { return Ok(false) };
    let command = match basis {
        Basis::OwnStore => Command::GoOnWithout { gone },
        Basis::Saved(_) => Command::GoOnFromSaved { gone },
    };
    for command in [command].into_iter().chain(key_changes) {
        propose(group, command).await?;
    }
    if has_lost_identity {
        let (directory, path) = (place.layout.identity(), credentials_file(&place.layout));
        weft_local::files::make_directory(&directory, Readers::OwnerOnly).map_err(at(&directory))?;
        credentials.save(&path).map_err(|error| at(&path)(io::Error::other(error.to_string())))?;
    }
    Ok(true)
}

/// A cluster that would refuse its only voter is of no use.
fn check_member(credentials: &Credentials, identity: &NodeIdentity, map: &ClusterMap) -> Result<(), SurvivorError> {
    let why = if !map.nodes.iter().any(|node| node.id == identity.node && node.state != NodeState::Removed) {
        "do not have this node"
    } else if !credentials.authority_ids().first().is_none_or(|issuer| is_trusted(&map.authorities, *issuer)) {
        "are from before `weft cluster rotate-ca`, and this node has a newer certificate"
    } else {
        return Ok(());
    };
    Err(SurvivorError::Refused(format!(
        "these metadata {why}: recover from a newer backup, or on a node whose data disks have the file cluster-map"
    )))
}

async fn propose(group: &MetaGroup, command: Command) -> Result<(), SurvivorError> {
    match group.propose(command).await.map_err(|error| SurvivorError::Group(error.to_string()))? {
        CommandReply::Done => Ok(()),
        CommandReply::Refused(why) => Err(SurvivorError::Refused(why.to_string())),
        other => Err(SurvivorError::Group(format!("unexpected reply {other:?}"))),
    }
}

/// The new store is durable before it takes the place of the other. After an error it has not.
fn exchange(used: &Path, new: &Path) -> io::Result<()> {
    // One that was lost leaves nothing that could change places.
    weft_local::files::make_directory(used, Readers::OwnerOnly)?;
    syncfs(File::open(new)?)?;
    Ok(renameat_with(CWD, new, CWD, used, RenameFlags::EXCHANGE)?)
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> SurvivorError {
    let path = path.to_owned();
    move |source| SurvivorError::Io { path, source }
}
