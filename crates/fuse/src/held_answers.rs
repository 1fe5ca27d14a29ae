//! Keeps a guest with a deep queue from filling the mount's budget, by holding back the answers to its finished writes (design 5.14).
//!
//! The kernel has one queue for all files, and a write cannot be skipped without taking its data. A finished write needs no memory, but keeps its
//! slot in the guest's queue until it is answered. Guarantees: the answers of one file leave in order; a file with no write under way gets all of
//! them as ticks pass. Must not know: what a write does.

use crate::mutants::{Mutant, planted};
use crate::server::Server;
use std::collections::{HashMap, VecDeque};
use std::rc::{Rc, Weak};
use std::time::Duration;
use tokio::sync::oneshot;
use weft_types::InodeNumber;

/// A guest that has not followed an answer with a write by the second tick is draining its queue.
const TICK: Duration = Duration::from_millis(10);

pub struct HeldAnswers {
    /// The data that all files together should have under way.
    target_bytes: usize,
    bytes: usize,
    files: HashMap<InodeNumber, File>,
    is_ticking: bool,
}

#[derive(Default)]
struct File {
    bytes: usize,
    held: VecDeque<(usize, oneshot::Sender<()>)>,
    /// The writes that released answers will bring: of the last tick, and of this one.
    expected_bytes: [usize; 2],
}

/// A write that counts towards the share of its file.
#[derive(Clone, Copy)]
pub struct Counted {
    inode: InodeNumber,
    bytes: usize,
}

impl File {
    fn release(&mut self, share_bytes: usize) {
        while self.bytes + self.expected_bytes[0] + self.expected_bytes[1] < share_bytes
            && let Some((bytes, answer)) = self.held.pop_front()
        {
            self.expected_bytes[1] += bytes;
            // A hand-over has sent it already.
            let _ = answer.send(());
        }
        if self.held.is_empty() {
            self.expected_bytes = [0; 2];
        }
    }

    fn is_idle(&self) -> bool {
        self.bytes == 0 && self.held.is_empty()
    }
}

/// What the other files leave of the target, and at least an equal part.
fn share_bytes(target_bytes: usize, of_others_bytes: usize, files: usize) -> usize {
    target_bytes.saturating_sub(of_others_bytes).max(target_bytes.div_ceil(files))
}

impl HeldAnswers {
    pub fn new(target_bytes: usize) -> Self {
        Self { target_bytes, bytes: 0, files: HashMap::new(), is_ticking: false }
    }

    fn begin(&mut self, Counted { inode, bytes }: Counted) {
        let file = self.files.entry(inode).or_default();
        self.bytes += bytes;
        file.bytes += bytes;
        let [earlier, later] = file.expected_bytes;
        file.expected_bytes = [earlier.saturating_sub(bytes), later.saturating_sub(bytes.saturating_sub(earlier))];
    }

    /// What the answer has to wait for, if anything.
    fn end(&mut self, Counted { inode, bytes }: Counted) -> Option<oneshot::Receiver<()>> {
        let files = self.files.len();
        let file = self.files.get_mut(&inode)?;
        self.bytes -= bytes;
        file.bytes -= bytes;
        let share_bytes = share_bytes(self.target_bytes, self.bytes - file.bytes, files);
        if (file.held.is_empty() && file.bytes < share_bytes) || planted(Mutant::AnswerDeepQueueAtOnce) {
            if file.is_idle() {
                self.files.remove(&inode);
            }
            return None;
        }
        let (answer, released) = oneshot::channel();
        file.held.push_back((bytes, answer));
        file.release(share_bytes);
        Some(released)
    }

    /// Whether answers are still held.
    fn tick(&mut self) -> bool {
        let files = self.files.len();
        for file in self.files.values_mut() {
            file.expected_bytes = [file.expected_bytes[1], 0];
            file.release(share_bytes(self.target_bytes, self.bytes - file.bytes, files));
        }
        self.files.retain(|_, file| !file.is_idle());
        self.is_ticking = self.files.values().any(|file| !file.held.is_empty());
        self.is_ticking
    }
}

impl Server {
    /// Counts nothing while the mount has little data under way.
    pub fn count_write(&self, handle: fuser::FileHandle, bytes: usize) -> Option<Counted> {
        let mut answers = self.held_answers.borrow_mut();
        if bytes == 0 || self.budget.used_bytes() <= answers.target_bytes / 8 {
            return None;
        }
        let counted = Counted { inode: self.handles.file(handle).ok()?.file.inode(), bytes };
        answers.begin(counted);
        Some(counted)
    }

    /// The write is finished. Returns what its answer has to wait for.
    pub fn hold_answer(self: &Rc<Self>, counted: Counted) -> Option<oneshot::Receiver<()>> {
        let mut answers = self.held_answers.borrow_mut();
        let released = answers.end(counted)?;
        if !std::mem::replace(&mut answers.is_ticking, true) {
            tokio::task::spawn_local(tick_while_held(Rc::downgrade(self)));
        }
        Some(released)
    }

    /// A hand-over to another process does not wait for it.
    pub async fn wait_for_release(&self, released: oneshot::Receiver<()>) {
        tokio::select! {
            _ = released => {}
            () = self.intake.until_closed() => {}
        }
    }
}

async fn tick_while_held(server: Weak<Server>) {
    loop {
        tokio::time::sleep(TICK).await;
        if !server.upgrade().is_some_and(|server| server.held_answers.borrow_mut().tick()) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::plant;

    const MIB: usize = 1 << 20;
    const DEEP: Counted = Counted { inode: InodeNumber(2), bytes: MIB };
    const QUIET: Counted = Counted { inode: InodeNumber(3), bytes: 4096 };

    /// Finishes so many writes of the deep queue. Returns how many answers have left.
    fn finish(answers: &mut HeldAnswers, held: &mut Vec<oneshot::Receiver<()>>, writes: usize) -> usize {
        let unanswered = held.len() + writes;
        held.extend((0..writes).filter_map(|_| answers.end(DEEP)));
        held.retain_mut(|released| released.try_recv().is_err());
        unanswered - held.len()
    }

    #[test]
    fn a_deep_queue_keeps_only_its_share_of_data_in_the_mount() {
        let under_way_mib = |mutant| {
            plant(mutant);
            let (mut answers, mut held) = (HeldAnswers::new(32 * MIB), Vec::new());
            (0..128).for_each(|_| answers.begin(DEEP));
            // Writes finish in batches, and the guest follows each answer with a write.
            for _ in 0..100 {
                let answered = finish(&mut answers, &mut held, 16);
                (0..answered).for_each(|_| answers.begin(DEEP));
                answers.tick();
            }
            answers.begin(QUIET);
            assert!(answers.end(QUIET).is_none());
            answers.bytes / MIB
        };
        assert_eq!(under_way_mib(None), 32);
        assert_eq!(under_way_mib(Some(Mutant::AnswerDeepQueueAtOnce)), 128);
    }

    #[test]
    fn a_guest_that_drains_its_queue_gets_every_answer() {
        let (mut answers, mut held) = (HeldAnswers::new(32 * MIB), Vec::new());
        (0..128).for_each(|_| answers.begin(DEEP));
        assert_eq!(finish(&mut answers, &mut held, 128), 32);
        assert!((0..6).any(|_| !answers.tick()));
        assert_eq!(finish(&mut answers, &mut held, 0), 96);
        assert!(answers.files.is_empty());
    }
}
