//! `weft gateway create`: from the command line to the definition of a service.

use super::checks::{Surroundings, check_path, parse_address, path_in};
use super::units::{self, Choices};
use super::{in_volume, record_change, service, show};
use crate::commands::Context;
use crate::place::Place;
use clap::{Args, ValueEnum};
use std::net::IpAddr;
use weft_command::{Failure, Outcome, While, check_name};
use weft_gateway::service::{self as definition, Endpoint, Network, Protocol, Service};
use weft_gateway::writing::Writing;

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
    /// What to serve; for iSCSI, one image for each LUN. A path below VOLUME/.snapshots/NAME is served read-only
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
    /// NFS: accept requests from ports above 1023, as behind NAT; every user of a client can then act as root
    #[arg(long)]
    unprivileged_ports: bool,
    #[command(flatten)]
    choices: Choices,
}

fn protocol(arguments: &CreateArguments, paths: &[String]) -> Result<Protocol, String> {
    let has_iscsi_flags = arguments.chap || arguments.target.is_some() || !arguments.initiator.is_empty();
    match (arguments.protocol, paths) {
        (Kind::Nfs | Kind::Nbd, _) if has_iscsi_flags => {
            Err("--chap, --target and --initiator are for iSCSI only".to_owned())
        }
        (Kind::Nfs | Kind::Nbd, _) if arguments.choices.are_made() => {
            Err("--lun, --id and --visible-to are for iSCSI only".to_owned())
        }
        (Kind::Iscsi | Kind::Nbd, _) if arguments.unprivileged_ports => {
            Err("--unprivileged-ports is for NFS only".to_owned())
        }
        (Kind::Nfs | Kind::Iscsi, _) if arguments.tls => Err("--tls is for NBD only".to_owned()),
        (Kind::Nfs, [path]) => Ok(Protocol::Nfs {
            path: path.clone(),
            handle_key: definition::random()?,
            unprivileged_ports: arguments.unprivileged_ports,
        }),
        (Kind::Nbd, [path]) => Ok(Protocol::Nbd { path: path.clone(), tls: arguments.tls }),
        (Kind::Nfs | Kind::Nbd, _) => {
            Err("an NFS or NBD service has one path: name the directory above them".to_owned())
        }
        (Kind::Iscsi, _) => {
            let usual =
                || format!("iqn.2026-12.weft.gateway:{}", arguments.name.to_ascii_lowercase().replace('_', "-"));
            Ok(Protocol::Iscsi {
                target: arguments.target.clone().unwrap_or_else(usual),
                units: Vec::new(),
                initiators: arguments.initiator.clone(),
                chap: arguments.chap,
            })
        }
    }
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
    let mut new = Service {
        port: arguments.port.unwrap_or(protocol.usual_port()),
        protocol,
        endpoint,
        allow: arguments.allow.clone(),
        read_only: arguments.read_only,
    };
    new.check().map_err(Failure::input)?;
    let admin = context.connect()?;
    let mut surroundings = Surroundings::read(&admin)?;
    let existing = surroundings.others.iter().find(|other| other.name == *name && other.volume == volume);
    if let Some(state) =
        existing.filter(|it| it.definition.as_ref().is_some_and(|it| is_as_asked(it, &new, arguments, &paths)))
    {
        context.note_change(false);
        return show::details(context, state);
    }
    surroundings.check(name, &volume, &new)?;
    let notes = in_volume(context, &volume, async |client| {
        let doing = format!("create the service {name}");
        check_path(client, &new.protocol).await?;
        let writing = Writing::begin(client).await.doing(&doing)?;
        surroundings.refresh(client, None).await?;
        let (history, mut notes) = (writing.history(name).await.doing(&doing)?, Vec::new());
        if let Protocol::Iscsi { units, .. } = &mut new.protocol {
            notes = arguments.choices.add(client, units, &history, &surroundings.others, &paths).await?;
        }
        surroundings.check(name, &volume, &new)?;
        writing.create(name, &new, history).await.doing(&doing)?;
        record_change(client, format!("the gateway service {name} is created: {}", summary(&volume, &new))).await;
        Ok(notes)
    })?;
    units::warn(&notes);
    surroundings.warn_of_overlap(name, &volume, &new);
    context.note_change(true);
    show::created(context, &service(&admin, name)?)
}

/// Whether an existing service is what a repeated command would create, apart from its random identifiers.
fn is_as_asked(existing: &Service, new: &Service, arguments: &CreateArguments, paths: &[String]) -> bool {
    let mut new = new.clone();
    if new.allow.iter().all(|it| existing.allow.contains(it)) && existing.allow.iter().all(|it| new.allow.contains(it))
    {
        new.allow.clone_from(&existing.allow);
    }
    match (&mut new.protocol, &existing.protocol) {
        (Protocol::Nfs { handle_key, .. }, Protocol::Nfs { handle_key: known, .. }) => *handle_key = *known,
        (Protocol::Iscsi { units, .. }, Protocol::Iscsi { units: known, .. })
            if known.iter().map(|unit| &unit.path).eq(paths) && arguments.choices.are_those_of(known) =>
        {
            units.clone_from(known);
        }
        _ => {}
    }
    new == *existing
}

/// For the event list.
pub fn summary(volume: &str, service: &Service) -> String {
    let served = match &service.protocol {
        Protocol::Nbd { path, .. } | Protocol::Nfs { path, .. } => format!("/{}", path.escape_debug()),
        Protocol::Iscsi { units, .. } => units.iter().map(units::describe).collect::<Vec<_>>().join(", "),
    };
    format!("{} in volume {volume}, {served}", service.protocol.name())
}
