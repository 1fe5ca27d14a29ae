//! Byte-range locks of an open file (decision 0009, SEMANTICS S4).
//!
//! Responsible for: asking, waiting, giving up, freeing.
//! Guarantees: whatever gives a right away (unlock, a weaker kind, close) waits until the file's earlier operations are
//! answered and their size is known to everybody (design 4.5); a wait that was given up holds nothing; nothing is asked
//! for in a loop while nothing happens; nobody is told that a lock cannot be had which only a dead host holds (decision 0036).
//! Must not know: where a lock stands, or who else waits.

use super::OpenFile;
use crate::core::retry::timed_out;
use crate::core::{AwaitedLock, Heard, LockOutcome};
use crate::files::requests::unexpected;
use crate::session::Session;
use std::future::Future;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;
use weft_proto::namespace::{LockChange, LockHolder, LockWait, Mutation, NamespaceReply, Query, Writer};
use weft_types::limits::HOLDER_VERDICT_WAIT;
use weft_types::{ErrorKind, LockKind, LockOwner, LockRange, RequestNumber};

/// Between two questions after a holder that is not heard. The leader keeps each for a while, so this is no loop without pause.
const ASK_AFTER_HOLDER: Duration = Duration::from_millis(20);

/// A lock as a process asks for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LockRequest {
    pub owner: LockOwner,
    pub range: LockRange,
    pub kind: LockKind,
    /// For `weft lock list` and F_GETLK.
    pub process_id: u32,
    pub wait: LockWait,
}

impl<S: Session> OpenFile<S> {
    /// Locks a range, or changes the kind of a lock. A request that waits gives up when `interrupted` ends.
    ///
    /// # Errors
    /// `Deadlock` when the owner would wait for itself; `NoLocks`; `TimedOut`, `Fenced`.
    pub async fn lock(
        &self,
        request: LockRequest,
        interrupted: impl Future<Output = ()>,
    ) -> Result<LockOutcome, ErrorKind> {
        self.session().check_fence()?;
        let LockRequest { owner, range, kind, process_id, wait } = request;
        let change = LockChange::Set { owner, range, kind, process_id, wait };
        self.file.settle_before(&change).await?;
        self.file.locks.borrow_mut().locking(owner, self.description);
        let mut interrupted = pin!(interrupted);
        let mut reply = self.file.change_lock(change).await?;
        if let NamespaceReply::LockConflict(Some(holder)) = &reply
            && !self.is_of_this_host(holder)
        {
            let test = self.lock_conflict(owner, range, kind);
            let in_the_way = tokio::select! {
                biased;
                found = test => found,
                () = &mut interrupted => return Ok(LockOutcome::Interrupted),
            };
            match in_the_way {
                // It was a dead host's, or was freed this moment.
                Ok(None) => reply = self.file.change_lock(change).await?,
                Ok(Some(_)) | Err(ErrorKind::WouldBlock) => {}
                Err(error) => return Err(error),
            }
        }
        let outcome = match reply {
            NamespaceReply::Locked => LockOutcome::Locked,
            NamespaceReply::LockConflict(_) => LockOutcome::Conflict,
            NamespaceReply::LockWaits { request } => self.wait_for_lock(request, interrupted).await?,
            other => return Err(unexpected(&other)),
        };
        if outcome == LockOutcome::Locked
            && let Err(error) = self.file.refresh().await
        {
            // Reads near the end ask again.
            tracing::debug!(inode = %self.inode(), %error, "the file size could not be refreshed after locking");
        }
        Ok(outcome)
    }

    async fn wait_for_lock(
        &self,
        request: RequestNumber,
        interrupted: impl Future<Output = ()>,
    ) -> Result<LockOutcome, ErrorKind> {
        let mut interrupted = pin!(interrupted);
        let session = self.session();
        let mut wait = AwaitedLock::new(session.id(), self.inode(), request, session.fail_after(), session.now());
        loop {
            let answer = tokio::select! {
                biased;
                answer = session.try_once(wait.question(), AwaitedLock::DEADLINE) => answer.ok(),
                // A leader that vanished leaves the poll hanging.
                () = session.leader_moved() => None,
                () = session.until_fenced() => return Err(ErrorKind::Fenced),
                () = &mut interrupted => return self.give_up(&wait).await,
            };
            let pause = match wait.heard(answer.as_ref(), session.now()) {
                Heard::Granted => return Ok(LockOutcome::Locked),
                Heard::NotYet(pause) => pause,
                Heard::Struck => {
                    session.struck();
                    return Err(ErrorKind::Fenced);
                }
                Heard::Silence(waited) => {
                    self.give_up_later(&wait);
                    return Err(timed_out(waited, "no metadata leader answered while a lock was waited for"));
                }
            };
            tokio::select! {
                biased;
                () = session.sleep(pause) => {}
                () = &mut interrupted => return self.give_up(&wait).await,
            }
        }
    }

