//! `weft cluster readdress`: tells the node and the identity of this machine where the nodes are after a move.
//!
//! Guarantees: it needs no answer of the cluster, and can be repeated. Must not know: how nodes find one another.

use super::Context;
use crate::locate;
use clap::Args;
use serde::Serialize;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use weft_client::Identity;
use weft_command::{Failure, Outcome, address};
use weft_node::identity::NodeIdentity;
use weft_node::place::Place;
use weft_node::readdress::{name_of, readdress};

#[derive(Args)]
pub struct ReaddressArguments {
    /// Each node that moves, with its new address or host name; add `:PORT` when its control port differs from the others'
    #[arg(required = true, value_name = "NODE=ADDRESS")]
    moves: Vec<Move>,
    /// Directory of this machine's node, which has to be stopped [default: change only the identity]
    #[arg(long)]
    dir: Option<PathBuf>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Move {
    node: String,
    address: IpAddr,
    control_port: Option<u16>,
}

impl FromStr for Move {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || "write a node's name and its new IP address, as in box1=10.1.0.1".to_owned();
        let (node, address) = text.rsplit_once('=').filter(|(node, _)| !node.is_empty()).ok_or_else(wrong)?;
        let (address, control_port) = address::with_optional_port(address)?;
        if address.is_unspecified() || address.is_multicast() {
            return Err(format!("{address} is not an address that other nodes can reach"));
        }
        Ok(Self { node: node.to_owned(), address, control_port })
    }
}

/// What was changed.
#[derive(Serialize, Default)]
struct Readdressed {
    node: Option<PathBuf>,
    listen: Option<IpAddr>,
    identity: Option<PathBuf>,
}

/// The control addresses of the nodes that move. Without a port of its own a node has the one that all `known` addresses have.
fn control_addresses(moves: &[Move], known: &[SocketAddr]) -> Outcome<Vec<SocketAddr>> {
    let usual = known.first().map(SocketAddr::port).filter(|port| known.iter().all(|known| known.port() == *port));
    let mut addresses = Vec::new();
    for (at, Move { node, address, control_port }) in moves.iter().enumerate() {
        let port = control_port.or(usual).ok_or_else(|| {
            let host = if address.is_ipv6() { format!("[{address}]") } else { address.to_string() };
            Failure::input(format!("the nodes have different control ports: write {node}={host}:PORT"))
        })?;
        let address = SocketAddr::new(*address, port);
        if addresses.contains(&address) || moves[..at].iter().any(|earlier| earlier.node == *node) {
            return Err(Failure::input(format!("{node} or {address} is named twice; nothing was changed")));
        }
        addresses.push(address);
    }
    Ok(addresses)
}

fn wrong(error: &dyn std::fmt::Display) -> Failure {
    Failure::input(error.to_string())
}

/// The address at which the node listens from now on.
fn move_node(directory: &Path, moves: &[Move]) -> Outcome<(NodeIdentity, IpAddr)> {
    let place = Place::open(directory, None).map_err(|error| wrong(&error))?;
    let identity = NodeIdentity::load(&place.layout).map_err(|error| wrong(&error))?;
    let name = name_of(&place);
    let own = moves.iter().find(|one| one.node == name || one.node == identity.node.to_string());
    if own.is_none() && UdpSocket::bind((place.config.listen, 0)).is_err() {
        return Err(Failure::input(format!(
            "the node in {} is {name}, and this machine no longer has its address {}: add {name}=ADDRESS",
            directory.display(),
            place.config.listen
        )));
    }
    if own.and_then(|own| own.control_port).is_some_and(|port| port != place.config.control_port) {
        let file = place.config_file.display();
        return Err(Failure::input(format!("{name} has another control port: change control_port in {file} first")));
    }
    let listen = own.map(|own| own.address);
    let moved = control_addresses(moves, &identity.control_addresses)?;
    readdress(&place, listen, &moved).map_err(|error| wrong(&error))?;
    Ok((identity, listen.unwrap_or(place.config.listen)))
}

fn move_identity(mut identity: Identity, directory: &Path, moves: &[Move]) -> Outcome {
    let mut addresses = control_addresses(moves, &identity.control_addresses)?;
    let former: Vec<_> = identity.control_addresses.iter().copied().filter(|one| !addresses.contains(one)).collect();
    addresses.extend(former);
    identity.note_addresses(directory, &addresses).map_err(|error| Failure::failed(error.to_string()))
}

/// # Errors
/// When there is neither a node nor an identity, the node runs, or a file cannot be written.
pub fn run(context: Context<'_>, ReaddressArguments { moves, dir }: &ReaddressArguments) -> Outcome {
    let located = locate::host_identity(context.cluster);
    // A machine with a node need not have an identity.
    let directory = if dir.is_some() { located.ok() } else { Some(located?) };
    let identity = directory.as_deref().map(Identity::load).transpose().map_err(|error| wrong(&error))?;
    let node = dir.as_deref().map(|dir| move_node(dir, moves)).transpose()?;
    let mut done = Readdressed { node: dir.clone(), listen: node.as_ref().map(|(_, listen)| *listen), identity: None };
    if let Some((identity, directory)) = identity.zip(directory)
        && node.is_none_or(|(node, _)| node.cluster == identity.cluster)
    {
        move_identity(identity, &directory, moves)?;
        if let Some(admin) = locate::administrator_beside(&directory) {
            move_identity(Identity::load(&admin).map_err(|error| wrong(&error))?, &admin, moves)?;
        }
        done.identity = Some(directory);
    }
    context.audience.show(&done, |done| {
        let node = done.node.as_ref().zip(done.listen);
        let node = node
            .map(|(directory, listen)| format!("the node in {} listens at {listen}: start it", directory.display()));
        let identity = done.identity.as_ref().map(|directory| {
            format!("the identity in {} has the new addresses; its mounts follow by themselves", directory.display())
        });
        node.into_iter().chain(identity).collect::<Vec<_>>().join("\n")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(moves: &str, known: &str) -> Result<String, String> {
        let moves = moves.split(' ').map(str::parse).collect::<Result<Vec<Move>, _>>()?;
        let known: Vec<SocketAddr> = known.split(' ').map(|address| address.parse().unwrap()).collect();
        let found = control_addresses(&moves, &known).map_err(|failure| failure.to_string())?;
        Ok(found.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn addresses_are_taken_as_people_write_them_or_refused_with_an_example() {
        let known = "10.0.0.1:7500 10.0.0.2:7500";
        let found = addresses("a=10.1.0.1 b=10.1.0.2:7400 c=fd00::3 d=[fd00::4] e=[fd00::5]:9", known);
        assert_eq!(found.unwrap(), "10.1.0.1:7500 10.1.0.2:7400 [fd00::3]:7500 [fd00::4]:7500 [fd00::5]:9");
        for (moves, says) in [
            ("10.1.0.1", "box1=10.1.0.1"),
            ("a=10.1.0.1/24", "write 10.1.0.1"),
            ("a=0.0.0.0", "can reach"),
            ("a=10.1.0.1 b=10.1.0.1", "twice"),
            ("a=10.1.0.1 a=10.1.0.2", "twice"),
        ] {
            assert!(addresses(moves, known).unwrap_err().contains(says), "{moves}");
        }
        assert!(addresses("a=10.1.0.1", "10.0.0.1:1 10.0.0.1:2").unwrap_err().contains("a=10.1.0.1:PORT"));
    }
}
