//! Has the cluster make its own checks of a change for `--dry-run`, so that a dry run is refused where the real run would be.

use weft_admin::{Admin, unexpected};
use weft_command::{Failure, Outcome};
use weft_proto::admin::{AdminReply, AdminRequest, DryRun};
use weft_proto::protocol4::upgrade_first;
use weft_types::ErrorKind;
use weft_types::map::NodeRecord;

/// `doing` completes "could not ...", as in the real run.
///
/// # Errors
/// When the metadata leader would refuse the change, or there is none.
pub fn check(admin: &Admin, change: DryRun, doing: &str) -> Outcome {
    ask_leader(admin, change)?.map_err(|why| refused(&why, doing))
}

/// The inner error is the leader's refusal.
///
/// # Errors
/// When there is no leader.
pub fn ask_leader(admin: &Admin, change: DryRun) -> Outcome<Result<(), ErrorKind>> {
    let status = admin.leader_status()?;
    let leader = status.map.nodes.iter().find(|node| Some(node.id) == status.leader);
    let leader = leader.ok_or_else(|| Failure::failed("the metadata leader is not in the cluster map: try again"))?;
    // Not `Admin::ask`, which would repeat the request for its whole patience to a release that cannot decode it.
    ask(admin, leader, change)
}

/// The inner error is the node's refusal.
///
/// # Errors
/// When the node gives an answer of another kind.
pub fn ask(admin: &Admin, node: &NodeRecord, change: DryRun) -> Outcome<Result<(), ErrorKind>> {
    match admin.ask_node(node, AdminRequest::DryRun(change)) {
        Ok(AdminReply::Done) => Ok(Ok(())),
        Ok(other) => Err(unexpected(&other)),
        // An earlier release, or a client's identity: the real run may work with both.
        Err(why) if matches!(why, ErrorKind::Unavailable(_) | ErrorKind::Refused(_)) || why == upgrade_first() => {
            eprintln!(
                "weft: warning: {} did not make its checks ({why}), so the real run may still be refused",
                node.name
            );
            Ok(Ok(()))
        }
        Err(why) => Ok(Err(why)),
    }
}

/// With the exit code that [`Admin::ask`] gives the same refusal.
fn refused(why: &ErrorKind, doing: &str) -> Failure {
    let sentence = format!("could not {doing}: {why}");
    match why {
        ErrorKind::Invalid(_) | ErrorKind::NotFound => Failure::input(sentence),
        _ => Failure::failed(sentence),
    }
}
