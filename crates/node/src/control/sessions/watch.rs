//! The long poll by which the leader notifies a session: notices from the replicated state, requests for a size that only the
//! holder of the cap knows (design 7, "Size"), and files that have grown.
//!
//! Responsible for: the waiting that [`Questions`] and [`Growths`] decide on. Guarantees: a watch, a question and a growth end by a
//! deadline. Must not know: what a session does about a notice.

use super::growths::Growths;
use super::questions::{File, Questions, gave_up};
use crate::control::leader::leadership::Leadership;
use crate::control::leader::replies::unreadable;
use crate::control::local_node::LocalNode;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Notify, broadcast, oneshot};
use tokio::time::Instant;
use weft_meta::leader::LeaderEvent;
use weft_meta::{guests, namespace};
use weft_proto::control::{ControlReply, Readers, ToldSize};
use weft_raft::{GroupStatus, MetaGroup};
use weft_types::SessionId;
use weft_types::limits::{ASK_SIZE_TIMEOUT, GROWTH_PATIENCE};

/// Longest wait of one watch; the session watches again.
const MAX_WATCH: Duration = Duration::from_secs(30);

/// What is volatile: a new leader is asked anew.
pub(crate) struct Watches {
    questions: RefCell<Questions<oneshot::Sender<ToldSize>>>,
    growths: RefCell<Growths<oneshot::Sender<()>>>,
    /// A session may have to hear of a question or a growth.
    asked: Notify,
    mutated: Notify,
    local: Rc<LocalNode>,
    group: MetaGroup,
    leader: Rc<Leadership>,
}

impl Watches {
    pub(crate) fn new(local: Rc<LocalNode>, group: MetaGroup, leader: Rc<Leadership>) -> Self {
        Self {
            questions: RefCell::default(),
            growths: RefCell::default(),
            asked: Notify::new(),
            mutated: Notify::new(),
            local,
            group,
            leader,
        }
    }

    /// Some session has something to hear.
    pub(crate) fn wake(&self) {
        self.asked.notify_waiters();
    }

    /// A session has changed something, so it may hold a cap no more.
    pub(crate) fn mutated(&self) {
        self.mutated.notify_waiters();
    }

    /// `Watch`: answered as soon as there is something to say.
    pub(crate) async fn watch(&self, session: SessionId, seen: u64, wait_ms: u32) -> ControlReply {
        let deadline = Instant::now() + Duration::from_millis(u64::from(wait_ms)).min(MAX_WATCH);
        let mut changes = self.group.changes();
        let mut status = self.group.watch_status();
        let role = |status: &GroupStatus| (status.role, status.term);
        let mut signs = self.leader.signs_wanted();
        self.leader.step(LeaderEvent::SessionHeard { session });
        loop {
            if !self.leader.is_leading() || !status.borrow().is_leader() {
                return self.leader.not_leader();
            }
            let asked = self.asked.notified();
            tokio::pin!(asked);
            // Before looking, so that what comes in between wakes us.
            asked.as_mut().enable();
            let seen_notices = changes.borrow_and_update().notices;
            let seen_role = role(&status.borrow_and_update());
            let news = self.group.read(|view| self.questions.borrow_mut().news(view, session, seen));
            let (upto, mut notices) = match news {
                Ok(found) => found,
                Err(error) => return unreadable(&error),
            };
            self.growths.borrow_mut().news(session, &mut notices);
            notices.extend(self.leader.name_leases().borrow_mut().news(session));
            if !notices.is_empty() {
                return ControlReply::Notices { upto, notices };
            }
            tokio::select! {
                // Hundreds of sessions watch, and most changes say nothing to any of them.
                changed = changes.wait_for(|now| now.notices != seen_notices) => if changed.is_err() { break },
                // The rest of the status moves with every commit.
                changed = status.wait_for(|now| role(now) != seen_role) => if changed.is_err() { break },
                () = asked => {}
                () = sign_wanted(&mut signs, session) => break,
                () = tokio::time::sleep_until(deadline) => break,
            }
        }
        ControlReply::Notices { upto: seen, notices: Vec::new() }
    }

