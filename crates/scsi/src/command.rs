//! Decodes command descriptor blocks, and the parameter list of UNMAP.
//!
//! Guarantees: every range of a decoded command lies within the unit, and within the limits that the unit reports.

use crate::opcodes::{self, OpcodeQuery};
use crate::pages::ModeQuery;
use crate::reservations::{self, Report};
use crate::{
    BLOCK_BYTES, MAX_TRANSFER_BLOCKS, MAX_UNMAP_BLOCKS, MAX_UNMAP_DESCRIPTORS, MAX_WRITE_SAME_BLOCKS, Sense, number,
};
use std::ops::Range;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Blocks {
    pub first: u64,
    pub count: u32,
}

impl Blocks {
    #[must_use]
    pub const fn bytes(self) -> Range<u64> {
        self.first * BLOCK_BYTES as u64..(self.first + self.count as u64) * BLOCK_BYTES as u64
    }

    #[must_use]
    pub const fn length_bytes(self) -> usize {
        self.count as usize * BLOCK_BYTES
    }

    fn checked(first: u64, count: u64, most: u32, unit_blocks: u64) -> Result<Self, Sense> {
        if first.checked_add(count).is_none_or(|end| end > unit_blocks) {
            return Err(Sense::OUT_OF_RANGE);
        }
        let count = u32::try_from(count).ok().filter(|count| *count <= most).ok_or(Sense::INVALID_FIELD)?;
        Ok(Self { first, count })
    }
}

/// What a unit answers from what it knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Question {
    Inquiry {
        page: Option<u8>,
    },
    Luns {
        only_well_known: bool,
    },
    Sense {
        as_descriptor: bool,
    },
    Mode(ModeQuery),
    Capacity10,
    Capacity16,
    Opcodes(OpcodeQuery),
    Reservations(Report),
    /// An empty list behind a header of this length.
    Defects {
        header_bytes: usize,
        format: u8,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Command {
    /// TEST UNIT READY, and what changes nothing on a disk that cannot be removed or stopped.
    Ready,
    Ask {
        question: Question,
        most_bytes: usize,
    },
    Read(Blocks),
    Prefetch,
    Verify(Blocks),
    Compare(Blocks),
    Allocation {
        first: u64,
        most_bytes: usize,
    },
    Write(Blocks),
    CompareAndWrite(Blocks),
    WriteSame {
        blocks: Blocks,
        may_unmap: bool,
        has_block: bool,
    },
    Unmap {
        list_bytes: usize,
    },
    Synchronize,
    Reserve,
    Release,
    ChangeReservations {
        action: reservations::Action,
        scope_and_type: u8,
    },
}

/// What a reservation of another initiator may forbid.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Effect {
    /// Allowed under every reservation, and past a unit attention.
    Identifies,
    /// Allowed under every persistent reservation.
    Looks,
    Reads,
    Writes,
}

