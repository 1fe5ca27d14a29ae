//! Makes one event of the repairs of a disk that follow each other, and one of those that fail. The cluster keeps few events.
//!
//! Guarantees: an event names the first block, and counts the others. Must not know: how a block is repaired.

use std::collections::BTreeMap;
use std::time::Duration;
use weft_types::{BootTime, DiskId, EventKind};

/// A burst ends with so long a pause. The slowest scrub reads more often.
const QUIET: Duration = Duration::from_secs(2);
/// A burst that goes on is told this often.
const LONGEST: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Topic {
    RepairedOnRead,
    UnrepairableOnRead,
    RepairedByScrub,
    UnrepairableByScrub,
    /// Counts chunks, not blocks.
    Rewritten,
}

impl Topic {
    const fn kind(self) -> EventKind {
        match self {
            Self::RepairedOnRead | Self::Rewritten => EventKind::BlockRepaired,
            Self::UnrepairableOnRead => EventKind::BlockUnrepairable,
            Self::RepairedByScrub => EventKind::ScrubRepaired,
            Self::UnrepairableByScrub => EventKind::ScrubUnrepairable,
        }
    }

    const fn is_loss(self) -> bool {
        matches!(self, Self::UnrepairableOnRead | Self::UnrepairableByScrub)
    }
}

struct Burst {
    first: String,
    count: u64,
    began: BootTime,
    ends: BootTime,
}

impl Burst {
    /// Readers of events match the beginning of the text, so the count comes last.
    fn text(self, topic: Topic) -> String {
        let (first, more) = (self.first, self.count - 1);
        let unit = if topic == Topic::Rewritten { "chunk" } else { "block" };
        match (more, topic.is_loss()) {
            (0, _) => first,
            (1, false) => format!("{first}, and so was 1 more {unit} of that disk"),
            (_, false) => format!("{first}, and so were {more} more {unit}s of that disk"),
            (1, true) => format!("{first}, and the same holds for 1 more {unit} of that disk"),
            (_, true) => format!("{first}, and the same holds for {more} more {unit}s of that disk"),
        }
    }
}

#[derive(Default)]
pub(crate) struct DamageEvents {
    bursts: BTreeMap<(DiskId, Topic), Burst>,
}

impl DamageEvents {
    /// `text` is of the first of these `count`.
    pub(crate) fn note(&mut self, (disk, topic): (DiskId, Topic), count: u64, now: BootTime, text: String) {
        if count == 0 {
            return;
        }
        tracing::debug!(count, "{text}");
        let burst = self.bursts.entry((disk, topic)).or_insert(Burst { first: text, count: 0, began: now, ends: now });
        burst.count += count;
        burst.ends = (now + QUIET).min(burst.began + LONGEST);
    }

    /// For somebody who is about to look at the events: the bursts of these disks are over.
    pub(crate) fn end(&mut self, now: BootTime, is_meant: impl Fn(DiskId) -> bool) {
        self.bursts.iter_mut().filter(|((disk, _), _)| is_meant(*disk)).for_each(|(_, burst)| burst.ends = now);
    }

    /// The events of the bursts that are over. They are logged here.
    pub(crate) fn take_ended(&mut self, now: BootTime) -> Vec<(EventKind, String)> {
        let told = |((_, topic), burst): ((DiskId, Topic), Burst)| {
            let text = burst.text(topic);
            if topic.is_loss() {
                tracing::error!("{text}");
            } else {
                tracing::warn!("{text}");
            }
            (topic.kind(), text)
        };
        let (ended, going_on): (BTreeMap<_, _>, _) =
            std::mem::take(&mut self.bursts).into_iter().partition(|(_, burst)| burst.ends <= now);
        self.bursts = going_on;
        ended.into_iter().map(told).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(events: &mut DamageEvents, ms: u64) -> Vec<String> {
        events.take_ended(BootTime::from_millis(ms)).into_iter().map(|(_, text)| text).collect()
    }

    #[test]
    fn a_burst_is_one_event_for_each_disk_and_outcome() {
        let mut events = DamageEvents::default();
        for (disk, topic, count, ms, text) in [
            (1, Topic::RepairedByScrub, 256, 0, "a"),
            (2, Topic::RepairedByScrub, 1, 0, "b"),
            (1, Topic::UnrepairableByScrub, 2, 0, "c"),
            (1, Topic::RepairedByScrub, 45, 1500, "d"),
        ] {
            events.note((DiskId(disk), topic), count, BootTime::from_millis(ms), text.to_owned());
        }
        assert_eq!(texts(&mut events, 1999), [""; 0]);
        assert_eq!(texts(&mut events, 2000), ["c, and the same holds for 1 more block of that disk", "b"]);
        assert_eq!(texts(&mut events, 3500), ["a, and so were 300 more blocks of that disk"]);
        assert_eq!(texts(&mut events, 9000), [""; 0]);
    }

    #[test]
    fn a_burst_without_end_is_told_every_ten_minutes() {
        let (mut events, mut told) = (DamageEvents::default(), 0);
        for ms in (0..1_500_000).step_by(1000) {
            events.note((DiskId(1), Topic::Rewritten), 1, BootTime::from_millis(ms), String::new());
            told += texts(&mut events, ms).len();
        }
        assert_eq!(told, 2);
    }
}
