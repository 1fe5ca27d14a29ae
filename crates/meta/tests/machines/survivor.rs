//! Two of three voters are gone for good, and the cluster goes on from what the third knows (decision 0046).

use super::world::{PG, World, create};
use super::{Outcome, must};
use std::collections::BTreeSet;
use weft_meta::{Command, CommandReply};
use weft_proto::control::SetChange;
use weft_proto::namespace::{AttributeChange, Mutation, NamespaceReply, NewInode};
use weft_types::{ErrorKind, InodeNumber, NodeId, ObjectId, SessionId};

const SURVIVOR: u64 = 3;

fn go_on_without(world: &mut World, gone: &[u64]) -> CommandReply {
    world.run(Command::GoOnWithout { gone: gone.iter().map(|id| NodeId(*id)).collect() })
}

fn three_voters() -> World {
    let mut world = World::with_group(3, 3);
    world.run(Command::SetVoters { voters: [1, 2, 3].map(NodeId).into() });
    world
}

fn file(world: &mut World, session: SessionId, name: &str) -> Result<(InodeNumber, ObjectId), ErrorKind> {
    match world.mutate(session, create(InodeNumber::ROOT, name, NewInode::Regular, 0o644))? {
        NamespaceReply::Record(record) => Ok((record.attributes.inode, record.object)),
        other => panic!("not a record: {other:?}"),
    }
}

/// One number of each kind that clients and nodes remember, as given next.
fn given(world: &mut World) -> Vec<(&'static str, u64)> {
    let session = world.session();
    let (inode, object) = file(world, session, "new").unwrap();
    let change = |size_bytes| AttributeChange { size_bytes: Some(size_bytes), ..AttributeChange::default() };
    world.open(session, inode, true).unwrap();
    for size_bytes in [8192, 4096] {
        world.mutate(session, Mutation::SetAttributes { inode, change: change(size_bytes) }).unwrap();
    }
    let joined = world.run(Command::JoinNode { node: super::world::new_node("n4"), token: None });
    let CommandReply::Joined { node, .. } = joined else { panic!("{joined:?}") };
    let (map, pg) = (world.map(), world.pg());
    vec![
        ("session", session.0),
        ("inode", inode.0),
        ("object", object.0),
        ("truncate generation", world.record(inode).generation.0),
        ("node", node.0),
        ("incarnation", world.incarnation(SURVIVOR).0),
        ("epoch", pg.epoch.0),
        ("set version", pg.set_version.0),
        ("map version", map.version.0),
    ]
}

pub(super) fn nothing_is_given_twice() -> Outcome {
    let mut w = three_voters();
    let mount = w.session();
    let known = w.view.clone();
    // What the others still did, and the third has not heard of.
    w.restart(SURVIVOR, true);
    let lost = given(&mut w);
    let last_run = w.incarnation(SURVIVOR);
    w.view = known;

    let reply = go_on_without(&mut w, &[1, 2]);
    must!(reply == CommandReply::Done, "{reply:?}");
    let registered = w.register(SURVIVOR, last_run.0, None);
    must!(matches!(registered, CommandReply::Registered { .. }), "the one that is left is refused: {registered:?}");
    let pg = w.pg();
    w.run(Command::ElectLossy { pg: PG, epoch: pg.epoch, set_version: pg.set_version });
    w.run(Command::Recovery(weft_meta::recovery::Step::Checked { volume: PG.volume }));
    for ((what, before), (_, now)) in lost.into_iter().zip(given(&mut w)) {
        must!(now > before, "{what} {now} may have been given before: {before} was");
    }
    let old = file(&mut w, mount, "late");
    must!(old == Err(ErrorKind::Fenced), "a mount from before goes on: {old:?}");
    w.verdict()
}

pub(super) fn a_majority_is_not_given_up() -> Outcome {
    let mut w = three_voters();
    let reply = go_on_without(&mut w, &[1]);
    must!(matches!(reply, CommandReply::Refused(_)), "two of three are given up for one: {reply:?}");
    w.verdict()
}

#[test]
fn the_one_that_is_left_leads_with_what_it_has_and_the_others_stay_out() {
    let mut w = three_voters();
    assert_eq!(go_on_without(&mut w, &[1, 2]), CommandReply::Done);
    assert!(matches!(w.restart(1, true), CommandReply::Refused(_)));
    w.restart(SURVIVOR, true);
    let pg = w.pg();
    let replies = [
        w.run(Command::ElectLossy { pg: PG, epoch: pg.epoch, set_version: pg.set_version }),
        w.change(SetChange::AcceptLoss { from: pg.loss_generation }),
        w.level(),
    ];
    assert!(replies.iter().all(|reply| matches!(reply, CommandReply::SetChanged { .. })), "{replies:?} {pg:?}");
    assert_eq!(w.leader_node(), SURVIVOR);
    assert!(w.pg().primary_member().unwrap().is_level(), "{:?}", w.pg());
}

#[test]
fn with_enough_voters_left_nobody_is_given_up() {
    let mut w = three_voters();
    let before = w.map();
    for gone in [&[1][..], &[9], &[]] {
        let reply = go_on_without(&mut w, gone);
        assert!(matches!(reply, CommandReply::Refused(_)), "{gone:?}: {reply:?}");
    }
    assert_eq!(w.map(), before);
    // The only voter of two boxes was on the other one.
    let mut w = World::with_group(2, 2);
    w.run(Command::SetVoters { voters: BTreeSet::from([NodeId(1)]) });
    assert_eq!(go_on_without(&mut w, &[1]), CommandReply::Done);
}
