//! A mount from beginning to end: connects, mounts, serves, commits, unmounts.

use crate::adapter::{Adapter, Root};
use crate::device;
use crate::former::Claim;
use crate::handover;
use crate::invalidate::{self, KernelEnd};
use crate::kernel::{self, Writable};
use crate::marks::GuestLocks;
use crate::preflight;
use crate::recovery;
use crate::server::{Before, Beginning, End, JOBS, Notices, serve};
use crate::supervision::{Inherited, Worker};
use fuser::{BackgroundSession, Config, Session, SessionACL};
use rustix::io::Errno;
use rustix::mount::UnmountFlags;
use std::future::Future;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot, watch};
use weft_client::crash::{CrashLog, Key};
use weft_client::{Client, ConnectError, ConnectOptions, LocalRuntime};
use weft_types::access::Access;

/// From when the process is told to end until it does, whatever the cluster says.
const LAST_WORDS: Duration = Duration::from_secs(5);

/// What to mount, and where.
#[derive(Clone, Debug)]
pub struct MountOptions {
    pub connect: ConnectOptions,
    pub volume: String,
    pub mount_point: PathBuf,
    pub read_only: bool,
    pub guest_locks: GuestLocks,
}

impl MountOptions {
    #[must_use]
    pub fn new(connect: ConnectOptions, volume: impl Into<String>, mount_point: impl Into<PathBuf>) -> Self {
        let (volume, mount_point) = (volume.into(), mount_point.into());
        Self { connect, volume, mount_point, read_only: false, guest_locks: GuestLocks::Off }
    }
}

/// Why there is no mount.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    #[error("mounting needs root: run it with sudo")]
    NotRoot,
    #[error("/dev/fuse is missing: load the module with `modprobe fuse`, or give the container the device")]
    NoFuse,
    #[error("{mount_point}: {source}", mount_point = .mount_point.display())]
    MountPoint { mount_point: PathBuf, source: io::Error },
    #[error("{} is not a directory", .mount_point.display())]
    NotDirectory { mount_point: PathBuf },
    #[error("{} already has a {filesystem} file system mounted: unmount it first", .mount_point.display())]
    AlreadyMounted { mount_point: PathBuf, filesystem: String },
    #[error(
        "{} is a mount whose process is gone and it could not be unmounted ({why}): run `umount -l {}`",
        .mount_point.display(), .mount_point.display()
    )]
    Stale { mount_point: PathBuf, why: String },
    #[error("cannot read the list of mounts: {0}")]
    MountList(io::Error),
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("cannot mount at {}: {source}", .mount_point.display())]
    Kernel { mount_point: PathBuf, source: io::Error },
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
    #[error("cannot set up the supervision of the mount: {0}")]
    Supervision(io::Error),
    #[error("the mount at {} was not taken over: {why}", .mount_point.display())]
    NotLeft { mount_point: PathBuf, why: String },
    #[error("{} is still mounted: a process is using it", .mount_point.display())]
    StillMounted { mount_point: PathBuf },
    #[error("the kernel connection of {} failed: {source}", .mount_point.display())]
    Session { mount_point: PathBuf, source: io::Error },
}

/// Makes the client, on the thread that will run it.
pub type Connector = Box<
    dyn FnOnce(ConnectOptions, String, String) -> Pin<Box<dyn Future<Output = Result<Client, ConnectError>>>> + Send,
>;

/// A mount that is served by this process.
pub struct Mounted {
    mount_point: PathBuf,
    session: BackgroundSession,
    client: JoinHandle<End>,
    stop: watch::Sender<bool>,
    worker: Option<Arc<Worker>>,
}

/// Connects to the cluster and mounts. Returns when the mount can be used.
///
/// # Errors
/// One sentence for a person.
pub fn mount(options: MountOptions) -> Result<Mounted, MountError> {
    mount_with(options, connector())
}

fn connector() -> Connector {
    Box::new(|options, volume, mount_point| {
        Box::pin(async move { Client::connect(&options, &volume, &mount_point).await })
    })
}

/// The same with a client from elsewhere; what tests use.
///
/// # Errors
/// As `mount`.
pub fn mount_with(options: MountOptions, connector: Connector) -> Result<Mounted, MountError> {
    let mount_point = preflight::check(&options.mount_point)?;
    begin(options, mount_point, Way::Mount(connector), None)
}

