//! Features are used once every box knows them, however boxes come, go and change their releases meanwhile (decision 0049).

use super::leading::Clock;
use super::model::seeded;
use super::world::{World, create};
use super::{Outcome, must};
use weft_meta::command::Command;
use weft_meta::leader::{LeaderAction, LeaderEvent};
use weft_meta::{StateError, read};
use weft_proto::namespace::{Credentials, Mutation, NO_NAME, NamespaceReply, NewInode, Query, RenameMode};
use weft_types::map::NodeState;
use weft_types::{ErrorKind, FeatureLevel, FileKind, InodeNumber, NodeId, SessionId};

const BOXES: usize = 3;
const EARLIER: FeatureLevel = FeatureLevel(0);
const ROOT: InodeNumber = InodeNumber::ROOT;

fn used(w: &World) -> FeatureLevel {
    read::feature_level(&w.view).unwrap()
}

fn without_features() -> World {
    let mut w = World::of_protocol_4(BOXES as u64);
    w.volume("v", 3, 1);
    w.level();
    w
}

/// Boxes whose releases are exchanged, one of them at a time or back again.
struct Boxes {
    w: World,
    clock: Clock,
    knows: [FeatureLevel; BOXES],
    /// What leaders have proposed. It may be committed much later.
    proposed: Vec<Command>,
}

impl Boxes {
    fn hear(&mut self, node: usize) {
        let number = node as u64 + 1;
        let (incarnation, features) = (self.w.incarnation(number), self.knows[node]);
        self.clock.step(LeaderEvent::NodeKnows { node: NodeId(number), incarnation, features });
    }

    fn restart(&mut self, node: usize, with: FeatureLevel) {
        self.knows[node] = with;
        self.w.restart(node as u64 + 1, true);
        self.clock.applied(&self.w);
    }

    fn tick(&mut self) {
        self.clock.pass(250);
        self.proposed.extend(self.clock.tick().into_iter().filter_map(|action| match action {
            LeaderAction::Propose(command @ Command::UseFeatures { .. }) => Some(command),
            _ => None,
        }));
    }

    fn commit(&mut self, at: usize) -> Outcome {
        let command = self.proposed.remove(at);
        self.w.run(command);
        self.clock.applied(&self.w);
        let all_know = self.knows.iter().min().copied().unwrap_or_default();
        must!(used(&self.w) <= all_know, "{:?} is used, and the boxes know {:?}", used(&self.w), self.knows);
        Ok(())
    }
}

fn exchange(seed: u64) -> Outcome {
    let w = without_features();
    let clock = Clock::lead(&w);
    let mut boxes = Boxes { w, clock, knows: [EARLIER; BOXES], proposed: Vec::new() };
    let mut random = seeded(seed);
    for _ in 0..200 {
        let node = random.below(BOXES as u64) as usize;
        match random.below(10) {
            0..4 => boxes.hear(node),
            // Nobody goes back once features are used: the release of before does not read the state.
            4 if used(&boxes.w) == EARLIER => boxes.restart(node, EARLIER),
            4..6 => boxes.restart(node, FeatureLevel::KNOWN),
            6 => boxes.clock = Clock::lead(&boxes.w),
            7 if !boxes.proposed.is_empty() => {
                let at = random.below(boxes.proposed.len() as u64) as usize;
                boxes.commit(at)?;
            }
            _ => boxes.tick(),
        }
    }
    (0..BOXES).for_each(|node| boxes.restart(node, FeatureLevel::KNOWN));
    (0..BOXES).for_each(|node| boxes.hear(node));
    boxes.clock.pass(10_000);
    boxes.tick();
    while !boxes.proposed.is_empty() {
        boxes.commit(0)?;
    }
    must!(used(&boxes.w) == FeatureLevel::KNOWN, "every box knows all features, and they are not used");
    boxes.w.verdict()
}

pub(super) fn boxes_are_exchanged_one_by_one() -> Outcome {
    (0..100).try_for_each(exchange)
}

#[test]
fn nothing_is_used_that_a_box_does_not_know() {
    boxes_are_exchanged_one_by_one().unwrap();
}

pub(super) fn a_mount_is_waited_for_while_it_is_heard() -> Outcome {
    for is_upgraded in [true, false] {
        let mut w = without_features();
        let session = w.session();
        let mut boxes = Boxes { clock: Clock::lead(&w), w, knows: [FeatureLevel::KNOWN; BOXES], proposed: Vec::new() };
        (0..BOXES).for_each(|node| boxes.hear(node));
        let mut is_raised = |heard: Option<FeatureLevel>| {
            for _ in 0..60 {
                boxes.tick();
                if let Some(features) = heard {
                    boxes.clock.step(LeaderEvent::SessionKnows { session, features });
                    boxes.clock.step(LeaderEvent::SessionHeard { session });
                }
            }
            !boxes.proposed.is_empty()
        };
        must!(!is_raised(Some(EARLIER)), "the level rises beside a mount that does not know it");
        must!(is_raised(is_upgraded.then_some(FeatureLevel::KNOWN)), "a mount is waited for in vain");
    }
    Ok(())
}

