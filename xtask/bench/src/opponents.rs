//! What is measured beside this build: GlusterFS, Ceph, another build of Weft, or several of them.

use super::ceph::Ceph;
use super::network::Network;
use super::system::{Storage, System};
use super::weft::DevCluster;
use super::{BenchArguments, Peer, machine, peer};
use std::path::Path;
use std::process::Command;

const GLUSTER: &str = "GlusterFS";
pub const GLUSTER_TLS: &str = "GlusterFS TLS";
pub const CEPH: &str = "Ceph RBD";
pub const OTHER_BUILD: &str = "other build";
pub const REMOTE: &str = "remote reads";
const QUIC_ONLY: &str = "QUIC only";

pub struct Opponents {
    gluster: Option<peer::GlusterVolumes>,
    /// Those that are measured: the name in the tables, and GlusterFS's.
    volumes: Vec<(&'static str, &'static str)>,
    remote: Option<DevCluster>,
    unpolled: Option<DevCluster>,
    ceph: Option<Ceph>,
    other: Option<(&'static str, DevCluster)>,
}

impl Opponents {
    pub fn start(arguments: &BenchArguments, program: &Path, directory: &Path) -> Result<Self, String> {
        let mut opponents =
            Self { gluster: None, volumes: Vec::new(), remote: None, unpolled: None, ceph: None, other: None };
        if arguments.peer.contains(&Peer::Glusterfs) {
            let version = machine::first_line(Command::new("glusterfs").arg("--version"));
            println!("\nstarting {version}, replica 3, `virt` profile");
            let volumes = peer::GlusterVolumes::start(&directory.join("glusterfs"))?;
            opponents.volumes.push((GLUSTER, peer::PLAIN));
            if !arguments.no_peer_tls {
                opponents.volumes.push((GLUSTER_TLS, peer::WITH_TLS));
            }
            opponents.gluster = Some(volumes);
        }
        if arguments.peer.contains(&Peer::Ceph) {
            let ceph = Ceph::start(&directory.join("ceph"), arguments.jobs().size_bytes()?, arguments.cache());
            opponents.ceph = Some(ceph.map_err(|e| e.to_string())?);
        }
        if let Some(other) = arguments.against.as_deref().or(arguments.against_quic.then_some(program)) {
            println!("\nstarting {}, 3 replicas on 3 nodes", other.display());
            let network = Network::new("weft-bench-other")?;
            let mut cluster =
                DevCluster::with_flags(arguments.flags_of_ours(), other, &directory.join("other"), Some(network))?;
            if arguments.against_quic {
                cluster.turn_tcp_off()?;
            }
            opponents.other = Some((
                if arguments.against_quic { QUIC_ONLY } else { OTHER_BUILD },
                arguments.polling_as_asked(cluster)?,
            ));
        }
        if arguments.against_remote {
            let flags = arguments.dev_flags().into_iter().chain(["--no-local-reads".to_owned()]).collect();
            let network = Network::new("weft-bench-remote")?;
            let cluster = DevCluster::with_flags(flags, program, &directory.join("remote"), Some(network))?;
            opponents.remote = Some(arguments.polling_as_asked(cluster)?);
        }
        if arguments.rates {
            let network = Network::new("weft-bench-unpolled")?;
            let cluster =
                DevCluster::with_flags(arguments.flags_of_ours(), program, &directory.join("unpolled"), Some(network))?;
            opponents.unpolled.insert(cluster).turn_polling_off()?;
        }
        Ok(opponents)
    }

    /// All that is measured, in the order of the tables: ours first.
    pub fn systems<'a>(&'a self, ours: &'a DevCluster) -> Vec<System<'a>> {
        let mut all = vec![("Weft", Storage::Weft(ours))];
        if let Some(gluster) = &self.gluster {
            all.extend(self.volumes.iter().map(|(name, volume)| (*name, Storage::Gluster(gluster, volume))));
        }
        all.extend(self.ceph.iter().map(|ceph| (CEPH, Storage::Ceph(ceph))));
        all.extend(self.other.iter().map(|(name, cluster)| (*name, Storage::Weft(cluster))));
        all.extend(self.remote.iter().map(|cluster| (REMOTE, Storage::Weft(cluster))));
        all.extend(self.unpolled.iter().map(|cluster| ("no polling", Storage::Weft(cluster))));
        all.into_iter().map(|(name, storage)| System { name, storage }).collect()
    }
}
