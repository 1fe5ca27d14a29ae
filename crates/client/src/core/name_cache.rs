//! The names and attributes that a session knows without asking (design 9.1).
//!
//! Guarantees: an answer from here is one that the leader could give at this moment. Bounded: names here, inodes by the leader. Must not know:
//! open files, and how a request travels.

mod lending;
#[cfg(test)]
mod tests;

use super::loans::Loans;
use super::size::Life;
use crate::mutants::{Mutant, planted};
use std::collections::BTreeMap;
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::names::{Fact, LeasedRequest, NameLease, NamesVersion, Tenant};
use weft_proto::namespace::{FileRecord, Mutation, NamespaceReply, Query};
use weft_types::limits::{KERNEL_TICKS, MAX_CACHED_INODES, MAX_CACHED_NAMES, MAX_NAME_BYTES, NAME_LEASE};
use weft_types::{BootTime, ErrorKind, FileKind, InodeNumber, MapVersion, SessionId, VolumeId};

#[derive(Default)]
pub struct NameCache {
    is_used: bool,
    since: NamesVersion,
    version: NamesVersion,
    lease_end: BootTime,
    recalls: u64,
    inodes: BTreeMap<InodeNumber, Cached>,
    /// `None`: there is no such name.
    names: BTreeMap<(InodeNumber, Vec<u8>), Option<InodeNumber>>,
    /// Inodes that stand in unanswered mutations of this session, once for each.
    changing: Vec<InodeNumber>,
    last_sole_use: SoleUse,
    /// The leader's, at the newest lease.
    map: MapVersion,
    /// Of a session that has a kernel.
    loans: Option<Loans>,
    stops_lending: bool,
}

/// Stands for a time in which no other session has had a file open, and nobody has changed its inode (design 9.5).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct SoleUse(u64);

/// At this moment, no other session has had a file open for writing since a version of the names (design 15.1).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unshared {
    pub since: NamesVersion,
    /// It counts only with this map or a later one.
    pub map: MapVersion,
}

struct Cached {
    record: FileRecord,
    has_xattrs: bool,
    /// The directory was empty once, and each name since is here.
    is_complete: bool,
    /// The kernel may have an ACL of it, which it keeps until it looks the name up again.
    had_xattrs: bool,
    sole_use: Option<SoleUse>,
    unshared_since: Option<NamesVersion>,
}

/// The moment before a request is sent for the first time.
#[derive(Clone, Copy, Debug)]
pub struct Asked {
    at: BootTime,
    recalls: u64,
}

impl NameCache {
    /// Until this is called, the session asks for no lease. A short command gains nothing by one, and others would wait for it after its end.
    pub const fn turn_on(&mut self) {
        self.is_used = true;
    }

    #[must_use]
    pub const fn is_used(&self) -> bool {
        self.is_used
    }

    #[must_use]
    pub const fn asked(&self, now: BootTime) -> Asked {
        Asked { at: now, recalls: self.recalls }
    }

    /// What goes to the leader. Its answer belongs to [`Self::answered`].
    #[must_use]
    pub fn request(&self, session: SessionId, volume: VolumeId, request: LeasedRequest) -> ControlRequest {
        let leased = ControlRequest::Leased { tenant: Tenant { session, heard: self.version }, volume, request };
        if self.is_used { leased } else { leased.without_lease().0 }
    }

    /// Takes the lease out of an answer.
    ///
    /// # Errors
    /// What the leader has refused.
    pub fn answered(&mut self, asked: Asked, reply: ControlReply) -> Result<NamespaceReply, ErrorKind> {
        if let ControlReply::Leased { lease, reply } = reply {
            self.take(asked, lease);
            return *reply;
        }
        // Nobody says what the request has changed.
        self.recall();
        if let (Some(loans), ControlReply::Namespace(_)) = (&mut self.loans, &reply) {
            loans.doubt_all();
        }
        namespace_reply(reply)
    }

    /// Ends the lease, and those that are on their way. What is known stays: the next lease brings it up to date.
    pub fn recall(&mut self) {
        self.lease_end = BootTime::ZERO;
        self.recalls += u64::from(!planted(Mutant::LeaseOutlivesRecall));
        if let Some(loans) = self.loans.as_mut().filter(|_| !planted(Mutant::KernelOutlivesRecall)) {
            loans.take_all_back();
        }
    }

    /// The leader recalls nothing for these inodes, and others may see the change before its answer is here.
    pub fn change_begins(&mut self, mutation: &Mutation) {
        self.changing
            .extend(mutation.inodes().into_iter().flatten().filter(|_| !planted(Mutant::CacheBesideOwnChange)));
        mutation.inodes().into_iter().flatten().for_each(|inode| self.take_back(inode));
    }

    /// After its last answer.
    pub fn change_ends(&mut self, mutation: &Mutation, reply: &Result<NamespaceReply, ErrorKind>) {
        if reply.is_ok() {
            self.follow_kernel(mutation);
        }
        for inode in mutation.inodes() {
            if let Some(at) = self.changing.iter().position(|changing| Some(*changing) == inode) {
                self.changing.swap_remove(at);
            }
        }
    }