#[test]
fn a_release_that_does_not_know_what_is_used_reads_nothing() {
    let mut w = World::cluster(1);
    let known_by = vec![(NodeId(1), w.incarnation(1))];
    w.run(Command::UseFeatures { up_to: FeatureLevel::KNOWN, known_by });
    assert_eq!(w.map().nodes[0].state, NodeState::Live);
    // The releases before there were features read the record like this.
    let earlier = weft_meta::internals::fetch::<u64>(&w.view, weft_meta::keys::MAP_VERSION);
    assert!(matches!(earlier, Err(StateError::Corrupt { .. })), "{earlier:?}");
    let later = FeatureLevel(FeatureLevel::KNOWN.0 + 1);
    let record = weft_meta::internals::encode_map_version(later, w.map().version).unwrap();
    w.view.write(vec![(weft_meta::keys::MAP_VERSION.to_vec(), Some(record))]);
    let refused = read::map_version(&w.view).unwrap_err().to_string();
    assert!(refused.contains("install the release that the other nodes run"), "{refused}");
}

fn nameless() -> Mutation {
    let credentials = Credentials { uid: 7, gid: 8, umask: 0o022 };
    let (name, new) = (NO_NAME.to_vec(), NewInode::Regular);
    Mutation::Create { parent: ROOT, name, new, mode: 0o666, credentials, open: true }
}

fn with_features() -> (World, SessionId) {
    let mut w = World::with_group(3, 3);
    let known_by = (1..=3).map(|node| (NodeId(node), w.incarnation(node))).collect();
    w.run(Command::UseFeatures { up_to: FeatureLevel::KNOWN, known_by });
    let session = w.session();
    (w, session)
}

fn made(w: &mut World, session: SessionId) -> InodeNumber {
    match w.mutate(session, nameless()) {
        Ok(NamespaceReply::Opened { record, .. }) => {
            assert_eq!((record.attributes.links, record.attributes.mode), (0, 0o644));
            record.attributes.inode
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_file_without_a_name_gets_one_or_goes_with_its_last_close() {
    let (mut w, s) = with_features();
    let (kept, dropped) = (made(&mut w, s), made(&mut w, s));
    assert_eq!(read::facts(&w.view).unwrap().keepers.len(), 2);
    let link = |inode, name: &str| Mutation::Link { inode, parent: ROOT, name: name.into() };
    w.mutate(s, link(kept, "a")).unwrap();
    assert_eq!(read::facts(&w.view).unwrap().keepers.len(), 1);
    for inode in [kept, dropped] {
        w.mutate(s, Mutation::Close { inode }).unwrap();
    }
    assert_eq!(w.record(kept).attributes.links, 1);
    assert_eq!(w.query(Query::Attributes { inode: dropped }), Err(ErrorKind::NotFound));
    // It had a name, and gets none again.
    w.open(s, kept, false).unwrap();
    w.mutate(s, Mutation::Unlink { parent: ROOT, name: b"a".to_vec() }).unwrap();
    assert_eq!(w.mutate(s, link(kept, "b")), Err(ErrorKind::NotFound));
    w.verdict().unwrap();
}

#[test]
fn a_cluster_that_does_not_use_it_yet_answers_as_it_always_did() {
    let mut w = without_features();
    let s = w.session();
    assert!(matches!(w.mutate(s, nameless()), Err(ErrorKind::Invalid(_))));
    assert!(w.mutate(s, create(ROOT, "a", NewInode::Regular, 0o644)).is_ok());
}

#[test]
fn a_name_that_moves_leaves_a_whiteout() {
    let (mut w, s) = with_features();
    let whiteout = |w: &World, name: &str| match w.query(Query::Lookup { parent: ROOT, name: name.into() }) {
        Ok(NamespaceReply::Record(record)) => {
            (record.attributes.kind, record.attributes.device) == (FileKind::CharacterDevice, 0)
        }
        other => panic!("{other:?}"),
    };
    let cover =
        |mode| Mutation::Rename { parent: ROOT, name: b"a".into(), new_parent: ROOT, new_name: b"b".into(), mode };
    let file = w.make(s, ROOT, "a", NewInode::Regular).unwrap();
    w.mutate(s, cover(RenameMode::CoverNoReplace)).unwrap();
    assert!(whiteout(&w, "a") && w.record(file).attributes.links == 1);
    assert_eq!(w.mutate(s, cover(RenameMode::CoverNoReplace)), Err(ErrorKind::Exists));
    // The whiteout itself moves, and leaves another one.
    w.mutate(s, cover(RenameMode::Cover)).unwrap();
    assert!(whiteout(&w, "a") && whiteout(&w, "b"));
    w.verdict().unwrap();
}
