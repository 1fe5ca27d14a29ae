//! Running programs from tests: a failure shows the command and all it said.

use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};
use std::time::{Duration, Instant};

pub(crate) const GUARD: &str = "weft-test-guard";
const DEATH_PATIENCE: Duration = Duration::from_secs(10);

/// The `weft` binary under test: `$WEFT_BIN`, or the one beside the test program.
///
/// # Panics
/// When there is none.
#[must_use]
pub fn weft_binary() -> PathBuf {
    if let Some(path) = std::env::var_os("WEFT_BIN") {
        return PathBuf::from(path);
    }
    built_beside()
}

/// [`weft_binary`] for a process that runs under faketime, which cannot reach the clock of a static program. In place of the packed
/// program, that is the one beside the test program.
///
/// # Panics
/// When that one is static too.
#[must_use]
pub fn weft_binary_for_faketime() -> PathBuf {
    let is_dynamic = |program: &PathBuf| said(&output(Command::new("ldd").arg(program))).contains("libc.so");
    let program = Some(weft_binary()).filter(is_dynamic).unwrap_or_else(built_beside);
    assert!(is_dynamic(&program), "{} is static, so faketime would have no effect", program.display());
    program
}

/// Where cargo puts the programs of this test's profile. The test program lies below it, at a depth that is cargo's to choose.
pub(crate) fn profile_directory() -> PathBuf {
    let test = std::env::current_exe().unwrap();
    let found = test.ancestors().find(|directory| directory.join(GUARD).is_file());
    found.unwrap_or_else(|| panic!("{GUARD} is not built: cargo builds it with the tests of this package")).to_owned()
}

fn built_beside() -> PathBuf {
    let beside = profile_directory().join("weft");
    assert!(beside.is_file(), "{} is not built: run this test with `cargo xtask test NAME`", beside.display());
    beside
}

/// Directory for what is kept from one test run to the next (the guest kernel).
///
/// # Panics
/// When the test program lies in no target directory.
#[must_use]
pub fn cache_directory() -> PathBuf {
    profile_directory().with_file_name("guest")
}

/// Runs it; a failure is the test's failure.
///
/// # Panics
/// When it cannot be run or its exit status is not 0.
#[must_use]
pub fn run(command: &mut Command) -> String {
    try_run(command).unwrap_or_else(|error| panic!("{error}"))
}

/// Runs it, and returns its standard output.
///
/// # Errors
/// When it cannot be run or its exit status is not 0.
pub fn try_run(command: &mut Command) -> io::Result<String> {
    let output =
        command.output().map_err(|error| io::Error::other(format!("could not run {}: {error}", show(command))))?;
    if !output.status.success() {
        return Err(io::Error::other(format!("{} failed ({}):\n{}", show(command), output.status, said(&output))));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Opens a log that several processes write.
///
/// # Errors
/// As [`File::open`].
pub fn append_to(log: &Path) -> io::Result<File> {
    File::options().create(true).append(true).open(log)
}

/// Runs it, whatever becomes of it.
///
/// # Panics
/// When it cannot be run at all.
#[must_use]
pub fn output(command: &mut Command) -> Output {
    command.output().unwrap_or_else(|error| panic!("could not run {}: {error}", show(command)))
}

/// Waits for a process to end; whether it did.
#[must_use]
pub fn has_ended(process: &mut Child, patience: Duration) -> bool {
    let deadline = Instant::now() + patience;
    loop {
        if !matches!(process.try_wait(), Ok(None)) {
            return true;
        }
        if Instant::now() >= deadline {
            return false;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// The processes that this one has started, the newest last.
#[must_use]
pub fn children(parent: Pid) -> Vec<Pid> {
    let threads = std::fs::read_dir(format!("/proc/{}/task", parent.as_raw_pid())).into_iter().flatten().flatten();
    let listed: String =
        threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("children")).ok()).collect();
    listed.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)).collect()
}

/// Signals a process and its children, as what befalls their host: the supervisor and the worker of a mount each replace the other.
pub fn signal_family(parent: Pid, signal: Signal) {
    for process in std::iter::once(parent).chain(children(parent)) {
        // It may have ended.
        let _ = kill_process(process, signal);
    }
}

/// SIGKILL, also to its children, and not for ever waiting for the end: while a test fails, what the process waits for may be cut off. What
/// stays then goes with the test's namespace.
pub fn end(process: &mut Child) {
    if matches!(process.try_wait(), Ok(None)) {
        signal_family(Pid::from_child(process), Signal::KILL);
    }
    if !has_ended(process, DEATH_PATIENCE) {
        eprintln!("process {} stays although it was killed", process.id());
    }
}

/// Everything a program wrote.
#[must_use]
pub fn said(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

#[must_use]
pub fn show(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words.map(|word| word.to_string_lossy().into_owned()).collect::<Vec<_>>().join(" ")
}
