//! What peers may have sent and nobody has read yet: the more have dialed, the less each that comes may send.
//!
//! Guarantees: all together it stays bounded; requests with much data that wait to be read keep none of the others of their connection from
//! coming. Must not know: who the peers are.

use quinn::Connection;
use std::cell::Cell;
use std::rc::Rc;

/// Of a connection's streams, those that carry much at the same time.
const STREAMS_AT_ONCE: u32 = 2;
/// However many others there are: a request of the largest size needs some round trips then.
const LEAST_STREAM_BYTES: u32 = 128 << 10;
/// Of what is allowed, so much for each that comes from a box with a node: the node itself, or a mount beside it.
const PART_OF_A_BOX: u32 = 4;

/// In bytes; neither grows nor shrinks while the connection is open.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Window {
    pub(crate) stream: u32,
    /// More than a stream's, so that one that is not read leaves room for the others.
    pub(crate) connection: u32,
}

impl Window {
    pub(crate) const fn of_streams(bytes: u32) -> Self {
        Self { stream: bytes, connection: bytes.saturating_mul(STREAMS_AT_ONCE) }
    }
}

/// Counts the connections that were accepted and are open.
pub(super) struct Windows {
    stream_bytes: u32,
    open: Cell<usize>,
}

impl Windows {
    pub(super) fn new(stream_bytes: u32) -> Rc<Self> {
        Rc::new(Self { stream_bytes, open: Cell::default() })
    }

    /// For the next one, beside so many that are still within their handshake.
    pub(super) fn next(&self, under_way: usize) -> Window {
        part(self.stream_bytes, self.open.get() + under_way + 1)
    }

    /// For one from a box with a node. There are few, and everybody waits for what they send.
    pub(super) const fn of_a_box(&self) -> Window {
        Window::of_streams(self.stream_bytes / PART_OF_A_BOX)
    }

    /// Counts it for as long as it is open.
    pub(super) fn count(self: &Rc<Self>, connection: &Connection) {
        self.open.set(self.open.get() + 1);
        let (windows, connection) = (Rc::clone(self), connection.clone());
        crate::spawn_local(async move {
            let _ = connection.closed().await;
            windows.open.set(windows.open.get() - 1);
        });
    }
}

/// The first gets all of it. Each time that there are twice as many, the next ones get half.
fn part(stream_bytes: u32, connections: usize) -> Window {
    let twice = |connections: u32| if connections == 1 { 1 } else { connections.saturating_mul(2) };
    let connections = u32::try_from(connections.max(1).next_power_of_two()).unwrap_or(u32::MAX);
    Window::of_streams((stream_bytes / twice(connections)).max(LEAST_STREAM_BYTES.min(stream_bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hundreds_of_peers_may_send_a_few_times_what_one_alone_may_and_a_stream_leaves_room_for_the_others() {
        let whole = 16 << 20;
        assert_eq!(part(whole, 1), Window { stream: whole, connection: 2 * whole });
        let windows = || (1..=200).map(|connections| part(whole, connections));
        assert!(windows().all(|window| window.connection >= 2 * window.stream && window.stream >= LEAST_STREAM_BYTES));
        let unread: u64 = windows().map(|window| u64::from(window.stream)).sum();
        assert!(unread <= 4 * u64::from(whole), "{unread}");
    }
}
