//! The ways in which a command fails.

use crate::mutants::{Mutant, planted};
use weft_types::ErrorKind;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sense {
    key: u8,
    code: u8,
    qualifier: u8,
    information: Option<u32>,
    /// The byte of the descriptor block that is wrong.
    field: Option<u8>,
}

impl Sense {
    pub const NONE: Self = Self::new(0, 0, 0);
    /// Initiators repeat the command, and keep the disk.
    pub const BECOMING_READY: Self = Self::new(2, 0x04, 1);
    pub const READ_ERROR: Self = Self::new(3, 0x11, 0);
    pub const WRITE_ERROR: Self = Self::new(3, 0x0c, 0);
    pub const INTERNAL_FAILURE: Self = Self::new(4, 0x44, 0);
    pub const INVALID_FIELD_IN_UNIT: Self = Self::new(5, 0x0e, 3);
    pub const PARAMETER_LIST_LENGTH: Self = Self::new(5, 0x1a, 0);
    pub const INVALID_OPCODE: Self = Self::new(5, 0x20, 0);
    pub const OUT_OF_RANGE: Self = Self::new(5, 0x21, 0);
    pub const INVALID_FIELD: Self = Self::new(5, 0x24, 0);
    pub const NO_SUCH_UNIT: Self = Self::new(5, 0x25, 0);
    pub const INVALID_PARAMETER: Self = Self::new(5, 0x26, 0);
    pub const INVALID_RELEASE: Self = Self::new(5, 0x26, 4);
    pub const SAVING_NOT_SUPPORTED: Self = Self::new(5, 0x39, 0);
    pub const TOO_MANY_REGISTRATIONS: Self = Self::new(5, 0x55, 4);
    pub const POWER_ON_OR_RESET: Self = Self::new(6, 0x29, 0);
    pub const UNIT_RESET: Self = Self::new(6, 0x29, 3);
    pub const RESERVATIONS_PREEMPTED: Self = Self::new(6, 0x2a, 3);
    pub const RESERVATIONS_RELEASED: Self = Self::new(6, 0x2a, 4);
    pub const REGISTRATIONS_PREEMPTED: Self = Self::new(6, 0x2a, 5);
    pub const CAPACITY_CHANGED: Self = Self::new(6, 0x2a, 9);
    pub const WRITE_PROTECTED: Self = Self::new(7, 0x27, 0);
    pub const SPACE_ALLOCATION_FAILED: Self = Self::new(7, 0x27, 7);
    /// Initiators repeat the command.
    pub const DATA_LOST_IN_TRANSIT: Self = Self::new(0x0b, 0x47, 5);

    const fn new(key: u8, code: u8, qualifier: u8) -> Self {
        Self { key, code, qualifier, information: None, field: None }
    }

    pub(crate) const fn invalid_field_at(byte: u8) -> Self {
        Self { field: Some(byte), ..Self::INVALID_FIELD }
    }

    #[must_use]
    pub const fn miscompare(offset_bytes: u32) -> Self {
        Self { information: Some(offset_bytes), ..Self::new(0x0e, 0x1d, 0) }
    }

    #[must_use]
    pub fn of_failed_write(error: &ErrorKind) -> Self {
        let is_full = *error == ErrorKind::NoSpace && !planted(Mutant::NoSpaceAsIoError);
        if is_full { Self::SPACE_ALLOCATION_FAILED } else { Self::WRITE_ERROR }
    }

    /// In the fixed format.
    #[must_use]
    pub fn encode(self) -> [u8; 18] {
        let mut data = [0; 18];
        data[0] = if self.information.is_some() { 0xf0 } else { 0x70 };
        data[3..7].copy_from_slice(&self.information.unwrap_or(0).to_be_bytes());
        (data[2], data[7], data[12], data[13]) = (self.key, 10, self.code, self.qualifier);
        if let Some(byte) = self.field {
            (data[15], data[17]) = (0xc0, byte);
        }
        data
    }

    #[must_use]
    pub const fn encode_as_descriptor(self) -> [u8; 8] {
        [0x72, self.key, self.code, self.qualifier, 0, 0, 0, 0]
    }
}

/// Any status but GOOD.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    Check(Sense),
    ReservationConflict,
    TaskSetFull,
    TaskAborted,
}

impl Refusal {
    #[must_use]
    pub const fn status(self) -> u8 {
        match self {
            Self::Check(_) => 0x02,
            Self::ReservationConflict => 0x18,
            Self::TaskSetFull => 0x28,
            Self::TaskAborted => 0x40,
        }
    }
}

impl From<Sense> for Refusal {
    fn from(sense: Sense) -> Self {
        Self::Check(sense)
    }
}
