//! Waits until a node in maintenance can stop without a pause for writes.

use crate::Admin;
use std::time::{Duration, Instant};
use weft_command::{Failure, Outcome};
use weft_types::{NodeId, PgRecord};

/// Each group is handed over within a heartbeat.
const HAND_OVER_PATIENCE: Duration = Duration::from_secs(30);
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// # Errors
/// When the node stays the primary of a group, or the cluster does not answer.
pub fn wait_until_idle(admin: &Admin, node: NodeId) -> Outcome {
    wait_until_it_leads_nothing(admin, node, HAND_OVER_PATIENCE)?;
    wait_until_writes_avoid(admin, node)
}

/// Waits until a node leads no group. Nobody who writes notices then when it goes.
///
/// # Errors
/// When it still leads one after `patience`.
fn wait_until_it_leads_nothing(admin: &Admin, node: NodeId, patience: Duration) -> Outcome {
    let by = Instant::now() + patience;
    // A single replica has none to hand over to.
    let leads = |pg: &&PgRecord| pg.replicas > 1 && pg.primary_member().is_some_and(|member| member.node == node);
    loop {
        let count = admin.leader_status()?.map.pgs.iter().filter(leads).count();
        if count == 0 {
            return Ok(());
        }
        if Instant::now() >= by {
            return Err(Failure::failed(format!(
                "it is still the primary of {count} placement groups, because they have no other up-to-date replica: \
                 see `weft cluster health`"
            )));
        }
        std::thread::sleep(LOOK_INTERVAL);
    }
}

/// Waits until the replicas of a node in maintenance have left the in-sync sets that can do without them.
/// A replica that stays is no error: a leader of an earlier release takes none out.
fn wait_until_writes_avoid(admin: &Admin, node: NodeId) -> Outcome {
    const PATIENCE: Duration = Duration::from_secs(2);
    let by = Instant::now() + PATIENCE;
    let is_spare = |pg: &PgRecord| {
        pg.members.iter().any(|member| member.node == node && !member.state.is_out())
            && pg.boxes_with(|member| member.node != node && member.is_level()) >= usize::from(pg.min_in_sync)
    };
    while admin.leader_status()?.map.pgs.iter().any(is_spare) && Instant::now() < by {
        std::thread::sleep(LOOK_INTERVAL);
    }
    Ok(())
}