    /// `AskSize`: passes the question to the holder and waits for its word. For a reader, the placement groups answer in the place of a
    /// silent host that runs guests.
    pub(crate) async fn ask_size(&self, asker: SessionId, file: File, holder: SessionId) -> ControlReply {
        let of_guest = match self.group.read(|view| guests::size_for_reader(view, file, asker, holder)) {
            Ok(of_guest) => of_guest,
            Err(error) => return unreadable(&error),
        };
        if let Some(image) = of_guest.as_ref().filter(|_| self.leader.status().silent_sessions.contains_key(&holder)) {
            let (object, generation) = (image.object, image.generation);
            let reached = self.leader.highest_end(image).await.map(|end| end.min(image.max_bytes));
            let told = reached.map(|size_bytes| ToldSize { object, generation, size_bytes, written: None });
            return told.map_or(ControlReply::Done, ControlReply::SizeReached);
        }
        let (answer, told) = oneshot::channel();
        let asked = self.questions.borrow_mut().ask(file, holder, answer);
        if let Some(session) = asked.wanted.filter(|_| of_guest.is_none()) {
            self.leader.step(LeaderEvent::SessionWanted { session });
        }
        let Ok(number) = asked.number else { return ControlReply::Done };
        self.wake();
        let patience = size_patience(&self.local);
        let told = tokio::select! {
            told = tokio::time::timeout(patience, told) => told.ok().and_then(Result::ok),
            () = self.until_given_up(file, holder) => None,
        };
        self.questions.borrow_mut().end(file, number);
        told.map_or(ControlReply::Done, ControlReply::SizeTold)
    }

    /// Ends when the session holds the cap of the file no more, by its own doing or by a fence.
    async fn until_given_up(&self, file: File, holder: SessionId) {
        let mut changes = self.group.changes();
        loop {
            let mutated = self.mutated.notified();
            tokio::pin!(mutated);
            // Before looking, so that what comes in between wakes us.
            mutated.as_mut().enable();
            changes.borrow_and_update();
            if self.group.read(|view| gave_up(view, file, holder)) {
                return;
            }
            tokio::select! {
                () = mutated => {}
                changed = changes.changed() => if changed.is_err() { return },
            }
        }
    }

    /// `TellSize`: the holder's word.
    pub(crate) fn tell_size(&self, session: SessionId, file: File, question: u64, told: ToldSize) -> ControlReply {
        let heard = self.group.read(|view| self.questions.borrow_mut().told(view, session, file, question));
        for asker in heard {
            // It may have given up.
            let _ = asker.send(told);
        }
        ControlReply::Done
    }

    /// `TellGrowth`: answered when whoever else has the file open knows, or is silent for long.
    pub(crate) async fn tell_growth(&self, session: SessionId, file: File, told: ToldSize) -> ControlReply {
        // As of now: somebody who was told that the file is open counts.
        let mut readers = match self.leader.current(|view| namespace::openers(view, file.0, file.1)).await {
            Ok(openers) => openers,
            Err(reply) => return reply,
        };
        readers.retain(|reader| *reader != session);
        let others = if readers.is_empty() { Readers::Nobody } else { Readers::Others };
        let (answer, known) = oneshot::channel();
        let growth = self.growths.borrow_mut().tell(file, told, &readers, answer);
        self.wake();
        if let Ok(growth) = growth
            && tokio::time::timeout(GROWTH_PATIENCE, known).await.is_err()
        {
            self.growths.borrow_mut().end(growth);
            tracing::info!(inode = %file.1, "a host that has a file open has not acknowledged the file's new size");
        }
        ControlReply::GrowthTold { readers: others }
    }

    /// `GrowthSeen`: a reader's word.
    pub(crate) fn growth_seen(&self, session: SessionId, file: File, growth: u64) -> ControlReply {
        for writer in self.growths.borrow_mut().seen(session, file, growth) {
            // It may have given up.
            let _ = writer.send(());
        }
        ControlReply::Done
    }
}

async fn sign_wanted(signs: &mut broadcast::Receiver<SessionId>, session: SessionId) {
    while signs.recv().await.is_ok_and(|wanted| wanted != session) {}
}

#[cfg(not(test))]
fn size_patience(_: &LocalNode) -> Duration {
    ASK_SIZE_TIMEOUT
}

/// Some tests take the timeout away.
#[cfg(test)]
fn size_patience(local: &LocalNode) -> Duration {
    if crate::control::tests::cut::holds_size_questions(local.control_address) {
        Duration::MAX
    } else {
        ASK_SIZE_TIMEOUT
    }
}