    /// `None`: the leader has to be asked.
    #[must_use]
    pub fn find(&self, query: &Query, now: BootTime) -> Option<Result<NamespaceReply, ErrorKind>> {
        // What is left of the lease would be too short for a kernel: it is renewed early.
        if !self.is_leased(if self.loans.is_some() { now + KERNEL_TICKS } else { now }) {
            return None;
        }
        let record = |inode| Some(Ok(NamespaceReply::Record(self.inode(inode)?.record.clone())));
        match query {
            Query::Attributes { inode } => record(*inode),
            Query::Lookup { parent, name } => self.name(*parent, name)?.map_or(Some(Err(ErrorKind::NotFound)), record),
            Query::GetXattr { inode, .. } if !self.inode(*inode)?.has_xattrs => Some(Err(ErrorKind::NoAttribute)),
            Query::ListXattrs { inode } if !self.inode(*inode)?.has_xattrs => {
                Some(Ok(NamespaceReply::XattrNames(Vec::new())))
            }
            _ => None,
        }
    }

    /// The same answer at two moments says that no other session has written to the file between them.
    #[must_use]
    pub fn sole_use(&self, file: InodeNumber, now: BootTime) -> Option<SoleUse> {
        self.inode(file).filter(|_| self.is_leased(now))?.sole_use
    }

    /// The session's own changes of the inode do not end it, because they let no other session write.
    #[must_use]
    pub fn unshared(&self, file: InodeNumber, life: Life, now: BootTime) -> Option<Unshared> {
        let cached = self.inodes.get(&file).filter(|_| self.is_leased(now) || planted(Mutant::UnsharedWithoutLease))?;
        let is_current = (cached.record.object, cached.record.generation) == (life.object, life.generation);
        Some(Unshared { since: cached.unshared_since.filter(|_| is_current)?, map: self.map })
    }

    fn is_leased(&self, now: BootTime) -> bool {
        now < self.lease_end || planted(Mutant::NamesForEver) && self.lease_end > BootTime::ZERO
    }

    fn inode(&self, inode: InodeNumber) -> Option<&Cached> {
        self.inodes.get(&inode).filter(|_| !self.changing.contains(&inode))
    }

    fn name(&self, parent: InodeNumber, name: &[u8]) -> Option<Option<InodeNumber>> {
        let directory = self.inode(parent).filter(|cached| cached.record.attributes.kind == FileKind::Directory)?;
        let is_plain = name.len() <= MAX_NAME_BYTES && !matches!(name, b"." | b"..");
        self.names.get(&(parent, name.to_vec())).copied().or((directory.is_complete && is_plain).then_some(None))
    }

    fn take(&mut self, asked: Asked, lease: NameLease) {
        // The lease that has overtaken it had the same changes.
        if lease.version < self.version && !planted(Mutant::TakeOlderLease) {
            return;
        }
        if lease.since != self.since && !planted(Mutant::KeepUnfollowedNames) || self.names.len() >= MAX_CACHED_NAMES {
            // The leader counts the inodes, and it also counts those whose answers were lost.
            if self.inodes.len() >= MAX_CACHED_INODES / 2 || self.names.len() >= MAX_CACHED_NAMES {
                self.loans.iter_mut().for_each(Loans::excuse_waits);
            }
            self.inodes.clear();
            self.names.clear();
            self.loans.iter_mut().for_each(Loans::doubt_all);
        }
        (self.since, self.version) = (lease.since, lease.version);
        lease.facts.into_iter().for_each(|fact| self.learn(fact));
        if asked.recalls == self.recalls {
            self.lease_end = self.lease_end.max(asked.at + NAME_LEASE);
        }
    }

    fn learn(&mut self, fact: Fact) {
        match fact {
            Fact::Inode { record, has_xattrs, is_empty_directory } => {
                let inode = record.attributes.inode;
                let before = self.inodes.remove(&inode);
                if before.as_ref().is_none_or(|before| (&before.record, before.has_xattrs) != (&record, has_xattrs)) {
                    self.take_back(inode);
                }
                if has_xattrs && before.as_ref().is_some_and(|before| !before.had_xattrs) {
                    self.loans.iter_mut().for_each(|loans| loans.doubt_names_of(inode));
                }
                let is_complete = is_empty_directory || before.as_ref().is_some_and(|before| before.is_complete);
                let had_xattrs = has_xattrs || before.as_ref().is_some_and(|before| before.had_xattrs);
                // Another session may have come, written and gone, and left the record as it was.
                let sole_use = before.and_then(|before| before.sole_use).filter(|_| planted(Mutant::AloneForEver));
                self.inodes.insert(
                    inode,
                    Cached { record, has_xattrs, is_complete, had_xattrs, sole_use, unshared_since: None },
                );
            }
            Fact::Alone(inode) => {
                self.last_sole_use.0 += 1;
                self.inodes.entry(inode).and_modify(|cached| cached.sole_use = Some(self.last_sole_use));
            }
            Fact::NoOtherWriter { inode, since } => {
                self.inodes.entry(inode).and_modify(|cached| cached.unshared_since = Some(since));
            }
            Fact::Map(version) => self.map = self.map.max(version),
            Fact::Gone(inode) => {
                self.inodes.remove(&inode);
                self.take_back(inode);
            }
            Fact::Name { parent, name, inode } => {
                let place = (parent, name);
                self.loans.iter_mut().for_each(|loans| loans.compare(&place, inode));
                if inode.is_none() && self.inodes.get(&parent).is_none_or(|cached| cached.is_complete) {
                    self.names.remove(&place);
                } else {
                    self.names.insert(place, inode);
                }
            }
        }
    }
}

/// The answer to a request that wanted no lease.
///
/// # Errors
/// What the leader has refused.
pub fn namespace_reply(reply: ControlReply) -> Result<NamespaceReply, ErrorKind> {
    match reply {
        ControlReply::Namespace(result) => *result,
        ControlReply::Refused(error) => Err(error),
        other => Err(ErrorKind::Io(format!("the metadata leader answered with {other:?}, which was not asked for"))),
    }
}