/// The whole life of a worker. It mounts, takes the mount over from another process, or succeeds a crashed one, as its supervisor says.
/// `command` is as for [`crate::supervise`].
///
/// # Errors
/// One sentence for a person. After a failed take-over the other process goes on.
pub fn serve_supervised(options: MountOptions, command: &[String]) -> Result<(), MountError> {
    let (worker, take_over, inherited) = Worker::begin(command).map_err(MountError::Supervision)?;
    // A look at a mount point that nobody serves would wait for this very process.
    let (way, mount_point) = match inherited {
        Some(inherited) => (Way::Recover(inherited), options.mount_point.clone()),
        None if take_over => (Way::TakeOver, options.mount_point.clone()),
        None => (Way::Mount(connector()), preflight::check(&options.mount_point)?),
    };
    let mounted = begin(options, mount_point, way, Some(Arc::clone(&worker)));
    let served = mounted.and_then(Mounted::run_until_unmounted_or_signalled);
    worker.log.put(Key::Leaving, &());
    served
}

enum Way {
    Mount(Connector),
    TakeOver,
    Recover(Inherited),
}

/// What the client's thread tells when it is connected.
struct Connected {
    access: Access,
    root_is_nobody: bool,
    /// Of a mount that another process has begun.
    device: Option<OwnedFd>,
}

/// Connects, on the thread that will serve.
async fn connect(
    way: Way,
    options: &MountOptions,
    mount_point: &Path,
    log: &CrashLog,
) -> Result<(Client, Option<Claim>, Option<(OwnedFd, Before)>), MountError> {
    match way {
        Way::Mount(connector) => {
            let claim = Claim::take(mount_point);
            let shown = mount_point.display().to_string();
            let client = connector(options.connect.clone(), options.volume.clone(), shown).await?;
            if let Some(claim) = &claim {
                if let Some(former) = claim.former(client.cluster()) {
                    client.strike_former(former).await;
                }
                claim.by(client.cluster(), client.session());
            }
            Ok((client, claim, None))
        }
        Way::TakeOver => {
            let taken = handover::take(mount_point, &options.connect, &options.volume).await?;
            Ok((taken.client, Some(taken.claim), Some((taken.device, Before::HandedOver(Box::new(taken.left))))))
        }
        Way::Recover(Inherited { device, claim }) => {
            let recovery = recovery::connect(&options.connect, log).await?;
            Ok((recovery.client().clone(), claim.map(Claim::after), Some((device, Before::Crashed(recovery)))))
        }
    }
}

/// The end of a login sends SIGHUP, and guests of other logins may use the mount.
pub(crate) fn ignore_hangups() {
    // SAFETY: SIG_IGN runs no code, and nothing else in a mount's process handles this signal.
    unsafe { libc::signal(libc::SIGHUP, libc::SIG_IGN) };
}

