//! The files and directories that a protected VM needs, and that no client may delete, rename or empty (design 17.1).

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use weft_types::{InodeNumber, SessionId};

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
