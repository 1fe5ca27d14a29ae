//! What the user has asked a deployment for, and the role of each server that follows from it. Pure.

use crate::destination::Destination;
use crate::facts::Facts;
use ipnet::IpNet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;
use weft_command::{Failure, Outcome, check_name};
use weft_node::config::NodeConfig;

#[derive(Default)]
pub struct Wanted {
    pub nodes: Vec<Destination>,
    pub witnesses: Vec<Destination>,
    /// Hosts that only mount.
    pub clients: Vec<Destination>,
    pub disks: Vec<ForServer<PathBuf>>,
    pub domains: Vec<ForServer<String>>,
    pub network: Option<Network>,
    pub replication_network: Option<Network>,
    pub journal_mib: Option<u32>,
    pub volume: Option<String>,
    pub replicas: Option<u8>,
    pub mount_point: Option<PathBuf>,
    pub mounts_nothing: bool,
    pub package: Option<PathBuf>,
    pub is_new_cluster: bool,
    /// Their failures count as warnings.
    pub ignored: Vec<crate::Subject>,
}

/// A setting of one server, or without one, of all new nodes.
#[derive(Clone, Debug)]
pub struct ForServer<T> {
    pub server: Option<Destination>,
    pub value: T,
}

/// `[HOST:]DIR`
impl FromStr for ForServer<PathBuf> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let (server, path) = match text.find(":/") {
            _ if text.starts_with('/') => (None, text),
            Some(at) => (Some(text[..at].parse()?), &text[at + 1..]),
            None => {
                return Err("write an absolute directory, such as /srv/weft, or node1:/srv/weft for one server".into());
            }
        };
        Ok(Self { server, value: absolute_directory(path)? })
    }
}

/// `HOST=DOMAIN`
impl FromStr for ForServer<String> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (server, domain) = text.split_once('=').ok_or("write HOST=DOMAIN, such as node1=rack-1")?;
        Ok(Self { server: Some(server.parse()?), value: domain.trim().to_owned() })
    }
}

/// Without a trailing slash.
///
/// # Errors
/// When it would mean another directory on each server, or does not fit into a line of `/etc/fstab`.
pub fn absolute_directory(text: &str) -> Result<PathBuf, String> {
    let text = text.trim();
    if !text.starts_with('/') || text.contains(char::is_control) || text.split('/').any(|name| name == "..") {
        return Err("write an absolute directory without `..`".to_owned());
    }
    if text.contains(",/") {
        return Err("name one directory, and repeat the option for each further one".to_owned());
    }
    Ok(PathBuf::from(text).iter().collect())
}

#[derive(Clone, Copy, Debug)]
pub struct Network(IpNet);

impl FromStr for Network {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let network: IpNet =
            text.trim().parse().map_err(|_| "write a network with its prefix length, such as 10.0.0.0/24")?;
        Ok(Self(network.trunc()))
    }
}

impl Network {
    /// A gateway may have floating addresses in it, which come after the interface's own.
    fn address_of(self, facts: &Facts) -> Outcome<IpAddr> {
        let mut inside = facts.ssh_address.iter().chain(&facts.addresses).filter(|address| self.0.contains(*address));
        inside.next().copied().ok_or_else(|| {
            let (name, has) = (facts.short_name(), listed(&facts.addresses));
            Failure::input(format!("{name} has no address in {}, only {has}: correct the network", self.0))
        })
    }
}

