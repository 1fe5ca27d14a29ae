//! What runs on the client's thread: takes requests from the kernel and jobs from fuser's thread, starts them, lives
//! until the mount ends.

use crate::create_race::LostCreates;
use crate::device::{self, Descriptors, Served};
use crate::former::Claim;
use crate::handles::Handles;
use crate::handover::{self, MountLeft, Unanswered};
use crate::invalidate::KernelEnd;
use crate::marks::{self, GuestLocks, Marks};
use crate::moved::Tracker;
use crate::recovery::Aftermath;
use crate::signals::Interrupts;
use crate::supervision::Worker;
use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::future::Future;
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::task::{Context, Waker};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tracing::{Instrument as _, Span};
use weft_client::crash::{CrashLog, Key, Recovery};
use weft_client::{Access, Client, FileLeft, Kernel, boot_time};
use weft_types::{BootTime, InodeNumber};

/// How long the kernel may use attributes and entries that are not lent to it (see `lending`).
pub const TTL: Duration = Duration::ZERO;

/// Longer than any failover. A Linux guest gives a SCSI command up after as long.
const STUCK_AFTER: Duration = Duration::from_secs(30);

/// Hashing more would delay the requests that wait behind this one in the kernel.
const BEGUN_AT_ONCE_BYTES: usize = 32 << 10;

const LOG_PROGRESS_EVERY: Duration = Duration::from_secs(1);
/// The kernel sends `FUSE_INIT` when it mounts, and fuser answers it at once. Looks are counted instead of time, which also passes while this
/// process does not run.
const NEGOTIATION_LOOKS: u32 = 10_000;

/// Requests that fuser's thread has read and the client's thread has not begun. Past this fuser's thread waits.
pub const JOBS: usize = 1024;

/// One kernel request, decoded.
pub type Job = Box<dyn FnOnce(&Rc<Server>) + Send>;

pub struct Server {
    pub client: Client,
    pub handles: Handles,
    pub marks: Marks,
    /// Reads that a limit has released wait for the budget one at a time.
    pub released_reads: tokio::sync::Mutex<()>,
    pub interrupts: Interrupts,
    /// Opens that wait for the cluster although their threads were killed.
    pub orphaned_opens: Cell<usize>,
    pub unanswered: Unanswered,
    pub lost_creates: LostCreates,
    pub moved: RefCell<Tracker>,
    /// No name is lent while there are any.
    pub changes_through_aliases: Cell<usize>,
    /// A task takes back what the kernel has borrowed when the lease ends.
    pub watches_lease: Cell<bool>,
    pub log: CrashLog,
    pub logged_loans_end: Cell<BootTime>,
    pub aftermath: Aftermath,
    /// For spans.
    requests: Cell<u64>,
    pub kernel: KernelEnd,
}

/// What a mount tells its kernel unasked.
pub struct Notices {
    pub kernel: KernelEnd,
    /// Inodes of which it is to forget what it keeps.
    pub invalid: SyncSender<InodeNumber>,
}

struct Cache {
    server: Weak<Server>,
    invalid: SyncSender<InodeNumber>,
}

impl Kernel for Cache {
    fn invalidate(&self, inode: InodeNumber) {
        // A full queue only costs mapped pages their freshness.
        let _ = self.invalid.try_send(inode);
    }

    fn show_size(&self, inode: InodeNumber, size_bytes: u64) -> Pin<Box<dyn Future<Output = ()>>> {
        let server = Weak::clone(&self.server);
        Box::pin(async move {
            if let Some(server) = server.upgrade() {
                server.show_size(inode, size_bytes).await;
            }
        })
    }
}

/// Without this, a guest that hangs on its disk leaves no trace in the mount's log.
async fn told_if_stuck(what: &'static str, request: impl Future<Output = ()>) {
    let mut request = pin!(request);
    let began = tokio::time::Instant::now();
    if tokio::time::timeout_at(began + STUCK_AFTER, &mut request).await.is_err() {
        tracing::warn!(
            what,
            seconds = STUCK_AFTER.as_secs(),
            "an application's request is still waiting: see `weft cluster status`"
        );
        request.await;
        tracing::info!(what, seconds = began.elapsed().as_secs(), "a request that had waited for long was answered");
    }
}

