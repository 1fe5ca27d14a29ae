//! The supervisor of a mount: waits for its worker to end, and starts the next one if that was a crash.
//!
//! Guarantees: a successor starts only when its predecessor runs no more code; a worker that may have handed the mount over gets none; time
//! in which the supervisor or the worker could not run is not held against the worker.

use super::line::{self, Kept, Message};
use super::silence::{Silence, Threads, Verdict};
use super::{Crashes, Role, process_of};
use crate::kernel;
use crate::mutants::{Mutant, planted};
use crate::negotiated::resends;
use rustix::net::RecvFlags;
use rustix::process::Signal;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, ExitStatus};
use std::time::{Duration, Instant};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{MissedTickBehavior, interval, sleep};
use weft_client::boot_time;
use weft_client::crash::{CrashLog, Key};
use weft_command::process::ProcessName;

const TICK: Duration = Duration::from_millis(500);
/// As a node's heartbeats have it. Every guest waits for the mount, and its lease ends if they crowd it out.
const NICER_BY: i32 = 10;
/// After the second signal the worker has one second to close its session.
const LAST_TICKS: u32 = 2;
/// A killed process closes its files when all its threads have left the kernel. One of them may wait there for the successor.
const KILL_PATIENCE: Duration = Duration::from_millis(500);
/// A killed thread that still waits for a processor could take a request from the kernel that was resent for the successor.
const STARVED_KILL_PATIENCE: Duration = Duration::from_secs(120);
/// A worker that fails by itself within this time was probably brought down by a request that the kernel has sent again.
const SHORT_LIFE: Duration = Duration::from_secs(10);
const SHORT_LIVES_BEFORE_FAILING_REQUESTS: u32 = 3;
const MOST_SHORT_LIVES: u32 = 10;
const START_AGAIN: Duration = Duration::from_millis(200);

/// Supervises a mount until it ends, and returns the exit code for that.
///
/// `command` has the arguments of `weft` that mount in the background. `role` is `Some` in a process that a worker has started.
///
/// # Errors
/// When the first worker cannot be started, or the mount is given up.
pub fn supervise(command: &[String], take_over: bool, role: Option<Role>) -> io::Result<u8> {
    Role::Supervisor.assume();
    // All later threads and processes of the mount inherit it.
    if role.is_none()
        && let Err(error) = rustix::process::nice(-NICER_BY)
    {
        tracing::debug!(%error, "the mount has no priority over other programs");
    }
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let signals = [unix::signal(SignalKind::terminate())?, unix::signal(SignalKind::interrupt())?];
        let mut supervisor =
            Supervisor { command, signals, signal_count: 0, kept: None, short_lives: ShortLives::default() };
        let mut worker = match role {
            Some(_) => Watched::new(line::inherited()?, None)?,
            None => supervisor.start(take_over)?,
        };
        loop {
            let end = supervisor.watch(&mut worker).await?;
            let status = worker.reap().await;
            if !supervisor.prepare_successor(end, status, worker.began.elapsed())? {
                let code = status.and_then(|status| status.code()).and_then(|code| u8::try_from(code).ok());
                return Ok(code.unwrap_or(u8::from(end != End::Stopped && status.is_some())));
            }
            worker = supervisor.start_successor().await?;
        }
    })
}

struct Supervisor<'a> {
    command: &'a [String],
    signals: [unix::Signal; 2],
    signal_count: u32,
    /// `None` until the first worker serves.
    kept: Option<Kept>,
    short_lives: ShortLives,
}

/// Workers in a row that have failed soon after their start.
#[derive(Default)]
struct ShortLives {
    all: u32,
    /// Only these end the mount. A hang is the supervisor's own judgement, which may be wrong.
    crashes: u32,
}

impl ShortLives {
    fn count(&mut self, end: End, status: Option<ExitStatus>, life: Duration) {
        let is_own_fault = end == End::Hung || status.is_some_and(|status| status.signal() != Some(libc::SIGKILL));
        let is_short = is_own_fault && life < SHORT_LIFE;
        let is_crash = is_short && (end != End::Hung || planted(Mutant::GiveUpAfterHangs));
        self.all = if is_short { self.all.saturating_add(1) } else { 0 };
        self.crashes = if is_crash { self.crashes + 1 } else { 0 };
    }

    const fn end_the_mount(&self) -> bool {
        self.crashes >= MOST_SHORT_LIVES
    }
}

struct Watched {
    line: AsyncFd<OwnedFd>,
    /// `None` for the worker that has started this supervisor.
    child: Option<Child>,
    process: Option<ProcessName>,
    began: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Died,
    Hung,
    /// By signals to the supervisor.
    Stopped,
}

impl Watched {
    fn new(line: OwnedFd, child: Option<Child>) -> io::Result<Self> {
        // SAFETY: it owns the descriptor, which nothing closes or replaces before it is dropped.
        let line = unsafe { AsyncFd::register_with_interest(line, Interest::READABLE)? };
        let process = child.as_ref().and_then(|child| process_of(child.id()));
        Ok(Self { line, child, process, began: Instant::now() })
    }

    async fn next(&self) -> io::Result<Option<(Message, Option<Kept>)>> {
        self.line.async_io(Interest::READABLE, |line| line::receive(line, RecvFlags::DONTWAIT)).await
    }

