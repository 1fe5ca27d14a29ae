//! Has the cluster make its own checks of a change for `--dry-run`, so that a dry run is refused where the real run would be.

use weft_admin::{Admin, unexpected};
use weft_command::{Failure, Outcome, While};
use weft_proto::admin::{AdminReply, AdminRequest, DryRun};
use weft_types::ErrorKind;
use weft_types::access::Access;
use weft_types::map::NodeRecord;
use weft_volume::Volume;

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
        Err(why @ ErrorKind::Unavailable(_)) => {
            eprintln!(
                "weft: warning: {} did not make its checks ({why}), so the real run may still be refused",
                node.name
            );
            Ok(Ok(()))
        }
        Err(why) => Ok(Err(why)),
    }
}

/// For a change that the cluster has no dry run of. It reports the placement only to an administrator.
///
/// # Errors
/// With a client's identity.
pub fn check_administrator(admin: &Admin, doing: &str) -> Outcome {
    admin.ask(AdminRequest::Placement { drain: Vec::new() }, doing).map(drop)
}

/// For a change of files or snapshots, which the cluster refuses only when it is made.
///
/// # Errors
/// When the identity may only read the volume.
pub async fn check_may_write(volume: &Volume, doing: &str) -> Outcome {
    match volume.access().await.doing(doing)? {
        Access::Write => Ok(()),
        Access::Read => Err(Failure::failed(format!(
            "could not {doing}: {}, because this identity may only read the volume; name another one with --cluster",
            ErrorKind::NotPermitted
        ))),
    }
}

/// With the exit code that [`Admin::ask`] gives the same refusal.
fn refused(why: &ErrorKind, doing: &str) -> Failure {
    let sentence = format!("could not {doing}: {why}");
    match why {
        ErrorKind::Invalid(_) | ErrorKind::NotFound | ErrorKind::Exists | ErrorKind::NameTooLong => {
            Failure::input(sentence)
        }
        _ => Failure::failed(sentence),
    }
}
