//! The login phase of a connection. PURE.
//!
//! Guarantees: no session with the target begins before its initiator is found in the list, and has passed CHAP if the target has a secret
//! (design 11.7).

use crate::chap::{Challenge, Secrets};
use crate::keys::{Keys, MAX_SEGMENT_BYTES, Parameters};
use crate::mutants::{Mutant, planted};
use crate::pdu::{Field, Framing, Pdu, opcode};
use weft_scsi::Nexus;

pub const MAX_NAME_BYTES: usize = 223;
const MAX_TEXT_BYTES: usize = 64 << 10;

const TRANSIT: u8 = 0x80;
const CONTINUE: u8 = 0x40;
const SECURITY: u8 = 0;
const OPERATIONAL: u8 = 1;
const FULL_FEATURE: u8 = 3;

/// Who may log in.
pub struct Policy {
    pub target: String,
    /// Empty admits every name.
    pub initiators: Vec<String>,
    pub secrets: Option<Secrets>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    Discovery,
    Normal,
}

#[derive(Clone, Debug)]
pub struct Established {
    pub nexus: Nexus,
    pub purpose: Purpose,
    pub parameters: Parameters,
    pub next_command_sn: u32,
    pub next_status_sn: u32,
}

pub enum Progress {
    GoesOn,
    Established(Established),
    /// Why, for the log.
    Refused(String),
}

/// The status class and detail, and the reason.
struct Refusal([u8; 2], String);

fn malformed(why: &str) -> Refusal {
    Refusal([2, 0], why.to_owned())
}

fn unauthenticated(why: &str) -> Refusal {
    Refusal([2, 1], why.to_owned())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Authentication {
    NotBegun,
    Chosen,
    Challenged,
    Passed,
}

pub struct Login<'a> {
    policy: &'a Policy,
    portal_group: u16,
    challenge: Challenge,
    /// Of PDUs that announced more.
    text: Vec<u8>,
    initiator: Option<(Nexus, Purpose)>,
    authentication: Authentication,
    stage: u8,
    parameters: Parameters,
    has_declared: bool,
    next_status_sn: u32,
}

impl<'a> Login<'a> {
    pub fn new(policy: &'a Policy, portal_group: u16, challenge: Challenge) -> Self {
        Self {
            policy,
            portal_group,
            challenge,
            text: Vec::new(),
            initiator: None,
            authentication: Authentication::NotBegun,
            stage: SECURITY,
            parameters: Parameters::default(),
            has_declared: false,
            next_status_sn: 0,
        }
    }

    /// The response to one PDU. `handle` is the session's if this PDU establishes it.
    pub fn step(&mut self, request: &Pdu, handle: u16) -> (Pdu, Progress) {
        let command_sn = request.get(Field::COMMAND_SN);
        let response = Pdu::new(opcode::LOGIN_RESPONSE, 0, request.get(Field::TASK_TAG))
            .with_bytes(8, &request.bytes::<6>(8))
            .with(Field::STATUS_SN, self.next_status_sn)
            .with(Field::EXPECTED_COMMAND_SN, command_sn)
            .with(Field::MAX_COMMAND_SN, command_sn);
        self.next_status_sn = self.next_status_sn.wrapping_add(1);
        let (flags, text) = match self.answer(request) {
            Ok(answer) => answer,
            Err(Refusal(status, why)) => return (response.with_bytes(36, &status), Progress::Refused(why)),
        };
        let response = response.with_bytes(1, &[flags]).with_data(text);
        let Some((nexus, purpose)) = self.initiator.clone().filter(|_| self.stage == FULL_FEATURE) else {
            return (response, Progress::GoesOn);
        };
        let established = Established {
            nexus,
            purpose,
            parameters: self.parameters,
            next_command_sn: command_sn,
            next_status_sn: self.next_status_sn,
        };
        let response = response
            .with_bytes(14, &handle.to_be_bytes())
            .with(Field::MAX_COMMAND_SN, command_sn.wrapping_add(crate::replies::WINDOW - 1));
        (response, Progress::Established(established))
    }

