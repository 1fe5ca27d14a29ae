//! A worker's side of its supervision: what it inherits, its pulse, its status file, orders to stop, and the replacement of a dead supervisor.

use super::line::{self, Kept, Message};
use super::{Crashes, Role, process_of};
use crate::former::Claim;
use crate::mount::MountOptions;
use rustix::net::RecvFlags;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use weft_client::crash::{CrashLog, Key};
use weft_client::{Client, boot_time};
use weft_command::mount_status::MountStatus;
use weft_command::process::ProcessName;
use weft_proto::control::{ControlRequest, Restarts};
use weft_types::EventKind;

const PULSE: Duration = Duration::from_secs(1);
/// Whoever kills both processes at once must not find a third one afterwards.
const REPLACE_SUPERVISOR_AFTER: Duration = Duration::from_secs(1);
/// A new leader knows nothing of earlier reports.
const REPORT_RESTARTS_EVERY: Duration = Duration::from_secs(4);
/// As the runtime of Rust has it.
const PANIC_CODE: i32 = 101;

/// What a successor gets of a crashed worker, besides the log.
pub struct Inherited {
    pub device: OwnedFd,
    pub claim: Option<OwnedFd>,
}

pub struct Worker {
    pub log: CrashLog,
    /// How many signals to stop the supervisor has had.
    pub stop_orders: watch::Receiver<u32>,
    command: Vec<String>,
    state: Mutex<State>,
}

struct State {
    line: Arc<OwnedFd>,
    supervisor: Option<ProcessName>,
    /// The process that the operator has started.
    first_supervisor_id: u32,
    kept: Option<Kept>,
}

