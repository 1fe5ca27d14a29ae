//! A node's description of its own settings.
//!
//! Guarantees: a disk that hangs delays a description only briefly, and holds one thread however often it is asked for.

use crate::place::Place;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;
use weft_proto::admin::DiskReport;
use weft_proto::programs::{JournalPlace, NodeDescription};
use weft_types::DiskId;

const PATIENCE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Describer {
    /// A journal moves only while its node is stopped.
    journals: RefCell<BTreeMap<DiskId, JournalPlace>>,
    being_read: RefCell<BTreeSet<DiskId>>,
}

impl Describer {
    pub(crate) async fn describe(self: &Rc<Self>, place: &Place, disks: &[DiskReport]) -> NodeDescription {
        let unread = disks.iter().filter(|report| !self.journals.borrow().contains_key(&report.disk));
        let readers: Vec<_> = unread
            .filter(|report| self.being_read.borrow_mut().insert(report.disk))
            .map(|report| weft_transport::spawn_local(Rc::clone(self).read(report.disk, PathBuf::from(&report.path))))
            .collect();
        let deadline = tokio::time::Instant::now() + PATIENCE;
        for reader in readers {
            let _ = tokio::time::timeout_at(deadline, reader).await;
        }
        let journals = self.journals.borrow();
        NodeDescription {
            host: rustix::system::uname().nodename().to_string_lossy().into_owned(),
            directory: place.layout.directory().to_string_lossy().into_owned(),
            program: weft_transport::program::running(),
            replication_address: place.config.replication_listen,
            settings: toml::to_string(&place.config).unwrap_or_default(),
            journals: disks.iter().filter_map(|report| journals.get(&report.disk).cloned()).collect(),
        }
    }

    async fn read(self: Rc<Self>, disk: DiskId, path: PathBuf) {
        if let Ok(Some(facts)) = tokio::task::spawn_blocking(move || crate::devices::journal_of(&path)).await {
            let place = JournalPlace { disk, size_bytes: facts.bytes, directory: facts.location };
            self.journals.borrow_mut().insert(disk, place);
        }
        self.being_read.borrow_mut().remove(&disk);
    }
}
