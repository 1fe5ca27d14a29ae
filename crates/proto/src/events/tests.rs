use super::{TypedEvent, request_without_kind};
use crate::admin::Event;
use crate::control::ControlRequest;
use crate::names::LeasedRequest;
use crate::namespace::Mutation;
use crate::snapshots::SnapshotChange;
use weft_types::arbitrary::value;
use weft_types::codec::decode;
use weft_types::{EventKind, NodeId, RequestNumber, SessionId, Severity, VolumeId};

fn event(kind: Option<EventKind>, what: &str) -> TypedEvent {
    TypedEvent { event: Event { number: 1, at_seconds: 0, node: NodeId(3), what: what.to_owned() }, kind }
}

fn severity(what: &str) -> Option<Severity> {
    event(None, what).severity()
}

/// Each kind with a text that release 0.1 has for it, or `-` if that release has no such event.
fn kinds() -> Vec<(EventKind, &'static str)> {
    let kinds: Vec<EventKind> = (0..128).filter_map(|position| decode(&[position]).ok()).collect();
    let texts = include_str!("../../released/untyped-events.txt").lines().map(|line| line.split_once(' ').unwrap());
    assert_eq!(kinds.len(), texts.clone().count(), "every kind has a line");
    let with_text = |(kind, (name, text))| {
        assert_eq!(format!("{kind:?}"), name, "the position of a kind is stored");
        (kind, text)
    };
    kinds.into_iter().zip(texts).map(with_text).collect()
}

#[test]
fn every_kind_is_classified_as_its_text_was() {
    for (kind, text) in kinds().into_iter().filter(|(_, text)| *text != "-") {
        let untyped = event(None, text);
        assert_eq!((kind.severity(), kind.is_of_a_group()), (untyped.severity(), untyped.is_of_a_group()), "{kind:?}");
    }
}

#[test]
fn rewording_an_event_does_not_change_its_severity() {
    let kinds = kinds();
    for (kind, _) in &kinds {
        for text in kinds.iter().map(|(_, text)| *text).chain(["", "other words"]) {
            let reworded = event(Some(*kind), text);
            assert_eq!((reworded.severity(), reworded.is_of_a_group()), (kind.severity(), kind.is_of_a_group()));
        }
    }
}

#[test]
fn lost_data_are_worse_than_a_host_that_is_away() {
    assert_eq!(severity("placement group 1.3: unflushed writes may be lost"), Some(Severity::Problem));
    assert_eq!(severity("session 4 of hv1 is fenced"), Some(Severity::Warning));
    for problem in [
        "disk b3df3423 of node 2 failed, by admin",
        "/srv/a b: marked as failed (EIO); replace it, or wipe the directory and add it as a new disk",
        "/srv/a b is corrupt: its end; remove the disk and let the cluster rebuild its replicas elsewhere",
    ] {
        assert_eq!(severity(problem), Some(Severity::Problem), "{problem}");
    }
}

#[test]
fn a_name_does_not_decide_how_bad_an_event_is() {
    for name in ["failed", "damaged", "error", "group"] {
        for what in [
            format!("volume {name} is created, by admin-{name}"),
            format!("node 4 ({name}) joins"),
            format!("disk b3df3423 of node {name} is 50 % full, 9 MiB are free: there is room again"),
        ] {
            assert_eq!((severity(&what), event(None, &what).is_of_a_group()), (None, false), "{what}");
        }
    }
    let host = "disk 1 of node 2 failed";
    let silent = format!("{host} was not heard for 3.0 s, and something that session 4 has is wanted: it is fenced");
    assert_eq!(severity(&silent), Some(Severity::Warning));
    assert_eq!(severity(&format!("what session 4 of {host} had is free for others")), None);
}

#[test]
fn an_earlier_release_is_sent_the_text_of_an_event_without_its_kind() {
    let (node, kind, what) = (NodeId(3), EventKind::BackupFailing, || "text".to_owned());
    let (request, low_water, volume) = (RequestNumber(5), RequestNumber(4), VolumeId(1));
    let requests = |of_node: ControlRequest, change: SnapshotChange| {
        let mutation = Mutation::Snapshots(change);
        let leased = LeasedRequest::Mutate { request, low_water, mutation: mutation.clone() };
        [
            of_node,
            ControlRequest::Mutate { session: SessionId(2), request, low_water, volume, mutation },
            ControlRequest::Leased { tenant: value(0).unwrap(), volume, request: leased },
        ]
    };
    let typed =
        requests(ControlRequest::Event { node, kind, what: what() }, SnapshotChange::Event { kind, what: what() });
    let untyped = requests(ControlRequest::Note { node, what: what() }, SnapshotChange::Note { what: what() });
    for (typed, untyped) in typed.iter().zip(untyped) {
        assert_eq!(request_without_kind(&untyped), None);
        assert_eq!(request_without_kind(typed), Some(untyped));
    }
}
