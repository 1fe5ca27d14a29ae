//! The files that one session has open.
//!
//! Responsible for: opening and closing them, attributes and truncation of any file, and adding to every record what only this
//! session knows. Guarantees: an inode is here once, however often it is open; a truncation is known to every session before any placement group cuts
//! (decision 0013). Must not know: what applications read and write.

use super::allocation::{Allocations, round_up};
use super::open_inode::OpenInode;
use super::requests::{cut, record_in, settle, sized_record, tell_growth, until_truncation_is_known};
use crate::core::same_owner::keeps_all;
use crate::core::{Before, DescriptionId, Operation, Placement, before_close};
use crate::options::{Access, OpenContents};
use crate::session::Session;
use futures_util::future::{OptionFuture, join};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use weft_proto::control::ToldSize;
use weft_proto::namespace::{AttributeChange, FileRecord, Mutation, NamespaceReply, OtherSessions, Query, Room};
use weft_types::limits::MAX_EARLY_NOTICES;
use weft_types::{ErrorKind, FileKind, InodeNumber};

pub struct FileTable<S> {
    session: Rc<S>,
    open: RefCell<BTreeMap<InodeNumber, Rc<OpenInode<S>>>>,
    /// Files that are not open here and of which somebody wanted something: the answer that creates them may be under way.
    early_notices: RefCell<BTreeSet<InodeNumber>>,
    descriptions: Cell<u64>,
    /// What others want, and what is done once a second, that is under way.
    errands: Cell<usize>,
    /// Nothing further of that is begun.
    rests: Cell<bool>,
    pub(super) allocations: Allocations,
    /// Each open file that reads ahead holds a clone.
    pub(super) reading_ahead: Rc<()>,
}

/// See [`FileTable::errand`].
pub(super) struct Errand<S>(Rc<FileTable<S>>);

impl<S> std::ops::Deref for Errand<S> {
    type Target = Rc<FileTable<S>>;
    fn deref(&self) -> &Rc<FileTable<S>> {
        &self.0
    }
}

impl<S> Drop for Errand<S> {
    fn drop(&mut self) {
        self.0.errands.set(self.0.errands.get() - 1);
    }
}

impl<S: Session> FileTable<S> {
    #[must_use]
    pub fn new(session: Rc<S>) -> Self {
        Self {
            session,
            open: RefCell::default(),
            early_notices: RefCell::default(),
            descriptions: Cell::new(0),
            errands: Cell::new(0),
            rests: Cell::new(false),
            allocations: Allocations::default(),
            reading_ahead: Rc::default(),
        }
    }

    #[must_use]
    pub const fn session(&self) -> &Rc<S> {
        &self.session
    }

    pub(super) fn find(&self, inode: InodeNumber) -> Option<Rc<OpenInode<S>>> {
        self.open.borrow().get(&inode).cloned()
    }

    #[must_use]
    pub fn has(&self, inode: InodeNumber) -> bool {
        self.open.borrow().contains_key(&inode)
    }

