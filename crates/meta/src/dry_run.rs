//! Whether the state machine would refuse a change now. The change runs on a transaction that is then dropped, so nothing is written.

use crate::command::{Command, CommandReply, Stamped};
use crate::namespace::snapshots;
use crate::space::Space;
use crate::txn::{Fault, Txn};
use crate::view::{StateError, View};
use crate::{quota, volumes};
use weft_types::{ErrorKind, Timestamp};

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
    let mut txn = Txn::new(view, Timestamp::default());
    let rolled = volumes::by_name(&txn, volume).and_then(|volume| {
        quota::within(&mut Space::new(&mut txn, volume.id), |space| snapshots::roll_back_to(space, snapshot, path))
    });
    match rolled {
        Ok(()) => Ok(None),
        Err(Fault::Refused(why)) => Ok(Some(why)),
        Err(Fault::SetRefused(why)) => Ok(Some(why.into())),
        Err(Fault::State(error)) => Err(error),
    }
}
