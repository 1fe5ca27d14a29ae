//! Whether the state machine would refuse a change now. The change runs on a transaction that is then dropped, so nothing is written.

use crate::codec::{fetch, fetch_all};
use crate::command::{Command, CommandReply, Stamped};
use crate::mutants::{Mutant, planted};
use crate::namespace::snapshots;
use crate::space::Space;
use crate::txn::{Fault, Txn};
use crate::view::{StateError, View};
use crate::{keys, quota, volumes};
use weft_proto::snapshots::{NamePath, NewSnapshot, Snapshot};
use weft_types::{ErrorKind, SnapshotId, Timestamp, VolumeId};

/// Why the command would be refused.
///
/// # Errors
/// When the state cannot be read.
pub fn refusal_of(view: &dyn View, command: Command) -> Result<Option<ErrorKind>, StateError> {
    Ok(match crate::apply(view, &Stamped { at: Timestamp::default(), command })?.reply {
        CommandReply::Refused(why) => Some(why),
        CommandReply::SetRefused(why) => Some(why.into()),
        _ => None,
    })
}

/// The same for a rollback, which is a command only within a session.
///
/// # Errors
/// When the state cannot be read.
pub fn refusal_of_rollback(
    view: &dyn View,
    volume: &str,
    snapshot: &str,
    path: &[Vec<u8>],
) -> Result<Option<ErrorKind>, StateError> {
    refusal_in(view, volume, |space| quota::within(space, |space| snapshots::roll_back_to(space, snapshot, path)))
}

/// The same for a snapshot of a path. Whether the mounts would pause for it is not known.
///
/// # Errors
/// When the state cannot be read.
pub fn refusal_of_snapshot(
    view: &dyn View,
    volume: &str,
    name: &str,
    path: &NamePath,
) -> Result<Option<ErrorKind>, StateError> {
    let new = NewSnapshot { name: name.to_owned(), id: SnapshotId(0), taken: None };
    refusal_in(view, volume, |space| snapshots::try_hold(space, path, new))
}

/// Why a protected snapshot keeps the volume from being deleted. The leader asks before it fences the volume's silent mounts.
///
/// # Errors
/// When the state cannot be read.
pub fn refusal_for_protected_snapshot(view: &dyn View, name: &str) -> Result<Option<ErrorKind>, StateError> {
    let Some(volume) = fetch::<VolumeId>(view, &keys::volume_name(name))? else { return Ok(None) };
    let snapshots: Vec<Snapshot> = fetch_all(view, &keys::snapshots_of(volume), usize::MAX)?;
    let protected = snapshots.iter().find(|snapshot| snapshot.protected && !planted(Mutant::DeleteProtectedVolume));
    Ok(protected.map(|Snapshot { name: snapshot, .. }| {
        ErrorKind::Invalid(format!(
            "its snapshot {snapshot} is protected: run `weft snapshot unprotect {name} {snapshot}` first"
        ))
    }))
}

fn refusal_in(
    view: &dyn View,
    volume: &str,
    change: impl FnOnce(&mut Space<'_, '_>) -> Result<(), Fault>,
) -> Result<Option<ErrorKind>, StateError> {
    let mut txn = Txn::new(view, Timestamp::default());
    match volumes::by_name(&txn, volume).and_then(|volume| change(&mut Space::new(&mut txn, volume.id))) {
        Ok(()) => Ok(None),
        Err(Fault::Refused(why)) => Ok(Some(why)),
        Err(Fault::SetRefused(why)) => Ok(Some(why.into())),
        Err(Fault::State(error)) => Err(error),
    }
}
