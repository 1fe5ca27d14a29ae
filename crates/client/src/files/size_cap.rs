//! The shell around `core::SizeCap`: asks the metadata group for the cap of a file, and gives it up when somebody else wants it.
//!
//! Guarantees: requests for a file's cap and its giving up are made one at a time, so their answers come in the order in
//! which the metadata group decided; a cap that is being given up is used no more, however long that takes. Must not know: what is written,
//! who has the file open.

use super::known_file::KnownFile;
use super::requests::{ASK_AGAIN, release_unknown_cap, settle, unexpected};
use crate::core::retry::{pause, timed_out};
use crate::core::{Admission, GivingUp, SessionState, SizeCap};
use crate::session::{Session, within};
use std::cell::RefCell;
use std::time::Duration;
use tokio::sync::{Mutex, Notify};
use weft_proto::namespace::{FileRecord, Mutation, NamespaceReply, SizeKnowledge, TimeChange};
use weft_types::{BootTime, ErrorKind};

/// From here on a wait for the size cap is worth a line in the log.
const CAP_WARNING: Duration = Duration::from_secs(5);

/// The cap of one file, as its session holds it or does not.
#[derive(Default)]
pub struct HeldCap {
    cap: RefCell<SizeCap>,
    /// The cap came, went, or is used by one less.
    changed: Notify,
    /// Held over every request that grants or gives up the cap, so that answers are taken in the order of decisions.
    pub asking: Mutex<()>,
}

/// Permission to write past the end of a file. While it lives the size cap is not given up.
pub struct Extending<'f>(&'f HeldCap);

impl Drop for Extending<'_> {
    fn drop(&mut self) {
        self.0.cap.borrow_mut().done();
        self.0.changed.notify_waiters();
    }
}

/// Somebody who waits for the cap.
struct Waiter<'f>(&'f HeldCap);

impl<'f> Waiter<'f> {
    fn new(held: &'f HeldCap) -> Self {
        held.cap.borrow_mut().waits();
        Self(held)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.cap.borrow_mut().waits_no_more();
        self.0.changed.notify_waiters();
    }
}

/// Nobody makes the file longer while it lives: the room behind its end is given back.
pub struct Resting<'f>(&'f HeldCap);

impl Drop for Resting<'_> {
    fn drop(&mut self) {
        self.0.cap.borrow_mut().end_rest();
        self.0.changed.notify_waiters();
    }
}

impl HeldCap {
    /// The size is known here and nowhere better: the cap is held and the session lives.
    pub fn knows_size(&self, session: &impl Session) -> bool {
        self.cap.borrow().is_held() && session.state() == SessionState::Live
    }

    /// How far the file may reach that this session knows nothing of.
    pub fn room_bytes(&self) -> u64 {
        self.cap.borrow().room_bytes()
    }