fn begin(
    options: MountOptions,
    mount_point: PathBuf,
    way: Way,
    worker: Option<Arc<Worker>>,
) -> Result<Mounted, MountError> {
    ignore_hangups();
    let log =
        worker.as_ref().map_or_else(CrashLog::new, |worker| Ok(worker.log.clone())).map_err(MountError::Supervision)?;
    let (jobs, job_queue) = mpsc::channel(JOBS);
    let (stop, stopping) = watch::channel(false);
    let (descriptors, mounted) = oneshot::channel();
    let (invalid, invalidations) = invalidate::queue();
    let kernel_end = KernelEnd::default();
    let notices = Notices { kernel: kernel_end.clone(), invalid };
    let (connected, outcome) = std::sync::mpsc::sync_channel(1);
    let source = format!("weft:{}", options.volume);
    let (read_only, local_reads, guest_locks) = (options.read_only, options.connect.local_reads, options.guest_locks);
    let copy_threads = options.connect.copy_threads;
    let (place, supervised) = (mount_point.clone(), worker.clone());
    let client = std::thread::Builder::new()
        .name("weft-client".into())
        .spawn(move || {
            let runtime = match LocalRuntime::new() {
                Ok(runtime) => runtime,
                Err(error) => {
                    drop(connected.send(Err(MountError::Thread(error))));
                    return End::Lost;
                }
            };
            runtime.block_on(async move {
                let worker = supervised;
                if let Some(worker) = worker.clone() {
                    weft_client::spawn_local(worker.pulse());
                }
                let (client, claim, before) = match connect(way, &options, &place, &log).await {
                    Ok(connected) => connected,
                    Err(error) => {
                        drop(connected.send(Err(error)));
                        return End::Lost;
                    }
                };
                let (device, before) = before.unzip();
                let claim = claim.map(Rc::new);
                // The other side waits for exactly this.
                let told = Connected { access: client.access(), root_is_nobody: client.root_is_nobody(), device };
                let _ = connected.send(Ok(told));
                let socket = Claim::socket(&place);
                let status_file = Claim::status_file(&place, client.session());
                if let Some(worker) = worker.clone() {
                    weft_client::spawn_local(Arc::clone(&worker).report_restarts(client.clone()));
                    weft_client::spawn_local(weft_client::report_program(client.clone()));
                    let options = MountOptions { mount_point: place, ..options };
                    weft_client::spawn_local(worker.publish_status(client.clone(), options, status_file.clone()));
                }
                let beginning = Beginning { claim: claim.clone(), socket, before, log, worker, guest_locks };
                let end = serve(client, beginning, mounted, job_queue, stopping, notices).await;
                if end == End::Closed {
                    claim.iter().for_each(|claim| claim.ended());
                    // There may be none.
                    let _ = std::fs::remove_file(status_file);
                }
                end
            })
        })
        .map_err(MountError::Thread)?;
    let Connected { access, root_is_nobody, device } = match outcome.recv() {
        Ok(connected) => connected?,
        Err(_) => return Err(MountError::Thread(io::Error::other("the client's thread ended"))),
    };
    if access == Access::Read && !read_only {
        tracing::warn!("this machine may only read the volume: it is mounted read-only");
    }
    let writable = if read_only || access == Access::Read { Writable::No } else { Writable::Yes };
    let adapter = Adapter::new(jobs, if root_is_nobody { Root::Nobody } else { Root::Root });
    let failed = |source| MountError::Kernel { mount_point: mount_point.clone(), source };
    let device = device.map_or_else(|| kernel::mount(&source, &mount_point, writable), Ok);
    let started = device.map_err(failed).and_then(|device| {
        // The thread ends with the client, which holds the other end of the queue.
        if let Err(error) = device.try_clone().and_then(|kernel| invalidations.run(kernel)) {
            tracing::error!(%error, "memory-mapped pages of this mount will not show changes by other hosts");
        }
        kernel_end.mounted(device.try_clone().map_err(failed)?);
        let served = device::split(device).and_then(|(ours, fusers)| {
            // The client's thread waits for exactly this.
            let _ = descriptors.send(ours);
            let mut config = Config::default();
            config.acl = SessionACL::All;
            Session::from_fd(adapter, fusers, SessionACL::All, config).and_then(Session::spawn)
        });
        served.map_err(|source| {
            // The kernel would hang everybody who looks at the mountpoint.
            let _ = kernel::unmount(&mount_point, UnmountFlags::DETACH);
            failed(source)
        })
    });
    match started {
        Ok(session) => {
            tracing::info!(mount_point = %mount_point.display(), source, local_reads, copy_threads, ?guest_locks, "mounted");
            Ok(Mounted { mount_point, session, client, stop, worker })
        }
        Err(error) => {
            // Ends the session with the cluster.
            let _ = stop.send(true);
            let _ = client.join();
            Err(error)
        }
    }
}

