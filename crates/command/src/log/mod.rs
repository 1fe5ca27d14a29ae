//! The standard error of a daemon. A log that blocks or fails costs lines, and no request or heartbeat.
//!
//! Guarantees: after [`start`], no function here waits for the log, and a panic, an exit or an abort waits at most [`LAST_LINES_PATIENCE`].
//! Before it, lines are written at once, as a command for a person needs. Must not know: the format or the filter of the lines.

mod file;
mod queue;

pub use file::LogFile;

use queue::Queue;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, BufRead as _, BufReader, Read as _, Write};
use std::process::Stdio;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// This wait is shorter than a node's lease, which its parent surrenders only after the worker's exit.
pub const LAST_LINES_PATIENCE: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// A child's longer line is queued in pieces.
const LONGEST_RELAYED_BYTES: u64 = 16 << 10;

static QUEUE: OnceLock<Queue> = OnceLock::new();
/// Pipes of [`relay`] that have not reached their end.
static OPEN_RELAYS: AtomicUsize = AtomicUsize::new(0);

/// From now on one thread writes all lines, including the message of a panic.
pub fn start() {
    extern "C" fn at_exit() {
        await_last_lines();
    }
    extern "C" fn at_abort(signal: libc::c_int) {
        await_last_lines();
        // SAFETY: both calls are allowed in a signal handler, and have no preconditions.
        unsafe {
            libc::signal(signal, libc::SIG_DFL);
            libc::raise(signal);
        }
    }
    QUEUE.get_or_init(|| Queue::new(StandardError, close_other_descriptors));
    std::panic::set_hook(Box::new(|panic| {
        let (thread, backtrace) = (std::thread::current(), Backtrace::capture());
        line(format_args!("thread '{}' {panic}", thread.name().unwrap_or("<unnamed>")));
        if backtrace.status() == BacktraceStatus::Captured {
            line(backtrace);
        }
        // A worker's own hook ends the process next, without exit handlers.
        await_last_lines();
    }));
    // SAFETY: the handlers only read atomics and the clock, and sleep.
    unsafe {
        libc::atexit(at_exit);
        libc::signal(libc::SIGABRT, at_abort as extern "C" fn(libc::c_int) as libc::sighandler_t);
    }
}

/// A daemon's `eprintln!`, which would block on a hung log and panic on a full one.
pub fn line(text: impl std::fmt::Display) {
    send(format!("{text}\n").as_bytes());
}

/// How many lines of this process did not fit into the queue or could not be written.
#[must_use]
pub fn lost_lines() -> u64 {
    QUEUE.get().map_or(0, Queue::lost_lines)
}

/// For a tracing subscriber. Each write is one line, and never fails.
pub struct Writer;

impl Write for Writer {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        send(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// An output for a child that ends before this process. The child's lines join the queue, so it never waits for the log.
#[must_use]
pub fn relay() -> Stdio {
    let relayed = io::pipe().and_then(|(output, input)| {
        let open = OpenRelay::new();
        std::thread::Builder::new().name("weft-relay".into()).spawn(move || {
            let (_open, mut output, mut line) = (open, BufReader::new(output), Vec::new());
            while output.by_ref().take(LONGEST_RELAYED_BYTES).read_until(b'\n', &mut line).is_ok_and(|bytes| bytes > 0)
            {
                send(&std::mem::take(&mut line));
            }
        })?;
        Ok(input.into())
    });
    // A lack of threads or descriptors must not keep the child from running.
    relayed.unwrap_or_else(|_| Stdio::inherit())
}

struct OpenRelay(());

impl OpenRelay {
    fn new() -> Self {
        OPEN_RELAYS.fetch_add(1, Ordering::SeqCst);
        Self(())
    }
}

impl Drop for OpenRelay {
    fn drop(&mut self) {
        OPEN_RELAYS.fetch_sub(1, Ordering::SeqCst);
    }
}

fn send(line: &[u8]) {
    match QUEUE.get() {
        Some(queue) => queue.send(line),
        // There is no other place to report the failure.
        None => drop(io::stderr().write_all(line)),
    }
}

fn await_last_lines() {
    let deadline = Instant::now() + LAST_LINES_PATIENCE;
    let is_written = || OPEN_RELAYS.load(Ordering::SeqCst) == 0 && QUEUE.get().is_none_or(Queue::is_empty);
    while !is_written() && Instant::now() < deadline {
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Unlike [`io::Stderr`], it takes no lock and reports a descriptor that is not open for writing.
struct StandardError;

impl Write for StandardError {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(rustix::io::write(rustix::stdio::stderr(), bytes)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A thread that writes to a frozen file system survives SIGKILL. With a descriptor table of its own, it does not keep the ports, locks and
/// sockets of its dead process open.
fn close_other_descriptors() {
    // SAFETY: the first call gives this thread its own table, and the second runs only then. This thread uses no descriptor but 2.
    unsafe {
        if libc::syscall(libc::SYS_close_range, 3, u32::MAX, libc::CLOSE_RANGE_UNSHARE) == 0 {
            libc::syscall(libc::SYS_close_range, 0, 1, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::Command;

    const ENDING: &str = "DAEMON_TEST_ENDING";
    const ENDINGS: [(&str, Option<i32>, Option<i32>); 3] =
        [("exit", Some(7), None), ("abort", None, Some(libc::SIGABRT)), ("panic", Some(8), None)];

    /// Runs the test `name` again as a daemon, which logs more than a pipe holds, has a child do the same, and ends.
    fn daemon(name: &str, ending: &str) -> Command {
        if let Ok(ending) = std::env::var(ENDING) {
            rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable).unwrap();
            start();
            (0..1000).for_each(|number| line(format_args!("{number:100}")));
            assert!(Command::new("seq").args(["-f", "%100g", "1000"]).stdout(relay()).status().unwrap().success());
            match ending.as_str() {
                "exit" => std::process::exit(7),
                "abort" => std::process::abort(),
                _ => drop(std::thread::spawn(|| panic!("on purpose")).join()),
            }
            // SAFETY: `_exit` has no preconditions.
            unsafe { libc::_exit(8) }
        }
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args([name, "--nocapture"]).env(ENDING, ending).env("RUST_BACKTRACE", "0").stdout(Stdio::null());
        command
    }

    #[test]
    fn the_last_lines_arrive_however_a_daemon_ends() {
        for (ending, code, signal) in ENDINGS {
            let ended = daemon("the_last_lines_arrive", ending).output().unwrap();
            assert_eq!((ended.status.code(), ended.status.signal()), (code, signal));
            let log = String::from_utf8(ended.stderr).unwrap();
            assert_eq!(log.lines().filter(|line| line.starts_with(' ') && line.len() == 100).count(), 2000, "{ending}");
            assert_eq!(log.contains("panicked at") && log.contains("on purpose"), ending == "panic");
        }
    }

    #[test]
    fn a_daemon_ends_although_its_log_is_never_read() {
        let start = |ending| daemon("a_daemon_ends_although", ending).stderr(Stdio::piped()).spawn().unwrap();
        for (mut child, code, signal) in ENDINGS.map(|(ending, code, signal)| (start(ending), code, signal)) {
            let status = child.wait().unwrap();
            assert_eq!((status.code(), status.signal()), (code, signal));
        }
    }
}
