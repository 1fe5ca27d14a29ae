//! Ends the wait of a request that changes nothing, when its thread is being killed (SEMANTICS S1.14).
//!
//! Once the mount has read a request, the kernel keeps its thread until the answer, even after SIGKILL. A program that limits the time of a
//! `stat` by killing a child would then hang for as long as the cluster is away.
//!
//! The kernel's INTERRUPT cannot decide this. It comes only for a request's first signal, whether that is fatal or not, and a mount whose
//! budget is full does not read it. Guarantees: no thread that returns to its program gets EINTR from here.

#[cfg(test)]
mod tests;

/// These planted bugs are separate from the adapter's others, because the simulator's kernel has no signals.
#[allow(dead_code)]
pub mod mutants {
    weft_types::planted_bugs! {
        /// A thread that is being killed waits for the cluster.
        KeepKilledThread,
        /// A signal that has a handler ends the wait too.
        EndAtAnySignal,
    }
}

use crate::errno::reported;
use crate::server::Server;
use fuser::Errno;
use mutants::{Mutant, planted};
use std::pin::Pin;
use std::time::Duration;
use weft_client::KernelThread;
use weft_types::ErrorKind;

const LOOK_EVERY: Duration = Duration::from_millis(250);
/// The limit on opens whose threads were killed. Each keeps a task until the cluster answers.
const MOST_ORPHANED_OPENS: usize = 4096;

/// The kernel makes SIGKILL pending for each thread of a process that a signal ends, also if that signal is SIGTERM or SIGINT.
fn is_being_killed(thread: KernelThread) -> bool {
    let fatal = if planted(Mutant::EndAtAnySignal) { u128::MAX } else { 1 << (libc::SIGKILL - 1) };
    let status = std::fs::read(format!("/proc/{}/status", thread.0)).unwrap_or_default();
    String::from_utf8_lossy(&status)
        .lines()
        .filter_map(|line| line.strip_prefix("SigPnd:").or(line.strip_prefix("ShdPnd:")))
        .any(|pending| u128::from_str_radix(pending.trim(), 16).is_ok_and(|signals| signals & fatal != 0))
}

/// Never ends for a thread that the kernel does not name.
async fn until_killed(thread: Option<KernelThread>) {
    let Some(thread) = thread.filter(|_| !planted(Mutant::KeepKilledThread)) else {
        return std::future::pending().await;
    };
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        if is_being_killed(thread) {
            return;
        }
    }
}

/// The outcome of `request`, which must be safe to drop at any point.
///
/// # Errors
/// That of the request, or EINTR. After any other error of a lookup the kernel would drop the name, and detach the mounts below it.
pub async fn unless_killed<T>(
    what: &'static str,
    thread: Option<KernelThread>,
    request: impl Future<Output = Result<T, ErrorKind>>,
) -> Result<T, Errno> {
    tokio::select! {
        biased;
        outcome = request => outcome.map_err(|error| reported(what, &error)),
        () = until_killed(thread) => Err(Errno::EINTR),
    }
}

impl Server {
    /// Ends when the thread that waits for this read is being killed. No thread waits for an asynchronous read, of which guests have
    /// thousands. The kernel interrupts none of those, so they cause no look at a thread.
    pub async fn until_reader_is_killed(&self, request: u64, thread: Option<KernelThread>) {
        tokio::time::sleep(LOOK_EVERY).await;
        self.interrupts.listen(request).interrupted().await;
        until_killed(thread).await;
    }

    /// The outcome of an open, or `None` if its thread is being killed. The cluster may grant that open at any time, so the caller
    /// has to pass it to [`Self::close_orphan`].
    pub async fn open_unless_killed<F: Future>(
        &self,
        thread: Option<KernelThread>,
        open: Pin<&mut F>,
    ) -> Option<F::Output> {
        let given_up = async {
            until_killed(thread).await;
            while self.orphaned_opens.get() >= MOST_ORPHANED_OPENS {
                until_killed(thread).await;
            }
        };
        tokio::select! {
            biased;
            outcome = open => Some(outcome),
            () = given_up => None,
        }
    }

    pub async fn close_orphan(
        &self,
        open: impl Future<Output = Result<(fuser::FileHandle, fuser::FopenFlags), ErrorKind>>,
    ) {
        self.orphaned_opens.update(|count| count + 1);
        if let Ok((handle, _)) = open.await
            && let Err(error) = self.release(handle).await
        {
            tracing::warn!(%error, "a file that a killed program was opening was not closed");
        }
        self.orphaned_opens.update(|count| count - 1);
    }
}