    /// A program has listed these files, and may ask for their attributes in this order.
    pub fn listed<'r>(&self, records: impl Iterator<Item = &'r FileRecord>) {
        self.allocations.listed(records, self.session.volume().chunk_size);
    }

    pub(super) fn all(&self) -> Vec<Rc<OpenInode<S>>> {
        self.open.borrow().values().cloned().collect()
    }

    pub(super) fn entry(&self, inode: InodeNumber) -> Rc<OpenInode<S>> {
        let mut open = self.open.borrow_mut();
        Rc::clone(open.entry(inode).or_insert_with(|| Rc::new(OpenInode::new(&self.session, inode))))
    }

    pub(super) fn next_description(&self) -> DescriptionId {
        let number = self.descriptions.get() + 1;
        self.descriptions.set(number);
        DescriptionId(number)
    }

    /// Somebody wants something of a file that is not open here.
    pub(super) fn came_early(&self, inode: InodeNumber) {
        let mut early = self.early_notices.borrow_mut();
        early.insert(inode);
        while early.len() > MAX_EARLY_NOTICES {
            // Inode numbers rise, and an answer that old has come or never will.
            early.pop_first();
        }
    }

    /// Adds a handle to the inode.
    pub(super) async fn open(
        &self,
        inode: InodeNumber,
        access: Access,
        contents: OpenContents,
    ) -> Result<Rc<OpenInode<S>>, ErrorKind> {
        let file = self.entry(inode);
        match file.open(access, contents).await {
            Ok(()) => Ok(file),
            Err(error) => {
                self.forget_if_unused(&file);
                Err(error)
            }
        }
    }

    /// A file that this session just created and has open.
    pub(super) async fn created(&self, record: &FileRecord, size_cap: bool, access: Access) -> Rc<OpenInode<S>> {
        let inode = record.attributes.inode;
        let file = self.entry(inode);
        file.created(record, size_cap, access, || self.early_notices.borrow_mut().remove(&inode)).await;
        file
    }

    /// Takes a handle away.
    pub(super) async fn close(&self, file: &Rc<OpenInode<S>>, description: DescriptionId) -> Result<(), ErrorKind> {
        let result = file.close(description).await;
        self.forget_if_unused(file);
        result
    }

    pub(super) fn forget_if_unused(&self, file: &Rc<OpenInode<S>>) {
        // One reference is the table's, one the caller's.
        if Rc::strong_count(file) <= 2 && file.is_closed() {
            self.open.borrow_mut().remove(&file.inode());
        }
    }

    /// Forgets files whose last close came while a background task still held them.
    pub(super) fn forget_closed(&self) {
        self.open.borrow_mut().retain(|_, file| Rc::strong_count(file) > 1 || !file.is_closed());
    }

    /// Something is under way that no application asked for, until this is dropped.
    pub(super) fn errand(self: &Rc<Self>) -> Errand<S> {
        self.errands.set(self.errands.get() + 1);
        Errand(Rc::clone(self))
    }

    pub(super) fn rests(&self) -> bool {
        self.rests.get()
    }

    /// Whether the table does anything by itself from now on.
    pub fn set_rest(&self, rests: bool) {
        self.rests.set(rests);
    }

    #[must_use]
    pub fn has_errands(&self) -> bool {
        self.errands.get() > 0
    }

    /// Everything that was acknowledged is durable, and the metadata group knows sizes and times, when this returns.
    ///
    /// # Errors
    /// When something could not be told to the metadata group or to a placement group.
    pub async fn bring_home(&self) -> Result<(), ErrorKind> {
        settle(&*self.session, None).await?;
        for file in self.all() {
            file.commit(Room::Keep).await?;
        }
        let pgs = Placement::of(self.session.volume()).groups().collect();
        self.session.submit(None, Operation::Flush { pgs }).await.map(drop)
    }

    /// At the end of the session: closes every file, and makes everything durable that was acknowledged.
    ///
    /// # Errors
    /// When something could not be told to the metadata group or to a placement group.
    pub async fn close_all(&self) -> Result<(), ErrorKind> {
        if before_close() == Before::Settle {
            settle(&*self.session, None).await?;
        }
        for file in self.all() {
            file.close_for_good().await?;
        }
        // Nobody could send it again any more.
        let pgs = Placement::of(self.session.volume()).groups().collect();
        self.session.submit(None, Operation::Flush { pgs }).await.map(drop)
    }

    /// Adds size and times that only this session knows.
    pub fn amend(&self, record: &mut FileRecord) {
        if let Some(file) = self.find(record.attributes.inode) {
            file.known.answering(record);
            file.known.amend(&mut record.attributes);
        }
    }

    /// As [`Self::amend`], for a record whose blocks are not counted, such as a directory's entry.
    pub fn amend_uncounted(&self, record: &mut FileRecord) {
        self.amend(record);
        round_up(&mut record.attributes, 0);
    }

    /// The record as stat shows it: with size and times that only this session knows, and the room that the file takes.
    pub async fn shown(&self, mut record: FileRecord) -> FileRecord {
        if record.attributes.kind != FileKind::Regular {
            return record;
        }
        let mut amended = record.clone();
        self.amend(&mut amended);
        // The kernel asks often about an open file, so only that may show a count from before its last write.
        if !self.has(record.attributes.inode) {
            self.allocations.forget_outdated(&amended);
        }
        record.attributes.allocated_bytes = self.allocations.of(&*self.session, &amended).await;
        // The record itself and no amended one: a size that is read there counts as committed. Last, and without a wait behind it: the kernel
        // may be shown a new size at any time, and must not be told an old one after it.
        self.amend(&mut record);
        round_up(&mut record.attributes, amended.attributes.size_bytes);
        record
    }

    /// As [`Self::change_attributes`], and the record is as stat shows it.
    ///
    /// # Errors
    /// As there.
    pub async fn change_and_show(&self, inode: InodeNumber, change: AttributeChange) -> Result<FileRecord, ErrorKind> {
        // Only a new size changes the room that the file takes. Otherwise that is asked for while the change is committed.
        let is_resized = change.size_bytes.is_some();
        let mut before = self.cached_record(inode).filter(|_| !is_resized && self.has(inode));
        before.iter_mut().for_each(|record| self.amend(record));
        let room = OptionFuture::from(before.as_ref().map(|record| self.allocations.told(&*self.session, record)));
        let (changed, room) = join(self.change_attributes(inode, change), room).await;
        let mut record = changed?;
        // Groups that have just been silent are not waited for a second time.
        if let (Some(before), Some(None)) = (&before, room) {
            record.attributes.allocated_bytes = self.allocations.guess(before);
            self.amend(&mut record);
            round_up(&mut record.attributes, before.attributes.size_bytes);
            return Ok(record);
        }
        Ok(self.shown(record).await)
    }

    fn cached_record(&self, inode: InodeNumber) -> Option<FileRecord> {
        let found = self.session.names().borrow().find(&Query::Attributes { inode }, self.session.now())?;
        found.and_then(record_in).ok()
    }

    /// Size and times as they are now, whoever knows them.
    ///
    /// # Errors
    /// What the metadata group refuses; `TimedOut`, `Fenced`.
    pub async fn known_record(&self, inode: InodeNumber) -> Result<FileRecord, ErrorKind> {
        let (mut record, reached_bytes) = sized_record(&*self.session, inode).await?;
        self.amend(&mut record);
        Ok(self.with_reached(record, reached_bytes))
    }

    /// The same as stat shows it.
    ///
    /// # Errors
    /// As there.
    pub async fn stat(&self, inode: InodeNumber) -> Result<FileRecord, ErrorKind> {
        let (record, reached_bytes) = sized_record(&*self.session, inode).await?;
        let counted = self.shown(record).await;
        let counted_size_bytes = counted.attributes.size_bytes;
        let mut record = self.with_reached(counted, reached_bytes);
        round_up(&mut record.attributes, counted_size_bytes);
        Ok(record)
    }

    /// The last step, since [`Self::amend`] takes a record's size for a committed one.
    fn with_reached(&self, mut record: FileRecord, reached_bytes: Option<u64>) -> FileRecord {
        if let Some(file) = self.find(record.attributes.inode) {
            file.known.set_reached(&record, reached_bytes);
            file.known.amend(&mut record.attributes);
        }
        record.attributes.size_bytes = record.attributes.size_bytes.max(reached_bytes.unwrap_or(0));
        record
    }

    /// The record of a file, if it is known under the lease and `change` leaves it as it is.
    fn kept_by(&self, file: &OpenInode<S>, change: &AttributeChange) -> Option<FileRecord> {
        let (set_at, record) = (file.attributes_set_at.get()?, self.cached_record(file.inode())?);
        keeps_all(change, &record.attributes, self.session.now().since(set_at)).then_some(record)
    }

    /// chmod, chown, utimens and truncate. A new size takes effect in the placement groups before this returns.
    ///
    /// # Errors
    /// What the metadata group refuses; `TimedOut`, `Fenced`.
    pub async fn change_attributes(
        &self,
        inode: InodeNumber,
        change: AttributeChange,
    ) -> Result<FileRecord, ErrorKind> {
        let (session, file) = (&*self.session, self.find(inode));
        if let Some(record) = file.as_ref().and_then(|file| self.kept_by(file, &change)) {
            return session.check_fence().map(|()| record);
        }
        let began = session.now();
        // Writers of this session hold the gate shared: no write is under way while the file is cut.
        let _gate = match (&file, change.size_bytes) {
            (Some(file), Some(_)) => Some(file.gate.write().await),
            _ => None,
        };
        if let Some(file) = file.as_ref().filter(|_| change.size_bytes.is_some()) {
            // The metadata group decides by the size it knows whether this cuts something off.
            file.commit(Room::Keep).await?;
            // What an application was told has failed may still land: before the cut, not after it.
            settle(session, Some(inode)).await?;
        }
        let new_size_bytes = change.size_bytes.unwrap_or(0);
        let modified = change.modified.filter(|_| change.size_bytes.is_none());
        let mutation = session.mutate(Mutation::SetAttributes { inode, change });
        let reply = match (&file, modified) {
            (Some(file), Some(modified)) => file.commit_with(modified, mutation).await?,
            _ => mutation.await?,
        };
        let NamespaceReply::Changed { record, cut: cut_to, others } = reply else { return record_in(reply) };
        if let Some(file) = &file {
            file.known.answering(&record);
            file.attributes_set_at.set(Some(began));
        }
        if others == OtherSessions::Told {
            // First every session, then the placement groups: one that holds nothing of the object knows nothing of its
            // truncations, so no operation of the generation before may be under way any more (decision 0013).
            until_truncation_is_known(session, inode).await?;
        }
        if let Some(size_bytes) = cut_to {
            cut(session, &record, size_bytes).await?;
        }
        if new_size_bytes > 0 {
            // A truncation may have made it longer.
            let (object, generation) = (record.object, record.generation);
            let told = ToldSize { object, generation, size_bytes: new_size_bytes, written: None };
            tell_growth(session, inode, told).await?;
        }
        Ok(record)
    }
}
