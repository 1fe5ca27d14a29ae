//! READDIR and READDIRPLUS. Cookies stay valid while a directory changes, and at every gateway.

use crate::export::{Export, is_hidden};
use crate::results::{Results, Status};
use crate::rights::{Caller, EXECUTE, READ};
use futures_util::future::join_all;
use weft_types::{Attributes, FileKind, InodeNumber};

pub const MAX_PAGE_BYTES: usize = 32 << 10;
const MAX_PAGE_ENTRIES: u32 = 128;
/// `.` and `..` have the cookies up to this, and the volume's own are raised by it.
const DOTS: u64 = 2;
/// The status, the directory's attributes, the verifier, and the end of the list.
const FIXED_BYTES: usize = 108;

struct Entry {
    name: Vec<u8>,
    cookie: u64,
    inode: InodeNumber,
    listed: Option<Attributes>,
}

impl Entry {
    fn size_bytes(&self, with_attributes: bool) -> usize {
        24 + self.name.len().next_multiple_of(4) + if with_attributes { 120 } else { 0 }
    }
}

impl Export {
    pub async fn list(
        &self,
        caller: &Caller,
        inode: InodeNumber,
        cookie: u64,
        most_bytes: usize,
        with_attributes: bool,
    ) -> Result<Results, Status> {
        let directory = self.directory(inode, caller, READ).await?;
        let page = self.client().read_directory(inode, cookie.saturating_sub(DOTS), MAX_PAGE_ENTRIES).await?;
        let parent = if inode == self.settings.root { inode } else { page.parent };
        let dots = [(".", 1, inode), ("..", DOTS, parent)].map(|(name, cookie, inode)| Entry {
            name: name.into(),
            cookie,
            inode,
            listed: None,
        });
        let named = page.entries.into_iter().filter(|entry| !is_hidden(inode, &entry.name)).map(|entry| {
            let attributes = entry.record.attributes;
            Entry { name: entry.name, cookie: entry.cookie + DOTS, inode: attributes.inode, listed: Some(attributes) }
        });
        let mut entries: Vec<Entry> = dots.into_iter().filter(|dot| dot.cookie > cookie).chain(named).collect();
        let mut used_bytes = FIXED_BYTES;
        let fits = |entry: &&Entry| {
            used_bytes += entry.size_bytes(with_attributes);
            used_bytes <= most_bytes.min(MAX_PAGE_BYTES)
        };
        let fitting = entries.iter().take_while(fits).count();
        let is_complete = page.complete && fitting == entries.len();
        if fitting == 0 && !is_complete {
            return Err(Status::TOO_SMALL);
        }
        entries.truncate(fitting);
        let shows_attributes = with_attributes && caller.has(EXECUTE, &directory);
        let attributes =
            join_all(entries.iter().map(|entry| self.exact(entry.listed.as_ref().filter(|_| shows_attributes)))).await;
        Ok(Results::ok(|out| {
            out.current(&directory, self.file_system).u64(0);
            for (entry, attributes) in entries.iter().zip(attributes) {
                out.bool(true).u64(entry.inode.0).opaque(&entry.name).u64(entry.cookie);
                match attributes {
                    Some(attributes) => {
                        out.current(&attributes, self.file_system).bool(true).opaque(&self.handles.of(entry.inode))
                    }
                    None if with_attributes => out.bool(false).bool(false),
                    None => continue,
                };
            }
            out.bool(false).bool(is_complete)
        }))
    }

    /// A listing lacks the space of a regular file, and the size that another host is adding to it.
    async fn exact(&self, listed: Option<&Attributes>) -> Option<Attributes> {
        let listed = listed?;
        if listed.kind == FileKind::Regular { self.attributes(listed.inode).await.ok() } else { Some(listed.clone()) }
    }
}
