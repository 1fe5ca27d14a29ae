//! The bounded event list in the replicated state: recording an event, and reading the latest ones.
//!
//! Guarantees: below `replay::TYPED_EVENTS` a record has the bytes that earlier releases write. The texts that the state machine makes
//! are replicated state too, so rewording one takes a feature level. Must not know: how severe an event is.

mod history;

use crate::codec;
use crate::command::CommandReply;
use crate::features::feature_level;
use crate::keys;
use crate::replay;
use crate::txn::{Fault, Txn};
use crate::view::{StateError, View};
use weft_proto::admin::Event;
use weft_proto::events::TypedEvent;
use weft_types::limits::MAX_EVENTS;
use weft_types::{EventKind, NodeId};

/// Longest text of an event that comes from outside the state machine.
const MAX_EVENT_BYTES: usize = 1024;
/// The version byte of a record that has the kind behind the event.
const TYPED_VERSION: u8 = codec::VERSION + 1;

impl Txn<'_> {
    pub fn record_event(&mut self, node: NodeId, kind: EventKind, what: String) -> Result<(), StateError> {
        let what = replay::event_text(self.resulting_feature_level()?, kind, what);
        append(self, node, Some(kind), what)
    }
}

/// Records an event that a node or an administrator reports.
pub(crate) fn record_reported(
    txn: &mut Txn<'_>,
    node: NodeId,
    kind: Option<EventKind>,
    what: &str,
) -> Result<CommandReply, Fault> {
    let mut end = what.len().min(MAX_EVENT_BYTES);
    while !what.is_char_boundary(end) {
        end -= 1;
    }
    append(txn, node, kind, what[..end].to_owned())?;
    Ok(CommandReply::Done)
}

fn append(txn: &mut Txn<'_>, node: NodeId, kind: Option<EventKind>, mut what: String) -> Result<(), StateError> {
    if let Some(who) = &txn.who {
        what = format!("{what}, by {who}");
    }
    let number = txn.count_up(keys::LAST_EVENT)?;
    let has_classes = feature_level(txn)? >= replay::LONG_HISTORY;
    if has_classes {
        what += &history::admit(txn, number, node, kind)?;
    }
    let event = Event { number, at_seconds: txn.at.seconds, node, what };
    // This is the level before the command: a node of an earlier release may still apply the one that raises it.
    let record = match kind {
        Some(kind) if feature_level(txn)? >= replay::TYPED_EVENTS => codec::encode_as(TYPED_VERSION, &(event, kind))?,
        _ => codec::encode(&event)?,
    };
    txn.put_encoded(keys::event(number), record);
    if number > MAX_EVENTS && !has_classes {
        txn.remove(keys::event(number - MAX_EVENTS));
    }
    Ok(())
}

/// The latest events, at most `max`, of those with a number above `after`; oldest first.
///
/// # Errors
/// When the state cannot be read.
pub fn typed_events(view: &dyn View, after: u64, max: u32) -> Result<Vec<TypedEvent>, StateError> {
    let end = keys::after_prefix(&keys::event(u64::MAX));
    // There are no more than `MAX_EVENTS` of each class.
    let pairs = view.scan(&keys::event(after.saturating_add(1)), &end, usize::MAX)?;
    let earlier = pairs.len().saturating_sub(max as usize);
    pairs[earlier..].iter().map(|(key, bytes)| decode(key, bytes)).collect()
}

/// As [`typed_events`], without their kinds.
///
/// # Errors
/// When the state cannot be read.
pub fn events(view: &dyn View, after: u64, max: u32) -> Result<Vec<Event>, StateError> {
    Ok(typed_events(view, after, max)?.into_iter().map(|typed| typed.event).collect())
}

fn decode(key: &[u8], bytes: &[u8]) -> Result<TypedEvent, StateError> {
    if bytes.first() != Some(&TYPED_VERSION) {
        return codec::decode(key, bytes).map(TypedEvent::without_kind);
    }
    let (event, kind) = codec::decode_as(TYPED_VERSION, key, bytes)?;
    Ok(TypedEvent { event, kind: Some(kind) })
}