    /// The flags and the text of the response.
    fn answer(&mut self, request: &Pdu) -> Result<(u8, Vec<u8>), Refusal> {
        let flags = request.flags();
        let (stage, next) = (flags >> 2 & 3, flags & 3);
        let is_in_order =
            (self.stage..=OPERATIONAL).contains(&stage) && (flags & TRANSIT == 0 || next > stage && next != 2);
        if request.opcode() != opcode::LOGIN || !is_in_order || self.text.len() + request.data.len() > MAX_TEXT_BYTES {
            return Err(malformed("its login is malformed"));
        }
        if request.header[3] != 0 {
            return Err(Refusal([2, 5], "it does not speak version 0".to_owned()));
        }
        if request.bytes(14) != [0, 0] {
            return Err(Refusal([2, 0x0a], "it adds a connection to a session".to_owned()));
        }
        self.text.extend_from_slice(&request.data);
        if flags & CONTINUE != 0 {
            return Ok((stage << 2, Vec::new()));
        }
        let mut keys =
            Keys::decode(&std::mem::take(&mut self.text)).ok_or_else(|| malformed("its keys are malformed"))?;
        let mut reply = Keys::default();
        let purpose = match &self.initiator {
            Some((_, purpose)) => *purpose,
            None => self.identify(request, &mut keys, &mut reply)?,
        };
        self.stage = stage;
        if stage == SECURITY {
            self.authenticate(purpose, &mut keys, &mut reply).map_err(unauthenticated)?;
        }
        let is_under_way = matches!(self.authentication, Authentication::Chosen | Authentication::Challenged);
        let is_owed = self.authentication == Authentication::NotBegun
            && self.needs_chap(purpose)
            && !planted(Mutant::SkipAuthentication);
        let transits = flags & TRANSIT != 0 && !is_under_way;
        if (is_owed || is_under_way) && (transits || stage != SECURITY) {
            return Err(unauthenticated("it does not use CHAP"));
        }
        for (key, value) in keys.pairs() {
            self.parameters.negotiate(key, value).into_iter().for_each(|answer| reply.add(key, answer));
        }
        if stage == OPERATIONAL && !std::mem::replace(&mut self.has_declared, true) {
            reply.add("MaxRecvDataSegmentLength", MAX_SEGMENT_BYTES);
        }
        let text = Some(reply.encode())
            .filter(|text| text.len() <= Framing::LOGIN.most_data_bytes)
            .ok_or_else(|| malformed("it sends too many keys"))?;
        self.stage = if transits { next } else { stage };
        Ok((if transits { TRANSIT | stage << 2 | next } else { stage << 2 }, text))
    }

    /// Windows discovers targets without CHAP. A discovery shows only what an allowed initiator knows anyway.
    fn needs_chap(&self, purpose: Purpose) -> bool {
        self.policy.secrets.is_some() && purpose == Purpose::Normal
    }

    fn identify(&mut self, request: &Pdu, keys: &mut Keys, reply: &mut Keys) -> Result<Purpose, Refusal> {
        let is_name = |name: &String| (1..=MAX_NAME_BYTES).contains(&name.len()) && !name.contains(char::is_control);
        let name = keys
            .take("InitiatorName")
            .filter(is_name)
            .ok_or_else(|| Refusal([2, 7], "it gives no valid name".to_owned()))?;
        let name = name.to_ascii_lowercase();
        if !self.policy.initiators.is_empty() && !self.policy.initiators.contains(&name) {
            return Err(Refusal([2, 2], format!("{name} is not among the service's initiators")));
        }
        let purpose =
            if keys.take("SessionType").as_deref() == Some("Discovery") { Purpose::Discovery } else { Purpose::Normal };
        if purpose == Purpose::Normal {
            if !keys.take("TargetName").is_some_and(|target| target.eq_ignore_ascii_case(&self.policy.target)) {
                return Err(Refusal([2, 3], format!("{name} asks for another target than {}", self.policy.target)));
            }
            reply.add("TargetPortalGroupTag", self.portal_group);
        }
        let initiator = format!("{name},i,{}", crate::chap::encode(&request.bytes::<6>(8)));
        self.initiator = Some((Nexus { initiator, target_port: self.portal_group }, purpose));
        Ok(purpose)
    }

    fn authenticate(&mut self, purpose: Purpose, keys: &mut Keys, reply: &mut Keys) -> Result<(), &'static str> {
        self.authentication = match (self.authentication, &self.policy.secrets) {
            (Authentication::NotBegun, secrets) => {
                let Some(methods) = keys.take("AuthMethod") else { return Ok(()) };
                let offers = |method| methods.split(',').any(|offer| offer == method);
                if offers("None") && !self.needs_chap(purpose) {
                    reply.add("AuthMethod", "None");
                    Authentication::Passed
                } else if offers("CHAP") && secrets.is_some() {
                    reply.add("AuthMethod", "CHAP");
                    Authentication::Chosen
                } else {
                    return Err("only one of the initiator and the service is set up for CHAP");
                }
            }
            (Authentication::Chosen, _) => self
                .challenge
                .offer(&keys.take("CHAP_A").unwrap_or_default(), reply)
                .map(|()| Authentication::Challenged)?,
            (Authentication::Challenged, Some(secrets)) => {
                self.challenge.check(secrets, keys, reply).map(|()| Authentication::Passed)?
            }
            (state, _) => state,
        };
        Ok(())
    }
}