impl Server {
    /// Runs a request of the kernel in a task and a span of its own. What it asks the nodes is logged within that span,
    /// with the session and number by which they name it in their own.
    pub fn spawn<F: Future<Output = ()> + 'static>(
        self: &Rc<Self>,
        what: &'static str,
        run: impl FnOnce(Rc<Self>) -> F,
    ) {
        // A request's future has many kilobytes, and each wrapper would copy it again.
        self.spawn_patient(what, |server| told_if_stuck(what, Box::pin(run(server))));
    }

    /// As [`Self::spawn`], for a read or a write of so many bytes. A small one begins here, and gets a task and a timer only if it has to wait.
    pub fn begin<F: Future<Output = ()> + 'static>(
        self: &Rc<Self>,
        what: &'static str,
        bytes: usize,
        run: impl FnOnce(Rc<Self>) -> F,
    ) {
        let (span, mut request) = (self.next_span(what), Box::pin(run(Rc::clone(self))));
        // The task's first poll replaces the waker.
        let first_step = || request.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        if bytes > BEGUN_AT_ONCE_BYTES || span.in_scope(first_step).is_pending() {
            self.spawn_in(span, told_if_stuck(what, request));
        }
    }

    /// As [`Self::spawn`], for a request that may wait as long as its program likes.
    pub fn spawn_patient<F: Future<Output = ()> + 'static>(
        self: &Rc<Self>,
        what: &'static str,
        run: impl FnOnce(Rc<Self>) -> F,
    ) {
        self.spawn_in(self.next_span(what), run(Rc::clone(self)));
    }

    fn next_span(&self, what: &'static str) -> Span {
        let request = self.requests.get();
        self.requests.set(request.wrapping_add(1));
        tracing::debug_span!("fuse", what, request)
    }

    fn spawn_in(self: &Rc<Self>, span: Span, run: impl Future<Output = ()> + 'static) {
        let running = Rc::clone(&self.unanswered.running);
        let to_the_end = async move {
            run.await;
            drop(running);
        };
        weft_client::spawn_local(to_the_end.instrument(span));
    }

    /// Returns when the kernel believes a file to be at least so long. Reads that programs begin asynchronously, and sendfile(2), it ends at
    /// that size without asking (decision 0035). Never called for a request that the kernel may hold a page for: reads and writes.
    pub async fn show_size(&self, inode: InodeNumber, size_bytes: u64) {
        let kernel_size = self.handles.kernel_size(inode);
        let believed = {
            let kernel_size = kernel_size.borrow();
            if size_bytes == 0 || !kernel_size.is_unknown() && kernel_size.at_least() >= size_bytes {
                return;
            }
            kernel_size.at_least()
        };
        let wait = self.handles.until_taken_over(inode);
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
        kernel_size.borrow_mut().told(size_bytes);
        let kernel = self.kernel.clone();
        if tokio::task::spawn_blocking(move || kernel.show_size(inode, believed, size_bytes)).await.is_ok() {
            kernel_size.borrow_mut().reached(size_bytes);
        }
    }
}

/// How a mount begins, besides its client.
pub struct Beginning {
    /// Who may serve the place. Without it no other process can take the mount over.
    pub claim: Option<Rc<Claim>>,
    /// Where that one asks.
    pub socket: PathBuf,
    pub before: Option<Before>,
    pub log: CrashLog,
    /// `None` without a supervisor.
    pub worker: Option<Arc<Worker>>,
    pub guest_locks: GuestLocks,
}

/// What another process has left, which served the mount until now.
pub enum Before {
    HandedOver(Box<MountLeft>),
    Crashed(Recovery),
}

/// How serving ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    Closed,
    /// The session is not closed; it ends by its lease.
    Lost,
    /// Another process serves the mount.
    PassedOn,
}

/// Serves until fuser has ended and every job is done, or until told to stop; then closes what is open and ends the
/// session. Or until another process has the mount.
pub async fn serve(
    client: Client,
    beginning: Beginning,
    mounted: oneshot::Receiver<Descriptors>,
    mut jobs: mpsc::Receiver<Job>,
    mut stop: watch::Receiver<bool>,
    notices: Notices,
) -> End {
    let Beginning { claim, socket, before, log, worker, guest_locks } = beginning;
    client.log_to(&log);
    client.scheduler().borrow_mut().pause();
    let Notices { kernel, invalid } = notices;
    let (handles, interrupts) = (Handles::default(), Interrupts::default());
    client.names().borrow_mut().lend_to(Rc::new(kernel.clone()));
    let (watches_lease, requests) = (Cell::new(false), Cell::new(1));
    let server = Rc::new(Server {
        client,
        handles,
        marks: Marks::new(guest_locks),
        released_reads: tokio::sync::Mutex::default(),
        interrupts,
        orphaned_opens: Cell::new(0),
        unanswered: Unanswered::default(),
        lost_creates: LostCreates::default(),
        moved: RefCell::default(),
        changes_through_aliases: Cell::new(0),
        watches_lease,
        log,
        logged_loans_end: Cell::new(BootTime::ZERO),
        aftermath: Aftermath::default(),
        requests,
        kernel,
    });
    server.client.serves(Rc::new(Cache { server: Rc::downgrade(&server), invalid: invalid.clone() }));
    let passed_on = Rc::new(Cell::new(false));
    weft_client::spawn_local(crate::uses::report(Rc::downgrade(&server)));
    weft_client::spawn_local(log_progress(Rc::downgrade(&server)));
    // Nothing comes when mounting failed; then it is stopped.
    if let Ok(descriptors) = mounted.await {
        let init = match &before {
            Some(Before::HandedOver(left)) => Some(left.init.clone()),
            _ => server.log.get(Key::Negotiated),
        };
        match device::start(&server, descriptors, init) {
            Ok(served) => {
                match before {
                    Some(Before::HandedOver(left)) => server.go_on(*left, &served, &invalid).await,
                    Some(Before::Crashed(recovery)) => server.recover(recovery, &served, &invalid).await,
                    None => {}
                }
                server.client.scheduler().borrow_mut().resume();
                if let Some(worker) = &worker {
                    server.admit_successor(worker, &served, claim.as_deref()).await;
                }
                if let Some(claim) = claim {
                    let process_id = worker.map_or_else(std::process::id, |worker| worker.supervisor_id());
                    let mount = handover::Mount { server: Rc::clone(&server), served, claim, process_id };
                    weft_client::spawn_local(pass_on(mount, socket, Rc::clone(&passed_on)));
                }
            }
            Err(error) => tracing::error!(%error, "the kernel's requests cannot be read"),
        }
    }
    loop {
        let job = tokio::select! {
            job = jobs.recv() => job,
            _ = stop.wait_for(|stop| *stop) => None,
        };
        let Some(job) = job else { break };
        job(&server);
    }
    if passed_on.get() {
        return End::PassedOn;
    }
    let closed = server.handles.take_files().into_iter().map(|open| async move {
        if let Err(error) = open.file.clone().close().await {
            tracing::warn!(inode = %open.file.inode(), %error, "a file was not closed");
        }
    });
    futures_util::future::join_all(closed).await;
    match server.client.clone().close().await {
        Ok(()) => {
            tracing::info!("session closed");
            End::Closed
        }
        Err(error) => {
            tracing::error!(%error, "the session was not closed; it ends when its lease expires");
            End::Lost
        }
    }
}

