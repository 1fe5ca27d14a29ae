//! The steps by which a process goes on with a session whose process has crashed, in the order of design 4.7.
//!
//! Guarantees: when a recovery has finished, nothing that the crashed process sent can take effect any more, and the metadata group knows
//! every size that it acknowledged. A crash during a recovery is recovered from in the same way. Must not know: the kernel's handles.

use super::log::{CrashLog, KernelRequest, Key};
use super::notes::{Progress, Step, Written};
use crate::Client;
use crate::core::retry::pause;
use crate::core::{Operation, Placement, namespace_reply};
use crate::error::ConnectError;
use crate::files::record_of;
use crate::mutants::{Mutant, planted};
use crate::session::Session as _;
use crate::shell::control::Control;
use crate::shell::session::{Continued, MountSession};
use crate::succession::{SessionName, Successor};
use futures_util::future::try_join_all;
use std::collections::BTreeMap;
use weft_proto::control::ControlRequest;
use weft_proto::namespace::{LockChange, Mutation, NamespaceReply, Query, Room, TimeChange};
use weft_types::access::Access;
use weft_types::{
    AckMode, BLOCK_SIZE, ChunkId, ChunkIndex, ErrorKind, HoldId, InodeNumber, ObjectId, RequestNumber,
    TruncateGeneration,
};

/// No file has these numbers, so a change to them has no effect but to raise a low-water mark.
const NO_INODE: InodeNumber = InodeNumber(0);
const NO_OBJECT: ObjectId = ObjectId(0);

/// A session whose files can be opened again with [`Client::open_after`]. Nothing else may be asked of it until it is finished.
pub struct Recovery {
    client: Client,
    /// A snapshot for which the crashed process may have said that it has paused.
    hold: Option<HoldId>,
}

impl Client {
    /// From now on the session logs what another process needs to recover it.
    pub fn log_to(&self, log: &CrashLog) {
        self.session.notes().begin(log.clone());
        log.put(Key::Session, &self.name());
        self.log_progress();
    }

    /// To be called every second.
    pub fn log_progress(&self) {
        if let Some(log) = self.session.notes().log() {
            log.put(Key::Progress, &self.session.progress());
        }
    }

    /// Whether a crashed process has carried the request out.
    #[must_use]
    pub fn has_done(&self, request: KernelRequest) -> bool {
        self.session.notes().inherited.borrow().contains_key(&request)
    }
}

impl Recovery {
    /// The session that a log is of.
    #[must_use]
    pub fn session_in(log: &CrashLog) -> Option<SessionName> {
        log.get(Key::Session)
    }

    /// Waits for the cluster, however long it is away.
    ///
    /// # Errors
    /// When the session was fenced.
    pub async fn begin(successor: Successor, log: &CrashLog) -> Result<Self, ConnectError> {
        let progress: Progress =
            log.get(Key::Progress).ok_or_else(|| ConnectError::Protocol("the crash log is incomplete".into()))?;
        learn_outcomes(&successor, log).await.map_err(ConnectError::Refused)?;
        let client = successor.go_on(Continued::Crashed(&progress))?;
        // Other sessions get no cap, and no snapshot goes on, before the sizes are committed.
        client.files.set_rest(true);
        client.log_to(log);
        let session = &*client.session;
        let recover = async {
            tokio::try_join!(fence_mutations(session), fence_operations(session))?;
            try_join_all(log.all(written).into_iter().map(|(inode, size)| commit(session, inode, size))).await?;
            inherit(session, log).await?;
            patiently(async || client.snapshots().hold_now().await).await
        };
        let hold = recover.await.map_err(ConnectError::Refused)?.map(|hold| hold.id);
        Ok(Self { client, hold })
    }

    #[must_use]
    pub const fn client(&self) -> &Client {
        &self.client
    }

    /// When all files are open again.
    ///
    /// # Errors
    /// When the session was fenced.
    pub async fn finish(self) -> Result<(), ErrorKind> {
        self.client.files.set_rest(false);
        match self.hold.filter(|_| !planted(Mutant::WriteIntoHold)) {
            Some(hold) => patiently(async || self.client.files.outlast(hold).await).await,
            None => Ok(()),
        }
    }
}

const fn request(key: Key) -> Option<KernelRequest> {
    if let Key::Request(request) = key { Some(request) } else { None }
}

const fn written(key: Key) -> Option<InodeNumber> {
    if let Key::Written(inode) = key { Some(inode) } else { None }
}

/// `fail_after` is for applications. A recovery that gave up would fail all their files.
async fn patiently<T>(attempt: impl AsyncFn() -> Result<T, ErrorKind>) -> Result<T, ErrorKind> {
    loop {
        match attempt().await {
            Err(ErrorKind::TimedOut { .. }) => {}
            result => return result,
        }
    }
}

