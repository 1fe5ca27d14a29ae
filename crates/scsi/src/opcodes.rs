//! The commands that a unit supports, for the decoder and for REPORT SUPPORTED OPERATION CODES.

use crate::{Sense, number};

pub(crate) struct Supported {
    /// As long as the command: its opcode, and then the bits that the unit evaluates.
    pub usage: &'static [u8],
    /// Whether the second byte is a service action.
    has_action: bool,
}

const fn plain(usage: &'static [u8]) -> Supported {
    Supported { usage, has_action: false }
}

const fn action(usage: &'static [u8]) -> Supported {
    Supported { usage, has_action: true }
}

const X: u8 = 0xff;

pub(crate) static SUPPORTED: [Supported; 51] = [
    plain(&[0x28, 0xf8, X, X, X, X, 0, X, X, 0]),
    plain(&[0x2a, 0xf8, X, X, X, X, 0, X, X, 0]),
    plain(&[0x88, 0xf8, X, X, X, X, X, X, X, X, X, X, X, X, 0, 0]),
    plain(&[0x8a, 0xf8, X, X, X, X, X, X, X, X, X, X, X, X, 0, 0]),
    plain(&[0x00, 0, 0, 0, 0, 0]),
    plain(&[0x03, 0x01, 0, 0, X, 0]),
    plain(&[0x08, 0x1f, X, X, X, 0]),
    plain(&[0x0a, 0x1f, X, X, X, 0]),
    plain(&[0x12, 0x01, X, X, X, 0]),
    plain(&[0x16, 0, 0, 0, 0, 0]),
    plain(&[0x17, 0, 0, 0, 0, 0]),
    plain(&[0x1a, 0x08, X, X, X, 0]),
    plain(&[0x1b, 0x01, 0, 0, 0xf7, 0]),
    plain(&[0x1e, 0, 0, 0, 0x03, 0]),
    plain(&[0x25, 0, 0, 0, 0, 0, 0, 0, 0, 0]),
    plain(&[0x2e, 0xf6, X, X, X, X, 0, X, X, 0]),
    plain(&[0x2f, 0xf6, X, X, X, X, 0, X, X, 0]),
    plain(&[0x34, 0x02, X, X, X, X, 0, X, X, 0]),
    plain(&[0x35, 0x02, X, X, X, X, 0, X, X, 0]),
    plain(&[0x37, 0, 0x1f, 0, 0, 0, 0, X, X, 0]),
    plain(&[0x41, 0xe8, X, X, X, X, 0, X, X, 0]),
    plain(&[0x42, 0x01, 0, 0, 0, 0, 0, X, X, 0]),
    plain(&[0x56, 0, 0, 0, 0, 0, 0, 0, 0, 0]),
    plain(&[0x57, 0, 0, 0, 0, 0, 0, 0, 0, 0]),
    plain(&[0x5a, 0x18, X, X, 0, 0, 0, X, X, 0]),
    action(&[0x5e, 0, 0, 0, 0, 0, 0, X, X, 0]),
    action(&[0x5e, 1, 0, 0, 0, 0, 0, X, X, 0]),
    action(&[0x5e, 2, 0, 0, 0, 0, 0, X, X, 0]),
    action(&[0x5e, 3, 0, 0, 0, 0, 0, X, X, 0]),
    action(&[0x5f, 0, 0, 0, 0, X, X, X, X, 0]),
    action(&[0x5f, 1, X, 0, 0, X, X, X, X, 0]),
    action(&[0x5f, 2, X, 0, 0, X, X, X, X, 0]),
    action(&[0x5f, 3, 0, 0, 0, X, X, X, X, 0]),
    action(&[0x5f, 4, X, 0, 0, X, X, X, X, 0]),
    action(&[0x5f, 5, X, 0, 0, X, X, X, X, 0]),
    action(&[0x5f, 6, 0, 0, 0, X, X, X, X, 0]),
    plain(&[0x89, 0xf8, X, X, X, X, X, X, X, X, 0, 0, 0, X, 0, 0]),
    plain(&[0x8e, 0xf6, X, X, X, X, X, X, X, X, X, X, X, X, 0, 0]),
    plain(&[0x8f, 0xf6, X, X, X, X, X, X, X, X, X, X, X, X, 0, 0]),
    plain(&[0x90, 0x02, X, X, X, X, X, X, X, X, X, X, X, X, 0, 0]),
    plain(&[0x91, 0x02, X, X, X, X, X, X, X, X, X, X, X, X, 0, 0]),
    plain(&[0x93, 0xe9, X, X, X, X, X, X, X, X, X, X, X, X, 0, 0]),
    action(&[0x9e, 0x10, 0, 0, 0, 0, 0, 0, 0, 0, X, X, X, X, 0, 0]),
    action(&[0x9e, 0x12, X, X, X, X, X, X, X, X, X, X, X, X, 0, 0]),
    plain(&[0xa0, 0, X, 0, 0, 0, X, X, X, X, 0, 0]),
    action(&[0xa3, 0x0c, 0x87, X, X, X, X, X, X, X, 0, 0]),
    plain(&[0xa8, 0xf8, X, X, X, X, X, X, X, X, 0, 0]),
    plain(&[0xaa, 0xf8, X, X, X, X, X, X, X, X, 0, 0]),
    plain(&[0xae, 0xf6, X, X, X, X, X, X, X, X, 0, 0]),
    plain(&[0xaf, 0xf6, X, X, X, X, X, X, X, X, 0, 0]),
    plain(&[0xb7, 0x1f, 0, 0, 0, 0, X, X, X, X, 0, 0]),
];

