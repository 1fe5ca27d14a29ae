//! How a worker that cannot go on is ended: at once after a panic, and by its parent when it makes no progress (design 3.2).
//!
//! Guarantees: a parent that was itself stopped does not count that time; a worker that has never reported is not killed, however long it
//! takes to start. Must not know: what counts as progress.

use crate::disk_faults::{self, Fault};
use crate::mutants::{Mutant, planted};
use rustix::net::SendFlags;
use std::io::{self, Read as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::time::Duration;

/// Tells a worker that its standard input is the socket on which its parent expects reports.
const REPORTS_ON_STDIN: &str = "WEFT_WORKER_REPORTS";
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Intervals without a report after which the worker is killed: far above a slow sync, and below the 30 s after which guests give up on a disk.
pub(crate) const MOST_SILENT_INTERVALS: u32 = 20;
/// On an overloaded machine so many intervals count as one. A successor would be as slow, and has to open the disks first.
const OVERLOADED_INTERVALS: u32 = 15;

/// From now on a panic in any thread or task ends the process. A node that lives on with a part missing keeps its lease and serves nothing.
pub(crate) fn end_on_panic(status: u8) {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        if let Some(disk) = disk_faults::current_disk() {
            disk_faults::record(disk, Fault::Panic);
        }
        // SAFETY: `_exit` has no preconditions. `exit` would run handlers while other threads still work.
        unsafe { libc::_exit(status.into()) }
    }));
}

/// The worker's end.
pub(crate) struct Reporter(());

impl Reporter {
    /// `None` when no parent expects reports.
    pub(crate) fn to_parent() -> Option<Self> {
        std::env::var_os(REPORTS_ON_STDIN).map(|_| Self(()))
    }

    pub(crate) fn report(&self) {
        // A full socket holds reports enough.
        let _ = rustix::net::send(io::stdin(), &[1], SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
    }
}

/// The parent's end.
pub(crate) struct Watchdog(UnixStream);

impl Watchdog {
    /// # Errors
    /// When the kernel gives no socket.
    pub(crate) fn attach(worker: &mut Command) -> io::Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        worker.stdin(OwnedFd::from(theirs)).env(REPORTS_ON_STDIN, "1");
        Ok(Self(ours))
    }

    /// Ends when a worker that has reported is silent for [`MOST_SILENT_INTERVALS`].
    pub(crate) async fn until_stalled(mut self, interval: Duration, is_overloaded: impl Fn() -> bool) {
        let weight = || if is_overloaded() && !planted(Mutant::KillStarvedWorker) { 1 } else { OVERLOADED_INTERVALS };
        let mut silence = None;
        while silence.is_none_or(|sum| sum < MOST_SILENT_INTERVALS * OVERLOADED_INTERVALS) {
            tokio::time::sleep(interval).await;
            silence = if self.has_reported() { Some(0) } else { silence.map(|sum| sum + weight()) };
        }
    }

    fn has_reported(&mut self) -> bool {
        self.0.read(&mut [0; 4096]).is_ok_and(|bytes| bytes > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_in_a_task_of_another_thread_ends_the_process() {
        const IS_CHILD: &str = "WEFT_TEST_PANICS";
        const STATUS: u8 = 42;
        if std::env::var_os(IS_CHILD).is_some() {
            end_on_panic(STATUS);
            let work = || crate::setup::block_on(async { tokio::spawn(async { panic!("on purpose") }).await.is_err() });
            // Without the hook tokio catches the panic, and this process ends with 0.
            return drop(std::thread::spawn(work).join());
        }
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["a_panic_in_a_task_of_another_thread", "--nocapture"]).env(IS_CHILD, "1");
        let ended = child.output().unwrap();
        assert_eq!(ended.status.code(), Some(STATUS.into()));
        assert!(String::from_utf8_lossy(&ended.stderr).contains("on purpose"));
    }

    #[test]
    fn a_worker_on_an_overloaded_machine_has_five_minutes() {
        let intervals_until_kill = |is_overloaded: bool| {
            let (mut worker, intervals) = (Command::new("sh"), std::cell::Cell::new(0));
            let watchdog = Watchdog::attach(worker.args(["-c", "echo >&0"])).unwrap();
            assert!(worker.status().unwrap().success());
            let counted = || {
                intervals.set(intervals.get() + 1);
                is_overloaded
            };
            crate::setup::block_on(watchdog.until_stalled(Duration::ZERO, counted)).unwrap();
            intervals.get()
        };
        assert_eq!([false, true].map(intervals_until_kill), [20, 300]);
        crate::mutants::plant(Some(Mutant::KillStarvedWorker));
        assert_eq!(intervals_until_kill(true), 20, "the planted bug went unnoticed");
    }

    #[test]
    fn only_a_worker_that_has_reported_can_stall() {
        const INTERVAL: Duration = Duration::from_millis(1);
        let stalls = |script: &str, patience: Duration| {
            let mut worker = Command::new("sh");
            let watchdog = Watchdog::attach(worker.args(["-c", script])).unwrap();
            assert!(worker.status().unwrap().success());
            crate::setup::block_on(async {
                tokio::time::timeout(patience, watchdog.until_stalled(INTERVAL, || false)).await.is_ok()
            })
            .unwrap()
        };
        assert!(stalls("echo >&0", Duration::from_secs(60)));
        assert!(!stalls("true", INTERVAL * MOST_SILENT_INTERVALS * 10));
    }
}
