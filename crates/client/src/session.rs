//! What open files need of their session because they cannot do it by themselves: requests, operations on data, time, and what the
//! kernel is told.
//!
//! Responsible for: naming these effects, and nothing else. The session of a mount carries them out (`shell::session`), and so does the one
//! of the simulator's clients (decision 0034). What is done with them, and in which order, is in `files`. Must not know: files that
//! are open, sockets, how a request finds the leader.

use crate::core::{Fallback, FileKey, LossWatch, NameCache, Operation, OperationResult, Scheduler, SessionState};
use std::cell::RefCell;
use std::future::Future;
use std::rc::Rc;
use std::time::Duration;
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::namespace::{Mutation, NamespaceReply, Notice, Query};
use weft_types::map::VolumeRecord;
use weft_types::{BootTime, ErrorKind, InodeNumber, SessionId, Timestamp, TruncateGeneration};

#[allow(async_fn_in_trait, reason = "everything of a session lives on one thread")]
pub trait Session: Sized + 'static {
    fn id(&self) -> SessionId;
    fn volume(&self) -> &VolumeRecord;
    /// After so long an operation has failed. `None` waits for ever.
    fn fail_after(&self) -> Option<Duration>;

    fn now(&self) -> BootTime;
    /// For file times only.
    fn wall_clock(&self) -> Timestamp;
    fn sleep(&self, time: Duration) -> impl Future<Output = ()> + use<Self>;
    fn spawn(&self, task: impl Future<Output = ()> + 'static);

    /// Until it is ended in order.
    fn is_open(&self) -> bool;
    /// What its own clock says: at its own lapse a client stops using its caps (design 4.4).
    fn state(&self) -> SessionState;
    /// # Errors
    /// `Fenced` from when it was struck off.
    fn check_fence(&self) -> Result<(), ErrorKind>;
    /// The metadata group says that it was struck off.
    fn struck(&self);
    /// Ends when the session is fenced.
    async fn until_fenced(&self);

    /// Of unflushed writes, from now on.
    fn losses(&self) -> LossWatch;
    /// Puts an operation under way. It goes on even if nobody waits for the answer.
    fn submit(&self, file: FileKey, operation: Operation) -> impl Future<Output = OperationResult> + use<Self>;

    /// That of the data core.
    fn scheduler(&self) -> &Rc<RefCell<Scheduler>>;

    /// A read goes to the primary, for a reason that the data core cannot see.
    fn count_fallback(&self, _reason: Fallback) {}

    /// Whether a node on this machine has replicas of the volume that the session may read by itself.
    fn has_local_replicas(&self) -> bool {
        false
    }

    /// Computes on another thread, if the session has one and so many bytes are worth it.
    async fn elsewhere<T: Send + 'static>(
        &self,
        _bytes: usize,
        _work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        None
    }

    /// How many operations the nodes have refused for lack of free space.
    fn space_refusals(&self) -> u64 {
        0
    }
    /// Whether the leader purges a trash so that they can succeed (design 17.2).
    async fn is_space_coming(&self) -> bool {
        false
    }

    /// Every mutation goes through it.
    fn names(&self) -> &RefCell<NameCache>;
    /// # Errors
    /// What the metadata group refuses; `TimedOut`, `Fenced`.
    async fn query(&self, query: Query) -> Result<NamespaceReply, ErrorKind>;
    /// Does it once, across leader changes.
    ///
    /// # Errors
    /// As `query`.
    async fn mutate(&self, mutation: Mutation) -> Result<NamespaceReply, ErrorKind>;
    /// As `mutate`, however long it takes.
    ///
    /// # Errors
    /// As `query`, but `TimedOut`.
    async fn mutate_to_the_end(&self, mutation: Mutation) -> Result<NamespaceReply, ErrorKind>;
    /// Asks until the leader answers.
    ///
    /// # Errors
    /// `TimedOut` only.
    async fn ask(&self, request: ControlRequest) -> Result<ControlReply, ErrorKind>;
    /// Asks one node once, wherever the leader is believed to be.
    ///
    /// # Errors
    /// Why there is no answer of the leader.
    async fn try_once(&self, request: ControlRequest, deadline: Duration) -> Result<ControlReply, String>;
    /// Ends when somebody found that the leader is elsewhere.
    async fn leader_moved(&self);

    /// For a successor after a crash (design 4.7): the generation and the size of a file whose size or time is not committed.
    fn log_written(&self, _inode: InodeNumber, _uncommitted: Option<(TruncateGeneration, u64)>) {}
    /// Likewise: where the append of the current task goes.
    fn log_append(&self, _inode: InodeNumber, _generation: TruncateGeneration, _offset: u64) {}
    /// Where a crashed process has put the append of the current task.
    fn earlier_append(&self) -> Option<(TruncateGeneration, u64)> {
        None
    }

    /// What the kernel keeps of the inode is old.
    fn invalidate(&self, inode: InodeNumber);
    /// Returns when the kernel believes the file to be at least so long. Some reads it answers without asking.
    async fn show_size(&self, inode: InodeNumber, size_bytes: u64);
    /// Another session waits for what this one could not do.
    fn could_not(&self, notice: Notice, error: &ErrorKind);
}

/// What a future gives within a time of the session.
pub async fn within<T>(session: &impl Session, longest: Duration, future: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        result = future => Some(result),
        () = session.sleep(longest) => None,
    }
}
