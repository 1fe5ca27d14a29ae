//! Keeps the lease alive under which a busy file is read from a replica on this machine (design 15.1).
//!
//! Guarantees: no read waits for the metadata leader, and a file that is seldom read costs the leader nothing.

use super::open_inode::OpenInode;
use super::requests::leased_query;
use super::table::FileTable;
use crate::core::{Fallback, Life, Unshared};
use crate::session::{Session, within};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use weft_proto::namespace::Query;
use weft_types::BootTime;
use weft_types::limits::NAME_LEASE;

/// With longer pauses between reads, too few of them fall into one lease to be worth a request.
const BUSY_WITHIN: Duration = Duration::from_millis(25);
const RENEW_BEFORE_END: Duration = Duration::from_millis(75);
/// After a renewal that did not help, as beside another writer.
const PAUSE: Duration = Duration::from_millis(500);

#[derive(Default)]
pub struct Renewal {
    read_at: Cell<BootTime>,
    paused_until: Cell<BootTime>,
    was_refused: Cell<bool>,
}

/// For a read that begins now. `None`: only the primary may serve it.
pub fn unshared<S: Session>(files: &Rc<FileTable<S>>, file: &Rc<OpenInode<S>>, life: Life) -> Option<Unshared> {
    lease(files, file, life).map_err(|reason| file.session().count_fallback(reason)).ok()
}

fn lease<S: Session>(files: &Rc<FileTable<S>>, file: &Rc<OpenInode<S>>, life: Life) -> Result<Unshared, Fallback> {
    let (session, renewal) = (file.session(), &file.lease_renewal);
    if !session.has_local_replicas() {
        return Err(Fallback::NoReplica);
    }
    // A smaller file is read to its end before its table arrives.
    if file.known.size_bytes() < session.volume().chunk_size.bytes().into() {
        return Err(Fallback::SmallFile);
    }
    let (names, now) = (session.names().borrow(), session.now());
    let is_busy = now.since(renewal.read_at.replace(now)) < BUSY_WITHIN;
    let unshared = names.unshared(file.inode(), life, now + RENEW_BEFORE_END).or_else(|| {
        if is_busy && renewal.paused_until.get() <= now && names.is_used() && !files.rests() {
            renewal.paused_until.set(now + PAUSE);
            renew(files, Rc::clone(file), life);
        }
        names.unshared(file.inode(), life, now)
    });
    unshared.ok_or(if renewal.was_refused.get() { Fallback::OtherWriter } else { Fallback::NoLease })
}

fn renew<S: Session>(files: &Rc<FileTable<S>>, file: Rc<OpenInode<S>>, life: Life) {
    let errand = files.errand();
    files.session().spawn(async move {
        let (session, inode) = (&**errand.session(), file.inode());
        let answer = within(session, NAME_LEASE, leased_query(session, Query::Attributes { inode })).await;
        let is_granted = session.names().borrow().unshared(inode, life, session.now()).is_some();
        file.lease_renewal.was_refused.set(matches!(answer, Some(Ok(_))) && !is_granted);
        if is_granted {
            file.lease_renewal.paused_until.set(BootTime::ZERO);
        }
    });
}
