//! `weft gateway create` and `set`: from the command line to the definition of a service.

use super::{in_volume, service, services, show};
use crate::commands::Context;
use crate::place::Place;
use clap::{Args, ValueEnum};
use std::net::IpAddr;
use weft_client::{Access, Client, OpenContents};
use weft_command::{Failure, Outcome, While, address, check_name};
use weft_gateway::service::{self as definition, Endpoint, Network, Protocol, Service, Unit};
use weft_gateway::store::{MAX_SERVICES, ServiceFile};
use weft_health::ServiceState;
use weft_types::{ErrorKind, FileKind, LockKind, LockOwner, LockRange};

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Kind {
    /// A directory, for ESXi and Linux
    Nfs,
    /// Raw images as LUNs, for Hyper-V, Windows clusters and ESXi
    Iscsi,
    /// An image or the images in a directory, and their snapshots, for backup tools and QEMU
    Nbd,
}

#[derive(Args)]
#[command(group = clap::ArgGroup::new("endpoint").required(true))]
pub struct CreateArguments {
    /// Protocol of the service
    #[arg(ignore_case = true)]
    protocol: Kind,
    /// Name of the service
    name: String,
    /// What to serve; for iSCSI, one image for each LUN
    #[arg(value_name = "VOLUME[/PATH]", required = true)]
    places: Vec<String>,
    /// Unused address that moves with the service; give one for each network
    #[arg(long, value_name = "IP", value_parser = parse_address, value_delimiter = ',', group = "endpoint")]
    address: Vec<IpAddr>,
    /// Address that one gateway has already; the service then has no failover
    #[arg(long, value_name = "IP", value_parser = parse_address, value_delimiter = ',', group = "endpoint")]
    listen: Vec<IpAddr>,
    /// Serve NBD on a Unix socket for root
    #[arg(long, group = "endpoint")]
    socket: bool,
    /// Addresses or networks of the clients that may connect
    #[arg(long, value_name = "IP[/BITS]", value_parser = Network::parse, value_delimiter = ',')]
    allow: Vec<Network>,
    /// TCP port [default: 2049 for NFS, 3260 for iSCSI, 10809 for NBD]
    #[arg(long, conflicts_with = "socket")]
    port: Option<u16>,
    /// Refuse all changes
    #[arg(long)]
    read_only: bool,
    /// iSCSI: admit only initiators with these names
    #[arg(long, value_name = "IQN", value_parser = definition::parse_iscsi_name, value_delimiter = ',')]
    initiator: Vec<String>,
    /// iSCSI: name of the target [default: iqn.2026-12.weft.gateway:NAME]
    #[arg(long, value_name = "IQN", value_parser = definition::parse_iscsi_name)]
    target: Option<String>,
    /// iSCSI: require CHAP, with the secrets in /etc/weft/gateway/NAME/chap.toml of each gateway
    #[arg(long)]
    chap: bool,
    /// NBD: require TLS and client certificates, with the files in /etc/weft/gateway/NAME of each gateway
    #[arg(long)]
    tls: bool,
}

#[derive(Args)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
pub struct SetArguments {
    /// Name of the service
    name: String,
    /// Replace the list of the clients that may connect
    #[arg(long, value_name = "IP[/BITS]", value_parser = Network::parse, value_delimiter = ',', group = "change")]
    allow: Vec<Network>,
    /// iSCSI: replace the list of initiators
    #[arg(long, value_name = "IQN", value_parser = definition::parse_iscsi_name, value_delimiter = ',', group = "change")]
    initiator: Vec<String>,
    /// iSCSI: add an image at the lowest free LUN
    #[arg(long, value_name = "VOLUME/PATH", group = "change")]
    add: Vec<String>,
    /// iSCSI: remove an image, with its identifier and reservations; the file stays
    #[arg(long, value_name = "VOLUME/PATH", group = "change")]
    remove: Vec<String>,
}

/// People copy it with the length of its network, which the gateway takes from its own interface.
fn parse_address(text: &str) -> Result<IpAddr, String> {
    let is_prefix = |(_, bits): &(&str, &str)| bits.trim().parse::<u8>().is_ok();
    address::ip(text.split_once('/').filter(is_prefix).map_or(text, |(address, _)| address))
}

