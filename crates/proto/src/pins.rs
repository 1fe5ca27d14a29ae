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

/// A host, and the mount session through which it uses a VM's disks.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Holder {
    pub host: String,
    pub session: SessionId,
}

/// The part of a VM's record that decides who may write to its images. [`Pins::running`] follows the record only a second later.
///
/// The metadata group decodes these fields, so a change to them needs a feature level.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct Holders {
    pub owner: Option<Holder>,
    /// The destination of a migration that is under way.
    pub target: Option<Holder>,
}

impl Holders {
    /// Whether the session may open the VM's images for writing. During a migration every session may.
    #[must_use]
    pub fn admit(&self, session: SessionId) -> bool {
        self.target.is_some() || self.owner.as_ref().is_some_and(|owner| owner.session == session)
    }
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
