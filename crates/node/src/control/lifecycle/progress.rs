//! Reports to the parent's watchdog that the control thread, Raft and the data thread all make progress (design 3.2).
//!
//! Must not know: what the parent does when the reports stop.

use crate::control::data_link::DataLink;
use crate::control::local_node::LocalNode;
use crate::watchdog::{REPORT_INTERVAL, Reporter};
use std::rc::Rc;
use weft_local::clock::until_multiple_of;
use weft_raft::MetaGroup;

pub(crate) async fn report(local: Rc<LocalNode>, group: MetaGroup, data: Rc<DataLink>) {
    let Some(parent) = Reporter::to_parent() else { return };
    while group.take_turn().await.is_ok() {
        // Before the registration the disks may still be opening, which takes hours if one is migrated.
        if local.incarnation().is_some() && !data.responds().await {
            return;
        }
        parent.report();
        tokio::time::sleep(until_multiple_of(REPORT_INTERVAL)).await;
    }
}
