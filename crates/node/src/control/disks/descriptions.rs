//! Keeps the cluster's record of this node's disks in line with what the node detects: class, encryption, place of the journal.
//!
//! Each disk is examined once per run of the node. Must not know: what placement makes of it.

use super::changes::{ASK_TIMEOUT, Disks};
use crate::bridge::ToData;
use crate::control::leader::route::Retry;
use crate::devices;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;
use weft_proto::control::{ControlReply, ControlRequest};
use weft_types::DiskId;
use weft_types::devices::{Detected, DeviceClass};
use weft_types::map::DiskState;

/// While a disk is not described: a volume with a class cannot be created on it.
const EAGER_PAUSE: Duration = Duration::from_millis(200);
/// Afterwards only a recovery of the metadata can change the record.
const IDLE_PAUSE: Duration = Duration::from_secs(5);

impl Disks {
    pub(crate) async fn keep_described(self: Rc<Self>) {
        let mut known = BTreeMap::new();
        let mut pause = EAGER_PAUSE;
        loop {
            tokio::time::sleep(pause).await;
            pause = match self.local.incarnation() {
                Some(_) if self.describe_all(&mut known).await => IDLE_PAUSE,
                _ => pause.mul_f64(1.05).min(IDLE_PAUSE),
            };
        }
    }

    /// Whether the record is right for every active disk.
    async fn describe_all(&self, known: &mut BTreeMap<DiskId, Detected>) -> bool {
        let map = self.maps.current();
        let own = map.disks.iter().filter(|disk| disk.node == self.local.id && disk.state == DiskState::Active);
        let own: Vec<DiskId> = own.map(|disk| disk.id).collect();
        if own.iter().any(|disk| !known.contains_key(disk)) {
            let report = self.data.ask(ASK_TIMEOUT, |reply| ToData::Report { reply }).await;
            for disk in report.into_iter().flat_map(|report| report.disks) {
                if own.contains(&disk.disk) && !known.contains_key(&disk.disk) {
                    known.extend(self.detect(disk.path.into()).await.map(|detected| (disk.disk, detected)));
                }
            }
        }
        let Ok(recorded) = self.group.read(|view| weft_meta::provisioning::policies(view)) else { return false };
        let mut is_complete = !own.is_empty();
        for disk in own {
            is_complete &= match known.get(&disk) {
                Some(detected) if recorded.disks.get(&disk).is_some_and(|traits| traits.detected == *detected) => true,
                Some(detected) => self.describe(disk, *detected, None).await.is_ok(),
                None => false,
            };
        }
        is_complete
    }

    pub(super) async fn detect(&self, path: PathBuf) -> Option<Detected> {
        let directory = self.changes.place().layout.directory().to_owned();
        tokio::task::spawn_blocking(move || devices::detect(&path, &directory)).await.ok()?
    }

    pub(super) async fn describe(
        &self,
        disk: DiskId,
        detected: Detected,
        label: Option<DeviceClass>,
    ) -> Result<(), String> {
        let request = ControlRequest::DescribeDisk { node: self.local.id, disk, detected, label };
        match self.route.ask_leader(request, ASK_TIMEOUT, Retry::Always).await? {
            ControlReply::Done => Ok(()),
            other => Err(format!("the class of disk {disk} was not recorded: {other:?}")),
        }
    }
}
