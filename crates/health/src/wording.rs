//! Rewords the reason that a node reports for a placement group. The node cannot, because the reason is part of an alarm key.

/// A phrase as it is reported, and as it is shown. Each has several words, so that no name matches.
const PHRASES: &[(&str, &str)] = &[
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
