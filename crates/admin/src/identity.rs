//! The identities with which this machine authenticates to a cluster: that of an identity directory, of a local node, or of a new client.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use weft_client::Identity;
use weft_client::identity::{CLUSTER_FILE, CREDENTIALS_FILE};
use weft_command::{Failure, Outcome, While, address};
use weft_node::identity::{NodeIdentity, load_credentials};
use weft_node::place::Place;
use weft_transport::PeerRole;
use weft_transport::join::JoinAs;
use weft_transport::token::Token;

/// What makes a directory an identity.
pub const FILES: [&str; 2] = [CREDENTIALS_FILE, CLUSTER_FILE];

/// What to do about a refusal for lack of rights.
pub const ADMINISTER_ON_A_NODE: &str = "run the command as root on a node, without --cluster";

/// Whether the directory is an identity.
#[must_use]
pub fn has_identity(directory: &Path) -> bool {
    FILES.iter().all(|file| directory.join(file).is_file())
}

/// Whether the directory holds a client's identity. One that does not read is none.
#[must_use]
pub fn is_client(directory: &Path) -> bool {
    Identity::load(directory).is_ok_and(|identity| has_client_role(&identity))
}

#[must_use]
pub fn has_client_role(identity: &Identity) -> bool {
    matches!(identity.credentials.identity().role, PeerRole::Client(_))
}

/// The identity of the node in this directory.
///
/// # Errors
/// When there is no node, or its configuration or identity does not read.
pub fn of_node_in(directory: &Path) -> Outcome<Identity> {
    of_node(&Place::open(directory, None).map_err(|error| Failure::input(error.to_string()))?)
}

/// The identity of a node of this machine, with its own address first.
///
/// # Errors
/// When there is no node, or its identity does not read.
pub fn of_node(place: &Place) -> Outcome<Identity> {
    let wrong = |error: &dyn std::fmt::Display| Failure::input(error.to_string());
    let node = NodeIdentity::load(&place.layout).map_err(|error| wrong(&error))?;
    let credentials = load_credentials(&place.layout, &node).map_err(|error| wrong(&error))?;
    let own = place.config.control_address();
    let others = node.control_addresses.into_iter().filter(|other| *other != own);
    Ok(Identity { cluster: node.cluster, control_addresses: std::iter::once(own).chain(others).collect(), credentials })
}

/// # Errors
/// When a client that binds to this address could reach none of the nodes.
pub fn check_bind(bind: Option<IpAddr>, nodes: &[SocketAddr]) -> Outcome {
    bind.map_or(Ok(()), |local| address::check_family(local, nodes))
        .map_err(|why| Failure::input(format!("{why}: bind to an address of that kind, or to none")))
}

/// Exchanges a token for an identity of this machine.
///
/// # Errors
/// When there is an identity already, the token is none, or the cluster refuses it; then nothing is written.
pub fn join_as_client(token: &str, directory: &Path, bind: Option<IpAddr>) -> Outcome {
    if has_identity(directory) {
        return Err(Failure::input(format!(
            "{} holds an identity already: use it, or name another directory with --dir",
            directory.display()
        )));
    }
    let token: Token = token.parse().map_err(|error| Failure::input(format!("could not join: {error}")))?;
    check_bind(bind, &token.addresses)?;
    let local = bind.unwrap_or(match token.addresses.first() {
        Some(SocketAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    });
    let who = JoinAs { name: weft_client::options::host_name(), ..JoinAs::default() };
    let joined = weft_client::block_on(weft_transport::join::join(local, &token, &who))
        .doing("start the event loop")?
        .map_err(|error| Failure::failed(format!("could not join: {error}")))?;
    let identity = Identity {
        cluster: joined.cluster,
        control_addresses: joined.control_addresses,
        credentials: joined.credentials,
    };
    identity.save(directory).doing(format!("save the identity in {}", directory.display()))
}
