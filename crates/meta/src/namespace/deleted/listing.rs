//! Pages of the deleted files of a volume, each with its former path. It changes nothing.

use super::{Deletion, FormerParent, Origin, find};
use crate::codec::{self, fetch, fetch_all};
use crate::kept::Keeper;
use crate::keys;
use crate::locks::InodeLocks;
use crate::namespace::trash;
use crate::records::{InodeBody, InodeRecord};
use crate::view::{StateError, View};
use std::collections::BTreeMap;
use weft_proto::trash::{DeletedFile, DeletedFiles, FormerPlace, PathDirectory, WantedFiles};
use weft_types::limits::{MAX_DIRECTORY_DEPTH, MAX_KEEPERS_LISTED};
use weft_types::{InodeNumber, SessionId, VolumeId};

/// A page ends after so many names of files and directories.
const PAGE_NAMES: usize = 2048;

struct Reader<'v> {
    view: &'v dyn View,
    volume: VolumeId,
    /// No inode knows its name, so its parent is read, and only once for a page.
    names: BTreeMap<InodeNumber, Vec<u8>>,
    next_cookies: BTreeMap<InodeNumber, u64>,
}

pub(in crate::namespace) fn page(
    view: &dyn View,
    volume: VolumeId,
    wanted: WantedFiles,
) -> Result<DeletedFiles, StateError> {
    let mut reader = Reader { view, volume, names: BTreeMap::new(), next_cookies: BTreeMap::new() };
    let mut inodes = Vec::new();
    match wanted {
        WantedFiles::None => {}
        WantedFiles::InUse => {
            for keeper in fetch_all::<Keeper>(view, &keys::of_volume(keys::KEEPERS[0], volume), MAX_KEEPERS_LISTED)? {
                inodes.extend((reader.guest_of(keeper.inode)? == Some(keeper.session)).then_some(keeper.inode));
            }
        }
        WantedFiles::After(inode) => {
            let start = keys::deletion(volume, InodeNumber(inode.0.saturating_add(1)));
            let pairs = view.scan(&start, &keys::after_prefix(&keys::deletions_of(volume)), PAGE_NAMES)?;
            inodes.extend(pairs.iter().map(|(key, _)| InodeNumber(keys::last_u64(key))));
        }
    }
    let (mut files, mut names) = (Vec::new(), 0);
    for inode in inodes {
        let Some(file) = reader.describe(inode)? else { continue };
        if let FormerPlace::Path { directories, .. } = &file.place {
            names += directories.len() + 1;
        }
        files.push(file);
        if names >= PAGE_NAMES {
            break;
        }
    }
    Ok(DeletedFiles { trash: trash::of(view, volume)?, all_trash_bytes: trash::all_bytes(view)?, files })
}

impl Reader<'_> {
    fn guest_of(&self, inode: InodeNumber) -> Result<Option<SessionId>, StateError> {
        let locks: InodeLocks = fetch(self.view, &keys::locks(self.volume, inode))?.unwrap_or_default();
        Ok(locks.held.iter().find(|held| held.range.is_of_guest()).map(|held| held.who.session))
    }

    fn describe(&mut self, inode: InodeNumber) -> Result<Option<DeletedFile>, StateError> {
        let record: Option<InodeRecord> = fetch(self.view, &keys::inode(self.volume, inode))?;
        let Some((Deletion { mut origin, at, number }, record)) = find(self.view, self.volume, inode)?.zip(record)
        else {
            return Ok(None);
        };
        if let Origin::ContentsOf(file) = origin {
            origin = find(self.view, self.volume, file)?.map_or(origin, |later| later.origin);
        }
        let place = match origin {
            Origin::ContentsOf(file) => FormerPlace::ContentsOf(file),
            Origin::Entry { mut parent, name } => {
                let mut directories = Vec::new();
                while parent != InodeNumber::ROOT
                    && directories.len() < MAX_DIRECTORY_DEPTH
                    && let Some((above, directory)) = self.directory(parent)?
                {
                    directories.push(directory);
                    parent = above;
                }
                directories.reverse();
                FormerPlace::Path { directories, name }
            }
        };
        let (size_bytes, guest) = (record.size_bytes, self.guest_of(inode)?);
        Ok(Some(DeletedFile { inode, place, deleted: at, size_bytes, is_in_trash: number.is_some(), guest }))
    }

    /// With its parent.
    fn directory(&mut self, inode: InodeNumber) -> Result<Option<(InodeNumber, PathDirectory)>, StateError> {
        if let Some(FormerParent { removed: Some(removed), .. }) =
            fetch(self.view, &keys::former_parent(self.volume, inode))?
        {
            return Ok(Some(removed));
        }
        let Some(InodeRecord { body: InodeBody::Directory { parent, .. }, mode, uid, gid, .. }) =
            fetch(self.view, &keys::inode(self.volume, inode))?
        else {
            return Ok(None);
        };
        let (next, end) =
            (self.next_cookies.entry(parent).or_default(), keys::after_prefix(&keys::cookies_of(self.volume, parent)));
        while !self.names.contains_key(&inode) {
            let entries = self.view.scan(&keys::cookie(self.volume, parent, *next), &end, PAGE_NAMES)?;
            let Some((last, _)) = entries.last() else { return Ok(None) };
            *next = keys::last_u64(last) + 1;
            for (key, bytes) in &entries {
                let (name, named) = codec::decode(key, bytes)?;
                self.names.insert(named, name);
            }
        }
        Ok(Some((parent, PathDirectory { name: self.names[&inode].clone(), mode, uid, gid })))
    }
}
