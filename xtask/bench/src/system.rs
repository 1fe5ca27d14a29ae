//! A storage system under measurement, whichever it is: where its images are, and which processes work for it.

use super::ceph::Ceph;
use super::cost::Processes;
use super::fio::Image;
use super::peer::GlusterVolumes;
use super::weft::DevCluster;
use std::path::PathBuf;
use std::time::Duration;

/// All of them free the room of a deleted image a little later; that is not to fall into the next run.
const DELETIONS_END: Duration = Duration::from_secs(3);

pub struct System<'a> {
    pub name: &'static str,
    pub storage: Storage<'a>,
}

#[derive(Clone, Copy)]
pub enum Storage<'a> {
    Weft(&'a DevCluster),
    /// With the name of the volume.
    Gluster(&'a GlusterVolumes, &'static str),
    Ceph(&'a Ceph),
}

impl<'a> System<'a> {
    pub const fn cluster(&self) -> Option<&'a DevCluster> {
        if let Storage::Weft(cluster) = self.storage { Some(cluster) } else { None }
    }

    pub fn mount_point(&self) -> Option<PathBuf> {
        match self.storage {
            Storage::Weft(cluster) => Some(cluster.mount_point()),
            Storage::Gluster(volumes, volume) => Some(volumes.mount_point(volume)),
            Storage::Ceph(_) => None,
        }
    }

    pub fn image(&self, name: &'static str) -> Image<'a> {
        match self.storage {
            Storage::Weft(cluster) => Image::File(cluster.mount_point().join(name)),
            Storage::Gluster(volumes, volume) => Image::File(volumes.mount_point(volume).join(name)),
            Storage::Ceph(ceph) => Image::Rbd(ceph, name),
        }
    }

    /// The image of that name, with nothing written to it.
    pub fn empty_image(&self, name: &'static str, bytes: u64) -> Result<Image<'a>, String> {
        let image = self.image(name);
        match &image {
            Image::File(file) if file.exists() => {
                std::fs::remove_file(file).map_err(|e| format!("could not delete {}: {e}", file.display()))?;
                std::thread::sleep(DELETIONS_END);
            }
            // fio makes it.
            Image::File(_) => {}
            Image::Rbd(ceph, _) => ceph.create_image(name, bytes)?,
        }
        Ok(image)
    }

    pub fn processes(&self) -> Result<Processes, String> {
        match self.storage {
            Storage::Weft(cluster) => cluster.working(),
            Storage::Gluster(volumes, volume) => volumes.processes(volume),
            Storage::Ceph(ceph) => Ok(Processes { mount: None, servers: ceph.servers() }),
        }
    }
}