impl Command {
    /// # Errors
    /// The sense with which the command ends.
    pub fn decode(cdb: &[u8; 16], unit_blocks: u64) -> Result<Self, Sense> {
        let (opcode, flags) = (cdb[0], cdb[1]);
        let supported = opcodes::find(opcode, flags & 0x1f)?;
        let require = |holds: bool| holds.then_some(()).ok_or(Sense::INVALID_FIELD);
        // NACA and linked commands.
        require(cdb[supported.usage.len() - 1] & 0x07 == 0)?;
        let (first, count) = match supported.usage.len() {
            6 => (number(&cdb[1..4]) & 0x1f_ffff, if cdb[4] == 0 { 256 } else { cdb[4].into() }),
            10 => (number(&cdb[2..6]), number(&cdb[7..9])),
            12 => (number(&cdb[2..6]), number(&cdb[6..10])),
            _ => (number(&cdb[2..10]), number(&cdb[10..14])),
        };
        let blocks = |count, most| {
            // There is no protection information.
            require(flags >> 5 == 0)?;
            Blocks::checked(first, count, most, unit_blocks)
        };
        let transfer = || blocks(count, MAX_TRANSFER_BLOCKS);
        let field = |at: Range<usize>| number(&cdb[at]) as usize;
        let ask = |question, most_bytes| Self::Ask { question, most_bytes };
        Ok(match opcode {
            0x00 | 0x1e => Self::Ready,
            0x1b => require(cdb[4] >> 4 != 0 || cdb[4] & 2 == 0).map(|()| Self::Ready)?,
            0x03 => ask(Question::Sense { as_descriptor: flags & 1 != 0 }, field(4..5)),
            0x12 => {
                require(flags & 2 == 0 && (flags & 1 != 0 || cdb[2] == 0))?;
                ask(Question::Inquiry { page: (flags & 1 != 0).then_some(cdb[2]) }, field(3..5))
            }
            0x1a => ask(Question::Mode(ModeQuery::decode(cdb)), field(4..5)),
            0x5a => ask(Question::Mode(ModeQuery::decode(cdb)), field(7..9)),
            0x25 => ask(Question::Capacity10, 8),
            0x9e if flags & 0x1f == 0x10 => ask(Question::Capacity16, field(10..14)),
            0x9e => Blocks::checked(first, 1, 1, unit_blocks)
                .map(|_| Self::Allocation { first, most_bytes: field(10..14) })?,
            0xa0 => {
                require(cdb[2] <= 2).map(|()| ask(Question::Luns { only_well_known: cdb[2] == 1 }, field(6..10)))?
            }
            0xa3 => ask(Question::Opcodes(OpcodeQuery::decode(cdb)), field(6..10)),
            0x37 => ask(Question::Defects { header_bytes: 4, format: cdb[2] & 0x1f }, field(7..9)),
            0xb7 => ask(Question::Defects { header_bytes: 8, format: flags & 0x1f }, field(6..10)),
            0x5e => ask(Question::Reservations(Report::decode(flags & 0x1f)?), field(7..9)),
            0x5f if field(5..9) != reservations::PARAMETER_BYTES => return Err(Sense::PARAMETER_LIST_LENGTH),
            0x5f => {
                Self::ChangeReservations { action: reservations::Action::decode(flags & 0x1f)?, scope_and_type: cdb[2] }
            }
            0x16 | 0x56 => require(flags & 0x13 == 0).map(|()| Self::Reserve)?,
            0x17 | 0x57 => require(flags & 0x13 == 0).map(|()| Self::Release)?,
            0x08 | 0x28 | 0xa8 | 0x88 => Self::Read(transfer()?),
            // Every write is verified by its checksums.
            0x0a | 0x2a | 0xaa | 0x8a | 0x2e | 0xae | 0x8e => Self::Write(transfer()?),
            0x2f | 0xaf | 0x8f if flags & 6 == 0 => Self::Verify(transfer()?),
            0x2f | 0xaf | 0x8f => require(flags & 6 == 2).and_then(|()| transfer()).map(Self::Compare)?,
            0x34 | 0x90 => blocks(count, u32::MAX).map(|_| Self::Prefetch)?,
            0x35 | 0x91 => blocks(count, u32::MAX).map(|_| Self::Synchronize)?,
            0x89 => Self::CompareAndWrite(blocks(cdb[13].into(), MAX_TRANSFER_BLOCKS)?),
            0x41 | 0x93 => {
                // ANCHOR, PBDATA and LBDATA; only the longer command has NDOB.
                require(flags & (if opcode == 0x41 { 0x17 } else { 0x16 }) == 0 && count > 0)?;
                Self::WriteSame {
                    blocks: blocks(count, MAX_WRITE_SAME_BLOCKS)?,
                    may_unmap: flags & 8 != 0,
                    has_block: flags & 1 == 0,
                }
            }
            0x42 => require(flags & 1 == 0).map(|()| Self::Unmap { list_bytes: field(7..9) })?,
            _ => return Err(Sense::INVALID_OPCODE),
        })
    }

