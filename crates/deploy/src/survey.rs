//! Makes the measurements that [`crate::checks`] judges, on all servers at once. Changes nothing.

use crate::checks::{Check, ClockOffset, Findings, Grade, Route, Subject, Use};
use crate::facts::{ClusterView, Directory, FstabMount, LocalNode, NODE_DIRECTORY, NODE_UNIT};
use crate::protocol::{Path as Probe, Port, Reached, Request};
use crate::servers::{Server, Servers};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};
use weft_command::Outcome;
use weft_node::config::NodeConfig;
use weft_node::layout::NodeLayout;
use weft_types::ShardIndex;
use weft_types::map::NodeState;

/// What a server is, or is to become.
#[derive(Clone, Debug, Default)]
pub(crate) struct Role {
    pub node: Option<NodeConfig>,
    /// Directories that are no disks yet.
    pub new_disks: Vec<PathBuf>,
    pub new_mounts: Vec<FstabMount>,
}

impl Role {
    pub fn as_it_is(server: &Server) -> Self {
        Self { node: server.facts.member().map(|member| member.config.clone()), ..Self::default() }
    }
}

pub(crate) fn disks_of(config: &NodeConfig) -> Vec<PathBuf> {
    let layout = NodeLayout::new(Path::new(NODE_DIRECTORY));
    config.disks.iter().filter(|_| !config.witness).map(|disk| layout.disk(disk)).collect()
}

/// One address of a node.
struct Target {
    name: String,
    /// Its place among the servers, if it is one of them.
    server: Option<usize>,
    is_for_replication: bool,
    address: IpAddr,
    ports: Vec<Port>,
}

fn targets_of(at: usize, name: &str, config: &NodeConfig) -> Vec<Target> {
    let data = (0..config.data_threads).filter_map(|thread| ShardIndex(thread).port(config.data_port));
    let both = std::iter::once(config.control_port).chain(data).flat_map(|port| [Port::Udp(port), Port::Tcp(port)]);
    let ports: Vec<Port> = both.filter(|port| !config.quic_only || matches!(port, Port::Udp(_))).collect();
    let target = |address, is_for_replication, ports| Target {
        name: name.to_owned(),
        server: Some(at),
        is_for_replication,
        address,
        ports,
    };
    let first = target(config.listen, false, [&ports[..], &[Port::Udp(config.join_port)]].concat());
    // On the replication network, the control port carries no TCP.
    let second = ports.iter().copied().filter(|port| *port != Port::Tcp(config.control_port)).collect();
    [first].into_iter().chain(config.replication_listen.map(|address| target(address, true, second))).collect()
}

/// `view` adds the nodes that are not among the servers as targets of the probes.
pub(crate) fn survey(servers: &mut Servers, roles: &[Role], view: Option<&ClusterView>) -> Outcome<Vec<Check>> {
    let clocks = servers.for_each(|_, server| clock_offset(server))?;
    let surveyed = servers.for_each(|at, server| {
        let (mut findings, role) = (Findings::of(server.name()), &roles[at]);
        findings.system(&server.facts, !role.new_mounts.is_empty() || !server.facts.fstab.is_empty());
        findings.clock(&server.facts, clocks[at], &clocks);
        directories(server, role, &mut findings)?;
        let targets = open_ports(at, server, role, &mut findings)?;
        Ok((findings, targets))
    })?;
    let (mut findings, targets): (Vec<Findings>, Vec<Vec<Target>>) = surveyed.into_iter().unzip();
    let mut targets: Vec<Target> = targets.into_iter().flatten().collect();
    let is_named = |id| servers.all.iter().any(|server| server.facts.member().is_some_and(|member| member.id == id));
    let others =
        view.iter().flat_map(|view| &view.nodes).filter(|node| node.state == NodeState::Live && !is_named(node.id));
    targets.extend(others.map(|node| {
        Target {
            name: node.name.clone(),
            server: None,
            is_for_replication: false,
            address: node.control_address.ip(),
            ports: [node.control_address, node.data_address]
                .iter()
                .flat_map(|at| [Port::Udp(at.port()), Port::Tcp(at.port())])
                .collect(),
        }
    }));
    let routes = servers.for_each(|at, server| probe(at, server, &roles[at], &targets));
    servers.for_each(|_, server| server.ask::<()>(&Request::StopListening))?;
    findings.iter_mut().zip(routes?).for_each(|(findings, routes)| findings.routes(&routes));
    let mut checks: Vec<Check> = findings.into_iter().flat_map(|findings| findings.checks).collect();
    checks.sort_by_key(|check| check.subject);
    Ok(checks)
}

