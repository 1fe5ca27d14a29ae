//! `weft node`: run a node, list them, let one rest, drain it, remove it.

use super::disk::{self, Drained};
use super::node_info::{self, Descriptions};
use super::{Consent, Context, Decision, latency, node_domain, node_status, relocation, status_to_list};
use crate::output::Listing;
use clap::{Args, Subcommand, ValueEnum};
use std::net::IpAddr;
use std::path::PathBuf;
use weft_admin::{Admin, unexpected};
use weft_command::{Failure, Outcome, units};
use weft_health::{known_state, loses_nothing, reports_without_leader};
use weft_proto::admin::{AdminReply, AdminRequest, ClusterStatus, NodeReport};
use weft_proto::sickness::SicknessReport;
use weft_types::NodeId;
use weft_types::map::{ClusterMap, DiskState, NodeRecord, NodeState, PgRecord};

#[derive(Subcommand)]
pub enum NodeCommand {
    /// Join this machine to a cluster as a node, without starting it; systemd then runs the node
    Join(JoinArguments),
    /// Run a node of the cluster on this machine
    Run(RunArguments),
    /// List the nodes
    List(ListArguments),
    /// Show the program, addresses, journals and settings with which a node runs
    Info {
        /// Name or number of the node
        node: String,
    },
    /// Show the background work of live nodes: resync, scrub, repair, deletion and more
    Status(node_status::StatusArguments),
    /// Change the failure domain of a node; voters and replicas follow
    Set(node_domain::SetArguments),
    /// Move all replicas from a node to others, so that it can be removed
    Drain(DrainArguments),
    /// Turn maintenance mode on or off: writes do not wait for the node when it stops, and its replicas are not rebuilt
    /// elsewhere
    Maintenance {
        /// Whether the node is in maintenance
        #[arg(value_enum)]
        state: Switch,
        /// Name or number of the node
        node: String,
        /// Go on although volumes with a single replica stop while the node is down
        #[arg(long)]
        stop_single_copies: bool,
    },
    /// End the quarantine of a repaired node and its disks at once, and forget their relapses and outages
    Readmit {
        /// Name or number of the node
        node: String,
    },
    /// Remove a node that is permanently down; its id is never used again
    Remove(RemoveArguments),
}

#[derive(Args)]
pub struct ListArguments {
    /// Include removed nodes
    #[arg(long)]
    all: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Switch {
    On,
    Off,
}

#[derive(Args)]
pub struct DrainArguments {
    /// Name or number of the node
    node: String,
    #[command(flatten)]
    how: relocation::Drain,
}

#[derive(Args)]
pub struct RemoveArguments {
    /// Name or number of the node
    node: String,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Args)]
pub struct JoinArguments {
    /// From `weft token create --role node`: the token, or @FILE to read it from a file, or - from standard input
    pub token: String,
    /// Directory of the node: configuration, identity and state
    #[arg(long, default_value = "/var/lib/weft")]
    pub dir: PathBuf,
    #[command(flatten)]
    pub setup: Setup,
}

#[derive(Args)]
pub struct RunArguments {
    /// Directory of the node: configuration, identity and state
    #[arg(long)]
    pub dir: PathBuf,
    /// Configuration file [default: node.toml in the directory]
    #[arg(long)]
    pub config: Option<PathBuf>,
    /// Join a cluster with this token first; only for a node that is in none yet. @FILE reads it from a file and - from
    /// standard input, which keeps it out of the process list
    #[arg(long, value_name = "TOKEN")]
    pub join: Option<String>,
    #[command(flatten)]
    pub setup: Setup,
    /// Internal: the supervisor starts the worker process with this flag
    #[arg(long, hide = true)]
    pub worker_of: Option<u32>,
}

/// Shorthand for a configuration file; writes one where there is none yet.
#[derive(Args, Default)]
pub struct Setup {
    /// Address of the node: every socket is bound to it, and other nodes must reach it. A host name is resolved once
    #[arg(long, value_name = "ADDRESS", value_parser = weft_command::address::ip)]
    pub listen: Option<IpAddr>,
    /// Name of the node [default: the host's name]
    #[arg(long)]
    pub name: Option<String>,
    /// Directory for data, preferably on its own file system; may be repeated [default: disks/0 in the node's
    /// directory]
    #[arg(long)]
    pub disk: Vec<PathBuf>,
    /// Vote in the metadata group but store no data, so that a cluster with two data nodes survives the loss of either
    #[arg(long, conflicts_with = "disk")]
    pub witness: bool,
    /// Failure domain of the node, outermost first, for example rack-2/chassis-7
    #[arg(long)]
    pub domain: Option<String>,
}

