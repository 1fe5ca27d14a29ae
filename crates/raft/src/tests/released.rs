//! What Raft says between members of one protocol.

use crate::network::{Answer, Message as Raft};
use weft_types::released::{Examples, Message, check};

#[test]
fn messages_of_raft_mean_what_they_meant_when_the_protocol_was_released() {
    let messages = [Message::of::<Raft>("raft-message"), Message::of::<Answer>("raft-answer")];
    check(env!("CARGO_MANIFEST_DIR"), weft_proto::PROTOCOL_VERSION, &messages);
    // Stored logs and snapshots of protocol 4 have these types too.
    let _ = Examples::read(env!("CARGO_MANIFEST_DIR"), 4, &messages);
}
