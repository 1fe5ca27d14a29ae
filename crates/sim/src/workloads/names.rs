//! Clients that make, find, move and remove names in a few directories.
//!
//! One request of the production client each, asked again across leaders under its number. Guarantees: what was asked and
//! what was answered goes to the oracle in the order in which it happened. Must not know: which names there are.

use super::sim_session::SimSession;
use crate::failure::Oracle;
use crate::oracles::namespace_model::{Mode, Name, Op, Outcome, Place, is_followed, name_of};
use crate::world::MS;
use std::rc::Rc;
use weft_client::core::SessionState;
use weft_client::files::cached_query;
use weft_proto::namespace::{Credentials, DirectoryEntry, FileRecord, Mutation, NamespaceReply, NewInode, Query};
use weft_types::limits::MAX_DIRECTORY_PAGE_ENTRIES;
use weft_types::{ErrorKind, InodeNumber};

const NAMES: u64 = 3;
const THINK_MS: u64 = 25;
/// What had a name so long ago can be opened, whatever happened to the name (decision 0040). Clocks may be a hundredth too fast.
const SURELY_OPENS_NS: u64 = 900 * MS;
/// Inodes that a client remembers.
const KNOWN: usize = 6;

/// Starts the tasks of a client.
pub fn start(session: &Rc<SimSession>, tasks: usize) {
    for task in 0..tasks {
        // The metadata group knows of one open of an inode in a session.
        let opens = task == 0;
        let user = User { session: Rc::clone(session), opens, directories: vec![InodeNumber::ROOT], files: Vec::new() };
        session.spawn(user.live());
    }
}

/// It knows inodes by the numbers of the oracle.
struct User {
    session: Rc<SimSession>,
    /// Opens and closes files.
    opens: bool,
    directories: Vec<InodeNumber>,
    files: Vec<Known>,
}

/// An inode that had a name at this moment or later.
#[derive(Clone, Copy)]
struct Known {
    inode: InodeNumber,
    named_ns: u64,
}

pub(super) fn bytes(name: Name) -> Vec<u8> {
    vec![b'a' + name]
}

fn name(bytes: &[u8]) -> Name {
    bytes.first().map_or(0, |byte| byte.wrapping_sub(b'a'))
}

impl User {
    async fn live(mut self) {
        loop {
            self.session.think(THINK_MS).await;
            if !self.session.goes_on() {
                return;
            }
            let _busy = self.session.begins();
            let step =
                if self.opens && self.session.ledger.chance(6) { self.keep_open().await } else { self.step().await };
            if step.is_err() {
                return;
            }
        }
    }

    fn place(&self) -> Place {
        let known = self.session.ledger.below(self.directories.len() as u64) as usize;
        (self.directories[known], self.session.ledger.below(NAMES) as Name)
    }

    fn choose(&self) -> Op {
        let ledger = &self.session.ledger;
        let at = self.place();
        match ledger.below(100) {
            0..28 => Op::Create { at, directory: ledger.chance(45) },
            28..40 => Op::Lookup { at },
            40..52 => Op::List { directory: at.0 },
            52..74 => {
                let mode = match ledger.below(4) {
                    0 => Mode::NoReplace,
                    1 => Mode::Exchange,
                    _ => Mode::Replace,
                };
                Op::Rename { from: at, to: self.place(), mode }
            }
            74..84 => Op::Unlink { at },
            84..92 => Op::RemoveDirectory { at },
            _ => match self.files.last() {
                Some(file) => Op::Link { inode: file.inode, at },
                None => Op::Lookup { at },
            },
        }
    }

    async fn step(&mut self) -> Result<(), ErrorKind> {
        let op = self.choose();
        let number = self.session.ledger.open().named.begin(self.session.who.id, op.clone());
        let named_ns = self.session.now();
        let reply = self.ask(&op).await;
        let ledger = self.session.ledger.clone();
        let number_of = |record: &FileRecord| ledger.open().named.number_of(record.attributes.inode);
        let outcome = match &reply {
            Ok(NamespaceReply::Done) => Outcome::Done,
            Ok(NamespaceReply::Record(record)) if matches!(op, Op::Link { .. }) => {
                self.learn(Known { inode: number_of(record), named_ns }, false);
                Outcome::Done
            }
            Ok(NamespaceReply::Record(record) | NamespaceReply::Opened { record, .. }) => {
                let directory = record.attributes.kind == weft_types::FileKind::Directory;
                self.learn(Known { inode: number_of(record), named_ns }, directory);
                Outcome::Inode(number_of(record))
            }
            Ok(NamespaceReply::Directory { entries, .. }) => self.listed(&op, entries),
            Ok(other) => {
                self.session.ledger.fail(Oracle::Names, format!("{op:?} was answered with {other:?}"));
                return Ok(());
            }
            // The change stays open: it may have been done before the session was struck off.
            Err(ErrorKind::Fenced) => return Err(ErrorKind::Fenced),
            Err(error) => Outcome::Refused(name_of(error)),
        };
        self.session.ledger.count(if reply.is_ok() { "names changed or read" } else { "requests about names refused" });
        let mut pages = self.session.ledger.open();
        if let Err(what) = pages.named.answered(number, &outcome) {
            pages.fail(Oracle::Names, format!("session {}: {what}", self.session.who.id));
        }
        Ok(())
    }

