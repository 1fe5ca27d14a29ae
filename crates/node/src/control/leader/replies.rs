//! Results of the metadata state machine as replies of the control protocol.

use weft_meta::{CommandReply, StateError};
use weft_proto::control::ControlReply;

/// The reply to a request whose command was committed.
pub(crate) fn of_command(reply: CommandReply) -> ControlReply {
    match reply {
        CommandReply::Registered { incarnation, map_version } => ControlReply::Registered { incarnation, map_version },
        CommandReply::SetChanged { map_version } => ControlReply::SetChanged { map_version },
        CommandReply::SetRefused(refusal) => ControlReply::Refused(refusal.into()),
        CommandReply::Namespace(result) => ControlReply::Namespace(Box::new(result)),
        CommandReply::Refused(why) => ControlReply::Refused(why),
        CommandReply::Done
        | CommandReply::Joined { .. }
        | CommandReply::TokenAccepted { .. }
        | CommandReply::Volume(_)
        | CommandReply::VolumePurge { .. }
        | CommandReply::SessionOpened { .. } => ControlReply::Done,
    }
}

pub(crate) fn unreadable(error: &StateError) -> ControlReply {
    ControlReply::Refused(error.refusal())
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::ErrorKind;

    #[test]
    fn a_failed_store_sends_the_caller_to_the_next_leader_and_a_bad_record_does_not() {
        let failed = unreadable(&StateError::Store("Input/output error".to_owned()));
        assert!(matches!(failed, ControlReply::Refused(ErrorKind::Unavailable(_))));
        let missing = unreadable(&StateError::Missing { key: "inode 7".to_owned() });
        assert!(matches!(missing, ControlReply::Refused(ErrorKind::Io(_))));
    }
}
