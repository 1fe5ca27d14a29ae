//! What the commands check before they store a definition: its paths, and that it can exist beside the other services.

use crate::place::Place;
use std::net::IpAddr;
use weft_admin::Admin;
use weft_client::{Access, Client, OpenContents};
use weft_command::{Failure, Outcome, While, address};
use weft_gateway::service::{Endpoint, Protocol, Service, is_in_snapshot};
use weft_gateway::store::{MAX_SERVICES, ServiceFile};
use weft_health::ServiceState;
use weft_proto::snapshots::SNAPSHOTS_DIRECTORY;
use weft_types::{Attributes, ErrorKind, FileKind, LockKind, LockOwner, LockRange};

/// Of a LUN.
pub const BLOCK_BYTES: u64 = 512;

/// People copy it with the length of its network, which the gateway takes from its own interface.
pub fn parse_address(text: &str) -> Result<IpAddr, String> {
    let is_prefix = |(_, bits): &(&str, &str)| bits.trim().parse::<u8>().is_ok();
    address::ip(text.split_once('/').filter(is_prefix).map_or(text, |(address, _)| address))
}

/// The path within `volume`.
pub fn path_in(volume: &str, typed: &str) -> Outcome<String> {
    let place = Place::parse(typed)?;
    if place.volume != volume {
        return Err(Failure::input(format!("{place} is not in volume {volume}: create a service for each volume")));
    }
    let path = place.path.as_ref().to_string_lossy().into_owned();
    if place.path.is_reserved() && !is_in_snapshot(&path) {
        return Err(Failure::input(format!(
            "{place} is Weft's own: serve a live path, or one below {volume}/{SNAPSHOTS_DIRECTORY}/NAME"
        )));
    }
    Ok(path)
}

pub fn shown(client: &Client, path: &str) -> String {
    format!("{}/{}", client.volume().name, path.escape_debug())
}

async fn find(client: &Client, path: &str) -> Outcome<Attributes> {
    let shown = shown(client, path);
    match client.resolve(path).await {
        Err(ErrorKind::NotFound | ErrorKind::NotDirectory) => Err(Failure::input(match path.rsplit_once('@') {
            Some((image, snapshot)) => format!(
                "{shown} does not exist: write a snapshot as {}",
                self::shown(client, &format!("{SNAPSHOTS_DIRECTORY}/{snapshot}/{image}"))
            ),
            None => format!("{shown} does not exist, or lies behind a symbolic link"),
        })),
        found => Ok(found.doing(format!("find {shown}"))?.attributes),
    }
}

/// The path of an NFS or NBD service.
pub async fn check_path(client: &Client, protocol: &Protocol) -> Outcome {
    let (Protocol::Nfs { path, .. } | Protocol::Nbd { path, .. }) = protocol else { return Ok(()) };
    let why = match (protocol, find(client, path).await?.kind) {
        (Protocol::Nbd { .. }, _) if is_in_snapshot(path) => {
            "is Weft's own: serve the live path, whose snapshots NBD offers as IMAGE@SNAPSHOT"
        }
        (_, FileKind::Directory) | (Protocol::Nbd { .. }, FileKind::Regular) => return Ok(()),
        (Protocol::Nfs { .. }, _) => "is not a directory: NFS serves a volume or a directory",
        _ => "is not an image: name one as VOLUME/PATH",
    };
    Err(Failure::input(format!("{} {why}", shown(client, path))))
}

/// An image that is to become a LUN.
pub async fn check_image(client: &Client, path: &str, others: &[ServiceState]) -> Outcome<Attributes> {
    let (shown, found) = (shown(client, path), find(client, path).await?);
    let refuse = |why: &str| Err(Failure::input(format!("{shown} {why}")));
    if found.kind != FileKind::Regular {
        return refuse("is not an image: name one as VOLUME/PATH");
    }
    if found.size_bytes < BLOCK_BYTES {
        return refuse("is empty: give it a size with `weft image resize`");
    }
    let has_it = |(_, service): &(&str, &Service)| service.units().iter().any(|unit| unit.path == path);
    if let Some((name, _)) = neighbours(others, &client.volume().name).find(has_it).filter(|_| !is_in_snapshot(path)) {
        return refuse(&format!("is in use as a LUN of the service {name}"));
    }
    let file = client.open(found.inode, Access::Read, OpenContents::Keep).await.doing(format!("open {shown}"))?;
    let holder = file.lock_conflict(LockOwner(0), LockRange::WHOLE_FILE, LockKind::Exclusive);
    if holder.await.doing(format!("check whether {shown} is in use"))?.is_some() && !is_in_snapshot(path) {
        return refuse("is in use by a VM or another service: see `weft lock list`");
    }
    if file.read(0, 4).await.doing(format!("read {shown}"))? == b"QFI\xfb"[..] {
        return refuse("is a qcow2 image, and a LUN has to be raw: make one with `weft image import`");
    }
    Ok(found)
}