    /// What the initiator has to send.
    #[must_use]
    pub const fn data_out_bytes(&self) -> usize {
        match *self {
            Self::Write(blocks) | Self::Compare(blocks) => blocks.length_bytes(),
            Self::CompareAndWrite(blocks) => 2 * blocks.length_bytes(),
            Self::WriteSame { has_block: true, .. } => BLOCK_BYTES,
            Self::Unmap { list_bytes } => list_bytes,
            Self::ChangeReservations { .. } => reservations::PARAMETER_BYTES,
            _ => 0,
        }
    }

    /// The command as it runs when the initiator offers so many bytes.
    ///
    /// # Errors
    /// When that is no amount with which it can run.
    pub fn with_data_out(self, offered_bytes: usize) -> Result<Self, Sense> {
        let needed_bytes = self.data_out_bytes();
        match self {
            _ if offered_bytes == needed_bytes => Ok(self),
            Self::CompareAndWrite(_) | Self::WriteSame { .. } => Err(Sense::INVALID_FIELD),
            _ if offered_bytes > needed_bytes => Ok(self),
            // The transport reports the rest as an overflow.
            Self::Write(blocks) if offered_bytes.is_multiple_of(BLOCK_BYTES) => {
                Ok(Self::Write(Blocks { count: (offered_bytes / BLOCK_BYTES) as u32, ..blocks }))
            }
            _ => Err(Sense::INVALID_FIELD_IN_UNIT),
        }
    }

    #[must_use]
    pub const fn changes_blocks(&self) -> bool {
        matches!(self, Self::Write(_) | Self::CompareAndWrite(_) | Self::WriteSame { .. } | Self::Unmap { .. })
    }

    pub(crate) const fn effect(&self) -> Effect {
        match self {
            Self::Ask {
                question: Question::Inquiry { .. } | Question::Luns { .. } | Question::Sense { .. }, ..
            } => Effect::Identifies,
            Self::Ask { question: Question::Mode(_) | Question::Defects { .. }, .. } => Effect::Reads,
            Self::Read(_) | Self::Prefetch | Self::Verify(_) | Self::Compare(_) | Self::Allocation { .. } => {
                Effect::Reads
            }
            Self::Ready | Self::Ask { .. } | Self::Reserve | Self::Release | Self::ChangeReservations { .. } => {
                Effect::Looks
            }
            Self::Write(_)
            | Self::CompareAndWrite(_)
            | Self::WriteSame { .. }
            | Self::Unmap { .. }
            | Self::Synchronize => Effect::Writes,
        }
    }
}

/// The ranges of an UNMAP.
///
/// # Errors
/// The sense with which the command ends.
pub fn unmap_list(list: &[u8], unit_blocks: u64) -> Result<Vec<Blocks>, Sense> {
    if list.is_empty() {
        return Ok(Vec::new());
    }
    let (header, descriptors) = list.split_at_checked(8).ok_or(Sense::PARAMETER_LIST_LENGTH)?;
    let descriptors = descriptors[..descriptors.len().min(number(&header[2..4]) as usize)].as_chunks::<16>().0.iter();
    if descriptors.len() > MAX_UNMAP_DESCRIPTORS as usize {
        return Err(Sense::INVALID_PARAMETER);
    }
    let ranges =
        descriptors.map(|range| Blocks::checked(number(&range[..8]), number(&range[8..12]), u32::MAX, unit_blocks));
    let ranges: Vec<Blocks> = ranges.collect::<Result<_, _>>()?;
    let total: u64 = ranges.iter().map(|blocks| u64::from(blocks.count)).sum();
    if total > MAX_UNMAP_BLOCKS.into() { Err(Sense::INVALID_PARAMETER) } else { Ok(ranges) }
}
