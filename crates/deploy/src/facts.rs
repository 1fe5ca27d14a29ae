//! What an agent reports of its server and of the cluster. Data only.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use weft_command::proxmox::VmId;
use weft_node::config::NodeConfig;
use weft_types::map::NodeState;
use weft_types::{FeatureLevel, Incarnation, NodeId};

/// Where the package's units expect the node.
pub const NODE_DIRECTORY: &str = "/var/lib/weft";
pub const IDENTITY_DIRECTORY: &str = "/etc/weft";
pub const INSTALLED_PROGRAM: &str = "/usr/bin/weft";
/// Each server keeps the package that it got last, so that any of them can add another server.
pub const KEPT_PACKAGE: &str = "/var/cache/weft/weft.deb";
pub const NODE_UNIT: &str = "weft.service";
pub const HA_UNIT: &str = "weft-ha.service";
/// What runs on a node beside it.
pub const COMPANION_UNITS: [&str; 4] =
    ["weft-monitor.service", "weft-schedule.timer", "weft-replicate.timer", "weft-backup.timer"];

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Facts {
    pub host_name: String,
    /// Equal for two sessions to one machine.
    pub machine: String,
    pub kernel: String,
    /// `None` without dpkg.
    pub architecture: Option<String>,
    pub has_systemd: bool,
    pub has_fuse: bool,
    /// The sysctls that limit the time of a FUSE request, if they are set.
    #[serde(default)]
    pub fuse_timeouts: Vec<String>,
    pub cores: usize,
    pub is_clock_synchronised: Option<bool>,
    /// Without loopback and link-local ones.
    pub addresses: Vec<IpAddr>,
    /// At which ssh has reached it.
    pub ssh_address: Option<IpAddr>,
    /// The version of the package, if it is completely installed.
    pub installed: Option<String>,
    pub node: LocalNode,
    pub identity: Option<LocalIdentity>,
    pub units: BTreeMap<String, Unit>,
    /// The Weft lines of `/etc/fstab`.
    pub fstab: Vec<FstabMount>,
    pub processes: Vec<Running>,
    /// An upgrade has put the node into maintenance, and has not ended that.
    pub is_in_upgrade: bool,
    /// By `apt-mark hold`.
    pub is_package_held: bool,
    pub libvirt: Option<Libvirt>,
    #[serde(default)]
    pub proxmox: Option<Proxmox>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Proxmox {
    /// Or what Perl said instead.
    pub plugin: Result<Plugin, String>,
    pub mounts: Vec<ProxmoxMount>,
}

/// The storage plugin, as Proxmox's library has loaded it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Plugin {
    pub api: u32,
    pub proxmox_api: u32,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ProxmoxMount {
    pub volume: String,
    pub mount_point: PathBuf,
    pub has_guest_locks: bool,
    pub is_fenced: bool,
    /// Those that have a file open on it.
    pub vms: Vec<VmId>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Libvirt {
    pub domains: Vec<String>,
    pub has_nft: bool,
    /// At shutdown, by the settings of `libvirt-guests`.
    pub suspends_guests: bool,
}

/// A protected VM.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct VmView {
    pub name: String,
    pub volume: String,
    pub host: Option<String>,
    /// Empty allows all.
    pub allowed_hosts: Vec<String>,
    /// Why other hosts could not start it. Each begins with the name of its host.
    pub obstacles: Vec<String>,
    /// Why it could not migrate.
    #[serde(default)]
    pub unmovable: Option<String>,
}

impl VmView {
    pub fn may_run_on(&self, facts: &Facts) -> bool {
        self.allowed_hosts.is_empty() || self.allowed_hosts.contains(&facts.host_name)
    }
}

impl Facts {
    pub fn member(&self) -> Option<&Member> {
        match &self.node {
            LocalNode::Member(member) => Some(member),
            _ => None,
        }
    }

    /// That of its node, or else of its identity.
    pub fn cluster(&self) -> Option<&str> {
        let of_identity = self.identity.as_ref().filter(|_| !matches!(self.node, LocalNode::Interrupted));
        self.member().map(|member| member.cluster.as_str()).or(of_identity.map(|identity| identity.cluster.as_str()))
    }

    pub fn can_administer(&self) -> bool {
        self.member().is_some()
            || self.cluster().is_some() && self.identity.as_ref().is_some_and(|identity| identity.is_administrator)
    }

    pub fn unit(&self, name: &str) -> Unit {
        self.units.get(name).copied().unwrap_or_default()
    }

    pub fn defines(&self, vm: &VmView) -> bool {
        self.libvirt.as_ref().is_some_and(|libvirt| libvirt.domains.contains(&vm.name))
    }

    pub fn short_name(&self) -> &str {
        self.host_name.split('.').next().unwrap_or_default()
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub enum LocalNode {
    #[default]
    None,
    /// A deployment was killed while it made the node. Nothing of it is in use.
    Interrupted,
    /// Why the directory needs the operator.
    Unusable(String),
    Member(Box<Member>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Member {
    pub cluster: String,
    pub id: NodeId,
    pub config: NodeConfig,
    /// The disks that the node would migrate at its next start.
    pub unconverted_disks: Vec<PathBuf>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LocalIdentity {
    pub cluster: String,
    pub is_administrator: bool,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Unit {
    pub is_enabled: bool,
    pub is_active: bool,
    /// The administrator has ruled it out.
    pub is_masked: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FstabMount {
    pub volume: String,
    pub mount_point: PathBuf,
    /// Without symbolic links.
    pub resolved: PathBuf,
    pub is_read_only: bool,
    pub is_mounted_at_boot: bool,
    /// An automount counts.
    pub is_mounted: bool,
}

/// A long-lived process of Weft.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Running {
    pub pid: i32,
    pub kind: ProcessKind,
    /// The service whose main process it is.
    pub unit: Option<String>,
    pub program: PathBuf,
    pub is_replaced: bool,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum ProcessKind {
    Node,
    Monitor,
    Mount { mount_point: PathBuf, can_hand_over: bool },
    Gateway { name: Option<String> },
    HaAgent,
}

impl std::fmt::Display for ProcessKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Node => f.write_str("the node"),
            Self::Monitor => f.write_str("the monitor"),
            Self::Mount { mount_point, .. } => write!(f, "the mount at {}", mount_point.display()),
            Self::Gateway { .. } => f.write_str("the gateway"),
            Self::HaAgent => f.write_str("the agent of `weft ha`"),
        }
    }
}

/// A directory that holds, or is to hold, a disk, a journal, a node's metadata or a mount.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Directory {
    pub path: PathBuf,
    /// Without symbolic links.
    pub resolved: PathBuf,
    pub entry: Entry,
    pub filesystem: String,
    /// What is mounted, as the mount table names it.
    pub source: String,
    pub mount_point: PathBuf,
    pub device: u64,
    pub free_bytes: u64,
    pub is_in_memory: bool,
    #[serde(default)]
    pub stack: weft_node::devices::stack::Stack,
    pub is_mounted_at_boot: bool,
    /// Why it is not on the file system that `/etc/fstab` puts there.
    pub unmounted: Option<String>,
    /// The median time of a small synced write.
    pub sync_us: Option<u64>,
    /// Why it could not be examined or written to.
    pub trouble: Option<String>,
    /// Of a disk that has its journal elsewhere.
    pub journal: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Entry {
    #[default]
    Absent,
    EmptyDirectory,
    UsedDirectory,
    BlockDevice,
    Other,
}

/// A package that a server has received and tried.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PackageFacts {
    pub version: String,
    pub is_installed: bool,
    pub is_downgrade: bool,
    pub protocol: Option<u32>,
    pub installed_protocol: Option<u32>,
    /// `None` before release 0.3.0, whose `--version` is the first to print it.
    pub installed_feature_level: Option<FeatureLevel>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ClusterView {
    pub cluster: String,
    pub nodes: Vec<NodeView>,
    pub volumes: Vec<String>,
    /// By volume.
    pub replicas: BTreeMap<String, u8>,
    /// The hosts that have a mount, a gateway or an agent of `weft ha`, and are not silent.
    pub hosts: Vec<String>,
    pub services: Vec<ServiceView>,
    pub vms: Vec<VmView>,
    /// Each with its key.
    pub problems: Vec<(String, String)>,
    pub warnings: Vec<(String, String)>,
    pub feature_level: u64,
    pub is_feature_level_held_back: bool,
}

impl ClusterView {
    pub fn node(&self, id: NodeId) -> Option<&NodeView> {
        self.nodes.iter().find(|node| node.id == id)
    }

    pub fn summary(&self) -> crate::Summary {
        let texts = |findings: &[(String, String)]| findings.iter().map(|(_, what)| what.clone()).collect();
        crate::Summary {
            healthy: self.problems.is_empty(),
            problems: texts(&self.problems),
            warnings: texts(&self.warnings),
            feature_level: self.feature_level,
            next_steps: Vec::new(),
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeView {
    pub id: NodeId,
    pub name: String,
    pub state: NodeState,
    pub incarnation: Incarnation,
    pub control_address: SocketAddr,
    pub data_address: SocketAddr,
    pub active_disks: usize,
    pub is_leader: bool,
    pub is_in_maintenance: bool,
    /// By its own report.
    pub holds_lease: bool,
    pub may_reboot: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ServiceView {
    pub name: String,
    pub owner: Option<String>,
    pub standbys: usize,
}

#[cfg(test)]
pub(crate) mod fixtures {
    use super::*;

    /// A server as a deployment leaves it.
    pub fn member(number: u64) -> Facts {
        let (cluster, running) = ("c".to_owned(), Unit { is_enabled: true, is_active: true, is_masked: false });
        let process = |kind, unit: Option<&str>| Running {
            pid: 1,
            kind,
            unit: unit.map(str::to_owned),
            program: INSTALLED_PROGRAM.into(),
            is_replaced: false,
        };
        let mount_point = PathBuf::from("/srv/vms");
        Facts {
            host_name: format!("node{number}"),
            installed: Some("1".to_owned()),
            node: LocalNode::Member(Box::new(Member {
                cluster: cluster.clone(),
                id: NodeId(number),
                config: NodeConfig::default(),
                unconverted_disks: Vec::new(),
            })),
            identity: Some(LocalIdentity { cluster, is_administrator: true }),
            units: [NODE_UNIT].into_iter().chain(COMPANION_UNITS).map(|name| (name.to_owned(), running)).collect(),
            processes: vec![
                process(ProcessKind::Node, Some(NODE_UNIT)),
                process(ProcessKind::Mount { mount_point: mount_point.clone(), can_hand_over: true }, None),
            ],
            fstab: vec![FstabMount {
                volume: "vms".to_owned(),
                resolved: mount_point.clone(),
                mount_point,
                is_read_only: false,
                is_mounted_at_boot: true,
                is_mounted: true,
            }],
            ..Facts::default()
        }
    }

    /// A healthy cluster that the first node leads.
    pub fn view(nodes: u8) -> ClusterView {
        let node = |number: u8| NodeView {
            id: NodeId(number.into()),
            name: format!("node{number}"),
            state: NodeState::Live,
            incarnation: Incarnation(1),
            control_address: ([10, 0, 0, number], 7400).into(),
            data_address: ([10, 0, 0, number], 7401).into(),
            active_disks: 1,
            is_leader: number == 1,
            is_in_maintenance: false,
            holds_lease: true,
            may_reboot: true,
        };
        ClusterView {
            nodes: (1..=nodes).map(node).collect(),
            volumes: vec!["vms".to_owned()],
            ..ClusterView::default()
        }
    }
}
