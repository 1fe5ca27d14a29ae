//! `weft cluster upgrade`: takes the servers through a release one at a time, and stops at the first trouble.
//!
//! Guarantees: nothing is changed before [`Upgrade::carry_out`]. At most one node is in maintenance or down because of it, also across runs.

mod gate;
mod plan;

use crate::destination::Destination;
use crate::facts::{ClusterView, NODE_UNIT, PackageFacts};
use crate::protocol::Action;
use crate::servers::{Reach, Server, Servers, open_package};
use crate::{PlannedStep, Progress, Summary};
use gate::{Gate, check_disks, weakened_service, with_sickness};
use plan::{Plan, Step};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use weft_command::{Failure, Outcome};
use weft_types::map::NodeState;
use weft_types::{FeatureLevel, NodeId};

/// For what passes by itself before the first step, such as an election.
const SETTLE_PATIENCE: Duration = Duration::from_secs(10);
/// A node opens its disks in less, unless it does not start at all.
const START_PATIENCE: Duration = Duration::from_secs(300);
/// For the feature level, and for each process to report its program.
const END_PATIENCE: Duration = Duration::from_secs(15);
/// A service that cannot run has ended by then.
const CRASH_TIME: Duration = Duration::from_secs(2);
const REPORT_EVERY: Duration = Duration::from_secs(60);

pub struct Wanted {
    pub package: PathBuf,
    /// Without any, all servers of this machine's cluster.
    pub servers: Vec<Destination>,
    /// How long a step may wait for health.
    pub patience: Duration,
    pub accepts_problems: bool,
    pub allows_pause: bool,
}

pub struct Upgrade {
    /// What the operator should know before it begins.
    pub notes: Vec<String>,
    servers: Servers,
    plan: Plan,
    gate: Gate,
    patience: Duration,
}

impl Upgrade {
    /// # Errors
    /// When a server cannot be reached or cannot take the package, or the cluster is in no state for an upgrade.
    pub fn prepare(reach: &Reach, wanted: &Wanted) -> Outcome<Self> {
        open_package(&wanted.package)?;
        let mut servers = Servers::of_cluster(reach, &wanted.servers)?;
        servers.require_all("Name the servers as `ssh` takes them, or give its options with --ssh")?;
        servers.for_each(|_, server| server.lock())?;
        let packages = servers.for_each(|_, server| {
            check_server(server)?;
            check_disks(&server.facts).map_err(|why| Failure::failed(format!("{why}; nothing was changed")))?;
            let package = server.send_package(&wanted.package)?;
            check_package(server, &package).map(|()| package)
        })?;
        let view = servers.view_with_leader()?;
        let plan =
            plan::plan(&servers.all.iter().map(|server| &server.facts).zip(&packages).collect::<Vec<_>>(), &view);
        let accepted = view.problems.iter().filter(|_| wanted.accepts_problems).map(|(key, _)| key.clone()).collect();
        let gate = Gate { accepted, allows_pause: wanted.allows_pause };
        let mut upgrade = Self { notes: Vec::new(), servers, plan, gate, patience: wanted.patience };
        upgrade.check_cluster(&view)?;
        upgrade.notes = upgrade.plan.left.iter().map(|left| format!("this leaves {left}")).collect();
        if upgrade.plan.steps.iter().any(|(_, step)| matches!(step, Step::RestartGateway { .. })) {
            let alone = view.services.iter().filter(|service| service.standbys == 0);
            upgrade.notes.extend(alone.map(|service| {
                format!("the service {} has no standby, so its clients wait while its gateway restarts", service.name)
            }));
        }
        Ok(upgrade)
    }

    fn check_cluster(&mut self, view: &ClusterView) -> Outcome {
        let ours = self.servers.all.iter().filter(|server| server.facts.is_in_upgrade);
        let ours: Vec<NodeId> = ours.filter_map(|server| Some(server.facts.member()?.id)).collect();
        if self.plan.steps.is_empty() {
            return Ok(());
        }
        if let Some(node) = view.nodes.iter().find(|node| node.is_in_maintenance && !ours.contains(&node.id)) {
            return Err(Failure::failed(format!(
                "{0} is in maintenance: name it too if an upgrade has stopped there, and otherwise run `weft node maintenance off {0}`; nothing was changed",
                node.name
            )));
        }
        // The node at which an earlier run has stopped is itself the problem.
        if !ours.is_empty() {
            return Ok(());
        }
        let gate = &self.gate;
        self.servers.wait(SETTLE_PATIENCE, |view| gate.problem(view)).map_err(|problem| {
            Failure::failed(format!("the cluster is not healthy: {problem}. Repair that first, or add --accept-problems; nothing was changed"))
        })?;
        let restarted = self.plan.steps.iter().filter(|(_, step)| *step == Step::RestartNode);
        let nodes: Vec<NodeId> =
            restarted.filter_map(|(at, _)| Some(self.servers.all[*at].facts.member()?.id)).collect();
        let needed = self.servers.wait(SETTLE_PATIENCE, |view| nodes.iter().find_map(|id| gate.need_of(view, *id)));
        needed.map(drop).map_err(|why| Failure::failed(format!("{why}; nothing was changed")))
    }

