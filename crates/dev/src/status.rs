//! The state of a development cluster's processes and mounts, and the health of its volume. Field names are those of `weft dev status --json`.

use crate::state::{Layout, node_address};
use serde::Serialize;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;
use weft_admin::Admin;
use weft_command::process::{self, Memory};
use weft_command::{Outcome, mounts};
use weft_health::VolumeHealth;

/// Status must be quick even when no metadata leader is to be had.
const STATUS_PATIENCE: Duration = Duration::from_secs(2);

#[derive(Serialize)]
pub struct Status {
    pub directory: PathBuf,
    pub volume: String,
    pub foreground_pid: Option<i32>,
    /// What each node and each mount was made with.
    pub memory_limit_bytes: u64,
    pub nodes: Vec<NodeStatus>,
    pub mounts: Vec<MountStatus>,
    pub cluster: ClusterView,
}

#[derive(Serialize)]
pub struct NodeStatus {
    pub number: u8,
    pub running: bool,
    pub pid: Option<i32>,
    /// The process that does the work, and serves data and metadata.
    pub worker_pid: Option<i32>,
    pub address: Ipv4Addr,
    pub control_address: SocketAddr,
    pub data_address: SocketAddr,
    pub directory: PathBuf,
    pub disks: Vec<PathBuf>,
    pub log: PathBuf,
    pub memory: Memory,
}

#[derive(Serialize)]
pub struct MountStatus {
    pub client: u8,
    pub running: bool,
    /// Of its supervisor.
    pub pid: Option<i32>,
    pub worker_pid: Option<i32>,
    pub address: Ipv4Addr,
    pub mount_point: PathBuf,
    pub mounted: bool,
    pub log: PathBuf,
    pub memory: Memory,
}

/// What the cluster says of itself; why not, when it does not answer.
#[derive(Serialize)]
pub struct ClusterView {
    pub answers: bool,
    pub why_not: Option<String>,
    /// Number of the node that leads the metadata group.
    pub leader: Option<u8>,
    pub health: Option<VolumeHealth>,
}

/// # Errors
/// When there is no cluster.
pub fn of(layout: &Layout) -> Outcome<Status> {
    let state = layout.load()?;
    let nodes = state.nodes.iter().map(|node| {
        let process = node.process.filter(|p| p.is_alive());
        let worker = process.and_then(|p| p.descendants().first().copied());
        NodeStatus {
            number: node.number,
            running: process.is_some(),
            pid: process.map(|p| p.pid),
            worker_pid: worker.map(|p| p.pid),
            address: node_address(node.number),
            control_address: node.control_address,
            data_address: node.data_address,
            directory: node.directory.clone(),
            disks: vec![node.disk.clone()],
            log: node.log.clone(),
            memory: worker.or(process).and_then(process::ProcessName::memory).unwrap_or_default(),
        }
    });
    let mounts = state.mounts.iter().map(|mount| {
        let process = mount.process.filter(|p| p.is_alive());
        let worker =
            process.and_then(|supervisor| supervisor.descendants().into_iter().rfind(|child| child.is_alive()));
        MountStatus {
            worker_pid: worker.map(|worker| worker.pid),
            client: mount.client,
            running: process.is_some(),
            pid: process.map(|p| p.pid),
            address: mount.address,
            mount_point: mount.mount_point.clone(),
            mounted: mounts::mounted_at(&mount.mount_point).is_some_and(|m| m.is_weft()),
            log: mount.log.clone(),
            memory: worker.or(process).and_then(process::ProcessName::memory).unwrap_or_default(),
        }
    });
    Ok(Status {
        nodes: nodes.collect(),
        mounts: mounts.collect(),
        cluster: view(layout, &state.volume),
        foreground_pid: layout.foreground().filter(|p| p.is_alive()).map(|p| p.pid),
        memory_limit_bytes: u64::from(state.memory_mib) << 20,
        directory: layout.root.clone(),
        volume: state.volume,
    })
}

fn view(layout: &Layout, volume: &str) -> ClusterView {
    let asked = Admin::connect_with(&layout.admin(), STATUS_PATIENCE).and_then(|admin| admin.status());
    match asked {
        Err(failure) => ClusterView { answers: false, why_not: Some(failure.to_string()), leader: None, health: None },
        Ok(status) => {
            let leader = status.leader.and_then(|id| status.map.nodes.iter().find(|n| n.id == id));
            let number = leader.and_then(|n| n.name.strip_prefix("node-")?.parse().ok());
            let record = status.map.volumes.iter().find(|v| v.name == volume);
            ClusterView {
                answers: true,
                why_not: None,
                leader: number,
                health: record.map(|v| VolumeHealth::of(v, &status)),
            }
        }
    }
}
