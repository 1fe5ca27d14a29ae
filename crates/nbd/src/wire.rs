//! NBD's numbers, and the decoders of what a client sends. PURE.

use bytes::{Buf, BufMut, Bytes};
use weft_export::MAX_REQUEST_BYTES;

pub const GREETING: &[u8] = b"NBDMAGICIHAVEOPT\0\x03";
pub const OPTION_MAGIC: u64 = u64::from_be_bytes(*b"IHAVEOPT");
const OPTION_REPLY_MAGIC: u64 = 0x0003_e889_0455_65a9;
pub const REQUEST_MAGIC: u32 = 0x2560_9513;
const SIMPLE_REPLY_MAGIC: u32 = 0x6744_6698;
const CHUNK_MAGIC: u32 = 0x668e_33ef;

pub const OPTION_HEADER_BYTES: usize = 16;
pub const REQUEST_BYTES: usize = 28;
/// The protocol limits a string to 4 KiB, and an option has a few of them.
pub const MAX_OPTION_BYTES: usize = 64 << 10;

pub mod reply {
    pub const ACK: u32 = 1;
    pub const SERVER: u32 = 2;
    pub const INFO: u32 = 3;
    pub const META_CONTEXT: u32 = 4;
    pub const UNSUPPORTED: u32 = 0x8000_0001;
    pub const POLICY: u32 = 0x8000_0002;
    pub const INVALID: u32 = 0x8000_0003;
    pub const TLS_REQUIRED: u32 = 0x8000_0005;
    pub const UNKNOWN_EXPORT: u32 = 0x8000_0006;
}

pub mod errno {
    pub const PERMISSION: u32 = 1;
    pub const IO: u32 = 5;
    pub const INVALID: u32 = 22;
    pub const NO_SPACE: u32 = 28;
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OptionCode(pub u32);

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ClientOption {
    ExportName(String),
    Abort,
    List,
    StartTls,
    Info(String),
    Go(String),
    StructuredReplies,
    ListContexts { export: String, queries: Vec<String> },
    SetContexts { export: String, queries: Vec<String> },
    Unsupported,
    Malformed,
}

/// The option and the length of its data. `None` when the connection has to end.
pub fn option_header(header: [u8; OPTION_HEADER_BYTES]) -> Option<(OptionCode, usize)> {
    let mut header = &header[..];
    let (magic, code, length_bytes) = (header.get_u64(), header.get_u32(), header.get_u32() as usize);
    (magic == OPTION_MAGIC && length_bytes <= MAX_OPTION_BYTES).then_some((OptionCode(code), length_bytes))
}

impl ClientOption {
    pub fn decode(code: OptionCode, mut data: &[u8]) -> Self {
        Self::parse(code, &mut data).filter(|_| data.is_empty()).unwrap_or(Self::Malformed)
    }

    fn parse(OptionCode(code): OptionCode, data: &mut &[u8]) -> Option<Self> {
        Some(match code {
            1 => Self::ExportName(String::from_utf8_lossy(std::mem::take(data)).into_owned()),
            2 => {
                *data = &[];
                Self::Abort
            }
            3 => Self::List,
            5 => Self::StartTls,
            6 | 7 => {
                let export = string(data)?;
                // The reply has all that there is to know, whatever is asked for.
                let requests = usize::from(data.try_get_u16().ok()?);
                data.split_off(..2 * requests)?;
                if code == 6 { Self::Info(export) } else { Self::Go(export) }
            }
            8 => Self::StructuredReplies,
            9 | 10 => {
                let export = string(data)?;
                let queries = (0..data.try_get_u32().ok()?).map(|_| string(data)).collect::<Option<_>>()?;
                if code == 9 { Self::ListContexts { export, queries } } else { Self::SetContexts { export, queries } }
            }
            _ => {
                *data = &[];
                Self::Unsupported
            }
        })
    }
}

fn string(data: &mut &[u8]) -> Option<String> {
    let length_bytes = data.try_get_u32().ok()? as usize;
    String::from_utf8(data.split_off(..length_bytes)?.to_vec()).ok()
}

pub fn option_reply(OptionCode(code): OptionCode, kind: u32, data: &[u8]) -> Vec<u8> {
    let mut reply = OPTION_REPLY_MAGIC.to_be_bytes().to_vec();
    [code, kind, data.len() as u32].into_iter().for_each(|word| reply.put_u32(word));
    reply.extend_from_slice(data);
    reply
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Command {
    Read,
    Write,
    Disconnect,
    Flush,
    Discard,
    /// The range keeps or gets its space.
    Zero,
    /// Zeros that may be a hole.
    ZeroOrDiscard,
    Status {
        most_extents: usize,
    },
    Invalid,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Request {
    pub command: Command,
    pub cookie: u64,
    pub offset: u64,
    pub length_bytes: u32,
    /// So many bytes follow, also if the request is invalid.
    pub payload_bytes: usize,
}

/// Of one reply to BLOCK_STATUS. The client asks again for the rest.
pub const MAX_EXTENTS: usize = 16 << 10;

impl Request {
    /// `None` when the connection has to end.
    pub fn decode(header: [u8; REQUEST_BYTES]) -> Option<Self> {
        const FUA: u16 = 1;
        const NO_HOLE: u16 = 2;
        const DO_NOT_FRAGMENT: u16 = 4;
        const ONE_EXTENT: u16 = 8;
        let mut header = &header[..];
        let (magic, flags, kind) = (header.get_u32(), header.get_u16(), header.get_u16());
        let (cookie, offset, length_bytes) = (header.get_u64(), header.get_u64(), header.get_u32());
        let command = match (kind, flags & !FUA) {
            (0, 0 | DO_NOT_FRAGMENT) if length_bytes as usize <= MAX_REQUEST_BYTES => Command::Read,
            (1, 0) => Command::Write,
            (2, _) => Command::Disconnect,
            (3, 0) => Command::Flush,
            (4, 0) => Command::Discard,
            (6, 0) => Command::ZeroOrDiscard,
            (6, NO_HOLE) => Command::Zero,
            (7, 0) if length_bytes > 0 => Command::Status { most_extents: MAX_EXTENTS },
            (7, ONE_EXTENT) if length_bytes > 0 => Command::Status { most_extents: 1 },
            _ => Command::Invalid,
        };
        let payload_bytes = if kind == 1 { length_bytes as usize } else { 0 };
        let request = Self { command, cookie, offset, length_bytes, payload_bytes };
        (magic == REQUEST_MAGIC && payload_bytes <= MAX_REQUEST_BYTES).then_some(request)
    }
}

pub fn simple_reply(cookie: u64, errno: u32) -> Bytes {
    [&SIMPLE_REPLY_MAGIC.to_be_bytes()[..], &errno.to_be_bytes(), &cookie.to_be_bytes()].concat().into()
}

#[derive(Clone, Copy)]
pub enum Chunk {
    Nothing = 0,
    Data = 1,
    Status = 5,
    Error = 0x8001,
}

#[derive(Clone, Copy)]
pub enum Position {
    NotLast = 0,
    Last = 1,
}

/// A chunk of a structured reply, of whose body the caller sends another `following_bytes`.
pub fn chunk(cookie: u64, kind: Chunk, position: Position, body: &[u8], following_bytes: usize) -> Bytes {
    let mut chunk = Vec::with_capacity(20 + body.len());
    chunk.put_u32(CHUNK_MAGIC);
    chunk.put_u16(position as u16);
    chunk.put_u16(kind as u16);
    chunk.put_u64(cookie);
    chunk.put_u32((body.len() + following_bytes) as u32);
    chunk.extend_from_slice(body);
    chunk.into()
}
