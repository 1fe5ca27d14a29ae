//! Which layers a stale replica may hold (design 8.4).
//!
//! An operator can force a stale replica to serve, and it then needs every layer that it had when it left. Of a layer that was made
//! afterwards it has nothing. So departures are numbered, and a new layer notes the last number. Must not know: what becomes of layers.

use crate::codec::{fetch, fetch_all};
use crate::features::feature_level;
use crate::keys;
use crate::mutants::{Mutant, planted};
use crate::replay;
use crate::txn::Txn;
use crate::view::{StateError, View};
use weft_types::map::MemberState;
use weft_types::{DiskId, ObjectId, PgRecord, VolumeId};

/// The layers of a volume that some replica may hold otherwise than the up-to-date ones do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum StaleLayers {
    None,
    MadeBefore { departure: u64 },
    All,
}

impl StaleLayers {
    pub(super) fn of(view: &dyn View, volume: VolumeId) -> Result<Self, StateError> {
        if planted(Mutant::ForgetBeforeLevel) {
            return Ok(Self::None);
        }
        let groups: Vec<PgRecord> = fetch_all(view, &keys::groups_of(volume), usize::MAX)?;
        if feature_level(view)? < replay::BOUNDED_LAYERS {
            return Ok(if groups.iter().all(is_whole) { Self::None } else { Self::All });
        }
        let mut last = None;
        for group in &groups {
            for member in group.members.iter().filter(|member| !member.is_level()) {
                let departure = match member.state {
                    // It cannot be forced before it has been complete again.
                    MemberState::Syncing | MemberState::Incomplete => continue,
                    MemberState::Out => fetch::<u64>(view, &keys::departure(group.pg, member.disk))?,
                    MemberState::InSync { .. } => None,
                };
                if departure.is_none() {
                    return Ok(Self::All);
                }
                last = last.max(departure);
            }
        }
        Ok(last.map_or(Self::None, |departure| Self::MadeBefore { departure }))
    }

    pub(super) fn contain(self, view: &dyn View, volume: VolumeId, object: ObjectId) -> Result<bool, StateError> {
        Ok(match self {
            Self::None => false,
            Self::MadeBefore { departure } => fetch::<u64>(view, &keys::layer_birth(volume, object))? < Some(departure),
            Self::All => true,
        })
    }
}

fn is_whole(group: &PgRecord) -> bool {
    group.members.iter().all(|member| member.is_level()) && group.members.len() >= usize::from(group.replicas)
}

fn stale_disks(group: &PgRecord) -> impl Iterator<Item = DiskId> {
    group.members.iter().filter(|member| member.state == MemberState::Out).map(|member| member.disk)
}

/// With every change of a group.
pub(crate) fn note_departures(txn: &mut Txn<'_>, before: &PgRecord, after: &PgRecord) -> Result<(), StateError> {
    if feature_level(txn)? < replay::BOUNDED_LAYERS {
        return Ok(());
    }
    for disk in stale_disks(before).filter(|disk| !stale_disks(after).any(|still| still == *disk)) {
        txn.remove(keys::departure(after.pg, disk));
    }
    for disk in stale_disks(after) {
        let key = keys::departure(after.pg, disk);
        // One that left under an earlier feature level counts as leaving now.
        if txn.get(&key)?.is_none() {
            let number = txn.count_up(keys::LAST_DEPARTURE)?;
            txn.put(key, &number)?;
        }
    }
    Ok(())
}

/// The metadata went back in time: a replica that they call stale may have been in sync since.
pub(crate) fn forget_departures(txn: &mut Txn<'_>, volume: VolumeId) -> Result<(), StateError> {
    txn.remove_all(&keys::departures_of(volume), usize::MAX).map(drop)
}

pub(super) fn note_birth(txn: &mut Txn<'_>, volume: VolumeId, object: ObjectId) -> Result<(), StateError> {
    let departures = keys::departures_of(volume);
    if txn.scan(&departures, &keys::after_prefix(&departures), 1)?.is_empty() {
        return Ok(());
    }
    txn.put(keys::layer_birth(volume, object), &txn.counter(keys::LAST_DEPARTURE)?)
}
