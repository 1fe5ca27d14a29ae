//! The regular files below a directory, read without a session and within a budget of requests.

use std::collections::VecDeque;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use weft_admin::Admin;
use weft_backup::TreePath;
use weft_command::{Failure, Outcome, While};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::namespace::{DirectoryEntry, NamespaceReply, Query};
use weft_types::limits::MAX_DIRECTORY_PAGE_ENTRIES;
use weft_types::{Attributes, ErrorKind, FileKind, InodeNumber, ObjectId, VolumeId};

pub struct File {
    /// From the top of the tree.
    pub path: PathBuf,
    pub attributes: Attributes,
    /// The object that all its layers lie on. Its snapshots and clones have the same one.
    pub family: ObjectId,
}

/// The requests that are left.
pub struct Budget(pub usize);

impl Budget {
    /// Lets `work` spend at most so many of them.
    pub fn at_most<T>(&mut self, requests: usize, work: impl FnOnce(&mut Self) -> T) -> T {
        let granted = requests.min(self.0);
        let mut part = Self(granted);
        let done = work(&mut part);
        self.0 -= granted - part.0;
        done
    }
}

/// Some entries of a directory, and whether they are its last. `None` when it was deleted.
pub type Page = Option<(Vec<DirectoryEntry>, bool)>;

type ReadPage<'a> = dyn Fn(InodeNumber, u64) -> Outcome<Page> + 'a;

/// The directories of one volume.
pub struct Directories<'a> {
    pub volume: VolumeId,
    /// Of a directory, after a cookie.
    pub page: Box<ReadPage<'a>>,
}

impl<'a> Directories<'a> {
    pub fn of(admin: &'a Admin, volume: VolumeId) -> Self {
        const DOING: &str = "list the images";
        let page = move |inode, after| {
            let query = Query::ReadDirectory { inode, after, max_entries: MAX_DIRECTORY_PAGE_ENTRIES };
            let unexpected =
                || Failure::failed(format!("could not {DOING}: use the version of weft that the nodes run"));
            let reply = match admin.control(ControlRequest::Query { volume, query }, DOING)? {
                ControlReply::Namespace(reply) => *reply,
                ControlReply::Refused(why) => Err(why),
                _ => return Err(unexpected()),
            };
            match reply {
                Err(ErrorKind::NotFound | ErrorKind::Stale) => Ok(None),
                reply => match reply.doing(DOING)? {
                    NamespaceReply::Directory { entries, complete, .. } => Ok(Some((entries, complete))),
                    _ => Err(unexpected()),
                },
            }
        };
        Self { volume, page: Box::new(page) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum End {
    Complete,
    /// A directory was deleted while the tree was read. All others are complete.
    Deletion,
    /// There are more files or directories than the limits allow, or a path is longer than a program can open.
    Limit,
}

/// Those nearest to the top come first. Weft's own directories are left out.
pub fn files_below(
    directories: &Directories<'_>,
    top: InodeNumber,
    most_files: usize,
    budget: &mut Budget,
) -> Outcome<(Vec<File>, End)> {
    let (mut files, mut end, mut pages) = (Vec::new(), End::Complete, VecDeque::from([(top, PathBuf::new(), 0)]));
    while let Some((inode, directory, after)) = pages.pop_front() {
        let Some(left) = budget.0.checked_sub(1) else { return Ok((files, End::Limit)) };
        budget.0 = left;
        let Some((entries, is_last)) = (directories.page)(inode, after)? else {
            end = end.max(End::Deletion);
            continue;
        };
        if let Some(last) = entries.last().filter(|_| !is_last) {
            pages.push_front((inode, directory.clone(), last.cookie));
        }
        for DirectoryEntry { name, record, .. } in entries {
            let path = directory.join(OsStr::from_bytes(&name));
            match (TreePath::from_path(&path), record.attributes.kind) {
                (Some(checked), _) if checked.is_reserved() => {}
                (Some(_), FileKind::Directory) if pages.len() < left => {
                    pages.push_back((record.attributes.inode, path, 0))
                }
                (None, _) | (_, FileKind::Directory) => end = End::Limit,
                (_, FileKind::Regular) if files.len() == most_files => return Ok((files, End::Limit)),
                (_, FileKind::Regular) => {
                    files.push(File { path, family: record.object.root(), attributes: record.attributes });
                }
                _ => {}
            }
        }
    }
    Ok((files, end))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use std::cell::Cell;
    use weft_proto::namespace::{FileRecord, SizeKnowledge};
    use weft_types::{Timestamp, TruncateGeneration};

    /// A directory, a name in it, its inode and when it was created. Inodes below 100 are directories.
    pub type Name = (u64, &'static str, u64, i64);

    /// With pages of two entries. A directory without any is one that was deleted.
    pub fn directories<'a>(names: &'a [Name], requests: &'a Cell<usize>) -> Directories<'a> {
        let entry = |(&(_, name, inode, seconds), cookie): (&Name, u64)| {
            let time = Timestamp { seconds, nanoseconds: 0 };
            let attributes = Attributes {
                inode: InodeNumber(inode),
                kind: if inode < 100 { FileKind::Directory } else { FileKind::Regular },
                size_bytes: 0,
                allocated_bytes: 0,
                mode: 0,
                links: 1,
                uid: 0,
                gid: 0,
                device: 0,
                accessed: time,
                modified: time,
                changed: time,
                created: time,
            };
            let (object, generation) = (ObjectId(1), TruncateGeneration::default());
            let record = FileRecord { attributes, object, generation, knowledge: SizeKnowledge::Exact };
            DirectoryEntry { name: name.into(), cookie, record }
        };
        let page = move |inode: InodeNumber, after| {
            requests.set(requests.get() + 1);
            let rest = names.iter().zip(1..).filter(|(name, cookie)| name.0 == inode.0 && *cookie > after);
            let entries: Vec<_> = rest.clone().take(2).map(entry).collect();
            Ok((!entries.is_empty()).then(|| (entries, rest.count() <= 2)))
        };
        Directories { volume: VolumeId(1), page: Box::new(page) }
    }

    #[test]
    fn a_tree_is_read_within_its_limits_and_says_when_it_has_reached_one() {
        let names =
            [(1, "web", 2, 0), (1, ".weft-ha", 3, 0), (1, "a", 100, 0), (2, "b", 101, 0), (3, "record", 102, 0)];
        let read = |most_files, most_requests| {
            let requests = Cell::new(0);
            let (files, end) =
                files_below(&directories(&names, &requests), InodeNumber(1), most_files, &mut Budget(most_requests))
                    .unwrap();
            (
                files.iter().map(|file| file.path.display().to_string()).collect::<Vec<_>>().join(" "),
                end,
                requests.get(),
            )
        };
        assert_eq!(read(2, 3), ("a web/b".to_owned(), End::Complete, 3));
        assert_eq!(read(1, 3), ("a".to_owned(), End::Limit, 3));
        assert_eq!(read(2, 2), ("a".to_owned(), End::Limit, 2));
    }
}
