//! The one place where a request of a mount waits for the sake of others (design 5.14). Pure: the caller gives the time.
//!
//! | file | decides |
//! |---|---|
//! | `account` | what fits into the memory budget |
//! | `requests` | when a request is taken from the kernel, and when it is answered |
//! | `operations` | when its operations are sent: queues by guest, then by placement group |
//! | `rate` | how far a guest is ahead of its I/O limits |
//! | `latency` | whether a guest is delayed, and which window protects it |
//!
//! A guest is a file. Must not know: routes, retries, FUSE.

mod account;
mod latency;
mod operations;
mod rate;
mod requests;
#[cfg(test)]
mod tests;

pub use account::{Account, REQUEST_OVERHEAD_BYTES};
pub use requests::Waiter;

use super::operation::FileKey;
use std::collections::BTreeMap;
use std::time::Duration;
use weft_proto::waits::WaitReason;
use weft_types::BootTime;
use weft_types::fair_queue::Load;

/// A request that has had no operation for so long waits for a size, a snapshot or free space.
const WITHOUT_OPERATION: Duration = Duration::from_millis(100);

#[derive(Default)]
struct Guest {
    is_open: bool,
    /// When an operation last ended, or the first request came.
    progressed_at: BootTime,
    requests: requests::Requests,
    rate: rate::Rate,
    latency: Option<Box<latency::Latency>>,
}

#[derive(Default)]
pub struct Scheduler {
    account: Account,
    guests: BTreeMap<FileKey, Guest>,
    operations: operations::Operations,
    is_fair: bool,
    /// For a hand-over: no request is taken, and none is held.
    is_paused: bool,
    /// What a new guest begins with.
    usual: [latency::Usual; 3],
    /// As of the last review: the two narrowest windows, each with the guest that it protects, and how many guests write.
    windows: Vec<(Load, FileKey)>,
    writers: usize,
    reviewed_at: BootTime,
}

impl std::fmt::Debug for Scheduler {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scheduler").field("used_bytes", &self.account.used_bytes()).finish_non_exhaustive()
    }
}

impl Scheduler {
    pub(super) fn new(config: &super::DataCoreConfig) -> Self {
        Self {
            account: Account::new(config.budget_bytes, config.bytes_in_flight),
            is_fair: config.is_fair,
            ..Self::default()
        }
    }

    #[must_use]
    pub const fn account(&self) -> &Account {
        &self.account
    }

    /// One item for each request or operation that waits here. An operation that was sent is the data core's to explain.
    pub(super) fn waiting(&self, now: BootTime) -> Vec<(FileKey, WaitReason)> {
        let mut all: Vec<_> = self.operations.waiting().collect();
        for (&file, guest) in &self.guests {
            all.extend(guest.requests.waiting(now).map(|reason| (file, reason)));
            if now.since(guest.progressed_at) >= WITHOUT_OPERATION && self.operations.by_guest.load(file) == Load(0) {
                all.extend(std::iter::repeat_n((file, WaitReason::Metadata), guest.requests.taken));
            }
            // The kernel does not say whose requests are in its queue.
            all.extend((!self.account.has_room() && guest.is_open).then_some((file, WaitReason::Memory)));
        }
        all
    }

    /// The file's last handle is gone.
    pub fn closed(&mut self, file: FileKey) {
        self.guests.entry(file).and_modify(|guest| guest.is_open = false);
    }

    /// Brings what depends on all guests up to date, if that is due.
    fn review(&mut self, now: BootTime) {
        if now.since(self.reviewed_at) < latency::INTERVAL {
            return;
        }
        self.reviewed_at = now;
        self.guests.retain(|_, guest| {
            guest.latency.take_if(|latency| latency.is_outdated(now));
            guest.is_open || guest.latency.is_some() || !guest.requests.is_idle()
        });
        self.writers = self.guests.values().filter(|guest| guest.requests.is_writing()).count();
        self.windows = self
            .guests
            .iter()
            .filter_map(|(file, guest)| Some((guest.latency.as_ref()?.window(now)?, *file)))
            .collect();
        self.windows.sort_unstable();
        self.windows.truncate(2);
        self.operations.by_guest.forget_idle(now);
    }
}

/// What a file may have under way for the sake of the others.
fn window_for(windows: &[(Load, FileKey)], file: FileKey) -> Option<Load> {
    windows.iter().find(|(_, protected)| *protected != file).map(|(window, _)| *window)
}