impl Mounted {
    /// Serves until somebody unmounts, or SIGTERM or SIGINT asks to. A mount that is in use is then detached: it goes
    /// away from the tree at once and is served until its last file is closed. A second signal ends it.
    ///
    /// # Errors
    /// When the kernel connection failed or the mount could not be taken away.
    pub fn run_until_unmounted_or_signalled(self) -> Result<(), MountError> {
        let Self { mount_point, session, client, stop, worker } = self;
        let (ended, end) = oneshot::channel();
        let watcher = std::thread::Builder::new()
            .name("weft-watch".into())
            .spawn(move || drop(ended.send(session.join())))
            .map_err(MountError::Thread)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(MountError::Thread)?;
        let orders = worker.as_ref().map_or_else(|| watch::channel(0).1, |worker| worker.stop_orders.clone());
        let served = runtime.block_on(wait(&mount_point, end, orders)).map_err(MountError::Thread)?;
        worker.iter().for_each(|worker| worker.log.put(Key::Leaving, &()));
        // The client's thread ends the session.
        let _ = stop.send(true);
        let (closed, closing) = oneshot::channel();
        std::thread::Builder::new()
            .name("weft-close".into())
            .spawn(move || drop(closed.send(client.join())))
            .map_err(MountError::Thread)?;
        let end = runtime.block_on(until_closed(closing)).map_err(MountError::Thread)?;
        match served {
            Served::Ended(result) => {
                if watcher.join().is_err() {
                    tracing::error!("the watching thread panicked");
                }
                result.map_err(|source| MountError::Session { mount_point: mount_point.clone(), source })?;
            }
            // fuser's thread still waits for the kernel; it ends with the process.
            Served::Abandoned => {}
        }
        if end == End::PassedOn {
            return Ok(());
        }
        match kernel::mounted_at(&mount_point).map_err(MountError::MountList)? {
            Some(filesystem) if filesystem == kernel::FILESYSTEM => Err(MountError::StillMounted { mount_point }),
            _ => Ok(()),
        }
    }

    /// Takes the mount away as a signal would, and ends.
    ///
    /// # Errors
    /// When it is in use, or could not be taken away.
    pub fn unmount(self) -> Result<(), MountError> {
        let failed = |error: Errno| MountError::Kernel { mount_point: self.mount_point.clone(), source: error.into() };
        kernel::unmount(&self.mount_point, UnmountFlags::empty()).map_err(failed)?;
        self.run_until_unmounted_or_signalled()
    }
}

enum Served {
    /// The kernel ended the connection: the mount is gone.
    Ended(io::Result<()>),
    /// Told twice to stop.
    Abandoned,
}

/// The session is closed, or the process was told to end meanwhile: a machine that is shut down waits for no cluster that is gone.
async fn until_closed(closing: oneshot::Receiver<std::thread::Result<End>>) -> io::Result<End> {
    let mut terminate = signal(SignalKind::terminate())?;
    let hurried = async {
        terminate.recv().await;
        tokio::time::sleep(LAST_WORDS).await;
    };
    tokio::select! {
        end = closing => Ok(end.ok().and_then(Result::ok).unwrap_or_else(|| {
            tracing::error!("the client's thread panicked");
            End::Lost
        })),
        () = hurried => {
            tracing::warn!("signalled to stop while the session was being closed: the session ends when its lease expires");
            Ok(End::Lost)
        }
    }
}

/// systemd and a terminal signal the supervisor and the worker alike, so the two counts are not added.
async fn wait(
    mount_point: &std::path::Path,
    end: oneshot::Receiver<io::Result<()>>,
    mut orders: watch::Receiver<u32>,
) -> io::Result<Served> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let (mut signals, mut obeyed) = (0u32, 0);
    tokio::pin!(end);
    loop {
        tokio::select! {
            result = &mut end => {
                return Ok(Served::Ended(result.unwrap_or_else(|_| Err(io::Error::other("fuser's thread panicked")))));
            }
            _ = terminate.recv() => signals += 1,
            _ = interrupt.recv() => signals += 1,
            Ok(()) = orders.changed() => {}
        }
        let count = signals.max(*orders.borrow());
        if std::mem::replace(&mut obeyed, count) == count {
            continue;
        }
        if count > 1 {
            tracing::warn!("second signal to stop: exiting with files open");
            return Ok(Served::Abandoned);
        }
        match kernel::unmount(mount_point, UnmountFlags::empty()) {
            Ok(()) => tracing::info!("unmounted"),
            Err(Errno::BUSY) => {
                tracing::warn!("in use: detached; it is served until the last file is closed");
                if let Err(error) = kernel::unmount(mount_point, UnmountFlags::DETACH) {
                    tracing::error!(%error, "could not be detached");
                }
            }
            // Somebody else took it away already.
            Err(Errno::INVAL) => {}
            Err(error) => tracing::error!(%error, "could not be unmounted"),
        }
    }
}