/// Repeats each mutation that was in flight under its own number. The metadata group carries it out now, or answers as it did before.
async fn learn_outcomes(successor: &Successor, log: &CrashLog) -> Result<(), ErrorKind> {
    let learn = async |(request, step): (KernelRequest, Step)| {
        let Step::Asked(number, mutation) = step else { return Ok(()) };
        let (session, volume, low_water) = (successor.begun.id, successor.begun.volume, RequestNumber(0));
        let again = ControlRequest::Mutate { session, request: number, low_water, volume, mutation: mutation.clone() };
        match until_answered(&successor.control, &again).await {
            Ok(reply) => log.put(Key::Request(request), &Step::Done(mutation, reply)),
            Err(ErrorKind::Fenced) => return Err(ErrorKind::Fenced),
            Err(_) => log.remove(Key::Request(request)),
        }
        Ok(())
    };
    try_join_all(log.all(request).into_iter().map(learn)).await.map(drop)
}

async fn until_answered(control: &Control, request: &ControlRequest) -> Result<NamespaceReply, ErrorKind> {
    let mut refusals = 0u32;
    loop {
        match control.call(None, || request.clone()).await.and_then(namespace_reply) {
            Err(ErrorKind::WouldBlock) => refusals = refusals.saturating_add(1),
            reply => return reply,
        }
        tokio::time::sleep(pause(refusals)).await;
    }
}

async fn fence_mutations(session: &MountSession) -> Result<(), ErrorKind> {
    if planted(Mutant::AdmitLateMutations) {
        return Ok(());
    }
    session.mutate_to_the_end(Mutation::Close { inode: NO_INODE }).await.map(drop)
}

/// One change in every placement group. Its low-water mark is above all operations of the crashed process.
async fn fence_operations(session: &MountSession) -> Result<(), ErrorKind> {
    if session.access == Access::Read || planted(Mutant::AdmitLateWrites) {
        return Ok(());
    }
    let (placement, mut chunks) = (Placement::of(&session.volume), BTreeMap::new());
    let mut candidates = (0..).map(|index| ChunkId { object: NO_OBJECT, index: ChunkIndex(index) });
    while chunks.len() < usize::from(session.volume.pg_count) {
        chunks.extend(candidates.next().map(|chunk| (placement.group_of(chunk), chunk)));
    }
    let discard = |chunk| {
        let (length_bytes, generation) = (BLOCK_SIZE as u32, TruncateGeneration(0));
        let operation = Operation::Discard { chunk, offset_bytes: 0, length_bytes, generation, ack: AckMode::Memory };
        patiently(async move || session.submit(None, operation.clone()).await)
    };
    try_join_all(chunks.into_values().map(discard)).await.map(drop)
}

/// The session still has the size cap, unless the size was committed when it was released.
async fn commit(session: &MountSession, inode: InodeNumber, written: Written) -> Result<(), ErrorKind> {
    let (Written { generation, size_bytes }, modified) = (written, TimeChange::To(session.wall_clock()));
    let mutation = Mutation::CommitSize { inode, generation, size_bytes, modified, room: Room::Keep };
    match session.mutate_to_the_end(mutation).await {
        Ok(_) | Err(ErrorKind::NotFound | ErrorKind::Stale) => session.notes().written(inode, None),
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Keeps the steps that have taken effect for the requests that the kernel sends again. All other requests start afresh.
async fn inherit(session: &MountSession, log: &CrashLog) -> Result<(), ErrorKind> {
    let judge = async |(request, step): (KernelRequest, Step)| {
        let has_effect = match &step {
            Step::Done(Mutation::Lock { inode, .. }, reply) => {
                if let NamespaceReply::LockWaits { request } = *reply {
                    let cancel = Mutation::Lock { inode: *inode, change: LockChange::Cancel { request } };
                    // It fails only where no wait is left.
                    let _ = session.mutate_to_the_end(cancel).await;
                }
                false
            }
            Step::Appending { inode, generation, offset } => {
                match patiently(async || record_of(session, Query::Attributes { inode: *inode }).await).await {
                    Ok(record) => record.generation != *generation || record.attributes.size_bytes > *offset,
                    Err(ErrorKind::NotFound | ErrorKind::Stale) => false,
                    Err(error) => return Err(error),
                }
            }
            Step::Asked(..) | Step::Done(..) => true,
        };
        if has_effect {
            session.notes().inherited.borrow_mut().insert(request, step);
        } else {
            log.remove(Key::Request(request));
        }
        Ok(())
    };
    try_join_all(log.all(request).into_iter().map(judge)).await.map(drop)
}
