//! Which events stay, from `replay::LONG_HISTORY` on: those of many groups become one, and each class displaces only its own.
//!
//! Guarantees: an event that stands for others has the newest number, so whoever follows the list sees it. The classes are replicated
//! state, so to change one takes a feature level. Must not know: what an event says.

use crate::keys;
use crate::txn::Txn;
use crate::view::StateError;
use serde::{Deserialize, Serialize};
use weft_types::limits::MAX_EVENTS;
use weft_types::{EventKind, NodeId};

/// A node's resync goes from one group to the next within this.
const ROUTINE_BURST_SECONDS: u64 = 600;
const BURST_SECONDS: u64 = 60;
const MOST_BURSTS: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    /// What administrators did, and what went wrong.
    Notable,
    /// What every restart of a node or host brings.
    Routine,
    /// The same, of which health warns while it lasts.
    Outage,
    Vm,
    /// A script that deletes images must not displace the record of a failure.
    Destruction,
    /// Every VM has one each night.
    Backup,
}

/// Not by severities, which a release may change.
const fn class_of(kind: EventKind) -> Class {
    use EventKind as K;
    match kind {
        K::NodeRegistered
        | K::KeyAdded
        | K::SessionFencingBegan
        | K::SessionReleased
        | K::ReplicaInSync
        | K::ReplicaSyncing
        | K::ReplicaReplacementBegan
        | K::ReplicaDataDeleted
        | K::ResyncBegan
        | K::ResyncCompleted => Class::Routine,
        K::NodeStopped | K::ReplicaOutOfSync | K::ReplicaStalled | K::NoPrimary => Class::Outage,
        K::VmChanged => Class::Vm,
        K::Destruction => Class::Destruction,
        K::BackupMade | K::BackupRestored => Class::Backup,
        _ => Class::Notable,
    }
}

/// By which node an event is combined with others of its kind. `None` if each stays: also those that name what cannot be repaired.
const fn combined_by(kind: EventKind, node: NodeId) -> Option<NodeId> {
    use EventKind as K;
    match kind {
        // Every primary reports these of the one node that has come or gone.
        K::ResyncBegan | K::ResyncCompleted | K::ReplicaStalled => Some(NodeId(0)),
        K::ReplicaInSync
        | K::ReplicaSyncing
        | K::ReplicaOutOfSync
        | K::ReplicaIncomplete
        | K::ReplicaReplacementBegan
        | K::ReplicaDataDeleted
        | K::ForcedReplicaCaughtUp
        | K::NoPrimary
        | K::WritesMayBeLost
        | K::UncleanLogAccepted
        | K::ReplayTimedOut
        | K::DataDamagedInTransit
        | K::BlockRepaired
        | K::ScrubRepaired => Some(node),
        _ => None,
    }
}

#[derive(Serialize, Deserialize)]
struct Burst {
    kind: EventKind,
    node: NodeId,
    /// Of its event, in that event's class.
    place: u64,
    last_seconds: i64,
    earlier_events: u64,
}

/// Makes room for the event with this number, and returns what its text has to end with.
pub(super) fn admit(
    txn: &mut Txn<'_>,
    number: u64,
    node: NodeId,
    kind: Option<EventKind>,
) -> Result<String, StateError> {
    if txn.fetch::<u64>(keys::UNCLASSED_EVENTS)?.is_none() {
        txn.put(keys::UNCLASSED_EVENTS.to_vec(), &(number - 1))?;
    }
    let class = kind.map_or(Class::Notable, class_of);
    let Some((kind, node)) = kind.and_then(|kind| Some((kind, combined_by(kind, node)?))) else {
        return append(txn, class, number).map(|_| String::new());
    };
    let (mut bursts, now_seconds) = (txn.fetch::<Vec<Burst>>(keys::EVENT_BURSTS)?.unwrap_or_default(), txn.at.seconds);
    bursts.retain(|burst| {
        let most_seconds = if class_of(burst.kind) == Class::Routine { ROUTINE_BURST_SECONDS } else { BURST_SECONDS };
        burst.last_seconds.abs_diff(now_seconds) <= most_seconds
    });
    let earlier = bursts.extract_if(.., |burst| (burst.kind, burst.node) == (kind, node)).last();
    let (place, earlier_events) = match earlier {
        Some(burst) if remove(txn, class, burst.place)? => {
            txn.put(keys::event_place(class as u8, burst.place), &number)?;
            (burst.place, burst.earlier_events + 1)
        }
        _ => (append(txn, class, number)?, 0),
    };
    bursts.push(Burst { kind, node, place, last_seconds: now_seconds, earlier_events });
    bursts.drain(..bursts.len().saturating_sub(MOST_BURSTS));
    txn.put(keys::EVENT_BURSTS.to_vec(), &bursts)?;
    Ok(if earlier_events == 0 { String::new() } else { format!("; {earlier_events} more of this kind just before") })
}

/// Returns its place.
fn append(txn: &mut Txn<'_>, class: Class, number: u64) -> Result<u64, StateError> {
    let place = txn.count_up(&keys::event_place(class as u8, 0))?;
    txn.put(keys::event_place(class as u8, place), &number)?;
    if place > MAX_EVENTS {
        remove(txn, class, place - MAX_EVENTS)?;
    }
    // Events from before there were classes count as notable ones, and are the oldest of them.
    if class == Class::Notable && place <= MAX_EVENTS {
        let last = txn.counter(keys::UNCLASSED_EVENTS)?;
        (last + place).checked_sub(MAX_EVENTS).into_iter().for_each(|oldest| txn.remove(keys::event(oldest)));
    }
    Ok(place)
}

/// Whether there was an event.
fn remove(txn: &mut Txn<'_>, class: Class, place: u64) -> Result<bool, StateError> {
    let key = keys::event_place(class as u8, place);
    let number: Option<u64> = txn.fetch(&key)?;
    number.into_iter().for_each(|number| txn.remove(keys::event(number)));
    txn.remove(key);
    Ok(number.is_some())
}
