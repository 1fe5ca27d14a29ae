//! Files that one session makes longer while others have them open (docs/SEMANTICS.md S3.2; decision 0035): what is decided of who has
//! to know.
//!
//! Responsible for: who is told of a growth, who is waited for. Guarantees: whoever tells of a growth is answered when every session that
//! had the file open by then has said that its host knows, or was silent for `GROWTH_PATIENCE`; a silent one is not waited for again
//! until it is heard, and hears first of what it missed. Bounded: one untold growth for each session and file. Must not know: how anybody
//! waits, time, connections. Node and simulator run it.

use super::questions::File;
use crate::mutants::{Mutant, planted};
use std::collections::{BTreeMap, BTreeSet};
use weft_proto::control::ToldSize;
use weft_proto::namespace::Notice;
use weft_types::limits::{MAX_NOTICES_PER_ANSWER, MAX_UNTOLD_GROWTHS};
use weft_types::{InodeNumber, SessionId};

/// `A` is the way back to one who waits.
pub struct Growths<A> {
    /// What a session has not been told yet: the latest growth of each file, and its number.
    untold: BTreeMap<(SessionId, InodeNumber), (u64, ToldSize)>,
    waiting: Vec<Waiting<A>>,
    /// Sessions that were waited for in vain and not heard since.
    silent: BTreeSet<SessionId>,
    last_number: u64,
}

struct Waiting<A> {
    file: File,
    number: u64,
    left: BTreeSet<SessionId>,
    answer: A,
}

impl<A> Default for Growths<A> {
    fn default() -> Self {
        Self { untold: BTreeMap::new(), waiting: Vec::new(), silent: BTreeSet::new(), last_number: 0 }
    }
}

impl<A> Growths<A> {
    /// A session has made a file longer that `readers` have open besides. `Ok`: the growth's number, until [`Growths::end`] or
    /// [`Growths::seen`] gives `answer` back. `Err`: nobody has to be waited for.
    ///
    /// # Errors
    /// The way back, at once.
    pub fn tell(&mut self, file: File, told: ToldSize, readers: &[SessionId], answer: A) -> Result<u64, A> {
        self.last_number += 1;
        let number = self.last_number;
        for reader in readers {
            let (latest, growth) = self.untold.entry((*reader, file.1)).or_insert((number, told));
            *latest = number;
            // Two sessions that make the file longer in turn may be heard in another order.
            if order(&told) > order(growth) {
                *growth = told;
            }
        }
        while self.untold.len() > MAX_UNTOLD_GROWTHS {
            // Only a session that does not listen leaves so many. When it does again, it looks at its files by itself.
            self.untold.pop_first();
        }
        let left: BTreeSet<_> = readers.iter().copied().filter(|reader| !self.silent.contains(reader)).collect();
        if left.is_empty() || planted(Mutant::GrowAheadOfReaders) {
            return Err(answer);
        }
        self.waiting.push(Waiting { file, number, left, answer });
        Ok(number)
    }

    /// Adds what a session that watches has to hear of growths.
    pub fn news(&mut self, session: SessionId, notices: &mut Vec<Notice>) {
        let all = (session, InodeNumber(0))..=(session, InodeNumber(u64::MAX));
        let keys: Vec<_> = self.untold.range(all).map(|(key, _)| *key).take(MAX_NOTICES_PER_ANSWER).collect();
        for key in keys {
            let growth = self.untold.remove(&key);
            notices.extend(growth.map(|(growth, told)| Notice::Grown { inode: key.1, growth, told }));
        }
    }

    /// The host of a session knows of a growth, and so of every earlier one. Those who need not wait any longer.
    pub fn seen(&mut self, session: SessionId, file: File, growth: u64) -> Vec<A> {
        self.silent.remove(&session);
        for waiting in &mut self.waiting {
            if waiting.file == file && waiting.number <= growth {
                waiting.left.remove(&session);
            }
        }
        self.take_done()
    }

    fn take_done(&mut self) -> Vec<A> {
        self.waiting.extract_if(.., |waiting| waiting.left.is_empty()).map(|waiting| waiting.answer).collect()
    }