fn neighbours<'a>(others: &'a [ServiceState], volume: &str) -> impl Iterator<Item = (&'a str, &'a Service)> {
    let of_volume = others.iter().filter(move |other| other.volume == volume);
    of_volume.filter_map(|other| Some((other.name.as_str(), other.definition.as_ref()?)))
}

/// Why the service cannot exist beside another.
fn clash(name: &str, new: &Service, other: &ServiceState) -> Option<String> {
    if other.name.eq_ignore_ascii_case(name) {
        return Some(format!("the service {} exists already: change it with `weft gateway set`", other.name));
    }
    let known = other.definition.as_ref()?;
    if let (Protocol::Iscsi { target, .. }, Protocol::Iscsi { target: taken, .. }) = (&new.protocol, &known.protocol)
        && target == taken
    {
        return Some(format!("the service {} has the target name {target}: choose another with --target", other.name));
    }
    if let Some(unit) = new.units().iter().find(|unit| known.units().iter().any(|taken| taken.id == unit.id)) {
        return Some(format!(
            "the service {} has naa.{}, and multipath would take both for one disk",
            other.name, unit.id
        ));
    }
    let shared = new.endpoint.addresses().iter().find(|address| known.endpoint.addresses().contains(address))?;
    let is_nfs = |service: &Service| matches!(service.protocol, Protocol::Nfs { .. });
    let fits = matches!((&new.endpoint, &known.endpoint), (Endpoint::Fixed(_), Endpoint::Fixed(_)))
        && new.port != known.port
        && !(is_nfs(new) && is_nfs(known));
    (!fits).then(|| format!("the service {} has {shared}: give each service an address of its own", other.name))
}

/// What a definition has to fit. It is read before the session begins, because an [`Admin`] has a runtime of its own.
pub struct Surroundings {
    pub others: Vec<ServiceState>,
    node_addresses: Vec<IpAddr>,
}

impl Surroundings {
    pub fn read(admin: &Admin) -> Outcome<Self> {
        let (others, observed) = super::observe_services(admin)?;
        let nodes = observed.status.map.nodes.iter();
        Ok(Self {
            others,
            node_addresses: nodes.flat_map(|node| [node.control_address.ip(), node.data_address.ip()]).collect(),
        })
    }

    /// Reads the volume's other services again. With the lock of a `Writing` they then stay as they are.
    pub async fn refresh(&mut self, client: &Client, except: Option<&str>) -> Outcome {
        let volume = client.volume().name.clone();
        let listed = ServiceFile::list(client).await.doing("read the other services")?;
        self.others.retain(|other| other.volume != volume);
        for (name, file) in listed.into_iter().filter(|(name, _)| Some(name.as_str()) != except) {
            let definition = match ServiceFile::new(client, file).definition().await {
                Err(ErrorKind::Invalid(_)) => None,
                read => Some(read.doing(format!("read the service {name}"))?),
            };
            self.others.push(ServiceState { name, volume: volume.clone(), definition, ..ServiceState::default() });
        }
        Ok(())
    }

    pub fn check(&self, name: &str, volume: &str, service: &Service) -> Outcome {
        service.check().map_err(Failure::input)?;
        if let Some(why) = self.others.iter().find_map(|other| clash(name, service, other)) {
            return Err(Failure::input(why));
        }
        if self.others.iter().filter(|other| other.volume == volume).count() >= MAX_SERVICES {
            return Err(Failure::input(format!(
                "volume {volume} has {MAX_SERVICES} services, which is the most: add to one of them"
            )));
        }
        if let Endpoint::Floating(addresses) = &service.endpoint
            && let Some(address) = addresses.iter().find(|address| self.node_addresses.contains(address))
        {
            return Err(Failure::input(format!(
                "{address} belongs to a node: give --address an unused one, or use --listen"
            )));
        }
        Ok(())
    }

    /// Warns of LUNs that NFS clients can read.
    pub fn warn_of_overlap(&self, name: &str, volume: &str, service: &Service) {
        let pairs =
            neighbours(&self.others, volume).flat_map(|other| [(other, (name, service)), ((name, service), other)]);
        for ((nfs, exporter), (san, target)) in pairs {
            let Protocol::Nfs { path, .. } = &exporter.protocol else { continue };
            if let Some(unit) = target.units().iter().find(|unit| std::path::Path::new(&unit.path).starts_with(path)) {
                eprintln!(
                    "weft: warning: the clients of the NFS service {nfs} can read {volume}/{}, which is a LUN of the service {san}, and cannot write to it: keep LUNs outside of exported directories",
                    unit.path.escape_debug()
                );
            }
        }
    }
}