/// # Errors
/// As the cluster says. `Run` is dispatched apart, because it never talks to the cluster as an administrator.
pub fn run(context: Context<'_>, command: &NodeCommand) -> Outcome {
    match command {
        NodeCommand::Join(arguments) => super::node_run::join(context, arguments),
        NodeCommand::Run(arguments) => super::node_run::run(arguments),
        NodeCommand::List(arguments) => list(context, arguments),
        NodeCommand::Info { node } => node_info::run(context, node),
        NodeCommand::Status(arguments) => node_status::run(context, arguments),
        NodeCommand::Set(arguments) => node_domain::set(context, arguments),
        NodeCommand::Drain(arguments) => drain(context, arguments),
        NodeCommand::Maintenance { state, node, stop_single_copies } => {
            maintenance(context, *state, node, *stop_single_copies)
        }
        NodeCommand::Readmit { node } => readmit(context, node),
        NodeCommand::Remove(arguments) => remove(context, arguments),
    }
}

fn list(context: Context<'_>, arguments: &ListArguments) -> Outcome {
    let admin = context.connect()?;
    let status = status_to_list(&admin)?;
    let reports = reports_without_leader(&admin, &status);
    let sickness = weft_health::sickness(&admin, &status);
    let descriptions = Descriptions::ask(&admin, &status);
    let is_shown = |node: &&NodeRecord| arguments.all || node.state != NodeState::Removed;
    let nodes: Vec<&NodeRecord> = status.map.nodes.iter().filter(is_shown).collect();
    let listed = nodes.iter().map(|node| {
        let mut listed = serde_json::json!(node);
        listed["state"] = known_state_name(node, &status, &reports).into();
        let link = latency::Link::of(&sickness, node.id);
        listed["round_trip_us"] = link.round_trip_us.into();
        listed["late_percent"] = link.late_percent.into();
        listed["quarantine"] = link.quarantine.into();
        // Absent where it is not known, and null where the node has none.
        if let Some(description) = descriptions.of(node.id) {
            listed["replication_address"] = serde_json::json!(description.replication_address);
            listed["program"] = description.program.to_string().into();
        }
        if admin.is_client() {
            listed["unknown"] =
                serde_json::json!(["round_trip_us", "late_percent", "quarantine", "replication_address", "program"]);
        }
        listed
    });
    context.audience.show(&listed.collect::<Vec<_>>(), |_| {
        table(&nodes, &status, &reports, (&sickness, &descriptions), admin.is_client())
    })
}

fn known_state_name(node: &NodeRecord, status: &ClusterStatus, reports: &[(NodeId, NodeReport)]) -> &'static str {
    known_state(node, status, reports).map_or("unknown", state_name)
}

