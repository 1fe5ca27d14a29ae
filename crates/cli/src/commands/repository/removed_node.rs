//! Records which backup schedules were lost with a removed node, so that health reports them before they are late.

use super::Context;
use super::run::PROGRAM;
use crate::place::Place;
use crate::sessions::{Sessions, fail_with};
use weft_admin::Admin;
use weft_backup::backups::Backup;
use weft_command::Outcome;

/// The node is removed already, so a failure here is only a warning.
pub fn forget_schedules(context: Context<'_>, admin: &Admin, node: &str) {
    let all = weft_health::observe(admin).ok().and_then(|observed| weft_health::Backups::read(admin, &observed));
    let scheduled = all.iter().flat_map(|all| &all.backups).filter(|backup| backup.every_seconds.is_some());
    let mut volumes: Vec<String> =
        scheduled.filter_map(|backup| backup.of.split('/').next()).map(str::to_owned).collect();
    volumes.dedup();
    if volumes.is_empty() {
        return;
    }
    if let Err(why) = forget_in(context, &volumes, node) {
        eprintln!("weft: warning: could not record which backup schedules {node} had: {why}");
    }
    // Also if none is known to be lost: the node may be named unlike its machine, or have run an earlier release.
    eprintln!(
        "weft: warning: backups that were scheduled only on {node} no longer run: see `weft backup status`, and repeat \
         `weft backup init` and `weft backup schedule` on another machine"
    );
}

fn forget_in(context: Context<'_>, volumes: &[String], node: &str) -> Outcome {
    let troubles = Sessions::new(context, PROGRAM)?.in_these(volumes, async |name, volume| {
        for backup in Backup::all(volume).await? {
            if backup.update(volume, |backup| backup.remove_host(node)).await?.has_lost_schedule() {
                let (place, repository) = (Place::new(name, &backup.path), backup.repository.escape_debug());
                eprintln!("weft: warning: no machine is left that backs up {place} to {repository}");
            }
        }
        Ok(())
    })?;
    fail_with(&troubles)
}
