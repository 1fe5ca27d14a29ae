//! Rewords texts for display that cannot be reworded where they are written.
//!
//! Events are replicated state, and earlier releases classify them by their text.
//! The reason that a node reports for a placement group is part of an alarm key.

/// A phrase as it is stored or reported, and as it is shown. Each has several words, so that no name matches.
const PHRASES: &[(&str, &str)] = &[
    // Events.
    ("every box knows features", "every node supports features"),
    ("earlier releases cannot go on from here", "earlier releases can no longer run this cluster"),
    ("opens nothing any more", "is no longer accepted"),
    ("is shut out", "is revoked"),
    ("is gone for good", "is permanently lost"),
    ("nobody takes its place", "its replicas are not rebuilt elsewhere"),
    ("wipe it and add it anew", "wipe it and add it again"),
    ("there is room again", "there is enough free space again"),
    ("make room now", "free up space now"),
    ("until there is room", "until space is freed"),
    ("is struck off", "is being evicted"),
    ("was not heard for", "was silent for"),
    ("and something that session", "and another client needs what session"),
    ("has is wanted: it is fenced", "holds: the session is fenced"),
    ("had is free for others", "held is released"),
    ("after it was last heard", "after its last heartbeat"),
    ("given up until the node restarts", "out of service until the node restarts"),
    ("no member without loss is left to wait for: going on", "only unclean replicas are left: continuing"),
    ("no other member has a good copy", "no other replica has a good copy"),
    ("send again in time what they wrote before the loss", "replay their unsynced writes in time"),
    ("they hear of it at their next flush", "their next flush fails"),
    ("replicas have been level for", "replicas have been up to date for"),
    // Why a placement group does not serve.
    ("in-sync members are level", "in-sync replicas are up to date"),
    ("brings members level", "reconciling the replicas"),
    ("has heard what it missed", "has caught up on deletions"),
    ("waits for member ", "waits for the replica on disk "),
    ("waits for the promise of", "waits for an answer from"),
    ("no member that is known to have lost nothing is reachable", "every reachable replica may have lost writes"),
];

pub(crate) fn for_display(text: &str) -> String {
    PHRASES.iter().fold(text.to_owned(), |text, (stored, shown)| text.replace(stored, shown))
}

#[cfg(test)]
mod tests {
    use crate::events::told_once;
    use crate::finding::Severity;
    use weft_proto::admin::Event;
    use weft_proto::events::TypedEvent;
    use weft_types::NodeId;

    #[test]
    fn an_event_is_classified_by_its_stored_text_and_shown_reworded() {
        let what = "node 2 (box2) is gone for good".to_owned();
        let shown = told_once(&[TypedEvent::without_kind(Event { number: 1, at_seconds: 0, node: NodeId(2), what })]);
        assert_eq!(shown[0].severity, Some(Severity::Problem));
        assert_eq!(shown[0].sentence(), "node 2 (box2) is permanently lost");
    }
}