    #[must_use]
    pub fn plan(&self) -> Vec<PlannedStep> {
        let planned = |(at, step): &(usize, Step)| PlannedStep {
            server: self.servers.all[*at].name().to_owned(),
            what: step.to_string(),
        };
        self.plan.steps.iter().map(planned).collect()
    }

    /// Returns the state of the cluster, and the processes that the operator has to restart.
    ///
    /// # Errors
    /// At the first step that fails, or after which the cluster does not become healthy.
    pub fn carry_out(mut self, progress: Progress<'_>) -> Outcome<(Summary, Vec<String>)> {
        let steps = std::mem::take(&mut self.plan.steps);
        for (at, step) in &steps {
            progress(&format!("{}: {step}", self.servers.all[*at].name()));
            self.take(*at, step, progress).map_err(|why| {
                let server = &mut self.servers.all[*at];
                let stays = match server.refresh() {
                    Ok(()) if server.facts.is_in_upgrade => format!(" {} stays in maintenance.", server.name()),
                    Err(_) if *step == Step::RestartNode => format!(" {} may still be in maintenance.", server.name()),
                    _ => String::new(),
                };
                Failure::failed(format!(
                    "the upgrade has stopped: {why}.{stays} Repeat the command to go on from there"
                ))
            })?;
        }
        let mut left = std::mem::take(&mut self.plan.left);
        let missed = self.servers.for_each(|_, server| {
            server.act(Action::KeepPackage)?;
            server.refresh()?;
            let old = server.facts.processes.iter().filter(|process| process.is_replaced);
            Ok(Vec::from_iter(old.map(|old| format!("{} on {} (process {})", old.kind, server.name(), old.pid))))
        })?;
        for process in missed.into_iter().flatten() {
            left.extend(
                (!left.iter().any(|known| known.starts_with(&process)))
                    .then(|| format!("{process}: repeat the command")),
            );
        }
        let is_unsettled = |view: &ClusterView| {
            let is_old = view.warnings.iter().any(|(key, _)| key.starts_with("old programs"));
            (is_old || view.is_feature_level_held_back || !view.problems.is_empty()).then(String::new)
        };
        let settled = self.servers.wait(if steps.is_empty() { Duration::ZERO } else { END_PATIENCE }, is_unsettled);
        Ok((settled.or_else(|_| self.servers.view())?.summary(), left))
    }

    fn take(&mut self, at: usize, step: &Step, progress: Progress<'_>) -> Outcome {
        let is_resumed = self.servers.all[at].facts.is_in_upgrade;
        let before = if is_resumed { self.servers.view()? } else { self.wait_for_health(progress, |_| None)? };
        let server = &mut self.servers.all[at];
        match step.clone() {
            Step::Install { .. } => drop(server.act(Action::InstallPackage)?),
            Step::TakeOver { mount_point } => drop(server.act(Action::TakeOver { mount_point })?),
            Step::Restart { unit } => restart(server, &unit)?,
            Step::RestartGateway { unit } => {
                restart(server, &unit)?;
                self.wait_for_health(progress, |view| weakened_service(&before.services, view))?;
            }
            Step::RestartNode => self.restart_node(at, &before, progress)?,
            Step::EndMaintenance => self.resume_service(at, None, progress)?,
        }
        self.servers.all[at].refresh()
    }

    fn node_of(&self, at: usize) -> Outcome<NodeId> {
        let server = &self.servers.all[at];
        server
            .facts
            .member()
            .map(|member| member.id)
            .ok_or_else(|| Failure::failed(format!("{} has lost its node", server.name())))
    }

    fn restart_node(&mut self, at: usize, before: &ClusterView, progress: Progress<'_>) -> Outcome {
        let (node, facts) = (self.node_of(at)?, &self.servers.all[at].facts);
        let is_down = facts.is_in_upgrade && !before.node(node).is_some_and(|node| node.holds_lease);
        if !is_down {
            let gate = &self.gate;
            let view = self.servers.wait(self.patience, |view| gate.need_of(view, node)).map_err(Failure::failed)?;
            // Where writes need the node, maintenance would only block them sooner.
            if view.node(node).is_some_and(|node| node.may_reboot) {
                self.servers.all[at].act(Action::Maintenance { node, on: true })?;
                // Another node may have failed meanwhile.
                if let Err(why) = self.servers.wait(SETTLE_PATIENCE, |view| gate.need_of(view, node)) {
                    self.servers.all[at].act(Action::Maintenance { node, on: false })?;
                    return Err(Failure::failed(why));
                }
            }
        }
        restart(&mut self.servers.all[at], NODE_UNIT)?;
        self.resume_service(at, Some(before), progress)
    }

