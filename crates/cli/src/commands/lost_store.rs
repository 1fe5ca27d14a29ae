//! `weft cluster recover --dir`: a node whose metadata store is lost gets another one, and its disks are good as they are (decision 0047).
//!
//! Guarantees: the node does not run meanwhile, with a store that is deleted and still open. Must not know: why an empty store may not come back by
//! itself.

use super::{Consent, Context, Decision};
use std::path::Path;
use weft_admin::{Admin, PATIENCE, identity, unexpected};
use weft_command::{Failure, Outcome};
use weft_node::place::Place;
use weft_node::{preflight, setup};
use weft_proto::admin::{AdminReply, AdminRequest};

/// # Errors
/// When the node has its metadata, the cluster does not answer, or without consent.
pub fn run(context: Context<'_>, directory: &Path, consent: Consent) -> Outcome {
    let place = Place::open(directory, None).map_err(|error| Failure::input(error.to_string()))?;
    let identity = identity::of_node(&place)?;
    setup::check_store_lost(&place).map_err(|error| Failure::input(error.to_string()))?;
    preflight::check_stopped(&place).map_err(|error| Failure::failed(error.to_string()))?;
    let what = "gives this node an empty metadata store, which the other nodes then fill. Its disks stay as they are";
    if consent.dry_run {
        // The other nodes have to have a leader, and to accept this node's identity.
        Admin::connect_as(&identity, PATIENCE)?.leader_status()?;
    }
    if consent.decide(context, what)? == Decision::OnlySay {
        return Ok(());
    }
    let admin = Admin::connect_as(&identity, PATIENCE)?;
    match admin.ask(AdminRequest::BeginAnew, "reset this node's metadata store")? {
        AdminReply::Done => {}
        other => return Err(unexpected(&other)),
    }
    let known = admin
        .leader_status()?
        .map
        .nodes
        .into_iter()
        .find(|node| Some(node.id) == identity.credentials.identity().as_node());
    let known = known.ok_or_else(|| Failure::failed("the cluster does not know this node".to_owned()))?;
    setup::make_store_anew(&place, known.incarnation).map_err(|error| Failure::failed(error.to_string()))?;
    context.audience.show(&place.layout.raft(), |_| {
        format!(
            "start the node with {}: it gets its metadata from the other nodes",
            crate::locate::start_command(directory)
        )
    })
}
