//! An inode that this session has open, however many handles it has: who may do what at the same time, and what happens when it is
//! opened, written, looked after and closed.
//!
//! Guarantees: a write is not answered before its size and time are known as design 7 wants it; the last close, like everything else that
//! gives a right away, waits until the file's earlier operations are answered (design 4.5). Must not know: other inodes.

use super::known_file::KnownFile;
use super::requests::{
    acknowledge_truncation, commit_size, record_of, settle, settle_older, sized_record, unexpected,
    until_truncation_is_known,
};
use super::size_cap::{Extending, HeldCap};
use crate::core::retry::pause;
use crate::core::{Before, CapUse, DescriptionId, Extension, Life, LockBook, before_close};
use crate::mutants::{Mutant, planted};
use crate::options::{Access, OpenContents};
use crate::session::{Session, within};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Mutex, RwLock};
use weft_proto::namespace::{
    FileRecord, LockChange, Mutation, NOT_WRITTEN, NamespaceReply, OtherSessions, Query, Room, SizeKnowledge,
    TimeChange,
};
use weft_types::limits::{CLOSE_INTERVAL, GROWTH_PATIENCE};
use weft_types::{BootTime, ErrorKind, InodeNumber, LockOwner, TruncateGeneration};

pub struct OpenInode<S> {
    pub known: KnownFile<S>,
    pub cap: HeldCap,
    pub admission: Rc<super::admission::Admission>,
    /// Shared by writes, held alone by truncation and for a snapshot.
    pub gate: RwLock<()>,
    /// Held alone while the session cannot know whether the file has been sealed.
    pub sealing: RwLock<()>,
    /// Held while an append chooses its offset and writes.
    pub appending: Mutex<()>,
    pub locks: RefCell<LockBook>,
    /// When this session sent its last change of attributes that was answered. The ctime is not older.
    pub attributes_set_at: Cell<Option<BootTime>>,
    registration: Mutex<Registration>,
    /// The registration is for reading only. Known without its lock.
    is_reader: Cell<bool>,
    /// The file was opened for writing while another session had the size cap, and has not been used since (design 4.4).
    is_idle_writer: Cell<bool>,
    pub(super) lease_renewal: super::local_lease::Renewal,
    /// Read or written since the last upkeep.
    used: Cell<bool>,
    /// Made longer since the last upkeep.
    grew: Cell<bool>,
}

/// Whether and how the metadata group knows that this session has the inode open.
#[derive(Default)]
struct Registration {
    handles: usize,
    /// How often the last handle went.
    last_closes: u64,
    access: Option<Access>,
}

/// What was missed is still missed when this is dropped.
struct Missed<'f>(&'f Cell<bool>);

impl Drop for Missed<'_> {
    fn drop(&mut self) {
        self.0.set(true);
    }
}

/// Opening and closing.
impl<S: Session> OpenInode<S> {
    pub fn new(session: &Rc<S>, inode: InodeNumber) -> Self {
        Self {
            known: KnownFile::new(session, inode),
            cap: HeldCap::default(),
            admission: super::admission::Admission::new(&**session, inode),
            gate: RwLock::new(()),
            sealing: RwLock::new(()),
            appending: Mutex::new(()),
            locks: RefCell::default(),
            attributes_set_at: Cell::new(None),
            registration: Mutex::default(),
            is_reader: Cell::new(false),
            is_idle_writer: Cell::new(false),
            lease_renewal: Default::default(),
            used: Cell::new(false),
            grew: Cell::new(false),
        }
    }

    pub fn session(&self) -> &S {
        &self.known.session
    }

    pub fn inode(&self) -> InodeNumber {
        self.known.inode
    }

