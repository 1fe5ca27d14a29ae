//! Records an event when a disk of this node fills up, and when it has free space again.
//!
//! Guarantees: each change is reported once for as long as the process runs; a report that did not reach the leader is repeated at the
//! next poll. Must not know: what uses the space.

use super::changes::Disks;
use crate::control::cluster::maps::Maps;
use crate::control::data_link::DataLink;
use crate::control::leader::route::{Retry, Route};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use weft_proto::control::{ControlReply, ControlRequest};
use weft_types::fullness::{Fullness, used_percent};
use weft_types::{DiskId, EventKind, NodeId};

/// Disks fill up slower than people read.
const LOOK: Duration = Duration::from_secs(5);
const NOTE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn watch(node: NodeId, maps: Rc<Maps>, data: Rc<DataLink>, route: Rc<Route>, disks: Rc<Disks>) {
    let mut told = BTreeMap::<DiskId, Fullness>::new();
    loop {
        tokio::time::sleep(LOOK).await;
        disks.report_resized().await;
        let free = {
            let facts = data.facts();
            facts.free_bytes.clone()
        };
        let map = maps.current();
        told.retain(|disk, _| free.iter().any(|(known, _)| known == disk));
        for (disk, free_bytes) in free {
            let Some(record) = map.disks.iter().find(|record| record.id == disk) else { continue };
            let used = used_percent(record.capacity_bytes, free_bytes);
            let before = told.get(&disk).copied().unwrap_or_default();
            let now = before.after(used);
            if now == before {
                continue;
            }
            let name = map.nodes.iter().find(|known| known.id == node).map_or("", |known| known.name.as_str());
            let what = sentence(name, disk, used, free_bytes, now);
            match now {
                Fullness::Ample => tracing::info!("{what}"),
                Fullness::Filling => tracing::warn!("{what}"),
                Fullness::NearlyFull => tracing::error!("{what}"),
            }
            let kind = match now {
                Fullness::Ample => EventKind::DiskSpaceRecovered,
                Fullness::Filling => EventKind::DiskFilling,
                Fullness::NearlyFull => EventKind::DiskNearlyFull,
            };
            let note = ControlRequest::Event { node, kind, what };
            if let Ok(ControlReply::Done) = route.ask_leader(note, NOTE_TIMEOUT, Retry::OnlyIfUnhandled).await {
                told.insert(disk, now);
            }
        }
    }
}

fn sentence(node: &str, disk: DiskId, used_percent: u8, free_bytes: u64, fullness: Fullness) -> String {
    let disk: String = disk.to_string().chars().take(8).collect();
    let what = format!("disk {disk} of node {node} is {used_percent} % full, {} MiB are free", free_bytes >> 20);
    match fullness {
        Fullness::Ample => format!("{what}: there is enough free space again"),
        Fullness::Filling => format!("warning: {what}: delete what is not needed, or give the disk more space"),
        Fullness::NearlyFull => {
            format!(
                "error: {what}: free up space now; when it is full writes fail and guests are paused until space is freed"
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_names_node_disk_and_what_to_do() {
        let disk = DiskId(0x1234_5678_9abc_def0_u128 << 64);
        let short: String = disk.to_string().chars().take(8).collect();
        let said = |fullness| sentence("box2", disk, 96, 3 << 20, fullness);
        for fullness in [Fullness::Ample, Fullness::Filling, Fullness::NearlyFull] {
            let said = said(fullness);
            assert!(said.contains(&format!("disk {short} of node box2 is 96 % full, 3 MiB are free")), "{said}");
        }
        assert!(said(Fullness::Filling).starts_with("warning: ") && said(Fullness::NearlyFull).starts_with("error: "));
    }
}
