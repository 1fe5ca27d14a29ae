//! The steps that lead from the facts to the wanted cluster. Pure.
//!
//! Guarantees: what exists has no step, so the plan of a finished deployment is empty. No step removes anything that has held data.

mod hypervisors;

use super::wanted::Wanted;
use crate::facts::{COMPANION_UNITS, ClusterView, Facts, FstabMount, LocalNode, NODE_UNIT};
use crate::survey::{Role, disks_of};
use std::fmt;
use std::path::{Path, PathBuf};
use weft_command::{Failure, Outcome};
use weft_node::config::NodeConfig;
use weft_types::map::NodeState;

const DEFAULT_VOLUME: &str = "vms";
const DEFAULT_REPLICAS: usize = 3;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Step {
    Install {
        version: String,
    },
    DiscardInterrupted,
    /// The record of a join that did not finish. That node has never run.
    RemoveUnstarted {
        name: String,
    },
    MakeNode {
        config: Box<NodeConfig>,
        is_first: bool,
    },
    Start {
        units: Vec<String>,
    },
    MakeAdministrator,
    JoinAsClient,
    AddDisk {
        path: PathBuf,
    },
    CreateVolume {
        name: String,
        replicas: usize,
    },
    Mount(FstabMount),
    /// `from` is a host name.
    Define {
        name: String,
        from: String,
    },
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Install { version } => write!(f, "install Weft {version}"),
            Self::DiscardInterrupted => f.write_str("clear what an interrupted run has left of a node"),
            Self::RemoveUnstarted { name } => write!(f, "remove the record of {name}, whose join did not finish"),
            Self::MakeNode { config, is_first } => {
                let verb = if *is_first { "create a new cluster" } else { "join the cluster" };
                write!(f, "{verb} as {} at {}", if config.witness { "a witness" } else { "a node" }, config.listen)?;
                config.replication_listen.iter().try_for_each(|address| write!(f, ", replicating at {address}"))?;
                if !config.failure_domain.is_empty() {
                    write!(f, ", in domain {}", config.failure_domain.join("/"))?;
                }
                disks_of(config).iter().try_for_each(|disk| write!(f, ", with the disk {}", disk.display()))
            }
            Self::Start { units } => write!(f, "enable and start {}", units.join(", ")),
            Self::MakeAdministrator => f.write_str("put an administrator's identity into /etc/weft"),
            Self::JoinAsClient => f.write_str("join the cluster as a client"),
            Self::AddDisk { path } => write!(f, "add the disk {}", path.display()),
            Self::CreateVolume { name, replicas: 1 } => {
                write!(f, "create the volume {name} with one replica and NO redundancy")
            }
            Self::CreateVolume { name, replicas } => {
                write!(f, "create the volume {name} with {replicas} replicas, and a trash of one day")
            }
            Self::Define { name, from } => write!(f, "define the protected VM {name} as on {from}"),
            Self::Mount(mount) => {
                write!(f, "mount {} at {}, from /etc/fstab", mount.volume, mount.mount_point.display())
            }
        }
    }
}

/// A named server with what it is to become.
pub(super) struct Subject<'a> {
    pub facts: &'a Facts,
    pub role: Role,
}

pub(super) struct Situation<'a> {
    pub wanted: &'a Wanted,
    pub servers: Vec<Subject<'a>>,
    /// The machine that runs the command, if the servers are to join its cluster.
    pub guide: Option<&'a Facts>,
    /// `None` for a new cluster, and for one whose nodes are stopped.
    pub view: Option<&'a ClusterView>,
}

