//! Messages between two replicas of one group on this node, as while a disk is replaced.
//!
//! Guarantees: they arrive in order, and a turn ends. No network lies between the two, so one that asks until a read is done would
//! otherwise keep the thread from ever learning of that read. Must not know: what a message means.

use crate::data::group_key::{GroupKey, News};
use std::collections::BTreeMap;
use weft_proto::replication::Envelope;
use weft_replication::Event;

/// To one replica. Further ones wait for the next turn, which a tick brings at the latest.
const MESSAGES_PER_TURN: usize = 64;

#[derive(Default)]
pub(crate) struct WithinBox {
    sent: BTreeMap<GroupKey, usize>,
    waiting: News,
}

impl WithinBox {
    pub(crate) fn send(&mut self, envelope: Envelope, news: &mut News) {
        let key = GroupKey { pg: envelope.pg, disk: envelope.to };
        let sent = self.sent.entry(key).or_default();
        *sent += 1;
        let queue = if *sent > MESSAGES_PER_TURN { &mut self.waiting } else { news };
        queue.push_back((key, Event::Peer(envelope)));
    }

    /// Delivers all that waited, so nothing piles up over turns.
    pub(crate) fn next_turn(&mut self, news: &mut News) {
        self.sent.clear();
        news.append(&mut self.waiting);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_proto::replication::Message;
    use weft_types::{DiskId, Epoch, Incarnation, PgId, VolumeId};

    fn numbered(number: usize) -> Envelope {
        Envelope {
            pg: PgId { volume: VolumeId(1), index: 0 },
            from: DiskId(1),
            from_incarnation: Incarnation(1),
            to: DiskId(2),
            to_incarnation: Incarnation(1),
            message: Message::Sync { epoch: Epoch(number.try_into().unwrap()) },
        }
    }

    #[test]
    fn what_is_too_much_for_one_turn_arrives_in_the_next_and_in_order() {
        let (mut within_box, mut news) = (WithinBox::default(), News::new());
        let many = 3 * MESSAGES_PER_TURN;
        (0..many).for_each(|number| within_box.send(numbered(number), &mut news));
        assert_eq!(news.len(), MESSAGES_PER_TURN);
        within_box.next_turn(&mut news);
        within_box.send(numbered(many), &mut news);
        assert_eq!(news.len(), many + 1);
        for (number, (_, event)) in news.iter().enumerate() {
            assert!(matches!(event, Event::Peer(envelope) if *envelope == numbered(number)), "message {number}");
        }
    }
}
