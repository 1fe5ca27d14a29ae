//! Passes each applied change of the metadata on: to `Maps`, to the data thread and to the leader's state machine.
//!
//! Guarantees: the data thread gets every map that is current when it is ready for one, in order.

use crate::bridge::ToData;
use crate::control::cluster::maps::Maps;
use crate::control::data_link::DataLink;
use crate::control::exit::{Exit, ExitSignal};
use crate::control::leader::leadership::Leadership;
use crate::control::local_node::LocalNode;
use crate::control::recovery::metadata_copies::is_merged_into;
use std::rc::Rc;
use std::sync::Arc;
use weft_meta::read;
use weft_raft::MetaGroup;
use weft_types::map::ClusterMap;

/// Follows the commits that this node applies.
pub(crate) struct MapFeed {
    pub(crate) local: Rc<LocalNode>,
    pub(crate) group: MetaGroup,
    pub(crate) maps: Rc<Maps>,
    pub(crate) data: Rc<DataLink>,
    pub(crate) leader: Rc<Leadership>,
    pub(crate) exit: Rc<ExitSignal>,
}

impl MapFeed {
    /// Publishes newer maps and hands the leader its facts.
    pub(crate) async fn follow_changes(self: Rc<Self>) {
        let mut changes = self.group.changes();
        loop {
            let version = changes.borrow_and_update().map_version;
            // Zero before a joining node has anything of the log.
            if version > self.maps.current().version {
                match self.group.read(|view| read::cluster_map(view, None)) {
                    Ok(map) => self.publish(Arc::new(map)).await,
                    Err(error) => return self.exit.end(Exit::NeedsAPerson(error.to_string())),
                }
            }
            self.leader.on_applied();
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    async fn publish(&self, map: Arc<ClusterMap>) {
        self.maps.publish(&map);
        // Before registration the data thread serves nothing; it gets the newest map right after.
        if self.local.incarnation().is_some() {
            self.send_to_data(map).await;
        }
    }

    pub(crate) async fn send_to_data(&self, map: Arc<ClusterMap>) {
        if !is_merged_into(&self.group, &map) {
            return;
        }
        if let Ok(suspects) = self.group.read(|view| weft_meta::quarantine::suspects(view)) {
            self.data.send(ToData::Quarantined(suspects)).await;
        }
        self.data.send(ToData::Map(map)).await;
        // Each rise of the level makes a newer map.
        if let Ok(used) = self.group.read(|view| read::feature_level(view)) {
            self.data.send(ToData::Features(used)).await;
        }
    }
}