/// The nodes of a cluster as a table.
#[must_use]
pub fn table(
    nodes: &[&NodeRecord],
    status: &ClusterStatus,
    reports: &[(NodeId, NodeReport)],
    (sickness, descriptions): (&SicknessReport, &Descriptions),
    is_client: bool,
) -> String {
    let mut headings = vec![
        ">id",
        "node",
        "state",
        "metadata",
        "address",
        ">disks",
        ">free",
        ">last heartbeat",
        ">latency",
        ">loss",
        "quarantine",
    ];
    let has_replication = descriptions.has_replication_network();
    let has_domains = nodes.iter().any(|node| !node.failure_domain.is_empty());
    headings.extend(has_replication.then_some("replication").into_iter().chain(has_domains.then_some("domain")));
    let mut table = Listing::new(&headings, "no nodes");
    for node in nodes {
        let disks: Vec<_> = status.map.disks.iter().filter(|d| d.node == node.id).collect();
        let free = status.free_bytes.iter().filter(|(id, _)| disks.iter().any(|d| d.id == *id));
        let free = free.map(|(_, bytes)| *bytes).reduce(u64::saturating_add);
        let heard = status.last_heartbeat_ms.iter().find(|(id, _)| *id == node.id);
        let link = latency::Link::of(sickness, node.id);
        let replication = has_replication.then(|| descriptions.replication_cell(node.id));
        let domain = has_domains.then(|| node.failure_domain.join("/"));
        let cells = [
            node.id.to_string(),
            node.name.clone(),
            known_state_name(node, status, reports).to_owned(),
            match (status.leader == Some(node.id), node.voter) {
                (true, _) => "leader",
                (false, true) => "voter",
                (false, false) => "learner",
            }
            .to_owned(),
            node.control_address.to_string(),
            disks.len().to_string(),
            free.map_or_else(|| "-".to_owned(), units::bytes),
            heard.map_or_else(|| "-".to_owned(), |(_, ms)| format!("{}.{} s ago", ms / 1000, ms % 1000 / 100)),
            latency::milliseconds(link.round_trip_us),
            link.late_percent.map_or_else(|| "-".to_owned(), |percent| format!("{percent} %")),
            link.quarantine.unwrap_or(if is_client { crate::rights::UNKNOWN } else { "-" }).to_owned(),
        ];
        table.row(cells.into_iter().chain(replication).chain(domain));
    }
    table.finish()
}

#[must_use]
pub const fn state_name(state: NodeState) -> &'static str {
    match state {
        NodeState::Joined => "joined",
        NodeState::Live => "live",
        NodeState::Down => "down",
        NodeState::Removed => "removed",
    }
}

/// The node that a person means. A box that took the place of a removed one has its name, so removed ones are never meant by name.
pub fn meant<'n>(nodes: &'n [NodeRecord], text: &str) -> Outcome<&'n NodeRecord> {
    let there = || nodes.iter().filter(|node| node.state != NodeState::Removed);
    let named = there().find(|node| node.name == text);
    let numbered = || nodes.iter().find(|node| node.id.to_string() == text);
    match named.or_else(numbered) {
        Some(node) if node.state == NodeState::Removed => {
            Err(Failure::input(format!("node {} ({text}) was removed already", node.name)))
        }
        Some(node) => Ok(node),
        None if nodes.iter().any(|node| node.name == text) => {
            Err(Failure::input(format!("node {text} was removed already: see `weft node list --all`")))
        }
        None => Err(Failure::input(format!("there is no node `{text}`: see `weft node list`"))),
    }
}

fn drain(context: Context<'_>, arguments: &DrainArguments) -> Outcome {
    let admin = context.connect()?;
    let map = admin.leader_status()?.map;
    let node = meant(&map.nodes, &arguments.node)?;
    let disks = map.disks.iter().filter(|d| d.node == node.id && d.state != DiskState::Removed).map(|d| d.id).collect();
    let done = format!("{0} holds no replica: stop it, and then `weft node remove {0}`", node.name);
    let what = Drained { record: node, name: node.name.clone(), disks, done };
    disk::drain(context, &admin, arguments.how, &what, &map)
}

fn maintenance(context: Context<'_>, state: Switch, text: &str, stops_single_copies: bool) -> Outcome {
    let admin = context.connect()?;
    // A client's map lacks the volumes of others.
    admin.require_administrator("change the maintenance of a node")?;
    let map = admin.leader_status()?.map;
    let (node, on) = (meant(&map.nodes, text)?, state == Switch::On);
    let is_changed = admin.placement(Vec::new()).is_ok_and(|now| now.in_maintenance.contains(&node.id)) != on;
    if on && node.state == NodeState::Live {
        check_may_stop(&admin, &map, node, stops_single_copies)?;
    }
    let request = AdminRequest::SetMaintenance { node: node.id, on };
    match admin.ask(request, &format!("change the maintenance of {}", node.name))? {
        AdminReply::Done => {}
        other => return Err(unexpected(&other)),
    }
    if on {
        weft_admin::maintenance::wait_until_idle(&admin, node.id)?;
    }
    context.note_change(is_changed);
    context.audience.show(node, |node| match state {
        Switch::On => format!(
            "{0} can be stopped: writes will not wait for it, and its replicas are not rebuilt elsewhere until `weft \
             node maintenance off {0}`",
            node.name
        ),
        Switch::Off => format!("{} is out of maintenance", node.name),
    })
}