    async fn ask(&self, op: &Op) -> Result<NamespaceReply, ErrorKind> {
        let credentials = Credentials::default();
        let real = |number| self.session.ledger.open().named.inode_of(number);
        let mutation = match *op {
            Op::Create { at: (parent, name), directory } => {
                let new = if directory { NewInode::Directory } else { NewInode::Regular };
                Mutation::Create { parent: real(parent), name: bytes(name), new, mode: 0o755, credentials, open: false }
            }
            Op::Link { inode, at: (parent, name) } => {
                Mutation::Link { inode: real(inode), parent: real(parent), name: bytes(name) }
            }
            Op::Unlink { at: (parent, name) } => Mutation::Unlink { parent: real(parent), name: bytes(name) },
            Op::RemoveDirectory { at: (parent, name) } => {
                Mutation::RemoveDirectory { parent: real(parent), name: bytes(name) }
            }
            Op::Rename { from: (parent, name), to: (new_parent, new_name), mode } => {
                let (name, new_name) = (bytes(name), bytes(new_name));
                Mutation::Rename {
                    parent: real(parent),
                    name,
                    new_parent: real(new_parent),
                    new_name,
                    mode: mode.into(),
                }
            }
            Op::Lookup { at: (parent, name) } => {
                return cached_query(&*self.session, Query::Lookup { parent: real(parent), name: bytes(name) }).await;
            }
            Op::List { directory: inode } => {
                return self
                    .session
                    .query(Query::ReadDirectory {
                        inode: real(inode),
                        after: 0,
                        max_entries: MAX_DIRECTORY_PAGE_ENTRIES,
                    })
                    .await;
            }
        };
        self.session.mutate(mutation).await
    }

    fn listed(&self, op: &Op, entries: &[DirectoryEntry]) -> Outcome {
        let mut pages = self.session.ledger.open();
        let mut names: Vec<(Name, InodeNumber)> = Vec::new();
        for entry in entries.iter().filter(|entry| is_followed(&entry.name)) {
            if let Op::List { directory } = op
                && let Err(what) = pages.named.listed(*directory, entry.cookie, name(&entry.name))
            {
                pages.fail(Oracle::Names, what);
            }
            names.push((name(&entry.name), pages.named.number_of(entry.record.attributes.inode)));
        }
        names.sort_unstable();
        Outcome::Names(names)
    }

    fn learn(&mut self, known: Known, directory: bool) {
        if directory {
            self.directories.retain(|other| *other != known.inode);
            self.directories.push(known.inode);
            if self.directories.len() > KNOWN {
                // The root stays.
                self.directories.remove(1);
            }
        } else {
            self.files.retain(|other| other.inode != known.inode);
            self.files.push(known);
            if self.files.len() > KNOWN {
                self.files.remove(0);
            }
        }
    }

    /// A file that is open stays although its last name goes.
    async fn keep_open(&self) -> Result<(), ErrorKind> {
        let Some(Known { inode, named_ns }) = self.files.last().copied() else { return Ok(()) };
        let inode = self.session.ledger.open().named.inode_of(inode);
        let opened = self.session.mutate(Mutation::Open { inode, write: false, truncate: false }).await;
        match opened {
            Ok(NamespaceReply::Opened { .. }) => {}
            Err(ErrorKind::Fenced) => return Err(ErrorKind::Fenced),
            Err(ErrorKind::NotFound) if self.session.now() - named_ns < SURELY_OPENS_NS => {
                let what = format!("inode {inode} had a name a moment ago, and cannot be opened");
                self.session.ledger.fail(Oracle::Names, what);
                return Ok(());
            }
            _ => return Ok(()),
        }
        self.session.think(200).await;
        let found = self.session.query(Query::Attributes { inode }).await;
        let acts = self.session.state() == SessionState::Live;
        let evicted = self.session.ledger.open().evicted.contains(&self.session.who.id);
        if found == Err(ErrorKind::NotFound) && acts && !evicted {
            let what = format!("inode {inode} is gone, and session {} has it open", self.session.who.id);
            self.session.ledger.fail(Oracle::Names, what);
        }
        self.session.ledger.count("files kept open");
        self.session.mutate(Mutation::Close { inode }).await.map(drop)
    }
}
