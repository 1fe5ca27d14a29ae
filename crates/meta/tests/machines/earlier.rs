//! Logs of earlier releases are replayed with the effects that they had (design 3.1). The code of those releases wrote the files in `released/`.

use super::world::World;
use super::{Outcome, must};
use weft_meta::replay::{BEGIN_PROTOCOL_5, raise_to_oldest_peer};
use weft_meta::{Applied, Command, MemoryView, Stamped, View as _, apply, keys, read};
use weft_types::FeatureLevel;
use weft_types::codec::{decode, encode};
use weft_types::released::{Examples, Message, parts};

/// The logs of the tests of c2744cd, with an empty line between two. A line has the kind of a command, its bytes and its [`fingerprint`].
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

#[test]
fn a_box_of_protocol_4_makes_the_same_state_of_the_same_log() {
    logs_of_protocol_4_have_the_effects_that_they_had().unwrap();
}

#[test]
fn the_commands_of_protocol_4_mean_what_they_meant() {
    let examples = Examples::read(env!("CARGO_MANIFEST_DIR"), 4, &[Message::of::<Command>("command")]);
    assert!(examples.has("command", &Command::Nothing));
}

/// Logs from the tests of 868b5efb, with an empty line between two. The first line of each has its [`effects_at`] for the levels 0 to 30.
const LOGS_OF_LEVELS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/released/effects-5.txt");

fn raise(view: &MemoryView, up_to: FeatureLevel) -> Command {
    let nodes = read::cluster_map(view, None).unwrap().nodes;
    Command::UseFeatures { up_to, known_by: nodes.iter().map(|node| (node.id, node.incarnation)).collect() }
}

/// The replies and the changed records of a log that runs at `level` from its second command on, and is raised to level 30 at its end.
fn effects_at(log: &[Stamped], level: FeatureLevel) -> String {
    let run = |view: &mut MemoryView, command: &Stamped| {
        let applied = apply(view, command).unwrap();
        let changes = applied.batch.iter().filter(|(key, value)| view.get(key).unwrap() != *value);
        // The first byte of the map's version is the level itself.
        let changes = changes
            .map(|(key, value)| (key, value.as_ref().map(|value| &value[usize::from(key == keys::MAP_VERSION)..])));
        let effect = encode(&(Vec::from_iter(changes), &applied.reply)).unwrap();
        view.write(applied.batch);
        effect
    };
    let (mut view, at) = (MemoryView::new(), log[0].at);
    let mut effects = run(&mut view, &log[0]);
    let command = if level == FeatureLevel(0) { BEGIN_PROTOCOL_5 } else { raise(&view, level) };
    run(&mut view, &Stamped { at, command });
    effects.extend(log[1..].iter().flat_map(|command| run(&mut view, command)));
    if let Some(command) = raise_to_oldest_peer(&view).unwrap() {
        effects.extend(run(&mut view, &Stamped { at, command }));
    }
    blake3::hash(&effects).to_hex()[..8].to_owned()
}

#[test]
fn a_log_has_the_effects_of_its_feature_level() {
    for (number, text) in std::fs::read_to_string(LOGS_OF_LEVELS).unwrap().split("\n\n").enumerate() {
        let (recorded, commands) = text.split_once('\n').unwrap();
        let log: Vec<Stamped> =
            commands.lines().map(|line| decode(&parts(&format!("{line} ")).unwrap().1).unwrap()).collect();
        let effects: Vec<_> = (0..=30).map(|level| effects_at(&log, FeatureLevel(level))).collect();
        assert_eq!(effects.join(" "), recorded, "log {number}");
    }
}

#[test]
fn old_metadata_are_raised_without_waiting_for_a_dead_node() {
    let mut w = World::of_protocol_4(3);
    w.kill(3);
    w.run(raise_to_oldest_peer(&w.view).unwrap().unwrap());
    assert_eq!(read::feature_level(&w.view).unwrap(), FeatureLevel::OLDEST_PEER);
    assert_eq!(raise_to_oldest_peer(&w.view).unwrap(), None);
}
