//! Starts a `weft dev` cluster and directs commands at it, for the tests and for `cargo xtask bench`.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

/// Completes `program` to a command on the cluster in `data`.
#[must_use]
pub fn command_on(mut program: Command, data: &Path, words: &[&str]) -> Command {
    let flag = if words.first() == Some(&"dev") { "--dir" } else { "--cluster" };
    program.args(words).env_remove("WEFT_CLUSTER").arg(flag).arg(data);
    program
}

/// Runs `dev` and waits until it is ready. `foreground` holds the process even after an error, so that the caller's cleanup ends it.
///
/// # Errors
/// When it ends first, or takes longer than `patience`.
pub fn start(
    dev: &mut Command,
    foreground: &mut Option<Child>,
    patience: Duration,
    on_line: impl Fn(&str) + Send + 'static,
) -> Result<(), String> {
    let child =
        dev.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().map_err(|e| format!("could not start weft: {e}"))?;
    let output = foreground.insert(child).stdout.take().ok_or("weft has no output")?;
    let (ready, is_ready) = sync_channel(1);
    // It reads to the end, so that a full pipe never blocks the process.
    std::thread::spawn(move || {
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            on_line(&line);
            if line.starts_with("ready:") {
                let _ = ready.try_send(());
            }
        }
    });
    is_ready.recv_timeout(patience).map_err(|error| match error {
        RecvTimeoutError::Timeout => format!("weft dev is not ready after {} s", patience.as_secs()),
        RecvTimeoutError::Disconnected => "weft dev ended before it was ready".to_owned(),
    })
}
