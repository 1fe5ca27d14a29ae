//! A mount is two processes (decision 0065). The worker serves it. The supervisor keeps the FUSE device and the crash log open, and replaces
//! a worker that crashes or hangs. A worker replaces its supervisor likewise, so the death of either one alone does not end the mount.
//!
//! Both run the same build of the program, also after an upgrade has replaced its file. Must not know: what the kernel's requests mean.

mod line;
mod silence;
mod supervisor;
mod worker;

pub use supervisor::supervise;
pub(crate) use worker::{Inherited, Worker};

use serde::{Deserialize, Serialize};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};
use weft_command::process::ProcessName;
use weft_types::BootTime;

/// Comes last in the command line of a process that the other one has started, and names its role.
pub const ROLE_FLAG: &str = "--role";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    Worker,
    /// Of the worker that has started it.
    Supervisor,
}

impl Role {
    const fn name(self) -> &'static str {
        match self {
            Self::Worker => "worker",
            Self::Supervisor => "supervisor",
        }
    }

    /// The worker has a memory budget, and if it exceeds that, its replacement is the cure. Without the supervisor there is none.
    fn assume(self) {
        let score = if self == Self::Worker { "-900" } else { "-1000" };
        // A container may refuse it.
        let _ = std::fs::write("/proc/self/oom_score_adj", score);
        // `ps` and `pgrep` would call it `exe`.
        let _ = rustix::thread::set_name(c"weft");
        crate::mount::ignore_hangups();
    }

    /// `command` has the arguments of `weft` that mount in the background.
    fn start(self, command: &[String], line: OwnedFd) -> io::Result<Child> {
        let program = std::env::args_os().next().unwrap_or_else(|| "weft".into());
        let role = ["--foreground", ROLE_FLAG, self.name()];
        Command::new("/proc/self/exe").arg0(program).args(command).args(role).stdin(line).spawn()
    }
}

impl std::str::FromStr for Role {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        [Self::Worker, Self::Supervisor].into_iter().find(|role| role.name() == name).ok_or("it is not for typing")
    }
}

/// What the supervisor tells a successor through the crash log.
#[derive(Clone, Serialize, Deserialize, Debug)]
pub(crate) struct Crashes {
    pub count: u32,
    pub last_at: BootTime,
    /// Ends the sentence "its process ...".
    pub last_cause: String,
    /// The requests in flight have failed, and the kernel does not send them again.
    pub has_failed_requests: bool,
}

fn process_of(id: u32) -> Option<ProcessName> {
    ProcessName::of(i32::try_from(id).ok()?)
}
