//! Holds this module against `released/protocol-4.txt`, which the code of commit c2744cd has written.

use super::{ControlReply, control_request, data_reply, replies};
use crate::control::{self, ControlRequest};
use crate::released::messages;
use weft_types::arbitrary::value;
use weft_types::released::{Examples, Message};

const VALUES: u64 = 3000;

fn examples() -> Examples {
    let own = [Message::of::<ControlReply>("control-reply"), Message::of::<replies::AdminReply>("admin-reply")];
    let parts = [Message::of::<control::SetChange>("set-change"), Message::of::<weft_types::ErrorKind>("error")];
    Examples::read(env!("CARGO_MANIFEST_DIR"), 4, &[&own[..], &parts, &messages()].concat())
}

#[test]
fn a_node_of_protocol_4_is_asked_all_that_it_knows_and_nothing_else() {
    let examples = examples();
    let is_known = |request: &ControlRequest| match request {
        ControlRequest::Admin(request) => examples.has("admin-request", request),
        ControlRequest::Mutate { mutation, .. } => {
            examples.has("mutation", mutation) && !format!("{mutation:?}").contains("mode: Cover")
        }
        ControlRequest::Query { query, .. } => examples.has("query", query),
        ControlRequest::ChangeSet(request) => examples.has("set-change", &request.change),
        other => examples.has("control-request", other),
    };
    for request in (0..VALUES).filter_map(value::<ControlRequest>) {
        match control_request(request.clone()) {
            Ok(asked) => assert!(is_known(&asked), "{asked:?}"),
            Err(_) => assert!(!is_known(&request), "{request:?}"),
        }
    }
}

#[test]
fn a_peer_of_protocol_4_can_read_every_reply() {
    let examples = examples();
    for reply in (0..VALUES).filter_map(value::<control::ControlReply>).map(ControlReply::from) {
        match &reply {
            ControlReply::Notices { notices, .. } => {
                assert!(notices.iter().all(|notice| examples.has("notice", notice)), "{notices:?}");
            }
            ControlReply::Refused(why) | ControlReply::Namespace(Err(why)) => {
                assert!(examples.has("error", why), "{why}")
            }
            _ => {}
        }
        assert_eq!(ControlReply::from(control::ControlReply::from(reply.clone())), reply);
    }
    let placed = Ok(crate::data::DataReply::Placed(value(1).unwrap()));
    assert!(!examples.has("data-reply", &placed) && examples.has("data-reply", data_reply(&placed)));
}
