//! What a target sends on a connection after its login, with the sequence numbers of the session.

use crate::keys::Parameters;
use crate::login::Established;
use crate::pdu::{FINAL, Field, NO_TAG, Pdu, opcode};
use bytes::Bytes;
use std::cell::Cell;
use std::ops::Range;
use weft_export::{Output, Permit};
use weft_scsi::Refusal;

/// Commands that a session may have under way.
pub const WINDOW: u32 = 128;

const HAS_STATUS: u8 = 0x01;
const UNDERFLOW: u8 = 0x02;
const OVERFLOW: u8 = 0x04;

/// What the reply to a command needs of it.
#[derive(Clone, Copy)]
pub struct Addressee {
    pub task_tag: u32,
    pub lun: [u8; 8],
    /// As the initiator expects it.
    pub transfer_bytes: usize,
    pub takes_data: bool,
}

pub struct Replies {
    pub output: Output,
    pub parameters: Parameters,
    next_status_sn: Cell<u32>,
    expected_command_sn: Cell<u32>,
    /// The first number that the initiator may not use yet. It never goes back.
    window_end: Cell<u32>,
    /// What the initiator knows of it.
    announced_end: Cell<u32>,
}

/// Serial number arithmetic.
pub const fn is_before(one: u32, other: u32) -> bool {
    one.wrapping_sub(other).cast_signed() < 0
}

impl Replies {
    pub fn new(established: &Established) -> Self {
        Self {
            output: Output::default(),
            parameters: established.parameters,
            next_status_sn: Cell::new(established.next_status_sn),
            expected_command_sn: Cell::new(established.next_command_sn),
            window_end: Cell::new(established.next_command_sn.wrapping_add(WINDOW)),
            announced_end: Cell::new(established.next_command_sn.wrapping_add(WINDOW)),
        }
    }

    /// Takes the number of a command. One outside of the window has to be ignored.
    pub fn accept(&self, command_sn: u32) -> bool {
        let is_inside =
            !is_before(command_sn, self.expected_command_sn.get()) && is_before(command_sn, self.window_end.get());
        if is_inside {
            self.expected_command_sn.set(command_sn.wrapping_add(1));
        }
        is_inside
    }

    pub fn open_window(&self, tasks: usize) {
        let end = self.expected_command_sn.get().wrapping_add(WINDOW.saturating_sub(tasks as u32));
        if is_before(self.window_end.get(), end) {
            self.window_end.set(end);
        }
    }

    /// For when no reply is due that would carry the window.
    pub fn announce_window(&self) {
        let known = self.announced_end.get();
        if known != self.window_end.get() && is_before(known, self.expected_command_sn.get().wrapping_add(WINDOW / 2)) {
            let update = Pdu::new(opcode::NOP_IN, FINAL, NO_TAG).with(Field::TRANSFER_TAG, NO_TAG);
            self.output.send(self.encode(update.with(Field::STATUS_SN, self.next_status_sn.get())), None);
        }
    }

    fn encode(&self, pdu: Pdu) -> [Bytes; 3] {
        self.announced_end.set(self.window_end.get());
        let pdu = pdu.with(Field::EXPECTED_COMMAND_SN, self.expected_command_sn.get());
        self.parameters.framing.encode(pdu.with(Field::MAX_COMMAND_SN, self.window_end.get().wrapping_sub(1)))
    }

    fn encode_status(&self, pdu: Pdu) -> [Bytes; 3] {
        let status_sn = self.next_status_sn.replace(self.next_status_sn.get().wrapping_add(1));
        self.encode(pdu.with(Field::STATUS_SN, status_sn))
    }

    pub fn send(&self, response: Pdu) {
        self.output.send(self.encode_status(response), None);
    }

    pub fn reject(&self, request: &Pdu, reason: u8) {
        self.send(Pdu::new(opcode::REJECT, FINAL, NO_TAG).with_bytes(2, &[reason]).with_data(request.header.to_vec()));
    }

    /// `number` counts the requests of one command, and serves as the tag of the transfer.
    pub fn ask_for_data(&self, to: Addressee, number: u32, bytes: Range<usize>) {
        let request = Pdu::new(opcode::READY_TO_TRANSFER, FINAL, to.task_tag)
            .with_bytes(8, &to.lun)
            .with(Field::TRANSFER_TAG, number)
            .with(Field::STATUS_SN, self.next_status_sn.get())
            .with(Field::DATA_SN, number)
            .with(Field::OFFSET, bytes.start as u32)
            .with(Field::DESIRED_BYTES, bytes.len() as u32);
        self.output.send(self.encode(request), None);
    }

    /// By its descriptor block the command takes `data_out_bytes`.
    pub fn refuse(&self, to: Addressee, refusal: Refusal, data_out_bytes: usize) {
        let missing_bytes = data_out_bytes.saturating_sub(to.transfer_bytes) as u32;
        let response =
            Pdu::new(opcode::RESPONSE, if missing_bytes > 0 { FINAL | OVERFLOW } else { FINAL }, to.task_tag)
                .with_bytes(3, &[refusal.status()])
                .with(Field::RESIDUAL_BYTES, missing_bytes);
        self.send(match refusal {
            Refusal::Check(sense) => response.with_data([&[0, 18], &sense.encode()[..]].concat()),
            _ => response,
        });
    }

    /// Ends a command with GOOD. By its descriptor block it sends `data`, or takes `data_out_bytes`.
    pub fn complete(
        &self,
        to: Addressee,
        mut data: Bytes,
        data_out_bytes: usize,
        permits: impl IntoIterator<Item = Permit>,
    ) {
        let (wanted_bytes, expected_bytes) =
            (data.len() + data_out_bytes, if data.is_empty() || to.takes_data { to.transfer_bytes } else { 0 });
        let flow = match wanted_bytes.cmp(&expected_bytes) {
            std::cmp::Ordering::Less => UNDERFLOW,
            std::cmp::Ordering::Equal => 0,
            std::cmp::Ordering::Greater => OVERFLOW,
        };
        let status = |pdu: Pdu| {
            self.encode_status(pdu.with(Field::RESIDUAL_BYTES, wanted_bytes.abs_diff(expected_bytes) as u32))
        };
        data.truncate(expected_bytes);
        if data.is_empty() {
            return self.output.send(status(Pdu::new(opcode::RESPONSE, FINAL | flow, to.task_tag)), permits);
        }
        let (Parameters { segment_bytes, burst_bytes, .. }, mut offset, mut parts) =
            (self.parameters, 0, Vec::with_capacity(3));
        for data_sn in 0.. {
            let segment = data.split_to(data.len().min(segment_bytes).min(burst_bytes - offset % burst_bytes));
            let end = offset + segment.len();
            let pdu = |flags| {
                Pdu::new(opcode::DATA_IN, flags, to.task_tag)
                    .with(Field::TRANSFER_TAG, NO_TAG)
                    .with(Field::DATA_SN, data_sn)
                    .with(Field::OFFSET, offset as u32)
                    .with_data(segment)
            };
            if data.is_empty() {
                parts.extend(status(pdu(FINAL | HAS_STATUS | flow)));
                break;
            }
            parts.extend(self.encode(pdu(if end.is_multiple_of(burst_bytes) { FINAL } else { 0 })));
            offset = end;
        }
        self.output.send(parts, permits);
    }
}