    /// Returns when no thread of the worker runs its code any more. `None` when its status is unknown.
    async fn reap(&mut self) -> Option<ExitStatus> {
        self.process.iter().for_each(|process| process.signal(Signal::KILL));
        let began = Instant::now();
        loop {
            let status = self.child.as_mut().and_then(|child| child.try_wait().ok().flatten());
            let is_gone = self.child.is_none() && self.process.is_none_or(|process| !process.is_alive());
            let is_starved = || began.elapsed() < STARVED_KILL_PATIENCE && Threads::of(self.process).any_is_runnable();
            if status.is_some() || (is_gone || began.elapsed() >= KILL_PATIENCE) && !is_starved() {
                if let Some(mut child) = self.child.take().filter(|_| status.is_none()) {
                    drop(std::thread::Builder::new().spawn(move || child.wait()));
                }
                // A thread that waits for a frozen log delays the reaping, and must not hide a crash.
                return status.or_else(|| self.process?.exit_status());
            }
            sleep((began.elapsed() / 10).clamp(Duration::from_millis(1), TICK)).await;
        }
    }
}

impl Supervisor<'_> {
    fn start(&self, take_over: bool) -> io::Result<Watched> {
        let (ours, workers) = line::pair()?;
        line::send(&ours, &Message::Begin { take_over }, self.kept.as_ref())?;
        Watched::new(ours, Some(Role::Worker.start(self.command, workers)?))
    }

    /// A machine that is out of memory or processes may have them again soon, and guests wait meanwhile.
    async fn start_successor(&mut self) -> io::Result<Watched> {
        loop {
            let error = match self.start(false) {
                Ok(worker) => return Ok(worker),
                Err(error) => error,
            };
            tracing::error!(%error, "the next process of the mount could not be started; trying again");
            tokio::select! {
                () = sleep(START_AGAIN) => {}
                () = signalled(&mut self.signals) => return Err(error),
            }
        }
    }

    async fn watch(&mut self, worker: &mut Watched) -> io::Result<End> {
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut silence, mut last_ticks, mut died) = (Silence::default(), 0, End::Died);
        loop {
            tokio::select! {
                biased;
                message = worker.next() => match message? {
                    Some((Message::Serving { worker: process }, kept)) => (worker.process, self.kept) = (Some(process), kept),
                    Some(_) => silence = Silence::default(),
                    None => return Ok(died),
                },
                () = signalled(&mut self.signals) => {
                    self.signal_count += 1;
                    // The worker's end is noticed by the line.
                    let _ = line::send(worker.line.get_ref(), &Message::Stop { signals: self.signal_count }, None);
                    if self.kept.is_none() {
                        // A worker that is still connecting reads no order.
                        worker.process.iter().for_each(|process| process.signal(Signal::TERM));
                    }
                    if self.kept.is_none() || self.signal_count > 1 {
                        died = End::Stopped;
                        ticks.reset();
                    }
                }
                _ = ticks.tick() => {
                    last_ticks += u32::from(self.signal_count > 1);
                    if last_ticks >= LAST_TICKS || worker.process.is_some_and(|process| !process.is_alive()) {
                        return Ok(died);
                    }
                    match self.kept.is_some().then(|| silence.extend(TICK, || Threads::of(worker.process))) {
                        Some(Verdict::Hung) => return Ok(End::Hung),
                        Some(Verdict::Stopped) => {
                            worker.process.iter().for_each(|process| process.signal(Signal::CONT));
                            tracing::warn!("the mount's process was stopped by a signal: continuing it");
                        }
                        Some(Verdict::Wait) | None => {}
                    }
                }
            }
        }
    }

    /// Whether the worker is to have a successor.
    fn prepare_successor(&mut self, end: End, status: Option<ExitStatus>, life: Duration) -> io::Result<bool> {
        let Some(kept) = self.kept.as_mut().filter(|_| end != End::Stopped) else { return Ok(false) };
        let log = CrashLog::open([kept.log[0].try_clone()?, kept.log[1].try_clone()?])?;
        if log.has(Key::Leaving) {
            return Ok(false);
        }
        let last_cause = match (end, status.and_then(|status| status.signal()), status) {
            (End::Hung, ..) => "hung".to_owned(),
            (_, Some(libc::SIGKILL), _) => "was killed (by kill -9 or the OOM killer)".to_owned(),
            (_, Some(signal), _) => format!("died of signal {signal}"),
            (_, None, Some(_)) => "panicked".to_owned(),
            (_, None, None) => "died".to_owned(),
        };
        self.short_lives.count(end, status, life);
        if self.short_lives.end_the_mount() {
            let why =
                format!("its process {last_cause} {MOST_SHORT_LIVES} times in a row: unmount it and mount it again");
            return Err(io::Error::other(why));
        }
        let can_resend = log.get::<Vec<u8>>(Key::Negotiated).is_some_and(|init| resends(&init));
        let has_failed_requests = !can_resend || self.short_lives.all >= SHORT_LIVES_BEFORE_FAILING_REQUESTS;
        if has_failed_requests {
            kept.device = kernel::clone_device(&kept.device)?;
        }
        let count = log.get::<Crashes>(Key::Crashes).map_or(1, |before| before.count.saturating_add(1));
        tracing::error!(count, has_failed_requests, "the mount's process {last_cause}: starting the next one");
        log.put(Key::Crashes, &Crashes { count, last_at: boot_time(), last_cause, has_failed_requests });
        Ok(true)
    }
}

async fn signalled([terminate, interrupt]: &mut [unix::Signal; 2]) {
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crashes_in_a_row_end_a_mount_and_hangs_never_do() {
        let ends_mount = |end: End, signal: i32| {
            let mut lives = ShortLives::default();
            (0..100).any(|_| {
                lives.count(end, Some(ExitStatus::from_raw(signal)), SHORT_LIFE / 2);
                lives.end_the_mount()
            })
        };
        assert!(ends_mount(End::Died, libc::SIGSEGV));
        assert!(!ends_mount(End::Died, libc::SIGKILL) && !ends_mount(End::Hung, libc::SIGKILL));
        crate::mutants::plant(Some(Mutant::GiveUpAfterHangs));
        assert!(ends_mount(End::Hung, libc::SIGKILL));
    }
}
