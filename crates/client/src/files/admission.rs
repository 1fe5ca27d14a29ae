//! Lets tasks wait for the scheduler, and gives it its timers and the images' I/O limits.
//!
//! Guarantees: no request waits for a lookup, so limits need no metadata leader. Must not know: why a request waits.

use super::open_inode::OpenInode;
use crate::core::{FileKey, Scheduler};
use crate::session::Session;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use tokio::sync::oneshot;
use weft_proto::namespace::{NamespaceReply, Query};
use weft_types::io_limits::{IoLimits, LIMITS_ATTRIBUTE};
use weft_types::{BootTime, ErrorKind, InodeNumber};

/// An open file as a guest of the scheduler.
pub struct Admission {
    scheduler: Rc<RefCell<Scheduler>>,
    file: FileKey,
    has_timer: Cell<bool>,
}

impl Admission {
    pub fn new(session: &impl Session, inode: InodeNumber) -> Rc<Self> {
        Rc::new(Self { scheduler: Rc::clone(session.scheduler()), file: Some(inode), has_timer: Cell::new(false) })
    }

    pub fn take(self: &Rc<Self>, now: BootTime, write_bytes: usize) -> Taken {
        self.scheduler.borrow_mut().take(now, self.file, write_bytes);
        Taken { admission: Rc::clone(self), write_bytes }
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.scheduler.borrow_mut().closed(self.file);
    }
}

/// A request counts against the mount's budget until this is dropped.
pub struct Taken {
    admission: Rc<Admission>,
    pub(super) write_bytes: usize,
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.admission.scheduler.borrow_mut().give_back(self.admission.file, self.write_bytes);
    }
}

/// A guest is ahead of its limits, or of its share of the budget.
#[must_use]
pub struct LimitDelay(oneshot::Receiver<()>);

impl LimitDelay {
    /// Hold no lock and no share of a common budget meanwhile.
    pub async fn wait(self) {
        drop(self.0.await);
    }
}

pub async fn until_room(scheduler: &RefCell<Scheduler>, has_room: impl Fn(&Scheduler) -> bool) {
    while !has_room(&scheduler.borrow()) {
        let (waiter, woken) = oneshot::channel::<()>();
        scheduler.borrow_mut().await_room(Box::new(waiter));
        drop(woken.await);
    }
}

pub fn hold<S: Session>(file: &Rc<OpenInode<S>>, bytes: u64, written_bytes: usize) -> Option<LimitDelay> {
    let (admission, now, mut delay) = (&file.admission, file.session().now(), None);
    admission.scheduler.borrow_mut().hold(now, admission.file, bytes, written_bytes, || {
        let (waiter, released) = oneshot::channel();
        delay = Some(LimitDelay(released));
        Box::new(waiter)
    });
    look_up_if_due(file, now);
    if delay.is_some() && !admission.has_timer.replace(true) {
        file.session().spawn(release_in_time(Rc::clone(file)));
    }
    delay
}

async fn release_in_time<S: Session>(file: Rc<OpenInode<S>>) {
    loop {
        let now = file.session().now();
        let Some(next) = file.admission.scheduler.borrow_mut().release(now, file.admission.file) else { break };
        look_up_if_due(&file, now);
        file.session().sleep(next.since(now)).await;
    }
    file.admission.has_timer.set(false);
}

fn look_up_if_due<S: Session>(file: &Rc<OpenInode<S>>, now: BootTime) {
    if file.admission.scheduler.borrow_mut().begins_lookup(now, file.admission.file) {
        let looking = Rc::clone(file);
        file.session().spawn(async move {
            let (session, inode) = (looking.session(), looking.inode());
            let (own, default) = tokio::join!(limits_of(session, inode), limits_of(session, InodeNumber::ROOT));
            let limits = own.zip(default).map(|(own, default)| own.or(default));
            session.scheduler().borrow_mut().looked_up(session.now(), Some(inode), limits);
        });
    }
}

async fn limits_of(session: &impl Session, inode: InodeNumber) -> Option<IoLimits> {
    match session.query(Query::GetXattr { inode, name: LIMITS_ATTRIBUTE.into() }).await {
        Ok(NamespaceReply::Xattr(value)) => Some(IoLimits::decode(&value)),
        Err(ErrorKind::NoAttribute) => Some(IoLimits::default()),
        _ => None,
    }
}
