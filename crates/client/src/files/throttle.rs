//! Applies an image's I/O limits: looks them up while the file is busy, and releases the requests that `Limiter` holds back.
//!
//! Guarantees: no request waits for a lookup, so limits need no metadata leader; a file that is hardly used costs none. Must not know: what the
//! caller does before or after it waits.

use super::open_inode::OpenInode;
use crate::core::limiter::Limiter;
use crate::session::Session;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::oneshot;
use weft_proto::namespace::{NamespaceReply, Query};
use weft_types::io_limits::{IoLimits, LIMITS_ATTRIBUTE};
use weft_types::{BootTime, ErrorKind, InodeNumber};

/// A change of the limits takes effect within this time.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(2);
const FIRST_LOOKUP_REQUESTS: u64 = 16;
const FIRST_LOOKUP_BYTES: u64 = 1 << 20;
/// New requests do not wake the task that releases them, although after a change of the limits they may be due first.
const LONGEST_SLEEP: Duration = Duration::from_millis(100);

#[derive(Default)]
pub struct Throttle {
    /// A request goes on when its sender is dropped.
    limiter: RefCell<Limiter<oneshot::Sender<()>>>,
    looked_up_at: Cell<Option<BootTime>>,
    is_looking_up: Cell<bool>,
    is_releasing: Cell<bool>,
}

/// A request is ahead of its image's limits.
#[must_use]
pub struct LimitDelay(oneshot::Receiver<()>);

impl LimitDelay {
    /// Hold no lock and no share of a common budget meanwhile.
    pub async fn wait(self) {
        drop(self.0.await);
    }
}

pub fn charge<S: Session>(file: &Rc<OpenInode<S>>, bytes: u64) -> Option<LimitDelay> {
    let (throttle, now) = (&file.throttle, file.session().now());
    let until = throttle.limiter.borrow_mut().charge(bytes, now);
    look_up_if_due(file, now);
    let (until, (release, released)) = (until?, oneshot::channel());
    throttle.limiter.borrow_mut().hold(until, release);
    if !throttle.is_releasing.replace(true) {
        file.session().spawn(release_in_time(Rc::clone(file)));
    }
    Some(LimitDelay(released))
}

async fn release_in_time<S: Session>(file: Rc<OpenInode<S>>) {
    loop {
        let now = file.session().now();
        drop(file.throttle.limiter.borrow_mut().release(now));
        let Some(next) = file.throttle.limiter.borrow().next_release() else { break };
        look_up_if_due(&file, now);
        file.session().sleep(next.since(now).min(LONGEST_SLEEP)).await;
    }
    file.throttle.is_releasing.set(false);
}

fn look_up_if_due<S: Session>(file: &Rc<OpenInode<S>>, now: BootTime) {
    let throttle = &file.throttle;
    let is_busy = || {
        let unpaid = throttle.limiter.borrow().unpaid();
        unpaid.is_none_or(|usage| usage.requests >= FIRST_LOOKUP_REQUESTS || usage.bytes >= FIRST_LOOKUP_BYTES)
    };
    let is_due = throttle.looked_up_at.get().is_none_or(|at| now.since(at) >= LOOKUP_INTERVAL);
    if !is_due || !is_busy() || throttle.is_looking_up.replace(true) {
        return;
    }
    let looking = Rc::clone(file);
    file.session().spawn(async move {
        let (session, throttle) = (looking.session(), &looking.throttle);
        // After an error the last limits stay.
        if let (Ok(own), Ok(default)) =
            tokio::join!(limits_of(session, looking.inode()), limits_of(session, InodeNumber::ROOT))
        {
            throttle.limiter.borrow_mut().set_limits(own.or(default), session.now());
        }
        throttle.looked_up_at.set(Some(session.now()));
        throttle.is_looking_up.set(false);
    });
}

async fn limits_of(session: &impl Session, inode: InodeNumber) -> Result<IoLimits, ErrorKind> {
    match session.query(Query::GetXattr { inode, name: LIMITS_ATTRIBUTE.into() }).await {
        Ok(NamespaceReply::Xattr(value)) => Ok(IoLimits::decode(&value)),
        Ok(other) => Err(super::unexpected(&other)),
        Err(ErrorKind::NoAttribute) => Ok(IoLimits::default()),
        Err(error) => Err(error),
    }
}