/// The path within `volume`.
fn path_in(volume: &str, typed: &str) -> Outcome<String> {
    let place = Place::parse(typed)?;
    if place.volume != volume {
        return Err(Failure::input(format!("{place} is not in volume {volume}: create a service for each volume")));
    }
    if place.path.is_reserved() {
        return Err(Failure::input(format!(
            "{place} is Weft's own: serve the live path, whose snapshots NBD offers as IMAGE@SNAPSHOT"
        )));
    }
    Ok(place.path.as_ref().to_string_lossy().into_owned())
}

async fn check_path(client: &Client, path: &str, kind: Kind) -> Outcome {
    let shown = format!("{}/{}", client.volume().name, path.escape_debug());
    let found = match client.resolve(path).await {
        Err(ErrorKind::NotFound | ErrorKind::NotDirectory) => {
            return Err(Failure::input(format!("{shown} does not exist, or lies behind a symbolic link")));
        }
        found => found.doing(format!("find {shown}"))?.attributes,
    };
    let why = match (kind, found.kind) {
        (Kind::Nfs | Kind::Nbd, FileKind::Directory) | (Kind::Nbd, FileKind::Regular) => return Ok(()),
        (Kind::Iscsi, FileKind::Regular) if found.size_bytes < 512 => {
            "is empty: give it a size with `weft image resize`"
        }
        (Kind::Iscsi, FileKind::Regular) => {
            let file =
                client.open(found.inode, Access::Read, OpenContents::Keep).await.doing(format!("open {shown}"))?;
            let holder = file
                .lock_conflict(LockOwner(0), LockRange::WHOLE_FILE, LockKind::Exclusive)
                .await
                .doing(format!("check whether {shown} is in use"))?;
            match (holder, file.read(0, 4).await.doing(format!("read {shown}"))?) {
                (Some(_), _) => "is in use by a VM or another service: see `weft lock list`",
                (None, start) if start == b"QFI\xfb"[..] => {
                    "is a qcow2 image, and a LUN has to be raw: make one with `weft image import`"
                }
                (None, _) => return Ok(()),
            }
        }
        (Kind::Nfs, _) => "is not a directory: NFS serves a volume or a directory",
        (Kind::Iscsi | Kind::Nbd, _) => "is not an image: name one as VOLUME/PATH",
    };
    Err(Failure::input(format!("{shown} {why}")))
}

fn protocol(arguments: &CreateArguments, paths: &[String]) -> Result<Protocol, String> {
    let has_iscsi_flags = arguments.chap || arguments.target.is_some() || !arguments.initiator.is_empty();
    match (arguments.protocol, paths) {
        (Kind::Nfs | Kind::Nbd, _) if has_iscsi_flags => {
            Err("--chap, --target and --initiator are for iSCSI only".to_owned())
        }
        (Kind::Nfs | Kind::Iscsi, _) if arguments.tls => Err("--tls is for NBD only".to_owned()),
        (Kind::Nfs, [path]) => Ok(Protocol::Nfs { path: path.clone(), handle_key: definition::random()? }),
        (Kind::Nbd, [path]) => Ok(Protocol::Nbd { path: path.clone(), tls: arguments.tls }),
        (Kind::Nfs | Kind::Nbd, _) => {
            Err("an NFS or NBD service has one path: name the directory above them".to_owned())
        }
        (Kind::Iscsi, _) => {
            let mut units = Vec::new();
            paths.iter().try_for_each(|path| definition::add_unit(&mut units, path))?;
            let usual =
                || format!("iqn.2026-12.weft.gateway:{}", arguments.name.to_ascii_lowercase().replace('_', "-"));
            Ok(Protocol::Iscsi {
                target: arguments.target.clone().unwrap_or_else(usual),
                units,
                initiators: arguments.initiator.clone(),
                chap: arguments.chap,
            })
        }
    }
}

/// Why the new service cannot exist beside another.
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
    let shared = new.endpoint.addresses().iter().find(|address| known.endpoint.addresses().contains(address))?;
    let is_nfs = |service: &Service| matches!(service.protocol, Protocol::Nfs { .. });
    let fits = matches!((&new.endpoint, &known.endpoint), (Endpoint::Fixed(_), Endpoint::Fixed(_)))
        && new.port != known.port
        && !(is_nfs(new) && is_nfs(known));
    (!fits).then(|| format!("the service {} has {shared}: give each service an address of its own", other.name))
}