fn with_opcode(opcode: u8) -> impl Iterator<Item = &'static Supported> {
    SUPPORTED.iter().filter(move |command| command.usage[0] == opcode)
}

pub(crate) fn find(opcode: u8, action: u8) -> Result<&'static Supported, Sense> {
    let found = with_opcode(opcode).find(|command| !command.has_action || command.usage[1] == action);
    found.ok_or_else(|| if with_opcode(opcode).next().is_some() { Sense::INVALID_FIELD } else { Sense::INVALID_OPCODE })
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpcodeQuery {
    options: u8,
    has_timeouts: bool,
    opcode: u8,
    action: u16,
}

/// No timeout is stated.
const TIMEOUTS: [u8; 12] = [0, 10, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

impl OpcodeQuery {
    pub(crate) fn decode(cdb: &[u8; 16]) -> Self {
        Self {
            options: cdb[2] & 7,
            has_timeouts: cdb[2] & 0x80 != 0,
            opcode: cdb[3],
            action: number(&cdb[4..6]) as u16,
        }
    }

    /// # Errors
    /// When the options do not fit the command that is asked about.
    pub fn answer(self) -> Result<Vec<u8>, Sense> {
        let timeouts = if self.has_timeouts { &TIMEOUTS[..] } else { &[] };
        let has_action = with_opcode(self.opcode).next().map(|command| command.has_action);
        match (self.options, has_action) {
            (0, _) => {
                let descriptor = |command: &Supported| {
                    let action = if command.has_action { command.usage[1] } else { 0 };
                    let flags = u8::from(self.has_timeouts) << 1 | u8::from(command.has_action);
                    [&[command.usage[0], 0, 0, action, 0, flags, 0, command.usage.len() as u8], timeouts].concat()
                };
                let list: Vec<u8> = SUPPORTED.iter().flat_map(descriptor).collect();
                Ok([&(list.len() as u32).to_be_bytes(), &list[..]].concat())
            }
            (1, Some(true)) | (2, Some(false)) | (4.., _) => Err(Sense::invalid_field_at(2)),
            _ => Ok(match u8::try_from(self.action).ok().and_then(|action| find(self.opcode, action).ok()) {
                Some(command) => {
                    [&[0, u8::from(self.has_timeouts) << 7 | 3, 0, command.usage.len() as u8], command.usage, timeouts]
                        .concat()
                }
                None => vec![0, 1, 0, 0],
            }),
        }
    }
}
