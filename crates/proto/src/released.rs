//! Every message means in this release what it meant when its protocol was released.

use crate::admin::{AdminReply, AdminRequest, JoinReply, JoinRequest};
use crate::control::{ControlReply, ControlRequest};
use crate::data::{DataReply, DataRequest};
use crate::frame::Refusal;
use crate::hello::{Hello, HelloReply};
use crate::namespace::{Mutation, NamespaceReply, Notice, Query};
use crate::replication::{Bundle, Envelope, Message as Replication};
use weft_types::DataError;
use weft_types::released::{Message, check};

#[test]
fn messages_mean_what_they_meant_when_the_protocol_was_released() {
    check(env!("CARGO_MANIFEST_DIR"), crate::PROTOCOL_VERSION, &messages());
}

pub(crate) fn messages() -> Vec<Message> {
    vec![
        Message::of::<Hello>("hello"),
        Message::of::<HelloReply>("hello-reply"),
        Message::of::<JoinRequest>("join-request"),
        Message::of::<JoinReply>("join-reply"),
        Message::of::<Refusal>("refusal"),
        Message::of::<ControlRequest>("control-request"),
        Message::of::<ControlReply>("control-reply"),
        Message::of::<AdminRequest>("admin-request"),
        Message::of::<AdminReply>("admin-reply"),
        Message::of::<Mutation>("mutation"),
        Message::of::<Query>("query"),
        Message::of::<NamespaceReply>("namespace-reply"),
        Message::of::<Notice>("notice"),
        Message::of::<DataRequest>("data-request"),
        Message::of::<Result<DataReply, DataError>>("data-reply"),
        Message::of::<Envelope>("envelope"),
        Message::of::<Bundle>("bundle"),
        Message::of::<Replication>("replication"),
        Message::of::<weft_types::shard::ShardFacts>("shard"),
    ]
}