pub fn create(context: Context<'_>, arguments: &CreateArguments) -> Outcome {
    let (name, volume) = (&arguments.name, Place::parse(&arguments.places[0])?.volume);
    check_name("service", name)?;
    let paths = arguments.places.iter().map(|place| path_in(&volume, place)).collect::<Outcome<Vec<_>>>()?;
    let protocol = protocol(arguments, &paths).map_err(Failure::input)?;
    let endpoint = match (&arguments.address[..], &arguments.listen[..]) {
        ([], []) => Endpoint::Socket,
        ([], fixed) => Endpoint::Fixed(fixed.to_vec()),
        (floating, _) => Endpoint::Floating(floating.to_vec()),
    };
    let new = Service {
        port: arguments.port.unwrap_or(protocol.usual_port()),
        protocol,
        endpoint,
        allow: arguments.allow.clone(),
        read_only: arguments.read_only,
    };
    new.check().map_err(Failure::input)?;
    let admin = context.connect()?;
    let others = services(&admin)?;
    if let Some(why) = others.iter().find_map(|other| clash(name, &new, other)) {
        return Err(Failure::input(why));
    }
    if others.iter().filter(|other| other.volume == volume).count() >= MAX_SERVICES {
        return Err(Failure::input(format!(
            "volume {volume} has {MAX_SERVICES} services, which is the most: add to one of them"
        )));
    }
    let is_of_node = |address: &&IpAddr| {
        admin.status().is_ok_and(|status| {
            status
                .map
                .nodes
                .iter()
                .any(|node| [node.control_address, node.data_address].iter().any(|used| used.ip() == **address))
        })
    };
    if let Some(address) = arguments.address.iter().find(is_of_node) {
        return Err(Failure::input(format!(
            "{address} belongs to a node: give --address an unused one, or use --listen"
        )));
    }
    in_volume(context, &volume, async |client| {
        for path in &paths {
            check_path(client, path, arguments.protocol).await?;
        }
        ServiceFile::create(client, name, &new).await.doing(format!("create the service {name}"))
    })?;
    show::created(context, &service(&admin, name)?)
}

pub fn set(context: Context<'_>, arguments: &SetArguments) -> Outcome {
    let admin = context.connect()?;
    let state = service(&admin, &arguments.name)?;
    let paths = |typed: &[String]| typed.iter().map(|place| path_in(&state.volume, place)).collect::<Outcome<Vec<_>>>();
    let (added, removed) = (paths(&arguments.add)?, paths(&arguments.remove)?);
    in_volume(context, &state.volume, async |client| {
        let (file, doing) = (ServiceFile::new(client, state.file), format!("change the service {}", state.name));
        let (mut changed, mut gone) = (file.definition().await.doing(&doing)?, Vec::<Unit>::new());
        if !arguments.allow.is_empty() {
            changed.allow.clone_from(&arguments.allow);
        }
        if let Protocol::Iscsi { units, initiators, .. } = &mut changed.protocol {
            if !arguments.initiator.is_empty() {
                initiators.clone_from(&arguments.initiator);
            }
            // Before the removals, so that no new image takes a LUN at which initiators still expect another.
            for path in &added {
                definition::add_unit(units, path).map_err(Failure::input)?;
                check_path(client, path, Kind::Iscsi).await?;
            }
            for path in &removed {
                let at = units.iter().position(|unit| unit.path == *path);
                gone.push(units.remove(at.ok_or_else(|| {
                    Failure::input(format!(
                        "the service does not have {}: see `weft gateway status {}`",
                        path.escape_debug(),
                        state.name
                    ))
                })?));
            }
        } else if !(added.is_empty() && removed.is_empty() && arguments.initiator.is_empty()) {
            return Err(Failure::input("--add, --remove and --initiator are for iSCSI only"));
        }
        changed.check().map_err(Failure::input)?;
        file.write(&changed).await.doing(&doing)?;
        for unit in gone {
            file.remove(&weft_iscsi::reservations_attribute(unit.id)).await.doing(&doing)?;
        }
        Ok(())
    })?;
    show::details(context, &service(&admin, &state.name)?)
}