/// A volume with a single replica cannot get through any reboot, so it prevents one only while a client has it open.
fn check_may_stop(admin: &Admin, map: &ClusterMap, node: &NodeRecord, stops_single_copies: bool) -> Outcome {
    let mut replicated = map.clone();
    let single: Vec<_> = replicated.pgs.extract_if(.., |pg| pg.replicas == 1).collect();
    if !loses_nothing(&replicated, node.id) {
        return Err(Failure::input(format!(
            "writes would block while {} is down, because too few other replicas are up to date: see `weft cluster health`",
            node.name
        )));
    }
    let sessions = match admin.ask(AdminRequest::ListSessions, "list the mounts")? {
        AdminReply::Sessions(sessions) => sessions,
        other => return Err(unexpected(&other)),
    };
    let has_replica_there = |pg: &&PgRecord| pg.members.iter().any(|member| member.node == node.id);
    for volume in
        map.volumes.iter().filter(|it| single.iter().filter(has_replica_there).any(|pg| pg.pg.volume == it.id))
    {
        let stops = format!("volume {} has a single replica, and stops while {} is down", volume.name, node.name);
        if !stops_single_copies && sessions.iter().any(|session| session.volume == volume.id) {
            return Err(Failure::input(format!("{stops}: unmount it, or add --stop-single-copies")));
        }
        eprintln!("weft: warning: {stops}");
    }
    Ok(())
}

fn readmit(context: Context<'_>, text: &str) -> Outcome {
    let admin = context.connect()?;
    let map = admin.leader_status()?.map;
    let node = meant(&map.nodes, text)?;
    match admin.ask(AdminRequest::Readmit { node: node.id }, &format!("readmit {}", node.name))? {
        AdminReply::Done => context.audience.show(node, |node| {
            format!(
                "{} and its disks are out of quarantine; one that is still sick returns to it within a minute",
                node.name
            )
        }),
        other => Err(unexpected(&other)),
    }
}

fn remove(context: Context<'_>, arguments: &RemoveArguments) -> Outcome {
    let admin = context.connect()?;
    let status = admin.leader_status()?;
    let node = meant(&status.map.nodes, &arguments.node)?;
    if node.state == NodeState::Live {
        return Err(Failure::input(format!("node {} is live: stop it before you remove it", node.name)));
    }
    let what = format!("removes node {} permanently: it can only come back empty, under a new id", node.name);
    if arguments.consent.dry_run {
        super::dry_run::check(
            &admin,
            weft_proto::admin::DryRun::RemoveNode { node: node.id },
            &format!("remove node {}", node.name),
        )?;
    }
    if arguments.consent.decide(context, &what)? == Decision::OnlySay {
        return Ok(());
    }
    match admin.ask(AdminRequest::RemoveNode { node: node.id }, &format!("remove node {}", node.name))? {
        AdminReply::Done => context.audience.show(node, |n| format!("removed node {}", n.name))?,
        other => return Err(unexpected(&other)),
    }
    super::repository::removed_node::forget_schedules(context, &admin, &node.name);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::Incarnation;

    #[test]
    fn a_name_means_the_box_that_has_it_now() {
        let node = |id: u64, name: &str, state| NodeRecord {
            id: NodeId(id),
            name: name.to_owned(),
            state,
            incarnation: Incarnation::default(),
            control_address: "127.0.0.1:1".parse().unwrap(),
            data_address: "127.0.0.1:2".parse().unwrap(),
            failure_domain: Vec::new(),
            voter: false,
        };
        let nodes = [
            node(1, "box1", NodeState::Live),
            node(3, "box3", NodeState::Removed),
            node(4, "4", NodeState::Removed),
            node(5, "box3", NodeState::Down),
        ];
        let found = |text: &str| meant(&nodes, text).map(|node| node.id.0).map_err(|error| error.to_string());
        assert_eq!([found("box3"), found("5"), found("1")], [Ok(5), Ok(5), Ok(1)]);
        assert!(found("3").unwrap_err().contains("removed already"));
        assert!(found("4").unwrap_err().contains("removed already"));
        assert!(found("box2").unwrap_err().contains("no node `box2`"));
    }
}
