//! Members of one protocol vote together, so a command of the log means the same to all of them.

use weft_meta::command::Command;
use weft_types::released::{Message, check};

#[test]
fn commands_mean_what_they_meant_when_the_protocol_was_released() {
    check(env!("CARGO_MANIFEST_DIR"), weft_proto::PROTOCOL_VERSION, &[Message::of::<Command>("command")]);
}