    /// `None` while somebody makes the file longer.
    pub fn rest(&self) -> Option<Resting<'_>> {
        self.cap.borrow_mut().begin_rest().then(|| Resting(self))
    }

    /// The room was given back with a commit of this size; the cap stays.
    pub fn room_given_back(&self, size_bytes: u64) {
        self.cap.borrow_mut().room_given_back(size_bytes);
    }

    /// The file was closed: whatever was granted ended with it.
    pub fn closed(&self) {
        self.cap.borrow_mut().closed();
        self.changed.notify_waiters();
    }

    /// The metadata group may grant it now.
    pub fn may_be_granted(&self) {
        self.changed.notify_waiters();
    }

    /// A reply says that this session holds the cap. Called with `asking` held.
    pub fn granted(&self, session: &impl Session, record: &FileRecord) {
        let room = match record.knowledge {
            SizeKnowledge::Holder { session: holder, max_size_bytes } if holder == session.id() => max_size_bytes,
            _ => record.attributes.size_bytes,
        };
        self.cap.borrow_mut().granted(session.now(), room);
        self.changed.notify_waiters();
    }

    /// Returns when bytes up to `end()` may be written. It is looked at again whenever the cap has moved: an append ends
    /// where the file then ends.
    ///
    /// # Errors
    /// `TimedOut`, `Fenced`, `Stale` when the file was closed, and what the metadata group refuses.
    pub async fn begin_extending<S: Session>(
        &self,
        file: &KnownFile<S>,
        end: impl Fn() -> u64,
    ) -> Result<Extending<'_>, ErrorKind> {
        let session = &*file.session;
        let (began, mut warned) = (session.now(), false);
        let mut waiter = None;
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            // Before looking: what changes in between wakes us.
            changed.as_mut().enable();
            let admission = self.cap.borrow_mut().admit(session.now(), end());
            match admission {
                Admission::Go => return Ok(Extending(self)),
                Admission::Ask => {
                    waiter.get_or_insert_with(|| Waiter::new(self));
                    if self.ask(file, end()).await? {
                        continue;
                    }
                }
                Admission::Wait => {}
            }
            check_patience(file, began, &mut warned)?;
            within(session, ASK_AGAIN, changed).await;
        }
    }

    /// Whether the cap is held now, with room up to `end_bytes`.
    async fn ask<S: Session>(&self, file: &KnownFile<S>, end_bytes: u64) -> Result<bool, ErrorKind> {
        let _one = self.asking.lock().await;
        {
            let cap = self.cap.borrow();
            if cap.is_held() && cap.room_bytes() >= end_bytes {
                return Ok(true);
            }
        }
        let asked = file.moment();
        let reply = file.session.mutate(Mutation::AcquireSizeCap { inode: file.inode, end_bytes }).await?;
        let NamespaceReply::Opened { record, size_cap, others } = reply else { return Err(unexpected(&reply)) };
        file.learned(&record);
        if size_cap {
            file.may_grow(asked, others, &record);
            self.granted(&*file.session, &record);
        }
        Ok(size_cap)
    }

    /// Another session wants the cap: it goes when what is under way is done.
    pub async fn give_up<S: Session>(&self, file: &KnownFile<S>) {
        let session = &*file.session;
        self.cap.borrow_mut().recall();
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            let decision = self.cap.borrow_mut().giving_up(session.now());
            match decision {
                GivingUp::NotAsked => return,
                GivingUp::Now => break,
                GivingUp::At(time) => session.sleep(time.since(session.now())).await,
                GivingUp::WhenDone => drop(within(session, ASK_AGAIN, changed).await),
            }
        }
        let _one = self.asking.lock().await;
        let mut tries = 0u32;
        while let Err(error) = release(file).await {
            if session.check_fence().is_err() {
                return;
            }
            // Until the metadata group has taken it back nobody knows who holds it: it is not used meanwhile.
            tracing::warn!(inode = %file.inode, %error, "the permission to extend a file could not be released; trying again");
            tries = tries.saturating_add(1);
            session.sleep(pause(tries)).await;
        }
        self.cap.borrow_mut().given_up();
        self.changed.notify_waiters();
    }
}

fn check_patience<S: Session>(file: &KnownFile<S>, began: BootTime, warned: &mut bool) -> Result<(), ErrorKind> {
    let session = &*file.session;
    session.check_fence()?;
    let waited = session.now().since(began);
    if session.fail_after().is_some_and(|limit| waited >= limit) {
        return Err(timed_out(waited, "another host is extending this file and has not released it"));
    }
    if waited > CAP_WARNING && !std::mem::replace(warned, true) {
        tracing::warn!(inode = %file.inode, "waiting to extend a file: another host is extending it");
    }
    Ok(())
}

async fn release<S: Session>(file: &KnownFile<S>) -> Result<(), ErrorKind> {
    let (session, inode) = (&*file.session, file.inode);
    if session.fail_after().is_some() {
        // What an application was told has timed out may still land: before another host writes there (design 4.5).
        settle(session, Some(inode)).await?;
    }
    let _one = file.commits.lock().await;
    let Some(written) = file.written() else { return release_unknown_cap(session, inode).await };
    let mutation = Mutation::ReleaseSizeCap {
        inode,
        generation: written.life.generation,
        size_bytes: written.size_bytes,
        modified: written.at.map(TimeChange::To),
    };
    match session.mutate_to_the_end(mutation).await {
        Ok(_) => {
            file.committed(&written);
            Ok(())
        }
        // It was closed or deleted meanwhile: there is nothing to give up.
        Err(ErrorKind::NotFound | ErrorKind::Stale) => Ok(()),
        Err(error) => Err(error),
    }
}
