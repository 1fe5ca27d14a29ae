//! Root of this machine as nobody on a volume: root squash (decision 0042).
//!
//! The kernel lets root do everything. Where the machine's token says that its root is nobody there, what root asks for is looked at once more,
//! as the kernel would for a user who owns nothing. Guarantees: elsewhere, and for other users, it costs nothing. Must not know: tokens.

use crate::names::Place;
use fuser::{Errno, OpenAccMode, OpenFlags, ReplyAttr, ReplyCreate, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyXattr};
use weft_client::Client;
use weft_proto::namespace::AttributeChange;
use weft_types::{Attributes, ErrorKind, FileKind, InodeNumber};

/// User and group, as NFS servers have it.
pub const NOBODY: u32 = 65_534;

/// Bits of a mode.
pub const READ: u16 = 4;
pub const WRITE: u16 = 2;
pub const SEARCH: u16 = 1;
/// To put a name into a directory.
pub const ADD: u16 = WRITE | SEARCH;
/// In such a directory only owners take names away.
const STICKY: u16 = 0o1000;

/// The bits that an open needs.
pub fn to_open(flags: OpenFlags) -> u16 {
    let empties = if flags.0 & libc::O_TRUNC == 0 { 0 } else { WRITE };
    empties
        | match flags.acc_mode() {
            OpenAccMode::O_RDONLY => READ,
            OpenAccMode::O_WRONLY => WRITE,
            OpenAccMode::O_RDWR => READ | WRITE,
        }
}

/// What a request needs.
pub enum Need {
    /// These bits of a file or directory.
    Bits(InodeNumber, u16),
    /// To take a name out of its directory.
    Take(Place),
    Rename {
        from: Place,
        to: Place,
    },
    /// To be the owner.
    Own(InodeNumber),
    /// More than any user may.
    Root,
}

impl Need {
    /// What another mode, owner, size or time needs. A file that is open for writing may be cut by whoever holds it.
    pub fn to_change(
        inode: InodeNumber,
        change: &AttributeChange,
        is_open: bool,
        to_this_moment: bool,
    ) -> Option<Self> {
        let foreign = |id: Option<u32>| id.is_some_and(|id| id != NOBODY);
        if foreign(change.uid) || foreign(change.gid) {
            return Some(Self::Root);
        }
        let has_times = change.accessed.is_some() || change.modified.is_some();
        if change.mode.is_some() || change.uid.is_some() || change.gid.is_some() || has_times && !to_this_moment {
            return Some(Self::Own(inode));
        }
        (change.size_bytes.is_some() && !is_open || has_times).then_some(Self::Bits(inode, WRITE))
    }

    /// # Errors
    /// When nobody may not do this, or it cannot be found out.
    pub async fn check(self, client: &Client) -> Result<(), ErrorKind> {
        match self {
            Self::Bits(inode, bits) => may(&client.attributes(inode).await?, bits),
            Self::Take(place) => take(client, &place).await.map(drop),
            Self::Rename { from, to } => {
                let moved = take(client, &from).await?;
                match take(client, &to).await {
                    Ok(_) | Err(ErrorKind::NotFound) => {}
                    Err(error) => return Err(error),
                }
                // Its `..` changes.
                let changes_itself = moved.kind == FileKind::Directory && from.parent != to.parent;
                if changes_itself { may(&moved, WRITE) } else { Ok(()) }
            }
            Self::Own(inode) if client.attributes(inode).await?.uid == NOBODY => Ok(()),
            Self::Own(_) | Self::Root => Err(ErrorKind::NotPermitted),
        }
    }
}

/// By the bits of the mode. An access list that names nobody is not looked at: its bits for others are those of the mode.
fn may(attributes: &Attributes, wanted: u16) -> Result<(), ErrorKind> {
    let class = match attributes {
        Attributes { uid: NOBODY, .. } => 6,
        Attributes { gid: NOBODY, .. } => 3,
        _ => 0,
    };
    if attributes.mode >> class & wanted == wanted { Ok(()) } else { Err(ErrorKind::Access) }
}

/// Whether a name may be taken away; what it names.
async fn take(client: &Client, place: &Place) -> Result<Attributes, ErrorKind> {
    let directory = client.attributes(place.parent).await?;
    may(&directory, ADD)?;
    let named = client.lookup(place.parent, &place.name).await?.attributes;
    let is_kept = directory.mode & STICKY != 0 && directory.uid != NOBODY && named.uid != NOBODY;
    if is_kept { Err(ErrorKind::NotPermitted) } else { Ok(named) }
}

/// An answer of any kind that can be a refusal.
pub trait Refuse {
    fn refuse(self, errno: Errno);
}

macro_rules! refuse {
    ($($reply:ty),*) => {
        $(impl Refuse for $reply {
            fn refuse(self, errno: Errno) {
                self.error(errno);
            }
        })*
    };
}

refuse!(ReplyAttr, ReplyCreate, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyXattr);

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::Timestamp;

    fn file(uid: u32, gid: u32, mode: u16) -> Attributes {
        let never = Timestamp::default();
        Attributes {
            inode: InodeNumber(7),
            kind: FileKind::Regular,
            size_bytes: 0,
            allocated_bytes: 0,
            mode,
            links: 1,
            uid,
            gid,
            device: 0,
            accessed: never,
            modified: never,
            changed: never,
            created: never,
        }
    }

    #[test]
    fn nobody_has_the_bits_of_others_unless_the_file_is_its_own() {
        let may = |file: &Attributes, wanted| may(file, wanted).is_ok();
        let of_root = file(0, 0, 0o640);
        assert!(!may(&of_root, READ) && !may(&of_root, WRITE));
        assert!(may(&file(0, 0, 0o644), READ) && !may(&file(0, 0, 0o644), READ | WRITE));
        assert!(may(&file(NOBODY, 0, 0o600), READ | WRITE));
        assert!(may(&file(0, NOBODY, 0o060), READ | WRITE));
        assert!(!may(&file(NOBODY, 0, 0o077), READ), "the owner's bits count for the owner");
    }

    #[test]
    fn owners_change_modes_and_only_root_gives_files_away() {
        let change = |change: AttributeChange, is_open| Need::to_change(InodeNumber(7), &change, is_open, false);
        let none = AttributeChange::default;
        assert!(change(none(), false).is_none());
        assert!(matches!(change(AttributeChange { mode: Some(0o600), ..none() }, true), Some(Need::Own(_))));
        assert!(matches!(change(AttributeChange { uid: Some(0), ..none() }, true), Some(Need::Root)));
        assert!(matches!(change(AttributeChange { gid: Some(NOBODY), ..none() }, true), Some(Need::Own(_))));
        assert!(matches!(change(AttributeChange { size_bytes: Some(0), ..none() }, false), Some(Need::Bits(_, WRITE))));
        assert!(change(AttributeChange { size_bytes: Some(0), ..none() }, true).is_none());
    }
}