impl Worker {
    /// Also returns whether the supervisor wants a take-over, and what a crashed worker has left.
    pub fn begin(command: &[String]) -> io::Result<(Arc<Self>, bool, Option<Inherited>)> {
        Role::Worker.assume();
        end_on_panic();
        let line = Arc::new(line::inherited()?);
        let Some((Message::Begin { take_over }, kept)) = line::receive(&line, RecvFlags::empty())? else {
            return Err(io::Error::other("no supervisor has started this process"));
        };
        let (log, inherited) = match &kept {
            Some(Kept { log: [first, second], device, claim }) => {
                let claim = claim.as_ref().map(OwnedFd::try_clone).transpose()?;
                let log = CrashLog::open([first.try_clone()?, second.try_clone()?])?;
                (log, Some(Inherited { device: device.try_clone()?, claim }))
            }
            None => (CrashLog::new()?, None),
        };
        let first_supervisor_id = std::os::unix::process::parent_id();
        let state = Mutex::new(State { line, supervisor: process_of(first_supervisor_id), first_supervisor_id, kept });
        let (orders, stop_orders) = watch::channel(0);
        let worker = Arc::new(Self { log, stop_orders, command: command.to_vec(), state });
        let listener = Arc::clone(&worker);
        std::thread::Builder::new().name("weft-line".into()).spawn(move || listener.listen(&orders))?;
        Ok((worker, take_over, inherited))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn supervisor_id(&self) -> u32 {
        self.state().first_supervisor_id
    }

    fn listen(&self, orders: &watch::Sender<u32>) {
        loop {
            let line = Arc::clone(&self.state().line);
            while let Ok(Some((message, _))) = line::receive(&line, RecvFlags::empty()) {
                if let Message::Stop { signals } = message {
                    orders.send_replace(signals);
                }
            }
            if self.state().kept.is_none() {
                // The command was killed before it had mounted.
                std::process::exit(1);
            }
            std::thread::sleep(REPLACE_SUPERVISOR_AFTER);
            match self.replace_supervisor() {
                Ok(()) => tracing::error!("the mount's supervisor has died: another one is started"),
                Err(error) => tracing::error!(%error, "the mount's supervisor has died, and no other could be started"),
            }
        }
    }

    fn replace_supervisor(&self) -> io::Result<()> {
        let (ours, supervisors) = line::pair()?;
        line::send(&ours, &serving()?, self.state().kept.as_ref())?;
        let mut child = Role::Supervisor.start(&self.command, supervisors)?;
        let mut state = self.state();
        (state.line, state.supervisor) = (Arc::new(ours), process_of(child.id()));
        std::thread::Builder::new().spawn(move || child.wait()).map(drop)
    }

    /// The log has all that a successor needs, from now on.
    pub fn can_be_replaced(&self, device: BorrowedFd<'_>, claim: Option<&Claim>) -> io::Result<()> {
        let mut state = self.state();
        if state.kept.is_none() {
            let [first, second] = self.log.files().map(|file| file.try_clone_to_owned());
            let claim = claim.map(|claim| claim.file().try_clone_to_owned()).transpose()?;
            let kept = Kept { log: [first?, second?], device: device.try_clone_to_owned()?, claim };
            line::send(&state.line, &serving()?, Some(&kept))?;
            state.kept = Some(kept);
        }
        Ok(())
    }

    /// Runs on the thread that serves, so that it stops when that thread hangs.
    pub async fn pulse(self: Arc<Self>) {
        loop {
            // A full line has pulses enough, and a broken one is noticed by its reader.
            let _ = line::send(&self.state().line, &Message::Pulse, None);
            sleep(PULSE).await;
        }
    }

    pub async fn publish_status(self: Arc<Self>, client: Client, options: MountOptions, file: PathBuf) {
        for (dead, mount) in MountStatus::all().unwrap_or_default() {
            if mount.mount_point == options.mount_point && dead != file && !mount.has_process() {
                // Another mount may have been faster.
                let _ = std::fs::remove_file(dead);
            }
        }
        loop {
            let status = MountStatus {
                mount_point: options.mount_point.clone(),
                volume: options.volume.clone(),
                identity: options.connect.identity.clone(),
                bind: options.connect.bind,
                host: options.connect.host.clone(),
                command: self.command.clone(),
                session: client.session(),
                lease_end: client.lease_end(),
                is_fenced: client.is_fenced(),
                has_guest_locks: options.guest_locks == crate::GuestLocks::On,
                processes: process_of(std::process::id()).into_iter().chain(self.state().supervisor).collect(),
            };
            if let Err(error) = status.write(&file) {
                tracing::debug!(%error, "the status file was not written");
            }
            sleep(PULSE).await;
        }
    }

    /// For health and the event list. A cluster of an earlier release refuses both, until it is upgraded.
    pub async fn report_restarts(self: Arc<Self>, client: Client) {
        let Some(Crashes { count, last_at, last_cause, has_failed_requests }) = self.log.get(Key::Crashes) else {
            return;
        };
        let outcome = if has_failed_requests { "the requests in flight have failed" } else { "no request has failed" };
        let what = format!("the mount's process {last_cause} and was replaced (restart {count}); {outcome}");
        let session = client.session();
        let mut event = Some(ControlRequest::HostEvent { session, kind: EventKind::MountRestarted, what });
        while !client.is_fenced() {
            let restarts = Restarts { count, last_seconds_ago: boot_time().since(last_at).as_secs() };
            let reported = client.ask_leader(ControlRequest::Restarted { session, restarts }, PULSE).await;
            if let Some(request) = event.take_if(|_| reported.is_ok()) {
                // The supervisor's log has the same.
                let _ = client.ask_leader(request, REPORT_RESTARTS_EVERY).await;
            }
            sleep(REPORT_RESTARTS_EVERY).await;
        }
    }
}

fn serving() -> io::Result<Message> {
    let worker = process_of(std::process::id()).ok_or_else(|| io::Error::other("/proc is not mounted"))?;
    Ok(Message::Serving { worker })
}

/// Unwinding would answer the task's request with EIO and leave the others with a broken state. The successor has neither fault.
fn end_on_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        // SAFETY: `_exit` has no preconditions. `exit` would run handlers while other threads still work.
        unsafe { libc::_exit(PANIC_CODE) }
    }));
}