fn clock_offset(server: &mut Server) -> Outcome<ClockOffset> {
    let now_ms = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64;
    let asked_ms = now_ms();
    let there_ms: i64 = server.ask(&Request::Clock)?;
    Ok(ClockOffset { least_ms: there_ms - now_ms(), most_ms: there_ms - asked_ms })
}

fn directories(server: &mut Server, role: &Role, findings: &mut Findings) -> Outcome {
    let unmounted = server.facts.fstab.iter().filter(|line| line.is_mounted_at_boot && !line.is_mounted);
    let mounts: Vec<FstabMount> = unmounted.chain(&role.new_mounts).cloned().collect();
    for FstabMount { volume, mount_point: path, .. } in &mounts {
        let found = server.ask(&Request::Directory { path: path.clone(), measures_sync: false })?;
        findings.mount_point(volume, &found);
    }
    if let LocalNode::Unusable(why) = &server.facts.node {
        findings.add(Subject::Directory, Grade::Failed, why);
    }
    let Some(config) = &role.node else { return Ok(()) };
    let existing = server.facts.member().map(|member| disks_of(&member.config)).unwrap_or_default();
    let mut uses = vec![(Use::Metadata, PathBuf::from(NODE_DIRECTORY))];
    uses.extend(existing.into_iter().map(|path| (Use::Disk, path)));
    let default = disks_of(&NodeConfig::default());
    let new = |path: &PathBuf| (if default.contains(path) { Use::DefaultDisk } else { Use::NewDisk }, path.clone());
    uses.extend(role.new_disks.iter().map(new));
    let is_interrupted = matches!(server.facts.node, LocalNode::Interrupted);
    let mut all = Vec::new();
    for (purpose, path) in uses {
        let mut found: Directory = server.ask(&Request::Directory { path, measures_sync: true })?;
        if is_interrupted && found.entry == crate::facts::Entry::UsedDirectory {
            // The plan clears it, and the node is made only of empty directories.
            found.entry = crate::facts::Entry::EmptyDirectory;
        }
        let journal = found.journal.clone().filter(|_| purpose == Use::Disk);
        all.push((purpose, found));
        if let Some(path) = journal.filter(|journal| all.iter().all(|(_, known)| known.path != *journal)) {
            all.push((Use::Journal, server.ask(&Request::Directory { path, measures_sync: true })?));
        }
    }
    findings.directories(&all);
    let fit = Request::Fit { disks: role.new_disks.clone(), journal_mib: config.journal_mib };
    let are_fit =
        findings.checks.iter().all(|check| (check.subject, check.grade) != (Subject::Directory, Grade::Failed));
    if let Some(why) = server.ask::<Option<String>>(&fit)?.filter(|_| are_fit && !is_interrupted) {
        findings.add(Subject::Directory, Grade::Failed, why);
    }
    Ok(())
}

/// A node that runs answers probes itself. One that is stopped is left its ports, because it may start at any time.
fn open_ports(at: usize, server: &mut Server, role: &Role, findings: &mut Findings) -> Outcome<Vec<Target>> {
    let Some(config) = &role.node else { return Ok(Vec::new()) };
    let targets = targets_of(at, server.name(), config);
    if server.facts.member().is_some() {
        let runs = server.facts.unit(NODE_UNIT).is_active;
        return Ok(if runs { targets } else { Vec::new() });
    }
    for Target { address, ports, .. } in &targets {
        let taken: Vec<String> = server.ask(&Request::Listen { address: *address, ports: ports.clone() })?;
        if !taken.is_empty() {
            let what =
                format!("it cannot listen on {address} at {}: `ss -tulnp` shows what has them", taken.join(", "));
            findings.add(Subject::Ports, Grade::Failed, what);
            return Ok(Vec::new());
        }
    }
    Ok(targets)
}

fn probe(at: usize, server: &mut Server, role: &Role, targets: &[Target]) -> Outcome<Vec<Route>> {
    let probe_of = |target: &Target| {
        let from = match (&role.node, target.is_for_replication) {
            (Some(config), true) => Some(config.replication_listen?),
            (Some(config), false) => Some(config.listen),
            (None, true) => return None,
            (None, false) => None,
        };
        Some((
            format!("{} ({})", target.name, target.address),
            Probe { from, to: target.address, ports: target.ports.clone() },
        ))
    };
    let (names, probes): (Vec<String>, Vec<Probe>) =
        targets.iter().filter(|target| target.server != Some(at)).filter_map(probe_of).unzip();
    let reached: Vec<Reached> = server.ask(&Request::Probe(probes))?;
    Ok(names.into_iter().zip(reached).map(|(to, reached)| Route { to, reached }).collect())
}