    /// Adds a handle, and tells the metadata group if this needs its consent.
    pub async fn open(&self, access: Access, contents: OpenContents) -> Result<(), ErrorKind> {
        let mut registration = self.registration.lock().await;
        let upgrade = access == Access::Write && registration.access != Some(Access::Write);
        if registration.access.is_none() || upgrade || contents == OpenContents::Truncate {
            self.register(&mut registration, access, contents).await?;
        }
        registration.handles += 1;
        drop(registration);
        // A holder that is silent is asked again once a second.
        within(self.session(), GROWTH_PATIENCE, self.catch_up()).await;
        Ok(())
    }

    /// The library lets a program write through a handle that it opened for reading. Mounts that hold block tables must hear of that
    /// first (design 15.1).
    pub async fn register_as_writer(&self) -> Result<(), ErrorKind> {
        if !self.is_reader.get() || planted(Mutant::WriteAsReader) {
            return self.end_idleness().await;
        }
        let mut registration = self.registration.lock().await;
        if registration.access == Some(Access::Read) {
            Box::pin(self.register(&mut registration, Access::Write, OpenContents::Keep)).await?;
        }
        drop(registration);
        self.end_idleness().await
    }

    /// The second open tells the leader that the file is used, so that it evicts the former writer if that is silent.
    pub async fn end_idleness(&self) -> Result<(), ErrorKind> {
        if !self.is_idle_writer.get() {
            return Ok(());
        }
        Box::pin(async {
            let mut registration = self.registration.lock().await;
            if self.is_idle_writer.get() && registration.access == Some(Access::Write) {
                self.register(&mut registration, Access::Write, OpenContents::Keep).await?;
            }
            drop(registration);
            within(self.session(), GROWTH_PATIENCE, self.catch_up()).await;
            Ok(())
        })
        .await
    }

    async fn register(
        &self,
        registration: &mut Registration,
        access: Access,
        contents: OpenContents,
    ) -> Result<(), ErrorKind> {
        let (session, inode) = (self.session(), self.inode());
        let truncate = contents == OpenContents::Truncate;
        let _gate = if truncate { Some(self.gate.write().await) } else { None };
        let write = access == Access::Write || registration.access == Some(Access::Write);
        let asking = self.cap.asking.lock().await;
        let asked = self.known.moment();
        let reply = session.mutate(Mutation::Open { inode, write, truncate }).await?;
        let NamespaceReply::Opened { record, size_cap, others } = reply else { return Err(unexpected(&reply)) };
        self.is_idle_writer.set(write && !size_cap && !truncate && registration.access != Some(Access::Write));
        self.registered(registration, &record, size_cap, write);
        if size_cap && truncate {
            self.known.may_grow(asked, others, &record);
        }
        drop(asking);
        let knows_size = match record.knowledge {
            SizeKnowledge::Exact => true,
            SizeKnowledge::Holder { session: holder, .. } => holder == session.id(),
            SizeKnowledge::Collecting => false,
        };
        if !knows_size {
            // By being asked the holder learns that the file is read here from now on.
            self.known.missed.set(true);
        }
        // Whoever else has it open must not go on with what was cut off (attack cached-generation).
        match others {
            OtherSessions::NothingToSay => Ok(()),
            OtherSessions::Told => until_truncation_is_known(session, inode).await,
        }
    }

    /// This session just created the file and has it open. `is_wanted`: whether somebody has wanted something of it since.
    pub async fn created(&self, record: &FileRecord, size_cap: bool, access: Access, is_wanted: impl FnOnce() -> bool) {
        let mut registration = self.registration.lock().await;
        let is_wanted = is_wanted();
        // The cap was asked back before the answer that granted it came: it is not ours any more.
        let has_cap = size_cap && !is_wanted;
        self.registered(&mut registration, record, has_cap, access == Access::Write || size_cap);
        registration.handles += 1;
        drop(registration);
        if is_wanted && let Err(error) = self.refresh().await {
            tracing::warn!(inode = %self.inode(), %error, "the attributes of a new file could not be refreshed");
        }
    }

