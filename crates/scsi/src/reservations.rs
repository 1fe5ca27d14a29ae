//! Persistent reservations (SPC-4 5.13), of all six types.
//!
//! A change is planned here and changes nothing, so that the caller can store it before it takes effect (design 11.4).

use crate::command::Effect;
use crate::mutants::{Mutant, planted};
use crate::{Nexus, Refusal, Sense, number};
use serde::{Deserialize, Serialize};

pub(crate) const PARAMETER_BYTES: usize = 24;
/// A Windows cluster has up to 64 hosts, and each has two paths.
const MAX_REGISTRATIONS: usize = 128;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    Register,
    Reserve,
    Release,
    Clear,
    Preempt,
    PreemptAndAbort,
    RegisterAndIgnoreKey,
}

impl Action {
    pub(crate) fn decode(code: u8) -> Result<Self, Sense> {
        use Action::{Clear, Preempt, PreemptAndAbort, Register, RegisterAndIgnoreKey, Release, Reserve};
        [Register, Reserve, Release, Clear, Preempt, PreemptAndAbort, RegisterAndIgnoreKey]
            .get(usize::from(code))
            .copied()
            .ok_or(Sense::INVALID_FIELD)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Report {
    Keys,
    Reservation,
    Capabilities,
    FullStatus,
}

impl Report {
    pub(crate) fn decode(code: u8) -> Result<Self, Sense> {
        [Self::Keys, Self::Reservation, Self::Capabilities, Self::FullStatus]
            .get(usize::from(code))
            .copied()
            .ok_or(Sense::INVALID_FIELD)
    }
}

/// The type of a reservation, by its code.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
struct Kind(u8);

impl Kind {
    fn decode(scope_and_type: u8) -> Result<Self, Sense> {
        if matches!(scope_and_type, 1 | 3 | 5..=8) { Ok(Self(scope_and_type)) } else { Err(Sense::INVALID_FIELD) }
    }

    const fn name(self) -> &'static str {
        match self.0 {
            1 => "write exclusive",
            3 => "exclusive access",
            5 => "write exclusive, registrants only",
            6 => "exclusive access, registrants only",
            7 => "write exclusive, all registrants",
            _ => "exclusive access, all registrants",
        }
    }

    const fn lets_all_read(self) -> bool {
        matches!(self.0, 1 | 5 | 7)
    }

    const fn lets_registrants_in(self) -> bool {
        self.0 >= 5
    }

    const fn is_held_by_all(self) -> bool {
        self.0 >= 7
    }
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
struct Reservation {
    kind: Kind,
    /// Who made it. It means nothing for a type that all registrants hold.
    holder: Nexus,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub struct Reservations {
    generation: u32,
    keys: Vec<(Nexus, u64)>,
    reservation: Option<Reservation>,
    /// APTPL as it was last set. It is only reported: the state is always stored.
    is_asked_to_persist: bool,
}

/// What a PERSISTENT RESERVE OUT does.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    pub reservations: Reservations,
    pub(crate) attentions: Vec<(Nexus, Sense)>,
    pub(crate) aborted: Vec<Nexus>,
}

/// One initiator port that has a key.
pub struct Registration<'a> {
    pub nexus: &'a Nexus,
    pub key: u64,
    /// The type of the reservation, if it holds it.
    pub holds: Option<&'static str>,
}

impl Reservations {
    pub fn registrations(&self) -> impl Iterator<Item = Registration<'_>> {
        self.keys.iter().map(|(nexus, key)| Registration {
            nexus,
            key: *key,
            holds: self.held_by(nexus).map(Kind::name),
        })
    }

    /// An administrator removes these registrations. Their reservation goes as if its holder had unregistered.
    #[must_use]
    pub fn plan_removal(&self, is_chosen: impl Fn(&Nexus) -> bool) -> Change {
        let mut change = Change { reservations: self.clone(), attentions: Vec::new(), aborted: Vec::new() };
        for (nexus, _) in self.keys.iter().filter(|(nexus, _)| is_chosen(nexus)) {
            // Only a new registration can fail.
            let _ = change.register(nexus, 0);
            change.attentions.push((nexus.clone(), Sense::REGISTRATIONS_PREEMPTED));
            change.reservations.generation = self.generation.wrapping_add(1);
        }
        change
    }

    pub(crate) fn has_registrations(&self) -> bool {
        !self.keys.is_empty()
    }

