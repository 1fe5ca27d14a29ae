//! A log of protocol 4 is read and written as commit c2744cd does it (design 3.1). The code of that commit wrote both files that are read here.

use super::world::World;
use super::{Outcome, must};
use weft_meta::earlier::{BEGIN_PROTOCOL_5, for_every_box, protocol};
use weft_meta::{Applied, Command, MemoryView, Stamped, View as _, apply};
use weft_proto::Protocol;
use weft_types::arbitrary::value;
use weft_types::codec::decode;
use weft_types::released::{Examples, Message, parts};

/// The logs of that commit's own tests, with an empty line between two. A line has the kind of a command, its bytes and its [`fingerprint`].
const LOGS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/released/effects-4.txt");

/// Of the reply, and of the records that the command changes.
fn fingerprint(view: &MemoryView, applied: &Applied) -> String {
    let changes: Vec<_> = applied.batch.iter().filter(|(key, value)| view.get(key).unwrap() != *value).collect();
    blake3::hash(&weft_types::codec::encode(&(changes, &applied.reply)).unwrap()).to_hex()[..8].to_owned()
}

pub(super) fn logs_of_protocol_4_have_the_effects_that_they_had() -> Outcome {
    for log in std::fs::read_to_string(LOGS).unwrap().split("\n\n") {
        let mut view = MemoryView::new();
        for line in log.lines() {
            let (_, bytes, expected) = parts(line).unwrap();
            let command: Stamped = decode(&bytes).unwrap();
            let applied = apply(&view, &command).unwrap();
            must!(fingerprint(&view, &applied) == expected, "{command:?} has another effect: {applied:?}");
            view.write(applied.batch);
        }
    }
    Ok(())
}

pub(super) fn only_what_protocol_4_knows_is_proposed() -> Outcome {
    let examples = Examples::read(env!("CARGO_MANIFEST_DIR"), 4, &[Message::of::<Command>("command")]);
    let w = World::of_protocol_4(3);
    for command in (0..2000).filter_map(value::<Command>) {
        // Some of these have variants of today within.
        let is_plain = !matches!(command, Command::Mutate { .. } | Command::ChangeSet(_));
        match for_every_box(&w.view, command.clone()) {
            Ok(Command::UseFeatures { .. }) => {}
            Ok(proposed) => must!(examples.has("command", &proposed), "{proposed:?} is proposed"),
            Err(_) => must!(!(is_plain && examples.has("command", &command)), "{command:?} is refused"),
        }
    }
    Ok(())
}

#[test]
fn a_box_of_protocol_4_makes_the_same_state_of_the_same_log() {
    logs_of_protocol_4_have_the_effects_that_they_had().unwrap();
}

#[test]
fn a_log_that_a_release_of_protocol_5_began_is_in_that_protocol_without_any_feature() {
    let mut w = World::of_protocol_4(1);
    assert_eq!(protocol(&w.view).unwrap(), Protocol::V4);
    w.run(BEGIN_PROTOCOL_5);
    assert_eq!(protocol(&w.view).unwrap(), Protocol::V5);
}
