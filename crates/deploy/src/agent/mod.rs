//! The agent: runs on a server, answers the requests on its standard input one by one, and ends with that input.
//!
//! Guarantees: only [`Request::Act`] changes anything of the server that outlives it; an action that has begun is finished although the command has ended.

mod cluster;
mod directories;
mod libvirt;
mod machine;
mod mounting;
mod network;
mod node_setup;
mod package;
mod processes;
mod proxmox;
mod run;

pub(crate) use network::has_address;

use crate::facts::{INSTALLED_PROGRAM, NODE_DIRECTORY};
use crate::protocol::{Action, MARK, READY, Request};
use run::{run, run_with_input};
use rustix::fs::{FlockOperation, Mode, flock};
use serde::Serialize;
use serde_json::Value;
use std::fs::File;
use std::io::{BufRead, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use weft_command::{Outcome, While};

const LOCK_FILE: &str = "/run/weft-deploy.lock";
/// The agent of an interrupted run may be finishing its action.
const LOCK_PATIENCE: Duration = Duration::from_secs(30);

type Answer<T> = Result<T, String>;

/// Says what was being done, as [`While`] does for a command.
fn failed<E: std::fmt::Display>(doing: impl std::fmt::Display) -> impl FnOnce(E) -> String {
    move |error| format!("could not {doing}: {error}")
}

struct Agent {
    /// In the place of the machine's own.
    identity: Option<PathBuf>,
    listeners: Vec<network::Listener>,
    package: Option<package::Received>,
    lock: Option<File>,
}

/// # Errors
/// When standard input or output fails.
pub fn serve(identity: Option<&Path>) -> Outcome {
    // What dpkg and mkdir create must not depend on the login.
    rustix::process::umask(Mode::from_raw_mode(0o022));
    let mut agent = Agent { identity: identity.map(Path::to_owned), listeners: Vec::new(), package: None, lock: None };
    let (mut input, mut line) = (std::io::stdin().lock(), String::new());
    let say = |text: &str| writeln!(std::io::stdout(), "\n{MARK}{text}").doing("answer");
    say(READY)?;
    while input.read_line(&mut line).doing("read a request")? > 0 {
        let request = serde_json::from_str(&std::mem::take(&mut line)).doing("read a request")?;
        say(&serde_json::to_string(&agent.answer(request, &mut input)).doing("answer")?)?;
    }
    Ok(())
}

fn value(answer: impl Serialize) -> Answer<Value> {
    serde_json::to_value(answer).map_err(failed("encode the answer"))
}

impl Agent {
    fn answer(&mut self, request: Request, input: &mut impl BufRead) -> Answer<Value> {
        match request {
            Request::Facts => value(machine::facts(self.identity.as_deref())),
            Request::Clock => {
                value(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64)
            }
            Request::Directory { path, measures_sync } => value(directories::examine(path, measures_sync)),
            Request::Fit { disks, journal_mib } => value(directories::why_too_small(&disks, journal_mib)),
            Request::Route { to } => value(network::source_towards(to)),
            Request::Listen { address, ports } => {
                let mut obstacles = Vec::new();
                for port in ports {
                    match network::Listener::open(address, port) {
                        Ok(listener) => self.listeners.push(listener),
                        Err(error) => obstacles.push(format!("{port} ({error})")),
                    }
                }
                value(obstacles)
            }
            Request::StopListening => {
                self.listeners.clear();
                value(())
            }
            Request::Probe(paths) => value(network::probe(&paths)),
            Request::Cluster => value(cluster::view(self.identity.as_deref())?),
            Request::Package { size_bytes } => {
                let mut data = input.take(size_bytes);
                let received = package::Received::from(&mut data);
                // What is left of it would be read as the next request.
                std::io::copy(&mut data, &mut std::io::sink()).map_err(failed("receive the package"))?;
                value(self.package.insert(received?).examine()?)
            }
            Request::Definition { name } => value(libvirt::definition(&name)?),
            Request::Lock => {
                self.lock = Some(lock()?);
                package::remove_leftovers();
                value(())
            }
            Request::Act(action) => value(self.act(action)?),
        }
    }

    fn act(&self, action: Action) -> Answer<String> {
        let identity = self.identity.as_deref();
        match action {
            Action::InstallPackage => self.package.as_ref().ok_or("it has not received the package")?.install(),
            Action::KeepPackage => self.package.as_ref().map_or(Ok(String::new()), package::Received::keep),
            Action::DiscardInterruptedNode => node_setup::discard(),
            Action::MakeNode { config, token } => node_setup::make(*config, token.as_deref()),
            Action::JoinAsClient { token } => run_with_input(&[INSTALLED_PROGRAM, "client", "join", "-"], &token),
            Action::MakeAdministrator => run(&[INSTALLED_PROGRAM, "cluster", "admin", "--dir", NODE_DIRECTORY]),
            Action::Enable { units } => {
                let units: Vec<&str> = units.iter().map(String::as_str).collect();
                run(&[&["systemctl", "enable", "--now", "--quiet"], &units[..]].concat())
            }
            Action::Mount { volume, mount_point, is_read_only } => mounting::mount(&volume, &mount_point, is_read_only),
            Action::Weft(arguments) => {
                let program = format!("/proc/{}/exe", std::process::id());
                let identity = identity.map(Path::to_string_lossy);
                let options = identity.iter().flat_map(|identity| ["--cluster", identity]);
                let words = [program.as_str()].into_iter().chain(options).chain(arguments.iter().map(String::as_str));
                run(&words.collect::<Vec<_>>())
            }
            Action::Maintenance { node, on } => cluster::maintenance(node, on).map(|()| String::new()),
            Action::Restart { unit } => run(&["systemctl", "restart", "--", &unit]),
            Action::TakeOver { mount_point } => mounting::take_over(&mount_point),
            Action::Define { xml } => libvirt::define(&xml),
            Action::ShowLog { unit } => Ok(run::last_log_lines(&unit)),
        }
    }
}

fn lock() -> Answer<File> {
    let file = File::create(LOCK_FILE).map_err(failed(format!("create {LOCK_FILE}")))?;
    let deadline = Instant::now() + LOCK_PATIENCE;
    while flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        if Instant::now() > deadline {
            return Err("another deployment or upgrade is at work there: repeat this when it has ended".to_owned());
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    Ok(file)
}
