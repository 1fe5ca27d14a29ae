//! What the leader tells sessions without being asked, and questions for a size that only a holder knows.
//!
//! The shell around the production `Questions`, as `weft_node::control::watch` is one: it waits on simulated time. Guarantees:
//! what is volatile there is volatile here: it is lost with the process or its lead. Must not know: who is asked and told, what
//! a session does about a notice.

use super::OnReply;
use crate::world::{MS, World};
use weft_meta::leader::LeaderEvent;
use weft_meta::namespace;
use weft_node::control::questions::{File, gave_up};
use weft_proto::control::{ControlReply, Readers, ToldSize};
use weft_types::limits::{ASK_SIZE_TIMEOUT, GROWTH_PATIENCE};
use weft_types::{ErrorKind, NodeId, SessionId};

pub struct Watch {
    session: SessionId,
    seen: u64,
    number: u64,
    answer: OnReply,
}

/// A question whose asker waits for an answer, or was told a moment ago.
pub struct Question {
    file: File,
    holder: SessionId,
    number: u64,
}

impl World {
    pub(super) fn watch(&mut self, at: NodeId, session: SessionId, seen: u64, wait_ms: u32, answer: OnReply) {
        let Some(number) = self.next_number(at) else { return };
        let life = self.life_of(at);
        if let Some(process) = self.nodes.get_mut(&at).and_then(|n| n.process.as_mut()) {
            process.watches.push(Watch { session, seen, number, answer });
        }
        self.step_leader(at, LeaderEvent::SessionHeard { session });
        self.after(u64::from(wait_ms) * MS, "watch", move |world| {
            if world.life_of(at) != life {
                return;
            }
            let over = world.take_watch(at, number);
            if let Some(watch) = over {
                let nothing = ControlReply::Notices { upto: watch.seen, notices: Vec::new() };
                (watch.answer)(world, Some(nothing));
            }
        });
        self.look_at_watches(at);
    }

    /// Ends the watches of this session: if it lives, it watches again.
    pub(super) fn ask_for_sign(&mut self, at: NodeId, session: SessionId) {
        let Some(process) = self.nodes.get_mut(&at).and_then(|n| n.process.as_mut()) else { return };
        let ended: Vec<Watch> = process.watches.extract_if(.., |watch| watch.session == session).collect();
        for watch in ended {
            (watch.answer)(self, Some(ControlReply::Notices { upto: watch.seen, notices: Vec::new() }));
        }
    }

    fn next_number(&mut self, at: NodeId) -> Option<u64> {
        let process = self.nodes.get_mut(&at).and_then(|n| n.process.as_mut())?;
        process.last_ticket += 1;
        Some(process.last_ticket)
    }

    fn take_watch(&mut self, at: NodeId, number: u64) -> Option<Watch> {
        let process = self.nodes.get_mut(&at).and_then(|n| n.process.as_mut())?;
        let found = process.watches.iter().position(|watch| watch.number == number)?;
        Some(process.watches.remove(found))
    }

    /// Answers the watches for which there is something.
    pub(super) fn look_at_watches(&mut self, at: NodeId) {
        let Some(process) = self.nodes.get_mut(&at).and_then(|n| n.process.as_mut()) else { return };
        let mut ready = Vec::new();
        for watch in std::mem::take(&mut process.watches) {
            let Ok((upto, mut notices)) = process.questions.news(&self.metadata.view, watch.session, watch.seen) else {
                continue;
            };
            process.growths.news(watch.session, &mut notices);
            notices.extend(process.name_leases.news(watch.session));
            if notices.is_empty() {
                process.watches.push(watch);
            } else {
                ready.push((watch.answer, ControlReply::Notices { upto, notices }));
            }
        }
        for (answer, reply) in ready {
            answer(self, Some(reply));
        }
    }

    pub(super) fn ask_size(&mut self, at: NodeId, file: File, holder: SessionId, answer: OnReply) {
        let Some(process) = self.nodes.get_mut(&at).and_then(|n| n.process.as_mut()) else { return };
        let asked = process.questions.ask(file, holder, answer);
        if let Ok(number) = asked.number {
            process.asked.push(Question { file, holder, number });
        }
        if let Some(session) = asked.wanted {
            self.wanted.insert(session);
            self.step_leader(at, LeaderEvent::SessionWanted { session });
        }
        let number = match asked.number {
            Ok(number) => number,
            Err(answer) => return answer(self, Some(ControlReply::Done)),
        };
        let life = self.life_of(at);
        let longest = u64::try_from(ASK_SIZE_TIMEOUT.as_nanos()).unwrap_or(u64::MAX);
        self.after(longest, "nobody told", move |world| {
            if world.life_of(at) == life {
                world.end_questions(at, |question| question.number == number);
            }
        });
        self.metadata_moved(at);
    }

