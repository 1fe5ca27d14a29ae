//! fsync and close: what is durable, and what other hosts see, when they return.

use super::OpenFile;
use crate::core::{FlushHabit, Operation, Outcome, Placement, SoleUse};
use crate::files::cached_query;
use crate::files::requests::settle;
use crate::mutants::{Mutant, planted};
use crate::options::FlushScope;
use crate::session::{Session, within};
use std::cell::{Cell, RefCell};
use std::time::Duration;
use weft_proto::namespace::Query;
use weft_types::limits::NAME_LEASE;
use weft_types::{BootTime, ErrorKind, LossGeneration, PgId};

/// With longer pauses between flushes, too few of them fall into one lease to be worth a question to the leader.
const OFTEN: Duration = Duration::from_millis(25);

/// What the earlier flushes of an open file spare the next one (design 9.7).
#[derive(Default)]
pub struct Flushes {
    /// All groups were flushed after this sole use began. While it lasts, only changes of this session can be lost.
    covered: Cell<Option<SoleUse>>,
    ended_at: Cell<Option<BootTime>>,
    /// When the leader was last asked for a lease.
    asked_at: Cell<Option<BootTime>>,
    habit: RefCell<FlushHabit>,
}

impl Flushes {
    /// A write begins. Returns whether making it durable will probably spare the next flush its messages.
    pub(super) fn write_begins(&self) -> bool {
        self.habit.borrow_mut().write_begins() && self.covered.get().is_some()
    }

    pub(super) fn write_answered(&self, now: impl FnOnce() -> BootTime) {
        self.habit.borrow_mut().write_answered(now);
    }
}

impl<S: Session> OpenFile<S> {
    /// Makes everything that was acknowledged for this file, on any host, durable.
    ///
    /// # Errors
    /// `Io` once per open file when unflushed writes may have been lost (as Linux does); `TimedOut`, `Fenced`.
    pub async fn flush(&self, scope: FlushScope) -> Result<(), ErrorKind> {
        self.session().check_fence()?;
        self.flushes.habit.borrow_mut().flush_begins(self.session().now());
        let inode = self.inode();
        // Changes that the application was told have timed out may still land: before the flush, or not under it.
        settle(self.session(), Some(inode)).await?;
        // Times alone are committed every second; a flush does not wait for them (SEMANTICS: fsync and times).
        let _ = scope;
        let (answers, committed) = tokio::join!(self.flush_groups(), self.file.commit_if_grown());
        self.contents_changed();
        let risen = self.losses.borrow_mut().flushed(&answers?);
        committed?;
        risen.map_err(|risen| {
            tracing::error!(%inode, pg = %risen.pg, "unflushed writes may be lost: the error was reported to an application");
            ErrorKind::Io(format!("unflushed writes may be lost in placement group {}", risen.pg))
        })
    }

    async fn flush_groups(&self) -> Result<Vec<(PgId, LossGeneration)>, ErrorKind> {
        let session = self.session();
        let sole_use = session.names().borrow().sole_use(self.inode(), session.now());
        let operation = match sole_use {
            Some(_) if sole_use == self.flushes.covered.get() || planted(Mutant::FlushOwnAtOnce) => Operation::FlushOwn,
            // Whatever anybody wrote to the file and had acknowledged lies in one of them (design 5, "Flush"). It is one request per node, and a
            // node answers at once for groups that have nothing unsynced.
            _ => Operation::Flush { pgs: Placement::of(session.volume()).groups().collect() },
        };
        let answer = session.submit(Some(self.inode()), operation);
        if sole_use.is_none() {
            self.ask_for_lease();
        }
        let Outcome::Flushed(answers) = answer.await? else {
            return Err(ErrorKind::Io("a flush was answered with something else".into()));
        };
        self.flushes.covered.set(sole_use);
        self.flushes.ended_at.set(Some(session.now()));
        Ok(answers)
    }

    /// For the flushes that follow, if this file is flushed often. No flush waits for it: data do not need the leader.
    fn ask_for_lease(&self) {
        let (session, inode) = (self.session(), self.inode());
        let is_within = |longest, time: Option<BootTime>| time.is_some_and(|at| session.now().since(at) < longest);
        let pays = is_within(OFTEN, self.flushes.ended_at.get()) && !is_within(NAME_LEASE, self.flushes.asked_at.get());
        if !pays || !session.names().borrow().is_used() || self.files.rests() {
            return;
        }
        self.flushes.asked_at.set(Some(session.now()));
        let files = self.files.errand();
        session.spawn(async move {
            let session = &**files.session();
            // Without an answer the next flush asks all groups again.
            drop(within(session, NAME_LEASE, cached_query(session, Query::Attributes { inode })).await);
        });
    }

    /// What close(2) promises other hosts: they see the size.
    ///
    /// # Errors
    /// As every metadata request.
    pub async fn publish_size(&self) -> Result<(), ErrorKind> {
        self.session().check_fence()?;
        self.file.commit_if_grown().await
    }
}