    fn registered(&self, registration: &mut Registration, record: &FileRecord, size_cap: bool, write: bool) {
        self.known.learned(record);
        if size_cap {
            self.known.set_reached(record, None);
            self.cap.granted(self.session(), record);
        }
        registration.access = Some(if write { Access::Write } else { Access::Read });
        self.is_reader.set(!write);
    }

    /// Takes away a handle, and the locks that belong to it. The last one waits until everything of the file is answered
    /// (design 4.5), commits and closes, which frees every lock.
    pub async fn close(&self, description: DescriptionId) -> Result<(), ErrorKind> {
        let owners = self.locks.borrow_mut().description_closed(description);
        let mut registration = self.registration.lock().await;
        registration.handles = registration.handles.saturating_sub(1);
        if registration.handles == 0 {
            registration.last_closes += 1;
            // Others may wait for a lock, and a command waits for its close. A kernel does not.
            if owners.is_empty() && self.session().names().borrow().is_used() {
                let close = registration.last_closes;
                drop(registration);
                self.linger().await;
                registration = self.registration.lock().await;
                if registration.handles > 0 || registration.last_closes != close {
                    return Ok(());
                }
            }
            return self.unregister(&mut registration).await;
        }
        for owner in owners {
            self.release_owner(owner).await?;
        }
        Ok(())
    }

    /// The file stays registered for a moment: opening it again costs no commit, and the closes of one interval share one (design 9.3).
    async fn linger(&self) {
        // Other hosts are to see the time of the last write. The close tells it again if this fails.
        let _ = self.commit(Room::Keep).await;
        let passed = Duration::from_nanos(self.session().now().nanoseconds % u64::from(CLOSE_INTERVAL.subsec_nanos()));
        self.session().sleep(CLOSE_INTERVAL - passed).await;
    }

    /// At the end of the session, whatever handles are left.
    pub async fn close_for_good(&self) -> Result<(), ErrorKind> {
        let mut registration = self.registration.lock().await;
        self.unregister(&mut registration).await
    }

    async fn unregister(&self, registration: &mut Registration) -> Result<(), ErrorKind> {
        if registration.access.is_none() {
            return Ok(());
        }
        if before_close() == Before::Settle {
            settle(self.session(), Some(self.inode())).await?;
        }
        self.commit(Room::Keep).await?;
        let _asking = self.cap.asking.lock().await;
        // Not after a later open.
        self.session().mutate_to_the_end(Mutation::Close { inode: self.inode() }).await?;
        registration.access = None;
        self.known.closed();
        self.cap.closed();
        Ok(())
    }

    /// How the metadata group knows that this session has it open; for reading only, when that is being changed.
    pub fn access(&self) -> Access {
        let access = self.registration.try_lock().ok().and_then(|registration| registration.access);
        access.unwrap_or(Access::Read)
    }

    /// No handle of this session can write to it, and none is being opened.
    pub fn is_only_read(&self) -> bool {
        self.registration.try_lock().is_ok_and(|registration| registration.access == Some(Access::Read))
    }

    /// Nobody has it open, and nobody is opening it.
    pub fn is_closed(&self) -> bool {
        self.registration.try_lock().is_ok_and(|registration| registration.access.is_none())
    }
}

