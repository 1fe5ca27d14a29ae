//! What is measured beside this build: GlusterFS, another build of Weft, or both.

use super::network::Network;
use super::weft::DevCluster;
use super::{BenchArguments, machine, peer};
use std::path::{Path, PathBuf};
use std::process::Command;

const GLUSTER: &str = "GlusterFS";
pub const GLUSTER_TLS: &str = "GlusterFS TLS";
pub const OTHER_BUILD: &str = "other build";
const QUIC_ONLY: &str = "QUIC only";

pub struct Opponents {
    gluster: Option<peer::GlusterVolumes>,
    other: Option<DevCluster>,
    /// Names and mount points, in the order of the table's columns.
    sides: Vec<(&'static str, PathBuf)>,
}

impl Opponents {
    pub fn start(arguments: &BenchArguments, program: &Path, directory: &Path) -> Result<Self, String> {
        let mut opponents = Self { gluster: None, other: None, sides: Vec::new() };
        if arguments.peer.is_some() {
            let version = machine::first_line(Command::new("glusterfs").arg("--version"));
            println!("\nstarting {version}, replica 3, `virt` profile");
            let volumes = peer::GlusterVolumes::start(&directory.join("glusterfs"))?;
            opponents.sides.push((GLUSTER, volumes.mount_point(peer::PLAIN)));
            if !arguments.no_peer_tls {
                opponents.sides.push((GLUSTER_TLS, volumes.mount_point(peer::WITH_TLS)));
            }
            opponents.gluster = Some(volumes);
        }
        if let Some(other) = arguments.against.as_deref().or(arguments.against_quic.then_some(program)) {
            println!("\nstarting {}, 3 replicas on 3 nodes", other.display());
            let network = Network::new("weft-bench-other")?;
            let mut cluster = DevCluster::start(other, &directory.join("other"), Some(network))?;
            if arguments.against_quic {
                cluster.turn_tcp_off()?;
            }
            opponents.sides.push((if arguments.against_quic { QUIC_ONLY } else { OTHER_BUILD }, cluster.mount_point()));
            opponents.other = Some(cluster);
        }
        Ok(opponents)
    }

    /// Names and mount points of all that is measured, ours first.
    pub fn beside(&self, ours: &DevCluster) -> (Vec<&'static str>, Vec<PathBuf>) {
        [("Weft", ours.mount_point())].into_iter().chain(self.sides.iter().cloned()).unzip()
    }

    /// The cluster of Weft that is mounted there.
    pub fn cluster_at(&self, mount: &Path) -> Option<&DevCluster> {
        self.other.as_ref().filter(|other| other.mount_point() == mount)
    }
}