fn listed(addresses: &[IpAddr]) -> String {
    if addresses.is_empty() {
        "loopback".to_owned()
    } else {
        Vec::from_iter(addresses.iter().map(IpAddr::to_string)).join(", ")
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Node,
    Witness,
    Client,
}

impl<T> ForServer<T> {
    pub(super) fn names(&self, destination: &Destination, facts: &Facts) -> bool {
        let names = [destination.host(), facts.short_name(), &facts.host_name];
        self.server.as_ref().is_some_and(|server| names.contains(&server.host()))
    }
}

impl Wanted {
    pub(super) fn servers(&self) -> impl Iterator<Item = (Kind, &Destination)> {
        let lists = [(Kind::Node, &self.nodes), (Kind::Witness, &self.witnesses), (Kind::Client, &self.clients)];
        lists.into_iter().flat_map(|(kind, list)| list.iter().map(move |destination| (kind, destination)))
    }

    pub(super) fn disks_of(&self, destination: &Destination, facts: &Facts) -> Vec<PathBuf> {
        let mut disks = Vec::new();
        for disk in self.disks.iter().filter(|disk| disk.server.is_none() || disk.names(destination, facts)) {
            disks.extend((!disks.contains(&disk.value)).then(|| disk.value.clone()));
        }
        disks
    }

    /// `routed` is the address from which the server reaches the other nodes.
    pub(super) fn new_node(
        &self,
        kind: Kind,
        (destination, facts): (&Destination, &Facts),
        routed: Option<IpAddr>,
    ) -> Outcome<NodeConfig> {
        let name = facts.short_name();
        let only = facts.addresses.first().copied().filter(|_| facts.addresses.len() == 1);
        let listen = match self.network {
            Some(network) => network.address_of(facts)?,
            None => routed.or(only).ok_or_else(|| {
                let has = listed(&facts.addresses);
                Failure::input(format!(
                    "{name} has the addresses {has}: choose one with --network, such as 10.0.0.0/24"
                ))
            })?,
        };
        check_name("node", name)
            .map_err(|why| Failure::input(format!("{why}; `hostnamectl set-hostname` changes it")))?;
        let (default, disks) = (NodeConfig::default(), self.disks_of(destination, facts));
        let domain = self.domains.iter().rfind(|domain| domain.names(destination, facts));
        let config = NodeConfig {
            name: name.to_owned(),
            listen,
            replication_listen: match self.replication_network.map(|network| network.address_of(facts)) {
                // A witness stores no data. Where it is on that network, its votes use it too.
                Some(Err(_)) if kind == Kind::Witness => None,
                address => address.transpose()?,
            },
            witness: kind == Kind::Witness,
            disks: match kind {
                Kind::Node if disks.is_empty() => default.disks.clone(),
                Kind::Node => disks,
                Kind::Witness | Kind::Client => Vec::new(),
            },
            failure_domain: domain.iter().flat_map(|domain| domain.value.split('/')).map(str::to_owned).collect(),
            journal_mib: self.journal_mib.unwrap_or(default.journal_mib),
            ..default
        };
        let config = config.fitted_to(facts.cores);
        config.check().map(|()| config).map_err(|why| Failure::input(format!("{name}: {why}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_gets_its_own_disks_and_its_address_in_the_network() {
        let facts = Facts {
            host_name: "node1.example.org".into(),
            addresses: vec!["192.168.1.5".parse().unwrap(), "10.0.0.1".parse().unwrap()],
            ..Facts::default()
        };
        let disks = ["/srv/a/", "node1:/srv/b", "root@192.168.1.5:/srv/c", "node2:/srv/d", "/srv/a"];
        let mut wanted = Wanted { disks: disks.map(|disk| disk.parse().unwrap()).into(), ..Wanted::default() };
        let server = (&"192.168.1.5".parse().unwrap(), &facts);
        assert!(wanted.new_node(Kind::Node, server, None).unwrap_err().to_string().contains("--network"));

        wanted.network = Some("10.0.0.7/24".parse().unwrap());
        let config = wanted.new_node(Kind::Node, server, Some(facts.addresses[0])).unwrap();
        assert_eq!((config.name.as_str(), config.listen), ("node1", facts.addresses[1]));
        assert_eq!(config.disks, ["/srv/a", "/srv/b", "/srv/c"].map(PathBuf::from));
        for wrong in ["srv/a", "node1:srv", "/srv/a,/srv/b", "/srv/../etc"] {
            assert!(wrong.parse::<ForServer<PathBuf>>().is_err(), "{wrong}");
        }
    }
}