    /// It was waited for long enough: whoever has not been heard is silent. The way back, unless it was used.
    pub fn end(&mut self, growth: u64) -> Option<A> {
        let at = self.waiting.iter().position(|waiting| waiting.number == growth)?;
        let waiting = self.waiting.remove(at);
        self.silent.extend(waiting.left);
        Some(waiting.answer)
    }

    /// Everybody who waits, when this node leads no more.
    pub fn take_all(&mut self) -> Vec<A> {
        std::mem::take(&mut self.waiting).into_iter().map(|waiting| waiting.answer).collect()
    }
}

/// Objects are never reused and their ids rise; within a life of the contents a file only grows.
fn order(told: &ToldSize) -> (u64, u64, u64) {
    (told.generation.0, told.object.0, told.size_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::{ObjectId, TruncateGeneration, VolumeId};

    const FILE: File = (VolumeId(1), InodeNumber(5));
    const OTHER_FILE: File = (VolumeId(1), InodeNumber(6));
    const READER: SessionId = SessionId(7);
    const SECOND: SessionId = SessionId(8);

    fn told(size_bytes: u64) -> ToldSize {
        ToldSize { object: ObjectId(1), generation: TruncateGeneration(0), size_bytes, written: None }
    }

    fn heard(growths: &mut Growths<&'static str>, session: SessionId) -> Vec<(u64, u64)> {
        let mut notices = Vec::new();
        growths.news(session, &mut notices);
        let growth = |notice| match notice {
            Notice::Grown { growth, told, .. } => (growth, told.size_bytes),
            other => panic!("{other:?}"),
        };
        notices.into_iter().map(growth).collect()
    }

    #[test]
    fn who_tells_of_a_growth_waits_for_every_reader() {
        let mut growths = Growths::default();
        let number = growths.tell(FILE, told(100), &[READER, SECOND], "writer").unwrap();
        assert_eq!(heard(&mut growths, READER), [(number, 100)]);
        assert_eq!(heard(&mut growths, READER), [], "told twice");
        assert!(growths.seen(READER, FILE, number).is_empty(), "the second does not know");
        assert!(growths.seen(SECOND, OTHER_FILE, number).is_empty(), "that was another file");
        assert_eq!(growths.seen(SECOND, FILE, number), ["writer"]);
        assert_eq!(growths.tell(FILE, told(200), &[], "writer"), Err("writer"), "nobody is there");
    }

    #[test]
    fn growths_that_come_together_are_told_as_one() {
        let mut growths = Growths::default();
        growths.tell(FILE, told(200), &[READER], "first").unwrap();
        let latest = growths.tell(FILE, told(100), &[READER], "second").unwrap();
        assert_eq!(heard(&mut growths, READER), [(latest, 200)]);
        assert_eq!(growths.seen(READER, FILE, latest), ["first", "second"]);
    }

    #[test]
    fn a_silent_reader_is_waited_for_once_and_told_when_it_is_heard() {
        let mut growths = Growths::default();
        let number = growths.tell(FILE, told(100), &[READER], "first").unwrap();
        assert_eq!((growths.end(number), growths.end(number)), (Some("first"), None));
        assert_eq!(growths.tell(FILE, told(200), &[READER], "second"), Err("second"), "waited for again");
        let missed = heard(&mut growths, READER);
        assert_eq!(missed, [(number + 1, 200)]);
        assert!(growths.seen(READER, FILE, number + 1).is_empty());
        assert!(growths.tell(FILE, told(300), &[READER], "third").is_ok(), "it is here again");
    }

    #[test]
    fn a_writer_that_does_not_wait_is_noticed() {
        let waits = || Growths::default().tell(FILE, told(100), &[READER], ()).is_ok();
        assert!(waits());
        crate::mutants::plant(Some(Mutant::GrowAheadOfReaders));
        let without = waits();
        crate::mutants::plant(None);
        assert!(!without, "the planted bug has no effect");
    }
}
