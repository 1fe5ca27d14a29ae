//! The files and directories that a protected VM needs, and that no client may delete, rename or empty (design 17.1).

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use weft_types::{InodeNumber, RequestNumber, SessionId};

/// Of one VM.
pub const MAX_PINS: usize = 1024;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum PinKind {
    /// QEMU locks it for as long as it is attached.
    Image,
    /// The directory of an emulated TPM, which replaces the files in it by renaming.
    TpmState,
    /// Also the directories and symbolic links on the path to a file.
    Other,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Pins {
    pub vm: String,
    /// The mount of its guest.
    pub running: Option<SessionId>,
    pub inodes: BTreeMap<InodeNumber, PinKind>,
}

/// The extended attribute that holds a record of `weft ha`.
pub const RECORD_ATTRIBUTE: &[u8] = b"trusted.weft.ha";

/// Whether a VM's record names no destination of a migration, and not this session as its owner. The record is JSON, in which no text
/// can contain these bytes.
#[must_use]
pub fn is_closed_to(record: &[u8], session: SessionId) -> bool {
    let has = |text: &str| record.windows(text.len()).any(|part| part == text.as_bytes());
    has(r#""target":null"#) && !has(&format!(r#""session":{}}}"#, session.0))
}

/// What became of the last lock that a session's QEMU took to write to an image.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum WriteLock {
    /// The session holds it, or held it until it ended.
    Kept,
    /// QEMU has ended, or has stopped writing to the image.
    Released,
}

/// A lock that a QEMU took to write to an image.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct TakenLock {
    pub inode: InodeNumber,
    /// It orders the locks of one session.
    pub request: RequestNumber,
}
