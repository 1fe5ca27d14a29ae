//! Which backup a command means when the operator names none. This decides and does nothing.
//!
//! Guarantees: it is the newest that holds the path, or the choice is refused because another one may be.

use crate::census::Listing;
use crate::error::{Error, Result};
use crate::format::Summary;
use crate::mutants::{Mutant, planted};
use jiff::Timestamp;
use weft_backup::TreePath;

/// Clocks that are set right differ by less.
const CLOCK_TOLERANCE_SECONDS: i64 = 3600;

/// `None`: no backup holds the path. `cluster` is the id of the one that asks, if the command has one.
///
/// # Errors
/// When it is not clear which is the newest, or of which cluster.
pub fn choose<'l>(
    listing: &'l Listing,
    volume: &str,
    path: &TreePath,
    cluster: Option<&str>,
    now: Timestamp,
) -> Result<Option<&'l Summary>> {
    let holds = |backup: &&Summary| backup.origin.volume == volume && path.is_within(&backup.origin.path);
    let refuse = |why: String| {
        Err(Error::NotClear(format!("{why}: see `weft backup list`, and name a backup with --backup ID")))
    };
    let all: Vec<&Summary> = listing.backups.iter().filter(holds).collect();
    let newest = all.last().copied();
    let unconfirmed = listing.unconfirmed.iter().filter(holds).map(|backup| backup.id);
    let mut doubtful = listing.unreadable.iter().copied().chain(unconfirmed);
    if let Some(other) = doubtful.find(|other| newest.is_none_or(|newest| *other > newest.id)) {
        return refuse(format!("backup {} has lost a part of its index, and may be the newest", other.short()));
    }
    let Some(newest) = newest else { return Ok(None) };
    if all.len() > 1 && newest.taken.seconds > now.as_second() + CLOCK_TOLERANCE_SECONDS {
        return refuse(format!("backup {} is dated in the future, so a clock is or was wrong", newest.id.short()));
    }
    // Either may be meant: the other cluster was a drill, or it ran the VMs while this one was down.
    if let Some(own) = all.iter().rfind(|backup| Some(backup.origin.cluster()) == cluster)
        && own.origin.cluster() != newest.origin.cluster()
        && !planted(Mutant::ChooseOtherCluster)
    {
        let (own, other) = (own.id.short(), newest.id.short());
        return refuse(format!(
            "this cluster's last backup of the path is {own}, and another cluster has made {other} since"
        ));
    }
    // After a site was lost, all backups of the new cluster follow those of the old one.
    let since_its_first = all.iter().skip_while(|backup| backup.origin.site != newest.origin.site);
    if let Some(other) = since_its_first.filter(|backup| backup.origin.site != newest.origin.site).last() {
        let (one, other) = (newest.id.short(), other.id.short());
        return refuse(format!("two clusters or volumes back up this path here, last as {one} and {other}"));
    }
    Ok(Some(newest))
}
