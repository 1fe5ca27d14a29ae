//! Opens the log file of a mount in the background.
//!
//! Guarantees: a file system that is read-only, full, frozen or hung does not prevent the mount.

use crate::failure::{Outcome, While};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// The fallback log is in memory, so it stays writable when `/var/log` is full or frozen.
const SPARE_LOG: &str = "/run/weft-mount.log";
const OPEN_PATIENCE: Duration = Duration::from_secs(5);

pub struct LogFile {
    pub file: File,
    pub path: PathBuf,
}

impl LogFile {
    /// Opens `wanted`, or else [`SPARE_LOG`], or else nothing, and warns of each failure.
    ///
    /// # Errors
    /// When the process can open no file at all.
    pub fn open(wanted: &Path) -> Outcome<Self> {
        const NOWHERE: &str = "/dev/null";
        for (path, next) in [(wanted, SPARE_LOG), (Path::new(SPARE_LOG), NOWHERE)] {
            match append_to(path) {
                Ok(file) => return Ok(Self { file, path: path.to_owned() }),
                Err(error) => super::line(format_args!(
                    "weft: warning: cannot open the log {} ({error}), so the mount logs to {next}",
                    path.display()
                )),
            }
        }
        // Read-only, so that each line fails and is counted as lost.
        Ok(Self { file: File::open(NOWHERE).doing(format!("open {NOWHERE}"))?, path: NOWHERE.into() })
    }
}

fn append_to(path: &Path) -> io::Result<File> {
    if open_hangs(path) {
        return Err(io::Error::other(format!("its file system has not answered for {} s", OPEN_PATIENCE.as_secs())));
    }
    // The flag is for a FIFO without a reader.
    OpenOptions::new().create(true).append(true).custom_flags(libc::O_NONBLOCK).open(path)
}

/// A child tries first, because a thread that waits for a frozen file system would keep this command from ending. The child leaves a FIFO
/// alone, whose reader would see the end of its input.
fn open_hangs(path: &Path) -> bool {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", r#"[ -p "$0" ] || : >> "$0""#]).arg(path);
    let Ok(mut child) = shell.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn() else {
        return false;
    };
    let deadline = Instant::now() + OPEN_PATIENCE;
    while matches!(child.try_wait(), Ok(None)) {
        if Instant::now() >= deadline {
            // It ends when the file system answers.
            let _ = child.kill();
            return true;
        }
        std::thread::sleep(super::POLL_INTERVAL);
    }
    false
}