impl Situation<'_> {
    fn known(&self) -> impl Iterator<Item = &Facts> {
        self.servers.iter().map(|server| server.facts).chain(self.guide)
    }

    /// What a server without a Weft mount gets: what is asked for, or else what a server of the cluster has.
    fn default_mounts(&self) -> Outcome<Vec<FstabMount>> {
        let volumes = self.view.map_or(&[][..], |view| &view.volumes);
        let lines = self
            .known()
            .filter(|facts| facts.cluster().is_some())
            .flat_map(|facts| facts.fstab.first().map(|_| &facts.fstab));
        let model = lines.into_iter().next().map_or(&[][..], Vec::as_slice);
        let volume = match (&self.wanted.volume, model, volumes) {
            (Some(volume), ..) => volume.as_str(),
            (None, [_, ..], _) if self.wanted.mount_point.is_none() => {
                return Ok(model.iter().filter(|mount| mount.is_mounted_at_boot).cloned().collect());
            }
            (None, _, []) => DEFAULT_VOLUME,
            (None, _, [only]) => only,
            (None, ..) if self.wanted.mounts_nothing => return Ok(Vec::new()),
            (None, _, several) => {
                let names = several.join(", ");
                return Err(Failure::input(format!(
                    "the cluster has the volumes {names}: choose one with --volume, or add --no-mount"
                )));
            }
        };
        let elsewhere = model.iter().find(|mount| mount.volume == volume).map(|mount| mount.mount_point.clone());
        Ok(vec![FstabMount {
            volume: volume.to_owned(),
            mount_point: self
                .wanted
                .mount_point
                .clone()
                .or(elsewhere)
                .unwrap_or_else(|| Path::new("/mnt").join(volume)),
            resolved: PathBuf::new(),
            is_read_only: false,
            is_mounted_at_boot: true,
            is_mounted: false,
        }])
    }

    /// The lines that a server's `/etc/fstab` lacks.
    pub fn new_mounts(&self, server: &Subject<'_>) -> Outcome<Vec<FstabMount>> {
        let (has, is_witness) = (&server.facts.fstab, server.role.node.as_ref().is_some_and(|node| node.witness));
        let is_asked_for = self.wanted.volume.is_some() || self.wanted.mount_point.is_some();
        if self.wanted.mounts_nothing || is_witness || !has.is_empty() && !is_asked_for {
            return Ok(Vec::new());
        }
        let mut mounts = self.default_mounts()?;
        let is_there = |mount: &FstabMount, line: &FstabMount| {
            line.volume == mount.volume && (self.wanted.mount_point.is_none() || line.mount_point == mount.mount_point)
        };
        mounts.retain(|mount| !has.iter().any(|line| is_there(mount, line)));
        match has.iter().find(|line| mounts.iter().any(|mount| mount.mount_point == line.mount_point)) {
            Some(FstabMount { volume, mount_point, .. }) => Err(Failure::input(format!(
                "{} mounts {volume} at {}: choose another --mount-point",
                server.facts.short_name(),
                mount_point.display()
            ))),
            None => Ok(mounts),
        }
    }

    fn data_nodes(&self) -> usize {
        let named = self.servers.iter().filter(|server| server.role.node.as_ref().is_some_and(|node| !node.witness));
        let is_named =
            |id| self.servers.iter().any(|server| server.facts.member().is_some_and(|member| member.id == id));
        let others =
            self.view.iter().flat_map(|view| &view.nodes).filter(|node| node.active_disks > 0 && !is_named(node.id));
        named.count() + others.count()
    }

    fn volume_to_create(&self) -> Outcome<Option<Step>> {
        let volumes = self.view.map_or(&[][..], |view| &view.volumes);
        let is_in_use = |name: &str| {
            self.view.is_none() && self.known().flat_map(|facts| &facts.fstab).any(|line| line.volume == name)
        };
        let name = match &self.wanted.volume {
            Some(name) => name,
            None if volumes.is_empty() && self.known().all(|facts| facts.fstab.is_empty()) => DEFAULT_VOLUME,
            None => return Ok(None),
        };
        if volumes.iter().any(|volume| volume == name) || is_in_use(name) {
            return Ok(None);
        }
        let nodes = self.data_nodes();
        let replicas = self.wanted.replicas.map_or(nodes.min(DEFAULT_REPLICAS), usize::from);
        if nodes == 0 || replicas > nodes {
            let needs = replicas.max(1);
            return Err(Failure::input(format!(
                "the volume needs {needs} nodes with disks, and there are {nodes}: name more servers, or lower --replica"
            )));
        }
        Ok(Some(Step::CreateVolume { name: name.to_owned(), replicas }))
    }

    /// A deployment changes no volume, and a volume that was created on few nodes would stay less redundant than it seems.
    pub fn notes(&self) -> Vec<String> {
        let possible = self.data_nodes().min(DEFAULT_REPLICAS);
        let adds_node = self.servers.iter().any(|server| server.role.node.is_some() && server.facts.member().is_none());
        let few = self
            .view
            .iter()
            .flat_map(|view| &view.replicas)
            .filter(|(_, replicas)| adds_node && usize::from(**replicas) < possible);
        few.map(|(name, replicas)| format!("the volume {name} keeps its {replicas} replicas: afterwards, `weft volume set {name} --replica {possible}` raises that")).chain(self.hypervisor_notes()).collect()
    }

    /// A node of the cluster that has the name or the address of a new one.
    fn predecessor(&self, config: &NodeConfig) -> Outcome<Option<Step>> {
        let mut nodes = self.view.iter().flat_map(|view| &view.nodes);
        let Some(node) =
            nodes.find(|node| node.name == config.name || node.control_address == config.control_address())
        else {
            return Ok(None);
        };
        let (new, listen, name, address) = (&config.name, config.listen, &node.name, node.control_address.ip());
        match node.state {
            NodeState::Joined if *name == config.name => Ok(Some(Step::RemoveUnstarted { name: name.clone() })),
            NodeState::Live => Err(Failure::input(format!(
                "the cluster has a live node {name} at {address}, and the server at {listen} with the host name {new} is another: give it a name and an address of its own"
            ))),
            _ => Err(Failure::input(format!(
                "the cluster has a node {name} at {address}, and {new} does not have its /var/lib/weft: mount that, or, if it is lost for good, run \
                 `weft node remove {name} --yes` and empty its disks"
            ))),
        }
    }

    /// Each step with the place of its server. `installs` has the version of the package for each server that needs it.
    pub fn plan(&self, installs: &[Option<String>]) -> Outcome<Vec<(usize, Step)>> {
        let servers = || self.servers.iter().enumerate();
        let mut steps: Vec<(usize, Step)> = Vec::new();
        steps.extend(
            installs
                .iter()
                .enumerate()
                .filter_map(|(at, version)| Some((at, Step::Install { version: version.clone()? }))),
        );
        let start = |at: usize, facts: &Facts, units: &[&str]| {
            let is_due = |name: &&&str| {
                !(facts.unit(name).is_masked || facts.unit(name).is_active && facts.unit(name).is_enabled)
            };
            let units: Vec<String> = units.iter().filter(is_due).map(ToString::to_string).collect();
            (!units.is_empty()).then_some((at, Step::Start { units }))
        };
        // All of them before anything that needs the metadata group.
        steps.extend(
            servers()
                .filter(|(_, one)| one.facts.member().is_some())
                .filter_map(|(at, one)| start(at, one.facts, &[NODE_UNIT])),
        );
        let mut has_cluster = self.known().any(|facts| facts.cluster().is_some());
        for (at, Subject { facts, role }) in servers() {
            if matches!(facts.node, LocalNode::Interrupted) {
                steps.push((at, Step::DiscardInterrupted));
            }
            let Some(config) = &role.node else {
                steps.extend(facts.identity.is_none().then_some((at, Step::JoinAsClient)));
                continue;
            };
            let is_first = !std::mem::replace(&mut has_cluster, true);
            if facts.member().is_none() {
                steps.extend(self.predecessor(config)?.map(|step| (at, step)));
                steps.push((at, Step::MakeNode { config: Box::new(config.clone()), is_first }));
                steps.push((at, Step::Start { units: vec![NODE_UNIT.to_owned()] }));
            }
            steps.extend((facts.identity.is_none() && !is_first).then_some((at, Step::MakeAdministrator)));
            let added = role.new_disks.iter().filter(|_| facts.member().is_some());
            steps.extend(added.map(|path| (at, Step::AddDisk { path: path.clone() })));
        }
        steps.extend(self.volume_to_create()?.map(|step| (0, step)));
        for (at, server) in servers() {
            let unmounted =
                server.facts.fstab.iter().filter(|line| line.is_mounted_at_boot && !line.is_mounted).cloned();
            let mounts = unmounted.filter(|_| !self.wanted.mounts_nothing).chain(self.new_mounts(server)?);
            steps.extend(mounts.map(|mount| (at, Step::Mount(mount))));
            steps.extend(server.role.node.as_ref().and_then(|_| start(at, server.facts, &COMPANION_UNITS)));
            steps.extend(self.hypervisor_steps(server).into_iter().map(|step| (at, step)));
        }
        Ok(steps)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::fixtures::{member, view};

    fn plan(wanted: &Wanted, all: &[Facts], view: Option<&ClusterView>) -> Result<Vec<String>, String> {
        let subject = |facts| {
            let facts: &Facts = facts;
            let new = NodeConfig { name: facts.host_name.clone(), ..NodeConfig::default() };
            Subject {
                facts,
                role: Role {
                    node: Some(facts.member().map_or(new, |member| member.config.clone())),
                    ..Role::default()
                },
            }
        };
        let situation = Situation { wanted, servers: all.iter().map(subject).collect(), guide: None, view };
        let steps = situation.plan(&[]).map_err(|failure| failure.to_string())?;
        let brief = |step: &Step| step.to_string().split([' ', ',']).take(4).collect::<Vec<_>>().join(" ");
        Ok(steps.iter().map(|(at, step)| format!("{}: {}", all[*at].host_name, brief(step))).collect())
    }

    fn bare(name: &str) -> Facts {
        Facts { host_name: name.to_owned(), ..Facts::default() }
    }

    #[test]
    fn bare_servers_become_one_cluster_in_which_each_is_an_administrator() {
        let steps = plan(&Wanted::default(), &[bare("a"), bare("b")], None).unwrap();
        let expected = [
            "a: create a new cluster",
            "a: enable and start weft.service",
            "b: join the cluster as",
            "b: enable and start weft.service",
            "b: put an administrator's identity",
            "a: create the volume vms",
            "a: mount vms at /mnt/vms",
            "a: enable and start weft-monitor.service",
            "b: mount vms at /mnt/vms",
            "b: enable and start weft-monitor.service",
        ];
        assert_eq!(steps, expected);
    }

    #[test]
    fn a_second_run_does_only_what_is_missing() {
        let (wanted, view, mut all) = (Wanted::default(), view(3), [member(1), member(2), member(3)]);
        assert_eq!(plan(&wanted, &all, Some(&view)).unwrap(), [""; 0]);
        all[1].identity = None;
        all[2].fstab[0].is_mounted = false;
        assert_eq!(
            plan(&wanted, &all, Some(&view)).unwrap(),
            ["node2: put an administrator's identity", "node3: mount vms at /srv/vms"]
        );
    }

    #[test]
    fn a_new_server_mounts_what_the_others_mount() {
        let steps = plan(&Wanted::default(), &[bare("new"), member(1)], Some(&view(3))).unwrap();
        assert_eq!((steps[0].as_str(), steps[3].as_str()), ("new: join the cluster as", "new: mount vms at /srv/vms"));
        assert!(steps.iter().all(|step| step.starts_with("new: ")), "{steps:?}");
    }

    #[test]
    fn only_a_node_that_has_never_run_is_removed_for_its_successor() {
        let (all, mut view) = ([member(1), bare("node3")], view(3));
        view.nodes[2].state = NodeState::Down;
        assert!(plan(&Wanted::default(), &all, Some(&view)).unwrap_err().contains("weft node remove node3 --yes"));
        view.nodes[2].state = NodeState::Joined;
        assert_eq!(plan(&Wanted::default(), &all, Some(&view)).unwrap()[0], "node3: remove the record of");
    }

    #[test]
    fn a_third_node_comes_with_the_command_that_raises_the_replicas() {
        let (wanted, facts) = (Wanted::default(), bare("new"));
        let view = ClusterView { replicas: [("vms".to_owned(), 2)].into(), ..view(2) };
        let servers =
            vec![Subject { facts: &facts, role: Role { node: Some(NodeConfig::default()), ..Role::default() } }];
        let notes = Situation { wanted: &wanted, servers, guide: None, view: Some(&view) }.notes();
        assert!(notes.concat().contains("`weft volume set vms --replica 3`"), "{notes:?}");
    }

    #[test]
    fn more_replicas_than_nodes_are_refused_before_any_step() {
        let wanted = Wanted { replicas: Some(3), ..Wanted::default() };
        assert!(plan(&wanted, &[bare("a"), bare("b")], None).unwrap_err().contains("there are 2"));
    }
}
