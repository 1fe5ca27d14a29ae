//! A connection as the link to another node: the entries and acknowledgements of a turn leave in one frame, whatever their groups are.
//!
//! Guarantees: envelopes leave in the order in which they were taken, or the connection ends. Must not know: what they mean.

use crate::data::host::Link;
use crate::data::host::Packets;
use crate::mutants::{Mutant, planted};
use std::cell::RefCell;
use std::rc::Rc;
use weft_proto::frame::Service;
use weft_proto::replication::{Bundle, Envelope, Message};
use weft_transport::{Channel, Connection, Payload};

/// The receiver keeps a whole frame for as long as it needs any part of it.
const BUNDLE_BYTES: usize = 128 << 10;
const BUNDLE_ENVELOPES: usize = 256;
/// An append with more of them pays for a frame of its own.
const BUNDLED_ENTRIES: usize = 16;

#[derive(Clone)]
pub(crate) struct PeerLink {
    pub(crate) connection: Connection,
    staged: Rc<RefCell<Staged>>,
}

#[derive(Default)]
struct Staged {
    bundle: Bundle,
    payload_bytes: usize,
}

impl PartialEq for PeerLink {
    fn eq(&self, other: &Self) -> bool {
        self.connection == other.connection
    }
}

fn is_small(message: &Message) -> bool {
    match message {
        Message::Append(append) => append.entries.len() <= BUNDLED_ENTRIES && message.payload_len() <= BUNDLE_BYTES / 4,
        Message::Appended(_) | Message::Sync { .. } => true,
        _ => false,
    }
}

fn payload_of<'e>(envelopes: impl Iterator<Item = &'e Envelope>) -> Payload {
    Payload::Many(envelopes.flat_map(|envelope| envelope.message.payload()).cloned().collect())
}

impl PeerLink {
    /// Only one of them may send on a connection.
    pub(crate) fn new(connection: Connection) -> Self {
        Self { connection, staged: Rc::default() }
    }

    fn stage(&self, envelope: &Envelope) {
        let mut staged = self.staged.borrow_mut();
        if staged.bundle.0.is_empty() {
            // It runs when the turn has ended.
            let link = self.clone();
            weft_transport::spawn_local(async move { link.send_staged() });
        }
        let bytes = envelope.message.payload_len();
        staged.payload_bytes += bytes;
        staged.bundle.0.push((envelope.clone(), bytes as u32));
        if staged.payload_bytes >= BUNDLE_BYTES || staged.bundle.0.len() >= BUNDLE_ENVELOPES {
            drop(staged);
            self.send_staged();
        }
    }

    fn send_staged(&self) {
        let Staged { bundle, .. } = self.staged.take();
        if bundle.0.is_empty() {
            return;
        }
        let payload = payload_of(bundle.0.iter().map(|(envelope, _)| envelope));
        // There was room when the last one was staged, and nothing else fills this channel. But a gap must never go unnoticed.
        if let Err(error) = self.connection.send(Channel::Ordered, Service::ReplicationBundle, &bundle, payload) {
            self.connection.close(&error.to_string());
        }
    }
}

impl Link for PeerLink {
    fn send(&self, envelope: &Envelope) -> bool {
        if !self.connection.has_room(Channel::Ordered) {
            return false;
        }
        if is_small(&envelope.message) {
            self.stage(envelope);
            return true;
        }
        if !planted(Mutant::OvertakeBundle) {
            self.send_staged();
        }
        self.connection
            .send(Channel::Ordered, Service::Replication, envelope, payload_of([envelope].into_iter()))
            .is_ok()
    }

    fn heard_count(&self) -> Option<u64> {
        self.connection.datagrams_received()
    }

    fn is_open(&self) -> bool {
        self.connection.is_open()
    }

    fn packets(&self) -> Packets {
        let of_quic = self.connection.statistics().filter(|counted| !counted.is_tcp);
        of_quic.map(|counted| Packets { sent: counted.sent_packets, lost: counted.lost_packets }).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::port::server::envelopes_in;
    use crate::mutants::plant;
    use tokio::sync::mpsc;
    use weft_transport::memory::{End, connect};
    use weft_transport::{Handler, Hello, HelloRole, PeerIdentity, Replier};
    use weft_types::{ClusterId, DiskId, Epoch, Incarnation, NodeId, PgId, VolumeId};

    /// Hands the envelopes of each frame on.
    struct Frames(mpsc::Sender<Vec<Envelope>>);

    impl Handler for Frames {
        fn on_request(&self, _: &Connection, _: weft_transport::Message, _: Replier) {}

        fn on_message(&self, _: &Connection, message: weft_transport::Message) {
            self.0.try_send(envelopes_in(message).unwrap()).unwrap();
        }
    }

    /// Sends the messages in one turn. Returns the frames that came, each with the places of its messages.
    async fn frames_of(messages: &[Message]) -> Vec<Vec<usize>> {
        let (frames, mut came) = mpsc::channel(messages.len());
        let end = |node| End {
            identity: PeerIdentity::node(ClusterId(1), node),
            hello: Hello { cluster: ClusterId(1), role: HelloRole::Node { node, incarnation: Incarnation(1) } },
            handler: Rc::new(Frames(frames.clone())),
        };
        let (here, _there) = connect(end(NodeId(1)), end(NodeId(2))).await.unwrap();
        let link = PeerLink::new(here);
        for (index, message) in (0..).zip(messages) {
            assert!(link.send(&Envelope {
                pg: PgId { volume: VolumeId(1), index },
                from: DiskId(1),
                from_incarnation: Incarnation(1),
                to: DiskId(2),
                to_incarnation: Incarnation(1),
                message: message.clone(),
            }));
        }
        let mut places: Vec<Vec<usize>> = Vec::new();
        while places.concat().len() < messages.len() {
            places.push(came.recv().await.unwrap().iter().map(|envelope| envelope.pg.index as usize).collect());
        }
        places
    }

    #[test]
    fn small_messages_share_a_frame_and_none_overtakes_another() {
        let (small, other) = (Message::Sync { epoch: Epoch(1) }, Message::Deposed { promised: Epoch(2) });
        let turn = [small.clone(), small.clone(), other, small];
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        tokio::task::LocalSet::new().block_on(&runtime, async {
            assert_eq!(frames_of(&turn).await, [vec![0, 1], vec![2], vec![3]]);
            plant(Some(Mutant::OvertakeBundle));
            assert_eq!(frames_of(&turn).await, [vec![2], vec![0, 1, 3]]);
        });
    }
}
