//! Under which name the kernel has each directory, and which threads repeat a system call because it could not move one. No I/O.
//!
//! The kernel reports neither. A thread that has got a directory goes on with a request about it, and one that has failed begins its path again.

use super::NodeId;
use super::mutants::{Mutant, planted};
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;
use weft_client::KernelThread;
use weft_proto::namespace::RenameMode;
use weft_types::{Attributes, BootTime, FileKind};

/// Past this all are forgotten, and each is known again from its next lookup.
const MAX_DIRECTORIES: usize = 100_000;
const MAX_THREADS: usize = 4096;
/// The kernel repeats a call at once, but its requests may wait for a new leader.
const REPEATED_WITHIN: Duration = Duration::from_secs(10);

/// Of a parent and a name.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct PlaceHash(u64);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    At(PlaceHash),
    /// The kernel was told of this place, and may have kept an earlier one.
    Offered(PlaceHash),
    Unknown,
}

/// The last directory that a thread has looked up.
struct Attempt {
    node: NodeId,
    place: PlaceHash,
    call: Option<String>,
    at: BootTime,
    has_failed: bool,
}

#[derive(Default)]
pub struct Tracker {
    positions: HashMap<NodeId, Position>,
    occupants: HashMap<PlaceHash, NodeId>,
    attempts: BTreeMap<KernelThread, Attempt>,
    /// Moved directories and their parents, with the time of the lookup.
    watched: HashMap<NodeId, BootTime>,
    aliases: u64,
    hasher: RandomState,
}

/// The kernel does not repeat these calls when the lookup of the new name fails. They keep no directory open.
fn makes_a_name(call: &str) -> bool {
    use libc::{
        SYS_bind, SYS_link, SYS_linkat, SYS_mkdir, SYS_mkdirat, SYS_mknod, SYS_mknodat, SYS_symlink, SYS_symlinkat,
    };
    let all =
        [SYS_bind, SYS_link, SYS_linkat, SYS_mkdir, SYS_mkdirat, SYS_mknod, SYS_mknodat, SYS_symlink, SYS_symlinkat];
    call.split(' ').next().and_then(|number| number.parse().ok()).is_some_and(|number| all.contains(&number))
}

impl Tracker {
    fn place(&self, parent: NodeId, name: &[u8]) -> PlaceHash {
        PlaceHash(self.hasher.hash_one((parent, name)))
    }

    /// Whether the kernel may have the directory under another name.
    pub fn has_moved(&self, node: NodeId, parent: NodeId, name: &[u8]) -> bool {
        self.positions.get(&node).is_some_and(|position| *position != Position::At(self.place(parent, name)))
    }

    /// Its attributes must not be lent, because the requests for them show whether a lookup has failed.
    pub fn is_watched(&self, node: NodeId, now: BootTime) -> bool {
        self.watched.get(&node).is_some_and(|since| now.since(*since) < REPEATED_WITHIN)
    }

    /// The kernel hears what a name stands for.
    pub fn told(&mut self, parent: NodeId, name: &[u8], found: Option<&Attributes>) {
        let place = self.place(parent, name);
        match found.filter(|found| found.kind == FileKind::Directory) {
            Some(directory) => self.offer(NodeId(directory.inode.0), place),
            None => _ = self.vacate(place),
        }
    }

    /// Returns the directory that the kernel is known to have had there.
    fn vacate(&mut self, place: PlaceHash) -> Option<NodeId> {
        let node = self.occupants.remove(&place)?;
        (self.positions.insert(node, Position::Unknown) == Some(Position::At(place))).then_some(node)
    }

    fn offer(&mut self, node: NodeId, place: PlaceHash) {
        let position = match self.positions.get(&node) {
            None => Position::At(place),
            Some(Position::At(known)) if *known == place => return,
            Some(Position::At(known) | Position::Offered(known)) => {
                self.occupants.remove(known);
                Position::Offered(place)
            }
            Some(Position::Unknown) => Position::Offered(place),
        };
        if self.positions.len() >= MAX_DIRECTORIES {
            self.positions.clear();
            self.occupants.clear();
        }
        self.vacate(place);
        self.occupants.insert(place, node);
        self.positions.insert(node, position);
    }

    /// The kernel carries out a rename of its own.
    pub fn renamed(&mut self, from: (NodeId, &[u8]), to: (NodeId, &[u8]), mode: RenameMode) {
        let (from, to) = (self.place(from.0, from.1), self.place(to.0, to.1));
        let moves = [(self.vacate(from), to), (self.vacate(to).filter(|_| mode == RenameMode::Exchange), from)];
        for (node, place) in moves {
            self.occupants.extend(node.map(|node| (place, node)));
            self.positions.extend(node.map(|node| (node, Position::At(place))));
        }
    }

    /// The id that a thread gets for a directory. `call` is its system call, where that is known.
    pub fn look_up(
        &mut self,
        node: NodeId,
        (parent, name): (NodeId, &[u8]),
        (thread, call): (KernelThread, Option<String>),
        now: BootTime,
    ) -> NodeId {
        let (place, has_moved) = (self.place(parent, name), self.has_moved(node, parent, name));
        let is_repeated = self.attempts.get(&thread).is_some_and(|attempt| {
            let is_same_call = attempt.call.is_none() || call.is_none() || attempt.call == call;
            attempt.has_failed && is_same_call && now.since(attempt.at) < REPEATED_WITHIN
        });
        if (is_repeated || call.as_deref().is_some_and(makes_a_name))
            && has_moved
            && !planted(Mutant::RepeatMovedDirectory)
            && let Some(alias) = node.alias(self.aliases)
        {
            self.aliases += 1;
            self.vacate(place);
            return alias;
        }
        self.offer(node, place);
        if has_moved {
            if self.watched.len() >= 2 * MAX_THREADS {
                self.watched.clear();
            }
            self.watched.extend([(node, now), (parent, now)]);
        }
        if !is_repeated {
            if self.attempts.len() >= MAX_THREADS {
                self.attempts.clear();
            }
            self.attempts.insert(thread, Attempt { node, place, call, at: now, has_failed: false });
        }
        node
    }

    /// A thread asks for the attributes of `node`, or for a name in it.
    pub fn walks(&mut self, thread: KernelThread, node: NodeId, name: Option<&[u8]>) {
        let asked = name.map(|name| self.place(node, name));
        // The kernel asks twice in a row when it had another inode under the name.
        let is_open = |attempt: &&mut Attempt| !attempt.has_failed && asked != Some(attempt.place);
        let Some(attempt) = self.attempts.get_mut(&thread).filter(is_open) else { return };
        let position = self.positions.get(&attempt.node).copied();
        if node == attempt.node && position == Some(Position::Offered(attempt.place)) {
            self.positions.insert(node, Position::At(attempt.place));
        }
        attempt.has_failed = node != attempt.node && position.is_some_and(|at| at != Position::At(attempt.place));
        if !attempt.has_failed {
            self.attempts.remove(&thread);
        }
    }

    /// A thread's system call has resolved all its paths.
    pub fn arrived(&mut self, thread: KernelThread) {
        self.attempts.remove(&thread);
    }
}
