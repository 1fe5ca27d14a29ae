//! What a session writes to its crash log before it acts or answers, and what it does with a request that its predecessor had begun.
//!
//! Must not know: how the log is stored, and the order of a recovery.

use super::log::{CrashLog, KernelRequest, Key};
use crate::core::CoreProgress;
use crate::mutants::{Mutant, planted};
use serde::{Deserialize, Serialize};
use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use weft_proto::namespace::{LockChange, LockWait, Mutation, NamespaceReply};
use weft_types::{ErrorKind, InodeNumber, RequestNumber, TruncateGeneration};

tokio::task_local! {
    static SERVED: KernelRequest;
}

/// Serves a request of the kernel so that it takes effect once, also if the next process is sent it again. When the kernel has the answer,
/// the caller removes [`Key::Request`] from the log.
pub fn once<F: Future>(request: KernelRequest, serve: F) -> impl Future<Output = F::Output> {
    SERVED.scope(request, serve)
}

/// The request that the current task serves with [`once`].
#[must_use]
pub fn served() -> Option<KernelRequest> {
    SERVED.try_with(|request| *request).ok()
}

/// It may lag behind the session by seconds: see `DataCore::after_crash`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Progress {
    pub core: CoreProgress,
    pub next_request: RequestNumber,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Written {
    pub generation: TruncateGeneration,
    /// 0 when only the time has changed.
    pub size_bytes: u64,
}

/// How far a request of the kernel has come.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Step {
    Asked(RequestNumber, Mutation),
    Done(Mutation, NamespaceReply),
    Appending { inode: InodeNumber, generation: TruncateGeneration, offset: u64 },
}

/// Does nothing until it has a log.
#[derive(Default)]
pub(crate) struct Notes {
    log: OnceCell<CrashLog>,
    /// The steps of earlier processes that have taken effect.
    pub(super) inherited: RefCell<BTreeMap<KernelRequest, Step>>,
}

/// Whether a second time could fail, or undo what another host did in between. A wait for a lock would be left behind in the queue.
const fn is_unrepeatable(mutation: &Mutation) -> bool {
    matches!(
        mutation,
        Mutation::Create { .. }
            | Mutation::Link { .. }
            | Mutation::Unlink { .. }
            | Mutation::RemoveDirectory { .. }
            | Mutation::Rename { .. }
            | Mutation::SetAttributes { .. }
            | Mutation::SetXattr { .. }
            | Mutation::RemoveXattr { .. }
            | Mutation::Open { truncate: true, .. }
            | Mutation::Lock { change: LockChange::Set { wait: LockWait::Yes, .. }, .. }
    )
}

impl Notes {
    pub fn begin(&self, log: CrashLog) {
        self.log.get_or_init(|| log);
    }

    pub fn log(&self) -> Option<&CrashLog> {
        self.log.get()
    }

    fn served(&self) -> Option<KernelRequest> {
        self.log.get().and_then(|_| served())
    }

    /// The request under which this mutation of the current task has to be logged.
    pub fn request_of(&self, mutation: &Mutation) -> Option<KernelRequest> {
        self.served().filter(|_| is_unrepeatable(mutation) && !planted(Mutant::RepeatAfterCrash))
    }

    /// Before the mutation is sent for the first time.
    pub fn asked(&self, request: KernelRequest, number: RequestNumber, mutation: &Mutation) {
        if let Some(log) = self.log() {
            log.put(Key::Request(request), &Step::Asked(number, mutation.clone()));
        }
    }

    /// Before the low-water mark passes its number. A mutation that was refused may be tried again.
    pub fn answered(&self, request: KernelRequest, mutation: &Mutation, reply: &Result<NamespaceReply, ErrorKind>) {
        // The kernel may have been answered with a timeout meanwhile.
        let Some(log) = self.log().filter(|log| log.has(Key::Request(request))) else { return };
        match reply {
            Ok(reply) => log.put(Key::Request(request), &Step::Done(mutation.clone(), reply.clone())),
            Err(_) => log.remove(Key::Request(request)),
        }
    }

    /// The reply to this mutation of the current task, if an earlier process has carried it out.
    pub fn earlier_reply(&self, mutation: &Mutation) -> Option<NamespaceReply> {
        let request = self.request_of(mutation)?;
        match self.inherited.borrow_mut().remove(&request)? {
            Step::Done(earlier, reply) if earlier == *mutation => Some(reply),
            _ => None,
        }
    }

    /// Before an append is sent to the placement groups.
    pub fn appending(&self, inode: InodeNumber, generation: TruncateGeneration, offset: u64) {
        if let Some((log, request)) = self.log().zip(self.served()).filter(|_| !planted(Mutant::AppendAgain)) {
            log.put(Key::Request(request), &Step::Appending { inode, generation, offset });
        }
    }

    /// Where an earlier process has put the append of the current task.
    pub fn earlier_append(&self) -> Option<(TruncateGeneration, u64)> {
        match self.inherited.borrow_mut().remove(&self.served()?)? {
            Step::Appending { generation, offset, .. } => Some((generation, offset)),
            _ => None,
        }
    }

    /// Before a write is acknowledged. `None` when the metadata group knows size and time.
    pub fn written(&self, inode: InodeNumber, uncommitted: Option<(TruncateGeneration, u64)>) {
        let Some(log) = self.log().filter(|_| !planted(Mutant::ForgetSizeInCrash)) else { return };
        match uncommitted {
            Some((generation, size_bytes)) => log.put(Key::Written(inode), &Written { generation, size_bytes }),
            None => log.remove(Key::Written(inode)),
        }
    }
}
