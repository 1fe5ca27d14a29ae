//! Events have their kinds from `replay::TYPED_EVENTS` on, and before that the bytes that earlier releases write.

use super::world::World;
use weft_meta::replay;
use weft_meta::{Command, View as _, internals, keys, read};
use weft_proto::events::TypedEvent;
use weft_proto::namespace::Mutation;
use weft_proto::snapshots::SnapshotChange;
use weft_types::limits::MAX_EVENTS;
use weft_types::{EventKind, FeatureLevel, NodeId, RequestNumber, SessionId, Severity, VolumeId};

/// The highest level of a release without typed events.
const UNTYPED: FeatureLevel = replay::TIMES_AT_REST;

fn raise(w: &mut World, up_to: FeatureLevel) {
    let known_by = w.map().nodes.iter().map(|node| (node.id, node.incarnation)).collect();
    w.run(Command::UseFeatures { up_to, known_by });
    assert_eq!(read::feature_level(&w.view).unwrap(), up_to);
}

fn at_level(level: FeatureLevel) -> World {
    let mut w = World::with_group(3, 3);
    raise(&mut w, level);
    w
}

fn all(w: &World) -> Vec<TypedEvent> {
    read::typed_events(&w.view, 0, u32::MAX).unwrap()
}

/// The events of a cluster that loses its nodes one after the other and gets them back.
fn outage(w: &mut World) -> Vec<TypedEvent> {
    let before = all(w).len();
    let session = w.session();
    w.run(Command::StrikeSession { session });
    w.run(Command::SurrenderLease { node: NodeId(1), incarnation: w.incarnation(1) });
    w.kill(2);
    w.kill(3);
    for node in 1..=3 {
        w.restart(node, true);
    }
    all(w).split_off(before)
}

#[test]
fn events_keep_their_texts_when_they_get_kinds() {
    let (untyped, typed) = (outage(&mut at_level(UNTYPED)), outage(&mut at_level(replay::TYPED_EVENTS)));
    let shown = |events: &[TypedEvent]| -> Vec<_> { events.iter().map(|typed| typed.event.what.clone()).collect() };
    assert_eq!(shown(&typed), shown(&untyped));
    assert!(typed.iter().all(|event| event.kind.is_some()), "{typed:?}");
    for severity in [None, Some(Severity::Warning), Some(Severity::Problem)] {
        assert!(typed.iter().any(|event| event.severity() == severity), "{severity:?}: {typed:?}");
    }
}

#[test]
fn the_event_of_a_raise_has_the_words_of_the_new_level() {
    let mut w = at_level(UNTYPED);
    for (level, start) in
        [(FeatureLevel::OLDEST_PEER, "every box knows"), (FeatureLevel::REWORDED_EVENTS, "every node supports")]
    {
        raise(&mut w, level);
        let last = all(&w).into_iter().max_by_key(|typed| typed.event.number).unwrap().event;
        assert!(last.what.starts_with(start), "{last:?}");
    }
}

#[test]
fn events_are_stored_as_earlier_releases_store_them_until_the_level_has_risen() {
    let mut w = at_level(UNTYPED);
    outage(&mut w);
    raise(&mut w, replay::TYPED_EVENTS);
    for TypedEvent { event, kind } in all(&w) {
        let stored = w.view.get(&keys::event(event.number)).unwrap();
        assert_eq!((kind, stored), (None, internals::encode(&event).ok()), "{event:?}");
    }
}

/// The ways to report an event, with this kind or with none.
fn reports(session: SessionId, kind: Option<EventKind>) -> [Command; 4] {
    let (node, what) = (NodeId(1), || "other words".to_owned());
    let (of_node, change) = match kind {
        Some(kind) => (Command::Event { node, kind, what: what() }, SnapshotChange::Event { kind, what: what() }),
        None => (Command::Note { node, what: what() }, SnapshotChange::Note { what: what() }),
    };
    let mutate = |number| Command::Mutate {
        session,
        request: RequestNumber(number),
        low_water: RequestNumber(0),
        volume: VolumeId(1),
        mutation: Mutation::Snapshots(change.clone()),
    };
    let by = Command::By { who: "admin".to_owned(), command: Box::new(of_node.clone()) };
    [of_node, by, mutate(1), Command::WithinRoom(Box::new(mutate(2)))]
}

#[test]
fn a_reported_event_has_the_severity_of_its_kind_and_a_note_has_none() {
    let kind = Some(EventKind::WritesMayBeLost);
    for (level, kept) in [(UNTYPED, None), (replay::TYPED_EVENTS, kind)] {
        let mut w = at_level(level);
        let session = w.session();
        for expected in reports(session, kept) {
            let before = all(&w).len();
            w.run(expected);
            let recorded: Vec<_> = all(&w)[before..].iter().map(|event| (event.kind, event.severity())).collect();
            assert_eq!(recorded, [(kept, kept.map(|_| Severity::Problem))]);
        }
    }
}

fn report(w: &mut World, node: u64, kind: EventKind, what: &str) {
    w.run(Command::Event { node: NodeId(node), kind, what: what.to_owned() });
}

#[test]
fn a_year_of_monthly_reboots_of_twelve_nodes_fits_and_displaces_nothing() {
    use EventKind as K;
    let mut w = at_level(FeatureLevel(replay::LONG_HISTORY.0 - 1));
    report(&mut w, 1, K::FileUndeleted, "before the upgrade");
    raise(&mut w, replay::LONG_HISTORY);
    let before = all(&w);
    for node in (0..12 * 12).map(|reboot| reboot % 12 + 1) {
        w.clock += 3600;
        for kind in [K::MaintenanceBegan, K::NodeStopped, K::NodeRegistered, K::MaintenanceEnded] {
            report(&mut w, node, kind, "of the node");
        }
        for group in 0..3 {
            for kind in [K::ReplicaOutOfSync, K::ReplicaSyncing, K::ReplicaInSync] {
                report(&mut w, node, kind, "of a group");
            }
            [K::ResyncBegan, K::ResyncCompleted]
                .into_iter()
                .for_each(|kind| report(&mut w, group + 1, kind, "of a group"));
        }
    }
    let after = all(&w);
    assert_eq!((&after[..before.len()], after.len() - before.len()), (&before[..], 12 * 12 * 9));
    assert_eq!(after.last().unwrap().event.what, "of a group; 2 more of this kind just before");
}

#[test]
fn each_class_of_events_is_bounded_and_displaces_only_its_own() {
    let mut w = at_level(replay::LONG_HISTORY);
    let count = |w: &World, kind| all(w).iter().filter(|event| event.kind == Some(kind)).count() as u64;
    for kind in [EventKind::VmChanged, EventKind::NodeRegistered, EventKind::BlockUnrepairable] {
        assert_eq!(all(&w)[0].event.number, 1);
        (0..MAX_EVENTS + 5).for_each(|_| report(&mut w, 1, kind, "again"));
        assert!(count(&w, kind) >= MAX_EVENTS);
    }
    assert_eq!(all(&w).len() as u64, 3 * MAX_EVENTS);
}
