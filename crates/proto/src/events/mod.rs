//! Events with their kinds.
//!
//! Guarantees: the text of an event decides nothing. Must not know: who records or shows events.

#[cfg(test)]
mod tests;

use crate::admin::Event;
use serde::{Deserialize, Serialize};
use weft_types::{EventKind, Severity};

/// An entry of the event list.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct TypedEvent {
    pub event: Event,
    /// `None` if it was recorded by release 0.1, or as free text.
    pub kind: Option<EventKind>,
}

impl TypedEvent {
    #[must_use]
    pub const fn without_kind(event: Event) -> Self {
        Self { event, kind: None }
    }

    /// `None` for an event that only informs.
    #[must_use]
    pub fn severity(&self) -> Option<Severity> {
        self.kind.and_then(EventKind::severity)
    }

    /// See [`EventKind::is_of_a_group`].
    #[must_use]
    pub fn is_of_a_group(&self) -> bool {
        self.kind.is_some_and(EventKind::is_of_a_group)
    }
}
