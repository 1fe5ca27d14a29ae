//! `/lost+found`, where a check puts data that no file has. Only root may enter it and read them.

use super::create::{self, Wish};
use super::rename::{Place, rename};
use crate::keys;
use crate::records::InodeRecord;
use crate::space::Space;
use crate::txn::Fault;
use crate::view::View as _;
use weft_proto::namespace::{Credentials, NewInode, RenameMode};
use weft_types::{FileKind, InodeNumber};

const DIRECTORY: &str = "lost+found";
const AS_ROOT: Credentials = Credentials { uid: 0, gid: 0, umask: 0 };

/// The name itself, then with `.1`, `.2` and so on.
fn candidate(name: &str, attempt: u64) -> Vec<u8> {
    if attempt == 0 { name.into() } else { format!("{name}.{attempt}").into() }
}

/// The directory, or the name that it is to get. One of another user is passed over: that user could take the files.
fn directory(space: &Space<'_, '_>) -> Result<Result<InodeNumber, Vec<u8>>, Fault> {
    let mut attempt = 0;
    loop {
        let name = candidate(DIRECTORY, attempt);
        let Some(entry) = space.entry(InodeNumber::ROOT, &name)? else { return Ok(Err(name)) };
        if space.find(entry.inode)?.is_some_and(|inode| inode.kind == FileKind::Directory && inode.uid == 0) {
            return Ok(Ok(entry.inode));
        }
        attempt += 1;
    }
}

fn free_name(space: &mut Space<'_, '_>, name: &str) -> Result<(InodeNumber, Vec<u8>), Fault> {
    let parent = match directory(space)? {
        Ok(parent) => parent,
        Err(name) => {
            let wish = Wish { name: &name, new: &NewInode::Directory, mode: 0o700, credentials: AS_ROOT };
            create::create(space, InodeNumber::ROOT, &wish)?
        }
    };
    let mut attempt = 0;
    while space.entry(parent, &candidate(name, attempt))?.is_some() {
        attempt += 1;
    }
    Ok((parent, candidate(name, attempt)))
}

/// A new, empty file.
pub(crate) fn create(space: &mut Space<'_, '_>, name: &str) -> Result<InodeNumber, Fault> {
    let (parent, name) = free_name(space, name)?;
    create::create(space, parent, &Wish { name: &name, new: &NewInode::Regular, mode: 0o600, credentials: AS_ROOT })
}

/// Renames a file or directory into `lost+found`.
pub(crate) fn move_in(
    space: &mut Space<'_, '_>,
    parent: InodeNumber,
    name: &[u8],
    new_name: &str,
) -> Result<(), Fault> {
    let (directory, new_name) = free_name(space, new_name)?;
    rename(space, Place { parent, name }, Place { parent: directory, name: &new_name }, RenameMode::NoReplace).map(drop)
}

pub(crate) fn find(space: &Space<'_, '_>, name: &str) -> Result<Option<InodeRecord>, Fault> {
    let Ok(parent) = directory(space)? else { return Ok(None) };
    space.entry(parent, name.as_bytes())?.map_or(Ok(None), |entry| space.find(entry.inode))
}

/// Files that were made without a name may have got one since the metadata were saved. They would go with their sessions.
pub(crate) fn name_nameless(space: &mut Space<'_, '_>) -> Result<(), Fault> {
    let (prefix, length) = (keys::of_volume(b'T', space.volume), keys::nameless(space.volume, InodeNumber::ROOT).len());
    for (key, _) in space.txn.scan(&prefix, &keys::after_prefix(&prefix), usize::MAX)? {
        // The rights of tokens have the same letter.
        if key.len() == length {
            let inode = InodeNumber(keys::last_u64(&key));
            let (parent, name) = free_name(space, &format!("inode-{inode}"))?;
            create::link(space, inode, parent, &name)?;
        }
    }
    Ok(())
}
