//! What the command asks of an agent: one line of JSON each way.
//!
//! Both ends are the same program, so the format has no version.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use weft_node::config::NodeConfig;
use weft_types::NodeId;

/// The hidden command of `weft` that runs an agent.
pub const AGENT_COMMAND: &str = "server-agent";
/// Begins each line for the command. A login script may print others.
pub const MARK: &str = "weft-agent: ";
pub const READY: &str = "ready";

/// Each names the type of its answer.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// `Facts`
    Facts,
    /// `i64`: milliseconds since 1970.
    Clock,
    /// `Directory`
    Directory { path: PathBuf, measures_sync: bool },
    /// `Option<String>`: why the new disks do not fit.
    Fit { disks: Vec<PathBuf>, journal_mib: u32 },
    /// `Option<IpAddr>`: the source address of packets to there.
    Route { to: IpAddr },
    /// `Vec<String>`: why some of the ports cannot be had. The others answer probes until `StopListening`.
    Listen { address: IpAddr, ports: Vec<Port> },
    /// `()`
    StopListening,
    /// `Vec<Reached>`, one for each.
    Probe(Vec<Path>),
    /// `ClusterView`
    Cluster,
    /// `PackageFacts`. So many bytes follow the line.
    Package { size_bytes: u64 },
    /// `String`: the XML of a libvirt domain.
    Definition { name: String },
    /// `()`: no other run may change this server until the agent ends.
    Lock,
    /// `String`: what it printed.
    Act(Action),
}

/// A change of a server, or of the cluster through it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Action {
    InstallPackage,
    /// The one that it has received, also if that was installed by hand.
    KeepPackage,
    DiscardInterruptedNode,
    /// Without a token, it creates the cluster.
    MakeNode {
        config: Box<NodeConfig>,
        token: Option<String>,
    },
    JoinAsClient {
        token: String,
    },
    MakeAdministrator,
    Enable {
        units: Vec<String>,
    },
    Mount {
        volume: String,
        mount_point: PathBuf,
        is_read_only: bool,
    },
    /// The arguments of an administrative command.
    Weft(Vec<String>),
    Maintenance {
        node: NodeId,
        on: bool,
    },
    Restart {
        unit: String,
    },
    TakeOver {
        mount_point: PathBuf,
    },
    Define {
        xml: String,
    },
    /// Changes nothing.
    ShowLog {
        unit: String,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Port {
    Udp(u16),
    Tcp(u16),
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Udp(number) => write!(f, "UDP {number}"),
            Self::Tcp(number) => write!(f, "TCP {number}"),
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Path {
    /// `None` leaves the choice to the kernel, as a mount does.
    pub from: Option<IpAddr>,
    pub to: IpAddr,
    pub ports: Vec<Port>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Reached {
    pub closed: Vec<Port>,
    /// Of the sender's route. `None` when no UDP port answers.
    pub mtu: Option<u32>,
    pub passes_full_frames: bool,
}
