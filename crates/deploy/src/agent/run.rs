//! Runs the programs of a server, each with a time limit.

use super::{Answer, failed};
use std::fs::File;
use std::io::{Read as _, Seek as _, Write as _};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// A journal of 64 GiB is filled with zeros, and apt may wait for another installation.
const PATIENCE: Duration = Duration::from_secs(20 * 60);
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
const MAX_OUTPUT_BYTES: u64 = 1 << 20;
const ERROR_LINES: usize = 4;

/// In an environment that does not depend on the login.
pub(super) fn command(words: &[&str]) -> Command {
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).current_dir("/").env_remove("WEFT_CLUSTER");
    command.envs([("PATH", PATH), ("LC_ALL", "C.UTF-8"), ("DEBIAN_FRONTEND", "noninteractive")]);
    // Ubuntu's needrestart would restart the node without maintenance.
    command.env("NEEDRESTART_SUSPEND", "1");
    command
}

/// Its standard output, trimmed.
pub(super) fn run(words: &[&str]) -> Answer<String> {
    finish(&mut command(words), "")
}

/// A token must not show in the list of processes.
pub(super) fn run_with_input(words: &[&str], input: &str) -> Answer<String> {
    finish(&mut command(words), input)
}

pub(super) fn finish(command: &mut Command, input: &str) -> Answer<String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let doing = || format!("run {name}");
    // Not pipes: a daemon that the program starts could keep one open.
    let memory = || rustix::fs::memfd_create("output", rustix::fs::MemfdFlags::CLOEXEC).map(File::from);
    let (output, errors) = (memory().map_err(failed(doing()))?, memory().map_err(failed(doing()))?);
    command.stdin(Stdio::piped());
    command.stdout(output.try_clone().map_err(failed(doing()))?).stderr(errors.try_clone().map_err(failed(doing()))?);
    let mut child = command.spawn().map_err(failed(doing()))?;
    // A program that does not read it has failed, and says why.
    let _ = child.stdin.take().map(|mut stdin| stdin.write_all(input.as_bytes()));
    let deadline = Instant::now() + PATIENCE;
    let status = loop {
        match child.try_wait().map_err(failed(doing()))? {
            Some(status) => break status,
            None if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(5)),
            None => {
                let _ = child.kill();
                return Err(format!("{name} has not ended within {} minutes", PATIENCE.as_secs() / 60));
            }
        }
    };
    let (output, errors) = (contents(output), contents(errors));
    if status.success() {
        return Ok(output);
    }
    Err(match last_lines(if errors.is_empty() { &output } else { &errors }) {
        said if said.is_empty() => format!("{name} ended with {status}"),
        said => said.strip_prefix("weft: ").unwrap_or(&said).to_owned(),
    })
}

fn contents(mut file: File) -> String {
    let mut bytes = Vec::new();
    let _ = file.rewind().and_then(|()| file.take(MAX_OUTPUT_BYTES).read_to_end(&mut bytes));
    String::from_utf8_lossy(&bytes).trim().to_owned()
}

fn last_lines(text: &str) -> String {
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    lines[lines.len().saturating_sub(ERROR_LINES)..].join(" ").replace(char::is_control, " ")
}

/// What the unit's own processes wrote last, without systemd's remarks.
pub(super) fn last_log_lines(unit: &str) -> String {
    let words = ["journalctl", "--no-pager", "--quiet", "--boot", "--output=cat", "--lines=1"];
    last_lines(&run(&[&words[..], &[&format!("_SYSTEMD_UNIT={unit}")]].concat()).unwrap_or_default())
}
