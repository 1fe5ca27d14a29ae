//! A worker that succeeds a crashed one: recovers the session, opens the kernel's handles again, and has the kernel resend its requests.
//!
//! Guarantees: no request is read before all of that is done; a handle that cannot be restored fails with ESTALE (design 4.7).

use crate::device::Served;
use crate::directories::DirectoryStream;
use crate::logged_handles::{LoggedHandle, Target};
use crate::server::Server;
use crate::supervision::Crashes;
use futures_util::future::join_all;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::mpsc::SyncSender;
use std::time::Duration;
use tokio::time::sleep;
use weft_client::crash::{CrashLog, KernelRequest, Key, Recovery, once};
use weft_client::{Client, ConnectError, ConnectOptions, FileLeft, Successor, boot_time};
use weft_types::{BootTime, ErrorKind, InodeNumber};

const CONNECT_AGAIN: Duration = Duration::from_secs(1);
/// The kernel's rollback of a failed write follows the failure at once, and waits in the queue until the successor reads it.
const ROLLBACKS_COME_WITHIN: Duration = Duration::from_secs(1);
/// `FUSE_UNIQUE_RESEND`
const RESENT: u64 = 1 << 63;

/// The same for a request and for its repetition.
pub const fn kernel_request(unique: u64) -> KernelRequest {
    KernelRequest(unique & !RESENT)
}

/// What a recovery leaves for the requests that follow it.
#[derive(Default)]
pub struct Aftermath {
    /// Inherited handles, by the request that opened each.
    opened_by: RefCell<BTreeMap<KernelRequest, fuser::FileHandle>>,
    refuses_shrinking_until: Cell<Option<BootTime>>,
}

/// Waits for the cluster and for this machine's network, however long they are away: guests wait likewise.
///
/// # Errors
/// When the session is gone.
pub async fn connect(options: &ConnectOptions, log: &CrashLog) -> Result<Recovery, ConnectError> {
    let name = Recovery::session_in(log).ok_or_else(|| ConnectError::Protocol("the crash log is empty".into()))?;
    loop {
        match Successor::prepare(options, &name).await {
            Ok(successor) => return Recovery::begin(successor, log).await,
            Err(error @ (ConnectError::Refused(_) | ConnectError::NoVolume(_))) => return Err(error),
            Err(error) => tracing::warn!(%error, "the session cannot be recovered yet; applications wait"),
        }
        sleep(CONNECT_AGAIN).await;
    }
}

async fn open_again(client: &Client, left: &FileLeft) -> Result<weft_client::FileHandle, ErrorKind> {
    loop {
        match client.open_after(left.clone()).await {
            Err(ErrorKind::TimedOut { .. }) => {}
            opened => return opened,
        }
    }
}

impl Server {
    /// Serves a request that opens a handle or must not take effect twice.
    pub async fn serve_once(&self, request: KernelRequest, serve: impl Future<Output = ()>) {
        once(request, serve).await;
        let never_received = self.aftermath.opened_by.borrow_mut().remove(&request);
        if let Some(handle) = never_received {
            self.handles.remove_directory(handle);
            self.close_unwanted(handle).await;
        }
    }

    async fn close_unwanted(&self, handle: fuser::FileHandle) {
        if let Err(error) = self.release(handle).await {
            tracing::warn!(%error, "a file that the crashed process had open was not closed");
        }
    }

    /// Whether a truncation through a handle may be the kernel's rollback of a write that the crash has failed (decision 0027). What the
    /// kernel took for the size was lost in the crash, so a rollback cannot be told from an application's truncation.
    pub fn may_be_rollback(&self) -> bool {
        self.aftermath.refuses_shrinking_until.get().is_some_and(|until| boot_time() < until)
    }

    pub async fn recover(self: &Rc<Self>, recovery: Recovery, served: &Served, invalid: &SyncSender<InodeNumber>) {
        self.handles.count_from(self.log.get(Key::LastHandle).unwrap_or(0));
        let logged = self.log.all(|key| if let Key::Handle(number) = key { Some(number) } else { None });
        let restored = join_all(logged.into_iter().map(|(number, logged)| self.restore(number, logged))).await;
        // The successor would return the lease on names, and could not take back what the kernel has cached under it.
        sleep(self.log.get::<BootTime>(Key::Loans).map_or(Duration::ZERO, |end| end.since(boot_time()))).await;
        if let Err(error) = recovery.finish().await {
            tracing::error!(%error, "the session was not recovered");
        }
        self.settle_marks().await;
        let crashes: Option<Crashes> = self.log.get(Key::Crashes);
        if crashes.as_ref().is_some_and(|crashes| crashes.has_failed_requests) {
            self.aftermath.refuses_shrinking_until.set(Some(boot_time() + ROLLBACKS_COME_WITHIN));
        }
        if served.negotiated().resends() {
            served.ask_again();
        }
        for (handle, is_released) in restored.into_iter().flatten() {
            let (server, invalid) = (Rc::clone(self), invalid.clone());
            // The kernel may hold a page for a request that is yet to be answered, so nothing waits for this.
            weft_client::spawn_local(async move {
                if is_released {
                    return server.close_unwanted(handle).await;
                }
                let Ok(open) = server.handles.file(handle) else { return };
                server.show_size(open.file.inode(), open.file.size_bytes()).await;
                // A full queue only costs mapped pages their freshness.
                let _ = invalid.try_send(open.file.inode());
            });
        }
        let waited_ms = crashes.map_or(0, |crashes| boot_time().since(crashes.last_at).as_millis());
        tracing::info!(waited_ms, "this process serves the mount now; programs waited");
    }

    /// Of a file, also whether the kernel has released it.
    async fn restore(&self, number: u64, logged: LoggedHandle) -> Option<(fuser::FileHandle, bool)> {
        let handle = fuser::FileHandle(number);
        self.aftermath.opened_by.borrow_mut().extend(logged.opened_by.map(|request| (request, handle)));
        let (left, path) = match logged.target {
            Target::File { left, path } => (left, path),
            Target::Directory(inode) => {
                self.handles.add_directory_again(number, DirectoryStream::new(inode));
                return None;
            }
        };
        match open_again(&self.client, &left).await {
            Ok(file) => {
                self.handles.uses.named(left.inode, InodeNumber::ROOT, &path);
                let believed_bytes = self.log.get(Key::KernelSize(left.inode)).unwrap_or(u64::MAX);
                self.handles.kernel_size(left.inode).borrow_mut().set(believed_bytes.min(file.size_bytes()));
                self.handles.add_file_again(number, file);
                self.inherit_role(handle, logged.role, left.owners());
                return Some((handle, logged.is_released));
            }
            Err(_) if logged.is_released => {}
            Err(error) => {
                tracing::error!(inode = %left.inode, %error, "a file that programs have open cannot be opened again")
            }
        }
        self.log_closed(handle);
        None
    }
}