    fn key_of(&self, nexus: &Nexus) -> Option<u64> {
        self.keys.iter().find(|(registrant, _)| registrant == nexus).map(|(_, key)| *key)
    }

    /// The type of the reservation, if this nexus holds it.
    fn held_by(&self, nexus: &Nexus) -> Option<Kind> {
        let Reservation { kind, holder } = self.reservation.as_ref()?;
        (if kind.is_held_by_all() { self.key_of(nexus).is_some() } else { holder == nexus }).then_some(*kind)
    }

    /// 0 for a type that all registrants hold.
    fn key_of_holder(&self) -> Option<u64> {
        let Reservation { kind, holder } = self.reservation.as_ref()?;
        if kind.is_held_by_all() { Some(0) } else { self.key_of(holder) }
    }

    pub(crate) fn allow(&self, nexus: &Nexus, effect: Effect) -> bool {
        let Some(Reservation { kind, holder }) = &self.reservation else { return true };
        let has_access = || if kind.lets_registrants_in() { self.key_of(nexus).is_some() } else { holder == nexus };
        match effect {
            Effect::Identifies | Effect::Looks => true,
            Effect::Reads => kind.lets_all_read() || has_access(),
            Effect::Writes => has_access(),
        }
    }

    /// # Errors
    /// The status with which the command ends.
    pub fn plan(
        &self,
        nexus: &Nexus,
        action: Action,
        scope_and_type: u8,
        parameters: &[u8],
    ) -> Result<Change, Refusal> {
        const PERSIST: u8 = 0x01;
        const ALL_TARGET_PORTS: u8 = 0x04;
        const OTHER_INITIATORS: u8 = 0x08;
        let parameters: &[u8; PARAMETER_BYTES] = parameters.try_into().map_err(|_| Sense::PARAMETER_LIST_LENGTH)?;
        let (key, action_key, flags) = (number(&parameters[..8]), number(&parameters[8..16]), parameters[20]);
        let registers = matches!(action, Action::Register | Action::RegisterAndIgnoreKey);
        if flags & OTHER_INITIATORS != 0 || registers && flags & ALL_TARGET_PORTS != 0 {
            return Err(Sense::INVALID_PARAMETER.into());
        }
        let has_key = match action {
            Action::RegisterAndIgnoreKey => true,
            Action::Register => self.key_of(nexus).unwrap_or(0) == key,
            _ => self.key_of(nexus) == Some(key),
        };
        if !has_key {
            return Err(Refusal::ReservationConflict);
        }
        let mut change = Change { reservations: self.clone(), attentions: Vec::new(), aborted: Vec::new() };
        let kind = Kind::decode(scope_and_type);
        match action {
            Action::Register | Action::RegisterAndIgnoreKey => {
                change.register(nexus, action_key)?;
                change.reservations.is_asked_to_persist = flags & PERSIST != 0;
            }
            Action::Reserve if self.reservation.is_none() => {
                change.reservations.reservation = Some(Reservation { kind: kind?, holder: nexus.clone() })
            }
            Action::Reserve if self.held_by(nexus) == Some(kind?) => {}
            Action::Reserve => return Err(Refusal::ReservationConflict),
            Action::Release => match self.held_by(nexus) {
                Some(held) if Ok(held) == kind => change.release(nexus),
                Some(_) => return Err(Sense::INVALID_RELEASE.into()),
                None => {}
            },
            Action::Clear => {
                change.tell_others(nexus, Sense::RESERVATIONS_PREEMPTED);
                (change.reservations.keys, change.reservations.reservation) = (Vec::new(), None);
            }
            Action::Preempt | Action::PreemptAndAbort => {
                let preempted = change.preempt(nexus, action_key, kind)?;
                if action == Action::PreemptAndAbort && !planted(Mutant::PreemptWithoutAbort) {
                    change.aborted = preempted;
                }
            }
        }
        if !matches!(action, Action::Reserve | Action::Release) {
            change.reservations.generation = self.generation.wrapping_add(1);
        }
        Ok(change)
    }

