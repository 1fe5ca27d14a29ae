//! The page cache during a job: left as it is, or emptied and kept empty.

use serde::Serialize;
use std::process::Command;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;
use xtask::command::attempt;

/// In so long, 30,000 reads of 4 KiB bring back 4 % of 3 GiB.
const DROP_EVERY: Duration = Duration::from_secs(1);
/// What `/proc/sys/vm/drop_caches` takes.
const PAGES: &str = "1";
const PAGES_AND_INODES: &str = "3";

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Cache {
    Cold,
    Warm,
}

impl Cache {
    /// Comes before each job.
    pub fn prepare(self) -> Result<(), String> {
        if self == Self::Cold {
            // Dirty pages cannot be dropped.
            rustix::fs::sync();
            drop_caches(PAGES_AND_INODES)?;
            // Loading fio is not to count among the reads of the job.
            attempt(Command::new("fio").arg("--version"));
        }
        Ok(())
    }

    /// A machine has more memory than an image that can be filled in a minute, so reads would soon find their blocks there.
    pub fn keep_during<T>(self, reads: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
        if self == Self::Warm {
            return reads();
        }
        let (running, ended) = channel::<()>();
        std::thread::scope(|scope| {
            let dropper = scope.spawn(move || {
                while ended.recv_timeout(DROP_EVERY) == Err(RecvTimeoutError::Timeout) {
                    drop_caches(PAGES)?;
                }
                Ok(())
            });
            let outcome = reads();
            drop(running);
            dropper.join().map_err(|_| "a thread panicked".to_owned())?.and(outcome)
        })
    }

    pub const fn description(self) -> &'static str {
        match self {
            Self::Cold => {
                "The page cache is dropped before each job, and once a second during the read jobs. What a system keeps in its own\n\
                 memory stays, as does a cache below the device, such as a hypervisor's."
            }
            Self::Warm => "The page cache is warm.",
        }
    }
}

fn drop_caches(what: &str) -> Result<(), String> {
    std::fs::write("/proc/sys/vm/drop_caches", what)
        .map_err(|e| format!("could not drop the page cache ({e}): run as root, or with --warm"))
}