    /// Whoever asked has to look at the record again.
    fn end_questions(&mut self, at: NodeId, which: impl Fn(&Question) -> bool) {
        let Some(process) = self.nodes.get_mut(&at).and_then(|n| n.process.as_mut()) else { return };
        let over = process.asked.extract_if(.., |question| which(question));
        let answers: Vec<OnReply> = over.filter_map(|over| process.questions.end(over.file, over.number)).collect();
        for answer in answers {
            answer(self, Some(ControlReply::Done));
        }
    }

    pub(super) fn tell_size(
        &mut self,
        at: NodeId,
        session: SessionId,
        file: File,
        question: u64,
        told: ToldSize,
    ) -> ControlReply {
        if let Some(process) = self.nodes.get_mut(&at).and_then(|n| n.process.as_mut()) {
            for answer in process.questions.told(&self.metadata.view, session, file, question) {
                answer(self, Some(ControlReply::SizeTold(told)));
            }
        }
        ControlReply::Done
    }

    /// The leader finds out who has the file open, as it answers a query, and waits for them.
    pub(super) fn tell_growth(
        &mut self,
        at: NodeId,
        term: u64,
        session: SessionId,
        file: File,
        told: ToldSize,
        answer: OnReply,
    ) {
        let delay = 2 * self.latency();
        self.after(delay, "growth", move |world| {
            let leads = world.metadata.leader == Some(at) && world.metadata.term == term;
            let openers = namespace::openers(&world.metadata.view, file.0, file.1);
            let (true, Ok(mut readers)) = (leads, openers) else {
                let refused = ControlReply::Refused(ErrorKind::Unavailable("no quorum".to_owned()));
                return answer(world, Some(refused));
            };
            readers.retain(|reader| *reader != session);
            let others = if readers.is_empty() { Readers::Nobody } else { Readers::Others };
            let Some(process) = world.nodes.get_mut(&at).and_then(|n| n.process.as_mut()) else { return };
            match process.growths.tell(file, told, &readers, (others, answer)) {
                Ok(growth) => world.wait_for_readers(at, growth),
                Err(waiting) => world.readers_know([waiting]),
            }
            world.look_at_watches(at);
        });
    }

    fn wait_for_readers(&mut self, at: NodeId, growth: u64) {
        self.stats.count("growths that readers were told of");
        let life = self.life_of(at);
        let longest = u64::try_from(GROWTH_PATIENCE.as_nanos()).unwrap_or(u64::MAX);
        self.after(longest, "silent readers", move |world| {
            if world.life_of(at) != life {
                return;
            }
            let process = world.nodes.get_mut(&at).and_then(|n| n.process.as_mut());
            let over = process.and_then(|process| process.growths.end(growth));
            if over.is_some() {
                world.stats.count("readers that were silent");
                world.ledger.open().silent_readers = true;
            }
            world.readers_know(over);
        });
    }

    pub(super) fn growth_seen(&mut self, at: NodeId, session: SessionId, file: File, growth: u64) {
        let Some(process) = self.nodes.get_mut(&at).and_then(|n| n.process.as_mut()) else { return };
        let waiting = process.growths.seen(session, file, growth);
        self.readers_know(waiting);
    }

    fn readers_know(&mut self, waiting: impl IntoIterator<Item = (Readers, OnReply)>) {
        for (readers, answer) in waiting {
            answer(self, Some(ControlReply::GrowthTold { readers }));
        }
    }

    /// Something was committed: the node that leads looks whether it has something to say.
    pub fn metadata_moved(&mut self, at: NodeId) {
        let Some(process) = self.nodes.get(&at).and_then(|n| n.process.as_ref()) else { return };
        let given_up: Vec<u64> = process
            .asked
            .iter()
            .filter(|question| gave_up(&self.metadata.view, question.file, question.holder))
            .map(|question| question.number)
            .collect();
        self.end_questions(at, |question| given_up.contains(&question.number));
        self.look_at_watches(at);
    }

    /// This node leads no more.
    pub fn end_watches(&mut self, at: NodeId) {
        let Some(process) = self.nodes.get_mut(&at).and_then(|n| n.process.as_mut()) else { return };
        let watches = std::mem::take(&mut process.watches).into_iter().map(|watch| watch.answer);
        let asked = std::mem::take(&mut process.asked);
        let askers = asked.into_iter().filter_map(|question| process.questions.end(question.file, question.number));
        let tellers = process.growths.take_all().into_iter().map(|(_, answer)| answer);
        let answers: Vec<OnReply> = watches.chain(askers).chain(tellers).collect();
        for answer in answers {
            answer(self, Some(ControlReply::NotLeader { leader: None }));
        }
    }
}
