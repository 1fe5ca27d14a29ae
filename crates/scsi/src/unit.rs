//! The state of one logical unit that decides whether a command may run: reservations, unit attentions and aborts (design 11.4).
//!
//! The caller notes each command's [`Arrival`], and asks [`Unit::admit`] when the command is about to run.

use crate::command::{Effect, Question};
use crate::reservations::{Change, Reservations};
use crate::{Command, Nexus, Refusal, Sense};
use std::collections::{BTreeMap, VecDeque};

/// When a command arrived, as far as aborts are concerned.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Arrival(u64);

#[derive(Debug)]
struct Attached {
    /// Each at most once.
    attentions: VecDeque<Sense>,
    aborted_before: Arrival,
}

#[derive(Debug)]
pub struct Unit {
    reservations: Reservations,
    /// By RESERVE(6) or (10), which ends with its session.
    reserved_by: Option<Nexus>,
    attached: BTreeMap<Nexus, Attached>,
    now: Arrival,
}

impl Attached {
    fn tell(&mut self, sense: Sense) {
        if !self.attentions.contains(&sense) {
            self.attentions.push_back(sense);
        }
    }
}

impl Unit {
    #[must_use]
    pub fn new(reservations: Reservations) -> Self {
        Self { reservations, reserved_by: None, attached: BTreeMap::new(), now: Arrival::default() }
    }

    #[must_use]
    pub const fn reservations(&self) -> &Reservations {
        &self.reservations
    }

    /// By RESERVE(6) or (10).
    #[must_use]
    pub const fn reserved_by(&self) -> Option<&Nexus> {
        self.reserved_by.as_ref()
    }

    #[must_use]
    pub const fn arrival(&self) -> Arrival {
        self.now
    }

    const fn tick(&mut self) -> Arrival {
        self.now.0 += 1;
        self.now
    }

    /// A session begins. The waiting commands of an earlier one are aborted.
    pub fn attach(&mut self, nexus: &Nexus) {
        self.detach(nexus);
        let attached = Attached { attentions: [Sense::POWER_ON_OR_RESET].into(), aborted_before: self.tick() };
        self.attached.insert(nexus.clone(), attached);
    }

    pub fn detach(&mut self, nexus: &Nexus) {
        self.attached.remove(nexus);
        self.release(nexus);
    }

    /// Aborts every command that has not been admitted.
    pub fn abort_all(&mut self) {
        let now = self.tick();
        self.attached.values_mut().for_each(|attached| attached.aborted_before = now);
    }

    pub fn reset(&mut self) {
        self.abort_all();
        self.reserved_by = None;
        self.tell_all(Sense::UNIT_RESET);
    }

    pub fn tell_all(&mut self, attention: Sense) {
        self.attached.values_mut().for_each(|attached| attached.tell(attention));
    }

    pub fn take_attention(&mut self, nexus: &Nexus) -> Option<Sense> {
        self.attached.get_mut(nexus)?.attentions.pop_front()
    }

    /// # Errors
    /// The status with which the command ends.
    pub fn admit(&mut self, nexus: &Nexus, command: &Command, arrival: Arrival) -> Result<(), Refusal> {
        let attached = self
            .attached
            .get_mut(nexus)
            .filter(|attached| arrival >= attached.aborted_before)
            .ok_or(Refusal::TaskAborted)?;
        let effect = command.effect();
        if effect == Effect::Identifies {
            return Ok(());
        }
        if let Some(attention) = attached.attentions.pop_front() {
            return Err(attention.into());
        }
        let is_allowed = match (command, &self.reserved_by) {
            (Command::Reserve | Command::Release, None) => !self.reservations.has_registrations(),
            (Command::Release, Some(_)) => true,
            (
                Command::ChangeReservations { .. } | Command::Ask { question: Question::Reservations(_), .. },
                Some(_),
            ) => false,
            (_, Some(holder)) => holder == nexus,
            (_, None) => self.reservations.allow(nexus, effect),
        };
        if is_allowed { Ok(()) } else { Err(Refusal::ReservationConflict) }
    }

    /// For an admitted RESERVE.
    pub fn reserve(&mut self, nexus: &Nexus) {
        self.reserved_by = Some(nexus.clone());
    }

    pub fn release(&mut self, nexus: &Nexus) {
        self.reserved_by.take_if(|holder| holder == nexus);
    }

    /// For a change that is stored.
    pub fn apply(&mut self, change: Change) {
        let now = self.tick();
        self.reservations = change.reservations;
        for (nexus, attached) in &mut self.attached {
            change.attentions.iter().filter(|(told, _)| told == nexus).for_each(|(_, sense)| attached.tell(*sense));
            if change.aborted.contains(nexus) {
                attached.aborted_before = now;
            }
        }
    }
}
