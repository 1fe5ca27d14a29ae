//! Keeps a command out of the log while an equal one still waits for its commit on slow disks (design 3.5).
//!
//! The leader's machine and the primaries repeat a proposal that has had no effect yet. When a commit takes seconds, the repeats arrive faster than the
//! log takes them. Must not know: what a command means.

use crate::mutants::{Mutant, planted};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use weft_meta::Command;

/// Short beside a slow sync.
const LOOK_EVERY: Duration = Duration::from_millis(50);

type Commands = Rc<RefCell<Vec<Command>>>;

#[derive(Default)]
pub(crate) struct Repeats {
    waiting: Commands,
}

/// The command waits for its commit until this is dropped.
pub(crate) struct Waiting(Option<(Command, Commands)>);

impl Repeats {
    /// `None` for a repeat. On quick disks every command is admitted.
    pub(crate) fn admit(&self, command: &Command, slowness: Duration) -> Option<Waiting> {
        if slowness.is_zero() || planted(Mutant::CommitRepeats) {
            return Some(Waiting(None));
        }
        if self.waiting.borrow().contains(command) {
            return None;
        }
        self.waiting.borrow_mut().push(command.clone());
        Some(Waiting(Some((command.clone(), Rc::clone(&self.waiting)))))
    }

    /// Ends when no equal command waits, which the deadline of a commit bounds.
    pub(crate) async fn until_settled(&self, command: &Command) {
        while self.waiting.borrow().contains(command) {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        if let Some((command, waiting)) = &self.0 {
            waiting.borrow_mut().retain(|other| other != command);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::{Incarnation, NodeId};

    #[test]
    fn on_slow_disks_a_command_is_not_proposed_again_while_it_waits() {
        let (repeats, slow) = (Repeats::default(), Duration::from_secs(1));
        let dead = |node| Command::NodeDead { node: NodeId(node), incarnation: Incarnation(1) };
        let first = repeats.admit(&dead(1), slow);
        assert!(first.is_some() && repeats.admit(&dead(1), slow).is_none());
        assert!(repeats.admit(&dead(2), slow).is_some() && repeats.admit(&dead(1), Duration::ZERO).is_some());
        crate::mutants::plant(Some(Mutant::CommitRepeats));
        assert!(repeats.admit(&dead(1), slow).is_some(), "the planted bug went unnoticed");
        crate::mutants::plant(None);
        drop(first);
        assert!(repeats.admit(&dead(1), slow).is_some());
    }
}
