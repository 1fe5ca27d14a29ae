//! Makes a new incarnation durable, and keeps the leader from declaring it dead meanwhile (design 3.5).
//!
//! On a slow system disk that takes longer than a lease. Guarantees: no lease from these heartbeats reaches the data thread.

use super::registration::Registration;
use crate::control::leader::route::Retry;
use crate::identity::IdentityError;
use crate::mutants::{Mutant, planted};
use weft_proto::control::{ControlRequest, NodeHeartbeat};
use weft_types::limits::{HEARTBEAT_INTERVAL, NODE_LEASE};
use weft_types::{Incarnation, MapVersion};

/// `registered` is the version of the map that has the registration.
pub(super) async fn save(
    node: &Registration,
    incarnation: Incarnation,
    registered: MapVersion,
) -> Result<(), IdentityError> {
    let saving = node.local.save_incarnation(incarnation);
    tokio::pin!(saving);
    loop {
        tokio::select! {
            saved = &mut saving => return saved,
            () = heartbeat(node, incarnation, registered), if !planted(Mutant::SilentWhileSaving) => {}
        }
    }
}

async fn heartbeat(node: &Registration, incarnation: Incarnation, registered: MapVersion) {
    tokio::time::sleep(HEARTBEAT_INTERVAL).await;
    let facts = node.data.facts();
    let (reachable, free_bytes) = (facts.reachable, facts.free_bytes);
    // The data thread has served nothing yet, and will act on no older map.
    let applied = registered.max(node.maps.current().version);
    let request = NodeHeartbeat { node: node.local.id, incarnation, applied, reachable, free_bytes };
    if let Err(why) = node.route.ask_leader(ControlRequest::Heartbeat(request), NODE_LEASE / 2, Retry::Always).await {
        tracing::debug!(%why, "a heartbeat was not answered");
    }
}