    /// With `before`, the node has to be a later incarnation than it was then.
    fn resume_service(&mut self, at: usize, before: Option<&ClusterView>, progress: Progress<'_>) -> Outcome {
        let node = self.node_of(at)?;
        let former = before.and_then(|view| view.node(node)).map(|node| node.incarnation);
        let is_back = |view: &ClusterView| {
            view.node(node)
                .is_some_and(|now| now.state == NodeState::Live && now.holds_lease && Some(now.incarnation) > former)
        };
        let back = self
            .servers
            .wait(START_PATIENCE.min(self.patience), |view| (!is_back(view)).then(|| "it is not live".to_owned()));
        let server = &mut self.servers.all[at];
        if let Err(why) = back {
            return Err(not_running(server, NODE_UNIT, &why));
        }
        server.refresh()?;
        if server.facts.is_in_upgrade {
            server.act(Action::Maintenance { node, on: false })?;
        }
        self.wait_for_health(progress, |_| None).map(drop)
    }

    /// Also waits until `obstacle` finds none. A node that fails meanwhile ends the wait at once.
    fn wait_for_health(
        &mut self,
        progress: Progress<'_>,
        obstacle: impl Fn(&ClusterView) -> Option<String>,
    ) -> Outcome<ClusterView> {
        let gate = &self.gate;
        let trouble = |view: &ClusterView| {
            gate.problem(view).map(|problem| with_sickness(problem, view)).or_else(|| obstacle(view))
        };
        let why = match self.servers.wait(SETTLE_PATIENCE.min(self.patience), trouble) {
            Ok(view) => return Ok(view),
            Err(why) => why,
        };
        progress(&format!("waiting: {why}"));
        let lost_node = |view: &ClusterView| {
            let down = view.nodes.iter().filter(|node| node.state == NodeState::Down);
            let keys: Vec<String> = down.map(|node| format!("node {}", node.name)).collect();
            let mut new = view.problems.iter().filter(|(key, _)| !gate.accepted.contains(key));
            new.find(|(key, _)| keys.contains(key) || key.starts_with("disk ")).map(|(_, what)| what.clone())
        };
        let mut reported = Instant::now();
        let remaining = |view: &ClusterView| {
            let why = trouble(view).filter(|_| lost_node(view).is_none())?;
            if reported.elapsed() >= REPORT_EVERY {
                reported = Instant::now();
                progress(&format!("still waiting: {why}"));
            }
            Some(why)
        };
        let view = self.servers.wait(self.patience, remaining).map_err(|why| {
            Failure::failed(format!("after {}, {why}", weft_command::units::seconds(self.patience.as_secs())))
        })?;
        lost_node(&view).map_or(Ok(view), |what| Err(Failure::failed(what)))
    }
}

/// systemd reports success as soon as it has started the process.
fn restart(server: &mut Server, unit: &str) -> Outcome {
    server.act(Action::Restart { unit: unit.to_owned() })?;
    let mut process = || -> Outcome<Option<i32>> {
        server.refresh()?;
        Ok(server
            .facts
            .processes
            .iter()
            .find(|process| process.unit.as_deref() == Some(unit))
            .map(|process| process.pid))
    };
    let first = process()?;
    std::thread::sleep(CRASH_TIME);
    match process()? {
        // The first look may have come before the program was loaded.
        Some(pid) if first.is_none_or(|first| first == pid) => Ok(()),
        _ => Err(not_running(server, unit, "it has ended")),
    }
}

fn not_running(server: &mut Server, unit: &str, why: &str) -> Failure {
    let log = server.act(Action::ShowLog { unit: unit.to_owned() }).unwrap_or_else(|failure| failure.to_string());
    Failure::failed(format!(
        "{unit} on {} does not run the new program: {why}. `journalctl -u {unit}` there ends with: {log}",
        server.name()
    ))
}

fn check_server(server: &Server) -> Outcome {
    let (name, facts) = (server.name(), &server.facts);
    let why = match facts.cluster() {
        None if facts.processes.is_empty() => format!("{name} is in no cluster: `weft cluster deploy` adds it"),
        _ if facts.architecture.is_none() || !facts.has_systemd => {
            format!("{name} lacks dpkg or systemd: upgrade it by hand, as UPGRADE.md describes")
        }
        _ => return Ok(()),
    };
    Err(Failure::input(format!("{why}; nothing was changed")))
}

fn check_package(server: &Server, package: &PackageFacts) -> Outcome {
    let (name, version) = (server.name(), &package.version);
    let installed = server.facts.installed.as_deref().unwrap_or("a release");
    let why = match package.protocol.zip(package.installed_protocol) {
        _ if server.facts.is_package_held && !package.is_installed => {
            format!("{name} holds the package weft back: run `apt-mark unhold weft` there")
        }
        _ if package.is_downgrade => {
            format!(
                "{name} has Weft {installed}, which is later than {version}: name the latest package, or downgrade by hand (UPGRADE.md)"
            )
        }
        Some((new, old)) if new > old + 1 => {
            format!(
                "{name} speaks protocol {old}, and {version} no less than {}: upgrade to a release in between first",
                new - 1
            )
        }
        _ if server.facts.installed.is_some() && package.installed_feature_level < Some(FeatureLevel::OLDEST_PEER) => {
            format!("{name} has {installed}: upgrade to 0.4.0 first, or with everything stopped (UPGRADE.md)")
        }
        _ => return Ok(()),
    };
    Err(Failure::input(format!("{why}; nothing was changed")))
}
