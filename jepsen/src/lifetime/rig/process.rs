//! Child processes of a life: system tools, and `weft` commands with a time limit.

use crate::lifetime::report::{Doing, Outcome, time_of_day};
use rustix::fs::{MemfdFlags, memfd_create};
use std::fs::File;
use std::io::{Read, Seek, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use weft_tests::program::{has_ended, show, try_run};

/// Runs a system tool that has to succeed.
pub fn run(command: &mut Command) -> Outcome {
    try_run(command).map(drop).doing("run a tool")
}

fn append_to(log: &Path) -> Outcome<File> {
    weft_tests::program::append_to(log).doing(format_args!("open {}", log.display()))
}

/// Starts a long-lived process whose output goes to `log`.
pub fn spawn_logged(command: &mut Command, log: &Path) -> Outcome<Child> {
    writeln!(append_to(log)?, "---- {} {}", time_of_day(), show(command)).doing("write a log")?;
    command.stdin(Stdio::null()).stdout(append_to(log)?).stderr(append_to(log)?);
    command.spawn().doing(format_args!("run {}", show(command)))
}

/// How a command ended.
pub struct Answer {
    /// `None`: it was killed, at its time limit or otherwise.
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Answer {
    pub fn succeeded(&self) -> bool {
        self.code == Some(0)
    }

    pub fn said(&self) -> String {
        let killed = if self.code.is_none() { " (it did not end, and was killed)" } else { "" };
        format!("{}{killed}", [self.stdout.as_str(), &self.stderr].concat().trim())
    }
}

/// Runs a command for `limit` at most, and records it in `log`.
pub fn ask(command: &mut Command, limit: Duration, log: &Path) -> Outcome<Answer> {
    let buffer = || memfd_create("output", MemfdFlags::CLOEXEC).map(File::from).doing("create a buffer");
    let (stdout, stderr, began) = (buffer()?, buffer()?, time_of_day());
    command.stdin(Stdio::null());
    command.stdout(stdout.try_clone().doing("share a buffer")?).stderr(stderr.try_clone().doing("share a buffer")?);
    let mut child = command.spawn().doing(format_args!("run {}", show(command)))?;
    let code = if has_ended(&mut child, limit) {
        child.wait().doing("wait for a command")?.code()
    } else {
        weft_tests::program::end(&mut child);
        None
    };
    let text = |mut file: File| {
        let mut bytes = Vec::new();
        file.rewind().and_then(|()| file.read_to_end(&mut bytes)).doing("read a buffer")?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    let answer = Answer { code, stdout: text(stdout)?, stderr: text(stderr)? };
    // JSON is long, and polled often.
    let shown: String = answer.stdout.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(1000).collect();
    let entry = format!("{began} to {} {}: {code:?}\n  {shown}\n{}", time_of_day(), show(command), answer.stderr);
    append_to(log)?.write_all(entry.as_bytes()).doing("write a log")?;
    Ok(answer)
}