/// Making it longer, and telling the metadata group of that.
impl<S: Session> OpenInode<S> {
    /// The size cap, if bytes up to `end` make the file longer.
    pub async fn permission_to_reach(&self, end: u64) -> Result<Option<Extending<'_>>, ErrorKind> {
        if end <= self.known.size_bytes() {
            return Ok(None);
        }
        // Somebody else may have made it longer already: then nobody has to give up the cap.
        self.refresh().await?;
        if end <= self.known.size_bytes() {
            return Ok(None);
        }
        Box::pin(self.cap.begin_extending(&self.known, || end)).await.map(Some)
    }

    /// Bytes up to `end` were acknowledged; if that makes the file longer, the cap is in use. Returns when the write may
    /// be acknowledged to the application.
    pub async fn wrote(&self, life: Life, end: u64) -> Result<(), ErrorKind> {
        self.known.touched();
        self.used();
        let cap = || if self.cap.knows_size(self.session()) { CapUse::Allowed } else { CapUse::Forbidden };
        match self.known.extended(life, end, cap)? {
            Extension::Covered => {}
            Extension::Remembered => self.grew.set(true),
            // It holds the cap and its lease has lapsed: only the metadata group may say now how long the file is.
            Extension::CommitFirst { generation, size_bytes } => {
                let (life, now) = (Life { generation, ..life }, TimeChange::To(self.session().wall_clock()));
                Box::pin(commit_size(self.session(), self.inode(), life, size_bytes, now, Room::Keep)).await?;
                self.known.size_committed(generation, size_bytes);
            }
        }
        self.known.until_readers_know(life, end).await
    }

    /// Tells the metadata group size and time of what was written.
    pub async fn commit(&self, room: Room) -> Result<(), ErrorKind> {
        let _one_at_a_time = self.known.commits.lock().await;
        let Some(written) = self.known.written() else { return Ok(()) };
        let has_room = self.cap.room_bytes() > written.size_bytes;
        let room = if has_room { room } else { Room::Keep };
        if written.at.is_none() && written.uncommitted_bytes.is_none() && room == Room::Keep {
            return Ok(());
        }
        let modified = written.at.map_or(NOT_WRITTEN, TimeChange::To);
        // A size that another host's holder was asked for is not this session's to commit: 0 says nothing about it.
        let own = written.uncommitted_bytes.unwrap_or(0);
        commit_size(self.session(), self.inode(), written.life, own, modified, room).await?;
        if room == Room::GiveBack {
            self.cap.room_given_back(written.size_bytes);
        }
        self.known.committed(&written);
        Ok(())
    }

    /// Awaits `change`, which sets the modification time to `modified`, and commits what was written. The time that is set stays.
    pub async fn commit_with<T>(
        &self,
        modified: TimeChange,
        change: impl Future<Output = Result<T, ErrorKind>>,
    ) -> Result<T, ErrorKind> {
        // The time of a commit also moves the time of the last change, which must not get into the future.
        if !matches!(modified, TimeChange::To(time) if time <= self.session().wall_clock()) {
            self.commit(Room::Keep).await?;
            return change.await;
        }
        let _one_at_a_time = self.known.commits.lock().await;
        let Some(written) = self.known.written() else { return change.await };
        // Both name the same time, so their order does not matter, and they can share one round of the metadata group.
        let size = async {
            let Some(size_bytes) = written.uncommitted_bytes else { return Ok(()) };
            let modified =
                written.at.filter(|_| planted(Mutant::WriteTimeOverSetTime)).map_or(modified, TimeChange::To);
            commit_size(self.session(), self.inode(), written.life, size_bytes, modified, Room::Keep).await
        };
        let (changed, committed) = tokio::join!(biased; change, size);
        committed?;
        changed.inspect(|_| self.known.committed(&written))
    }

    /// Only the size: what data could not be read back without.
    pub async fn commit_if_grown(&self) -> Result<(), ErrorKind> {
        let grown = self.known.written().is_some_and(|written| written.uncommitted_bytes.is_some());
        if grown { self.commit(Room::Keep).await } else { Ok(()) }
    }
}

/// Following what others do with it.
impl<S: Session> OpenInode<S> {
    pub fn used(&self) {
        self.used.set(true);
    }

    /// Before what was read is shown. `Stale` when the file was cut since, or sealed: then others may have written to its new object.
    pub async fn confirm(&self, life: Life) -> Result<(), ErrorKind> {
        if !planted(Mutant::ReadWhileHeld) {
            drop(self.sealing.read().await);
        }
        if self.known.life()? == life { Ok(()) } else { Err(ErrorKind::Stale) }
    }