async fn log_progress(server: Weak<Server>) {
    loop {
        tokio::time::sleep(LOG_PROGRESS_EVERY).await;
        let Some(server) = server.upgrade() else { return };
        server.client.log_progress();
        server.handles.files().iter().for_each(|open| server.log_kernel_size(open));
    }
}

async fn pass_on(mount: handover::Mount, socket: PathBuf, passed_on: Rc<Cell<bool>>) {
    match handover::listen(&mount, &socket).await {
        Ok(()) => {
            passed_on.set(true);
            mount.served.leave().await;
        }
        Err(error) => tracing::warn!(%error, "no other process can take this mount over"),
    }
}

impl Server {
    /// From here on a crash of this process does not end the mount.
    async fn admit_successor(&self, worker: &Worker, served: &Served, claim: Option<&Claim>) {
        for _ in (0..NEGOTIATION_LOOKS).take_while(|_| served.negotiated().again().is_none()) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let admitted = served.negotiated().again().map(|init| {
            self.log.put(Key::Negotiated, &init);
            worker.can_be_replaced(served.device(), claim)
        });
        if let Err(error) = admitted.unwrap_or_else(|| Err(std::io::ErrorKind::TimedOut.into())) {
            tracing::error!(%error, "this mount will not survive a crash of its process");
        }
    }

    /// Goes on with what another process has left. Programs wait for it.
    async fn go_on(&self, left: MountLeft, served: &Served, invalid: &SyncSender<InodeNumber>) {
        let directories = left.handles.directories.clone();
        let roles = &left.handles.roles.clone();
        let files = self.handles.begin_with(left.handles);
        let is_locking = |file: &FileLeft| file.owners().iter().any(|owner| *owner != marks::OWNER);
        let locked: &HashSet<_> =
            &files.iter().filter(|(_, file)| is_locking(file)).map(|(_, file)| file.inode).collect();
        let opened = files.into_iter().map(|(number, file)| async move {
            let (inode, access, owners) = (file.inode, file.access(), file.owners().to_vec());
            match self.client.open_after(file).await {
                Ok(file) => {
                    let size_bytes = file.size_bytes();
                    self.handles.add_file_again(number, file);
                    self.log_file(fuser::FileHandle(number), access);
                    let guessed = marks::role_without_history(size_bytes, locked.contains(&inode));
                    let role = match roles {
                        Some(roles) => roles.get(&number).copied(),
                        None => guessed.filter(|_| access == Access::Write),
                    };
                    self.inherit_role(fuser::FileHandle(number), role, &owners);
                    self.show_size(inode, size_bytes).await;
                }
                Err(error) => tracing::error!(%inode, %error, "a file that programs have open cannot be opened again"),
            }
            // What other hosts wrote meanwhile is not in pages that were mapped before.
            let _ = invalid.try_send(inode);
        });
        futures_util::future::join_all(opened).await;
        self.settle_marks().await;
        directories.into_iter().for_each(|(number, inode)| self.log_directory(fuser::FileHandle(number), inode));
        if left.has_unanswered {
            served.ask_again();
        }
        let waited_ms = boot_time().since(left.since).as_millis();
        tracing::info!(waited_ms, "this process serves the mount now; programs waited");
    }
}