    async fn give_up(&self, wait: &AwaitedLock) -> Result<LockOutcome, ErrorKind> {
        let Some(change) = wait.taken_back() else { return Ok(LockOutcome::Interrupted) };
        let reply = self.file.change_lock(change).await?;
        AwaitedLock::given_up(&reply).ok_or_else(|| unexpected(&reply))
    }

    /// Nobody waits for the answer. A lock that was granted before stays until its owner closes the file.
    fn give_up_later(&self, wait: &AwaitedLock) {
        let Some(change) = wait.taken_back() else { return };
        let (session, inode) = (Rc::clone(self.files.session()), self.inode());
        self.session().spawn(async move {
            if let Err(error) = session.mutate(Mutation::Lock { inode, change }).await {
                tracing::debug!(%inode, %error, "a wait for a lock was not cancelled");
            }
        });
    }

    /// Frees a range.
    ///
    /// # Errors
    /// When earlier operations of the file or the metadata group are not answered in time; the lock is then kept.
    pub async fn unlock(&self, owner: LockOwner, range: LockRange) -> Result<(), ErrorKind> {
        self.session().check_fence()?;
        if !self.file.locks.borrow().may_hold(owner) {
            return Ok(());
        }
        let change = LockChange::Unlock { owner, range };
        self.file.settle_before(&change).await?;
        self.file.change_lock(change).await.map(drop)
    }

    /// F_GETLK: what would be in the way. A lock whose holder is not heard is no answer: it is waited for until that one is heard, or is
    /// fenced and its lock free, which takes little more than a session's TTL. Nothing is held, so a caller may stop waiting.
    ///
    /// # Errors
    /// As every metadata request; `WouldBlock` when the holder is neither heard nor fenced for `HOLDER_VERDICT_WAIT`.
    pub async fn lock_conflict(
        &self,
        owner: LockOwner,
        range: LockRange,
        kind: LockKind,
    ) -> Result<Option<LockHolder>, ErrorKind> {
        let (inode, session) = (self.inode(), self.session().id());
        let began = self.session().now();
        loop {
            match self.session().query(Query::LockConflict { inode, session, owner, range, kind }).await {
                Ok(NamespaceReply::LockConflict(holder)) => return Ok(holder),
                Ok(other) => return Err(unexpected(&other)),
                Err(ErrorKind::WouldBlock) if self.session().now().since(began) < HOLDER_VERDICT_WAIT => {
                    self.session().sleep(ASK_AFTER_HOLDER).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Who has a lock in the range, whether or not that host is alive.
    ///
    /// # Errors
    /// As [`Self::lock_conflict`].
    pub async fn lock_holder(&self, owner: LockOwner, range: LockRange) -> Result<Option<LockHolder>, ErrorKind> {
        let (inode, session) = (self.inode(), self.session().id());
        match self.session().query(Query::LockHolder { inode, session, owner, range }).await {
            Ok(NamespaceReply::LockConflict(holder)) => Ok(holder),
            Ok(other) => Err(unexpected(&other)),
            Err(error) => Err(error),
        }
    }

    /// The owner's locks stay until this description is closed too, as if it had locked through it.
    pub fn share_locks_of(&self, owner: LockOwner) {
        self.file.locks.borrow_mut().locking(owner, self.description);
    }

    /// Whether a gateway's service has a lock on the file.
    ///
    /// # Errors
    /// As every metadata request.
    pub async fn is_locked_by_service(&self) -> Result<bool, ErrorKind> {
        match self.session().query(Query::LockingServices { inode: self.inode() }).await? {
            NamespaceReply::Sessions(services) => Ok(!services.is_empty()),
            other => Err(unexpected(&other)),
        }
    }

    /// The other sessions that have the file open for writing.
    ///
    /// # Errors
    /// `NotSupported` from a leader of an earlier release.
    pub async fn other_writers(&self) -> Result<Vec<Writer>, ErrorKind> {
        match self.session().query(Query::Writers { inode: self.inode() }).await? {
            NamespaceReply::Writers(all) => {
                Ok(all.into_iter().filter(|it| it.session != self.session().id()).collect())
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Whether the lock belongs to a process of this host.
    #[must_use]
    pub fn is_of_this_host(&self, holder: &LockHolder) -> bool {
        holder.session == self.session().id()
    }

    /// A process closes a descriptor: its locks in the file go, as POSIX has it.
    ///
    /// # Errors
    /// As `unlock`.
    pub async fn descriptor_closed(&self, owner: LockOwner) -> Result<(), ErrorKind> {
        let holds = self.file.locks.borrow_mut().descriptor_closed(owner);
        if holds { self.file.release_owner(owner).await } else { Ok(()) }
    }
}
