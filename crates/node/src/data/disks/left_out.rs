//! Configured disks that the node runs without, because they could not be opened or have ended too many workers.
//!
//! Guarantees: nothing is read from or written to their directories. Must not know: why they failed.

use crate::disk_faults::Fault;
use std::path::PathBuf;
use weft_proto::admin::DiskReport;
use weft_types::map::{ClusterMap, DiskState};
use weft_types::{DiskId, EventKind, NodeId};

#[derive(Debug)]
pub(crate) struct LeftOutDisk {
    pub(crate) path: PathBuf,
    pub(crate) why: String,
    pub(crate) event_kind: EventKind,
    /// `None`: it is dead or absent.
    pub(crate) fault: Option<Fault>,
    /// The disk that was last opened at this path, if that is known.
    pub(crate) id: Option<DiskId>,
}

#[derive(Debug, Default)]
pub(crate) struct LeftOut(pub(crate) Vec<LeftOutDisk>);

impl LeftOut {
    pub(crate) fn events(&self) -> Vec<(EventKind, String)> {
        let text = |disk: &LeftOutDisk| format!("the disk at {} is missing: {}", disk.path.display(), disk.why);
        self.0.iter().map(|disk| (disk.event_kind, text(disk))).collect()
    }

    /// Earlier releases did not record where a disk was. One unknown directory and one absent disk of the node belong together.
    pub(crate) fn identify(&mut self, map: &ClusterMap, node: NodeId, is_open: impl Fn(DiskId) -> bool) {
        let unknown: Vec<usize> = (0..self.0.len()).filter(|at| self.0[*at].id.is_none()).collect();
        let [unknown] = unknown[..] else { return };
        let has_path = |id: DiskId| is_open(id) || self.0.iter().any(|disk| disk.id == Some(id));
        let absent = map.disks.iter().filter(|disk| matches!(disk.state, DiskState::Missing | DiskState::Failed));
        let absent: Vec<DiskId> = absent.filter(|d| d.node == node && !has_path(d.id)).map(|disk| disk.id).collect();
        if let [id] = absent[..] {
            self.0[unknown].id = Some(id);
        }
    }

    pub(crate) fn because_of(&self, fault: Fault) -> impl Iterator<Item = DiskId> {
        self.0.iter().filter(move |disk| disk.fault == Some(fault)).filter_map(|disk| disk.id)
    }

    /// Returns its path.
    pub(crate) fn remove(&mut self, id: DiskId) -> Option<PathBuf> {
        let at = self.0.iter().position(|disk| disk.id == Some(id))?;
        Some(self.0.remove(at).path)
    }

    /// So that health and `weft disk list` can name the path. The size is the one that the map has.
    pub(crate) fn reports<'a>(&'a self, map: &'a ClusterMap) -> impl Iterator<Item = DiskReport> + 'a {
        self.0.iter().filter_map(|disk| {
            let record =
                map.disks.iter().find(|known| Some(known.id) == disk.id && known.state != DiskState::Removed)?;
            Some(DiskReport {
                disk: record.id,
                path: disk.path.display().to_string(),
                filesystem: "-".to_owned(),
                total_bytes: record.capacity_bytes,
                free_bytes: 0,
                journal_used_bytes: 0,
                journal_total_bytes: 0,
            })
        })
    }
}
