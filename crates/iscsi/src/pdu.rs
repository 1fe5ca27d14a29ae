//! iSCSI's protocol data units, with their padding and digests. PURE.

use bytes::Bytes;

pub const HEADER_BYTES: usize = 48;
const DIGEST_BYTES: usize = 4;
/// The tag of no task.
pub const NO_TAG: u32 = u32::MAX;
pub const FINAL: u8 = 0x80;

pub mod opcode {
    pub const NOP_OUT: u8 = 0x00;
    pub const COMMAND: u8 = 0x01;
    pub const MANAGEMENT: u8 = 0x02;
    pub const LOGIN: u8 = 0x03;
    pub const TEXT: u8 = 0x04;
    pub const DATA_OUT: u8 = 0x05;
    pub const LOGOUT: u8 = 0x06;
    pub const NOP_IN: u8 = 0x20;
    pub const RESPONSE: u8 = 0x21;
    pub const MANAGEMENT_RESPONSE: u8 = 0x22;
    pub const LOGIN_RESPONSE: u8 = 0x23;
    pub const TEXT_RESPONSE: u8 = 0x24;
    pub const DATA_IN: u8 = 0x25;
    pub const LOGOUT_RESPONSE: u8 = 0x26;
    pub const READY_TO_TRANSFER: u8 = 0x31;
    pub const REJECT: u8 = 0x3f;
}

/// A word of the header, by its offset. Its meaning depends on the opcode.
#[derive(Clone, Copy)]
pub struct Field(usize);

impl Field {
    pub const TASK_TAG: Self = Self(16);
    pub const TRANSFER_TAG: Self = Self(20);
    pub const EXPECTED_BYTES: Self = Self(20);
    pub const REFERENCED_TAG: Self = Self(20);
    pub const COMMAND_SN: Self = Self(24);
    pub const STATUS_SN: Self = Self(24);
    pub const EXPECTED_COMMAND_SN: Self = Self(28);
    pub const MAX_COMMAND_SN: Self = Self(32);
    pub const REFERENCED_COMMAND_SN: Self = Self(32);
    pub const DATA_SN: Self = Self(36);
    pub const OFFSET: Self = Self(40);
    pub const RESIDUAL_BYTES: Self = Self(44);
    pub const DESIRED_BYTES: Self = Self(44);
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pdu {
    pub header: [u8; HEADER_BYTES],
    pub data: Bytes,
}

impl Pdu {
    pub fn new(opcode: u8, flags: u8, task_tag: u32) -> Self {
        let mut header = [0; HEADER_BYTES];
        (header[0], header[1]) = (opcode, flags);
        Self { header, data: Bytes::new() }.with(Field::TASK_TAG, task_tag)
    }

    pub fn with(mut self, Field(at): Field, value: u32) -> Self {
        self.header[at..at + 4].copy_from_slice(&value.to_be_bytes());
        self
    }

    pub fn with_data(self, data: impl Into<Bytes>) -> Self {
        Self { data: data.into(), ..self }
    }

    pub fn with_bytes(mut self, at: usize, bytes: &[u8]) -> Self {
        self.header[at..at + bytes.len()].copy_from_slice(bytes);
        self
    }

    pub fn bytes<const COUNT: usize>(&self, at: usize) -> [u8; COUNT] {
        std::array::from_fn(|index| self.header[at + index])
    }

    pub fn get(&self, Field(at): Field) -> u32 {
        u32::from_be_bytes(self.bytes(at))
    }

    pub const fn opcode(&self) -> u8 {
        self.header[0] & 0x3f
    }

    pub const fn is_immediate(&self) -> bool {
        self.header[0] & 0x40 != 0
    }

    pub const fn flags(&self) -> u8 {
        self.header[1]
    }

    pub fn lun(&self) -> [u8; 8] {
        self.bytes(8)
    }
}

/// How the PDUs of a connection are framed at present.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Framing {
    pub has_header_digest: bool,
    pub has_data_digest: bool,
    /// Of a PDU that the target receives.
    pub most_data_bytes: usize,
}

fn digest(parts: [&[u8]; 2]) -> [u8; DIGEST_BYTES] {
    parts.into_iter().fold(0, crc32c::crc32c_append).to_le_bytes()
}

impl Framing {
    pub const LOGIN: Self = Self { has_header_digest: false, has_data_digest: false, most_data_bytes: 8192 };

    /// The lengths of the additional header, of its digest, of the data, and of the padded data's digest.
    fn lengths(self, header: &[u8; HEADER_BYTES]) -> [usize; 4] {
        let data_bytes = u32::from_be_bytes([0, header[5], header[6], header[7]]) as usize;
        let of_digest = |is_there| if is_there { DIGEST_BYTES } else { 0 };
        [
            4 * usize::from(header[4]),
            of_digest(self.has_header_digest),
            data_bytes,
            of_digest(self.has_data_digest && data_bytes > 0),
        ]
    }

    /// How many bytes follow this header.
    pub fn rest_bytes(self, header: &[u8; HEADER_BYTES]) -> Result<usize, &'static str> {
        let [additional, header_digest, data, data_digest] = self.lengths(header);
        (data <= self.most_data_bytes)
            .then_some(additional + header_digest + data.next_multiple_of(4) + data_digest)
            .ok_or("a PDU is too long")
    }

    /// `rest` has [`Self::rest_bytes`].
    pub fn decode(self, header: [u8; HEADER_BYTES], mut rest: Bytes) -> Result<Pdu, &'static str> {
        let [additional, header_digest, data_bytes, _] = self.lengths(&header);
        let [additional, header_digest, padded] =
            [additional, header_digest, data_bytes.next_multiple_of(4)].map(|bytes| rest.split_to(bytes));
        let is_wrong = |found: &[u8], parts| !found.is_empty() && found != digest(parts);
        if is_wrong(&header_digest, [&header, &additional]) || is_wrong(&rest, [&padded, &[]]) {
            return Err("a digest is wrong");
        }
        Ok(Pdu { header, data: padded.slice(..data_bytes) })
    }

    /// What precedes the data, the data, and what follows them.
    pub fn encode(self, Pdu { mut header, data }: Pdu) -> [Bytes; 3] {
        header[4..8].copy_from_slice(&(data.len() as u32).to_be_bytes());
        let (mut before, mut behind) = (header.to_vec(), vec![0; data.len().next_multiple_of(4) - data.len()]);
        if self.has_header_digest {
            before.extend(digest([&header, &[]]));
        }
        if self.has_data_digest && !data.is_empty() {
            behind.extend(digest([&data, &behind]));
        }
        [before.into(), data, behind.into()]
    }
}