    /// The reply to PERSISTENT RESERVE IN.
    #[must_use]
    pub fn report(&self, report: Report) -> Vec<u8> {
        const CAN_PERSIST: u8 = 0x01;
        const TYPES_ARE_LISTED: u8 = 0x80;
        let list: Vec<u8> = match report {
            Report::Capabilities => {
                return vec![
                    0,
                    8,
                    CAN_PERSIST,
                    TYPES_ARE_LISTED | u8::from(self.is_asked_to_persist),
                    0xea,
                    0x01,
                    0,
                    0,
                ];
            }
            Report::Keys => self.keys.iter().flat_map(|(_, key)| key.to_be_bytes()).collect(),
            Report::Reservation => self
                .reservation
                .iter()
                .flat_map(|held| {
                    [self.key_of_holder().unwrap_or(0).to_be_bytes(), [0, 0, 0, 0, 0, held.kind.0, 0, 0]].concat()
                })
                .collect(),
            Report::FullStatus => self.keys.iter().flat_map(|(nexus, key)| self.status_of(nexus, *key)).collect(),
        };
        [&self.generation.to_be_bytes(), &(list.len() as u32).to_be_bytes(), &list[..]].concat()
    }

    fn status_of(&self, nexus: &Nexus, key: u64) -> Vec<u8> {
        const ISCSI_PORT_NAME: u8 = 0x45;
        let mut name = nexus.initiator.clone().into_bytes();
        name.resize((name.len() + 1).next_multiple_of(4), 0);
        let (holds, kind) = self.held_by(nexus).map_or((0, 0), |kind| (1, kind.0));
        let fields: [&[u8]; 7] = [
            &key.to_be_bytes(),
            &[0, 0, 0, 0, holds, kind, 0, 0, 0, 0],
            &nexus.target_port.to_be_bytes(),
            &(name.len() as u32 + 4).to_be_bytes(),
            &[ISCSI_PORT_NAME, 0],
            &(name.len() as u16).to_be_bytes(),
            &name,
        ];
        fields.concat()
    }
}

impl Change {
    fn tell_others(&mut self, nexus: &Nexus, sense: Sense) {
        let others = self.reservations.keys.iter().filter(|(other, _)| other != nexus);
        self.attentions.extend(others.map(|(other, _)| (other.clone(), sense)));
    }

    fn release(&mut self, nexus: &Nexus) {
        if self.reservations.reservation.take().is_some_and(|held| held.kind.lets_registrants_in()) {
            self.tell_others(nexus, Sense::RESERVATIONS_RELEASED);
        }
    }

    fn register(&mut self, nexus: &Nexus, new_key: u64) -> Result<(), Sense> {
        let (held, keys) = (self.reservations.held_by(nexus), &mut self.reservations.keys);
        match (keys.iter().position(|(registrant, _)| registrant == nexus), new_key) {
            (None, 0) => {}
            (None, _) if keys.len() >= MAX_REGISTRATIONS => return Err(Sense::TOO_MANY_REGISTRATIONS),
            (None, _) => keys.push((nexus.clone(), new_key)),
            (Some(at), 0) => {
                keys.remove(at);
                if held.is_some_and(|kind| !kind.is_held_by_all() || keys.is_empty()) {
                    self.release(nexus);
                }
            }
            (Some(at), _) => keys[at].1 = new_key,
        }
        Ok(())
    }

    /// Returns who has lost a registration.
    fn preempt(&mut self, nexus: &Nexus, victim_key: u64, kind: Result<Kind, Sense>) -> Result<Vec<Nexus>, Refusal> {
        let state = &mut self.reservations;
        let takes_reservation = state.key_of_holder() == Some(victim_key);
        if victim_key == 0 && !takes_reservation {
            return Err(Sense::INVALID_PARAMETER.into());
        }
        let is_victim = |(other, key): &mut (Nexus, u64)| {
            (victim_key == 0 || *key == victim_key) && !(takes_reservation && other == nexus)
        };
        let victims: Vec<Nexus> = state.keys.extract_if(.., is_victim).map(|(victim, _)| victim).collect();
        if takes_reservation {
            let kind = kind?;
            if state
                .reservation
                .replace(Reservation { kind, holder: nexus.clone() })
                .is_some_and(|former| former.kind != kind)
            {
                self.tell_others(nexus, Sense::RESERVATIONS_RELEASED);
            }
        } else if victims.is_empty() {
            return Err(Refusal::ReservationConflict);
        } else if state.keys.is_empty() {
            state.reservation = None;
        }
        let others = victims.iter().filter(|victim| *victim != nexus);
        self.attentions.extend(others.map(|victim| (victim.clone(), Sense::REGISTRATIONS_PREEMPTED)));
        Ok(victims)
    }
}