    /// Finds out how long the file is now, whoever knows it.
    pub async fn refresh(&self) -> Result<(), ErrorKind> {
        if !self.cap.knows_size(self.session()) {
            let (record, reached_bytes) = Box::pin(sized_record(self.session(), self.inode())).await?;
            self.known.looked_at(&record);
            self.known.set_reached(&record, reached_bytes);
            if reached_bytes.is_some() {
                // The holder has not learned that the file is read here.
                self.known.missed.set(true);
            }
        }
        Ok(())
    }

    /// Looks how long the file is, and shows it to the kernel.
    pub async fn freshen(&self) {
        // Who did not answer before is asked once a second.
        if !self.known.missed.replace(true) {
            within(self.session(), GROWTH_PATIENCE, self.catch_up()).await;
        }
    }

    /// Looks how long the file is, if it may have become longer without this session having heard of it.
    async fn catch_up(&self) {
        if !self.known.missed.replace(false) {
            return;
        }
        // Dropped before its end, or without an answer: it is still to be done.
        let missed = Missed(&self.known.missed);
        if self.refresh().await.is_ok() {
            self.known.show_size().await;
            std::mem::forget(missed);
        }
    }

    pub fn wants_upkeep(&self) -> bool {
        self.known.is_behind() || self.used.get() || self.cap.room_bytes() > self.known.size_bytes()
    }

    /// Once a second while the file is in use.
    pub async fn upkeep(&self) -> Result<(), ErrorKind> {
        self.used.set(false);
        let written = self.known.written().and_then(|written| written.at);
        // A file that does not grow has a known size: a stat elsewhere need not ask this session.
        let resting = if self.grew.replace(false) { None } else { self.cap.rest() };
        self.commit(if resting.is_some() { Room::GiveBack } else { Room::Keep }).await?;
        drop(resting);
        self.catch_up().await;
        if written.is_some() {
            // Pages that a mapping or sendfile left in other hosts' kernels are of before.
            self.known.tell_readers(written).await?;
        }
        self.known.look().await
    }

    /// The file was truncated elsewhere. From here on this session works under the new generation; when nothing of the
    /// one before is under way any more, it says so.
    pub async fn learn_truncation(&self, generation: TruncateGeneration) -> Result<(), ErrorKind> {
        let (session, inode) = (self.session(), self.inode());
        let mut tries = 0u32;
        let life = loop {
            let record = record_of(session, Query::Attributes { inode }).await?;
            self.known.learned(&record);
            let life = self.known.life()?;
            if life.generation >= generation {
                break life;
            }
            tries = tries.saturating_add(1);
            session.sleep(pause(tries)).await;
        };
        // On a mount that does not wait for long it may take several times as long as that.
        while let Err(error) = settle_older(session, inode, life).await {
            if !matches!(error, ErrorKind::TimedOut { .. }) {
                return Err(error);
            }
        }
        session.invalidate(inode);
        self.known.show_size().await;
        acknowledge_truncation(session, inode, life.generation).await
    }
}

/// Locks.
impl<S: Session> OpenInode<S> {
    /// Before a right is given away: whatever was done under it has happened, and everybody can see it.
    pub async fn settle_before(&self, change: &LockChange) -> Result<(), ErrorKind> {
        let before = self.locks.borrow().before(change);
        match before {
            Before::Nothing => Ok(()),
            Before::Settle => {
                settle(self.session(), Some(self.inode())).await?;
                self.commit_if_grown().await
            }
        }
    }

    pub async fn change_lock(&self, change: LockChange) -> Result<NamespaceReply, ErrorKind> {
        self.session().mutate(Mutation::Lock { inode: self.inode(), change }).await
    }

    /// Locks and waits of an owner that is gone.
    pub async fn release_owner(&self, owner: LockOwner) -> Result<(), ErrorKind> {
        self.session().check_fence()?;
        let change = LockChange::Release { owner };
        self.settle_before(&change).await?;
        self.change_lock(change).await.map(drop)
    }
}
