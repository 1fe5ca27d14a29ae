//! The cluster of a life, and the means to type commands and wait for conditions.
//!
//! Guarantees: every wait is bounded, and ends at once when any thread has found a violation. Must not know: steps.

pub mod device;
pub mod filesystem;
pub mod host;
pub mod machine;
pub mod namespace;
pub mod process;

use super::lock;
use super::report::{Check, Doing, Outcome, Tally, Violation, note};
use filesystem::Format;
use machine::Machine;
use process::Answer;
use serde::Deserialize;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};
use weft_tests::random::Random;

pub const VOLUME: &str = "vms";
/// After a power cut the cluster may wait a minute for a node that is away. The rest is for slow machines.
const PATIENCE: Duration = Duration::from_secs(120);
const FIRST_POLL: Duration = Duration::from_millis(50);
const SLOWEST_POLL: Duration = Duration::from_secs(1);

/// A machine that several threads use.
pub struct Node {
    pub name: String,
    machine: Mutex<Machine>,
}

impl Node {
    pub fn machine(&self) -> MutexGuard<'_, Machine> {
        lock(&self.machine)
    }

    /// `None` while another thread works on it.
    pub fn idle_machine(&self) -> Option<MutexGuard<'_, Machine>> {
        self.machine.try_lock().ok()
    }
}

/// `weft cluster health --json`
#[derive(Debug, Deserialize)]
pub struct Health {
    pub healthy: bool,
    pub problems: Vec<String>,
    #[serde(default)]
    pub warnings: Vec<String>,
    pub may_reboot: Vec<String>,
}

/// A row of `weft disk list --json`.
#[derive(Debug, Deserialize)]
pub struct Disk {
    pub id: String,
    pub node: String,
    pub state: String,
}

impl Disk {
    /// As the table shows it.
    pub fn short_id(&self) -> String {
        self.id.chars().take(8).collect()
    }
}

pub struct Cluster {
    pub root: PathBuf,
    pub logs: PathBuf,
    /// What administrators and new machines run.
    pub program: Mutex<PathBuf>,
    pub members: Mutex<Vec<Arc<Node>>>,
    pub patience: Mutex<Duration>,
    pub tally: Tally,
    /// The first one that was found.
    pub violation: OnceLock<Violation>,
    /// The second byte of the nodes' addresses.
    pub subnet: AtomicU32,
    last_number: AtomicU32,
}

impl Cluster {
    pub fn new(root: PathBuf, logs: PathBuf, program: PathBuf) -> Self {
        Self {
            root,
            logs,
            program: Mutex::new(program),
            members: Mutex::default(),
            patience: Mutex::new(PATIENCE),
            tally: Tally::default(),
            violation: OnceLock::new(),
            subnet: AtomicU32::new(1),
            last_number: AtomicU32::new(0),
        }
    }

    pub fn nodes(&self) -> Vec<Arc<Node>> {
        lock(&self.members).clone()
    }

    /// For names and addresses that were never used.
    pub fn next_number(&self) -> u32 {
        self.last_number.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub fn address(&self, number: u32) -> String {
        format!("127.{}.{}.{}", self.subnet.load(Ordering::Relaxed), number / 250, number % 250 + 1)
    }

    /// A machine that is no member yet. One member at a time keeps its data on the file system of its directory.
    pub fn new_node(&self, random: &mut Random) -> Outcome<Arc<Node>> {
        let number = self.next_number();
        let (system, data) = (draw_format(random), draw_format(random));
        let is_separate = self.nodes().iter().any(|node| !node.machine().has_separate_disk());
        let (name, program) = (format!("box{number}"), lock(&self.program).clone());
        let formats = (system, is_separate.then_some(data));
        let machine = Machine::new((name.clone(), self.address(number)), (&self.root, &self.logs), program, formats)?;
        Ok(Arc::new(Node { name, machine: Mutex::new(machine) }))
    }

    /// Does something on a machine as soon as it is on.
    pub fn on<T>(&self, node: &Node, mut act: impl FnMut(&mut Machine) -> Outcome<T>) -> Outcome<T> {
        self.wait_for(Check::Rig, &format!("{} to be on", node.name), || {
            let mut machine = node.machine();
            if machine.is_on() { act(&mut machine).map(Ok) } else { Ok(Err(String::new())) }
        })
    }

    pub fn admin(&self) -> PathBuf {
        self.root.join("admin")
    }

    pub fn weft(&self, words: &[&str]) -> Command {
        self.weft_as(&self.admin(), words)
    }

    pub fn weft_as(&self, identity: &Path, words: &[&str]) -> Command {
        let mut command = Command::new(&*lock(&self.program));
        command.arg("--cluster").arg(identity).args(words).envs(machine::AGEING);
        command
    }

    pub fn run(&self, command: &mut Command) -> Outcome<Answer> {
        let limit = *lock(&self.patience) * 2;
        process::ask(command, limit, &self.logs.join("commands.log"))
    }

    /// Types a command until it succeeds: during an accident it may time out or refuse.
    pub fn repeat(&self, what: &str, attempt: impl FnMut() -> Outcome<Answer>) -> Outcome<Answer> {
        self.repeat_unless(what, attempt, |_| false)
    }

    /// The same for a command that refuses when an earlier attempt took effect without an answer; `is_done` recognises that refusal.
    pub fn repeat_unless(
        &self,
        what: &str,
        mut attempt: impl FnMut() -> Outcome<Answer>,
        is_done: impl Fn(&str) -> bool,
    ) -> Outcome<Answer> {
        let mut last_refusal = None;
        self.wait_for(Check::Command, &format!("`{what}` to succeed"), || {
            let answer = attempt()?;
            if answer.succeeded() || last_refusal.is_some() && is_done(&answer.stderr) {
                return Ok(Ok(answer));
            }
            if answer.code.is_none() {
                return Err(Check::Hang.violated(format!("`{what}`: {}", answer.said())));
            }
            self.tally.event("commands that had to be repeated", 1);
            if last_refusal.replace(answer.said()) != Some(answer.said()) {
                note(format_args!("`{what}` is repeated: {}", answer.said()));
            }
            Ok(Err(answer.said()))
        })
    }

    /// Types an administrator's command until it succeeds.
    pub fn administer(&self, words: &[&str]) -> Outcome<Answer> {
        self.administer_unless(words, |_| false)
    }

    pub fn administer_unless(&self, words: &[&str], is_done: impl Fn(&str) -> bool) -> Outcome<Answer> {
        note(format_args!("weft {}", words.join(" ")));
        self.repeat_unless(&words.join(" "), || self.run(&mut self.weft(words)), is_done)
    }

    /// What a command prints with `--json`, or else what it said.
    pub fn look<T: for<'a> Deserialize<'a>>(&self, words: &[&str]) -> Outcome<Result<T, String>> {
        let answer = self.run(self.weft(words).arg("--json"))?;
        if answer.stderr.contains("may be out of date") {
            return Ok(Err(answer.stderr));
        }
        Ok(serde_json::from_str(&answer.stdout).map_err(|error| format!("{} ({error})", answer.said())))
    }

    /// The same, until the cluster answers.
    pub fn query<T: for<'a> Deserialize<'a>>(&self, words: &[&str]) -> Outcome<T> {
        self.wait_for(Check::Command, &format!("an answer to `{}`", words.join(" ")), || self.look(words))
    }

    pub fn health(&self) -> Outcome<Result<Health, String>> {
        self.look(&["cluster", "health"])
    }

    pub fn disks(&self) -> Outcome<Vec<Disk>> {
        let mut rows: Vec<serde_json::Value> = self.query(&["disk", "list"])?;
        // Release 0.4.0 prints `id` as a number.
        for row in rows.iter_mut().filter(|row| row["id"].is_number()) {
            row["id"] = row["id_text"].take();
        }
        serde_json::from_value(rows.into()).doing("read the list of disks")
    }

    pub fn token(&self, role: &str, name: &str) -> Outcome<String> {
        let created: Value = self.query(&["token", "create", "--role", role, "--name", name])?;
        Ok(created["token"].as_str().unwrap_or_default().to_owned())
    }

    /// The name of the metadata leader, if there is one.
    pub fn leader(&self) -> Outcome<Option<String>> {
        let shown = self.look::<Value>(&["cluster", "status"])?.unwrap_or_default();
        let mut nodes = shown["status"]["map"]["nodes"].as_array().into_iter().flatten();
        let leader = nodes.find(|node| node["id"] == shown["status"]["leader"]);
        Ok(leader.and_then(|node| node["name"].as_str()).map(str::to_owned))
    }

    /// Polls until `look` has a value. Otherwise it says why not, and that goes into the violation of `check` when the patience ends.
    pub fn wait_for<T>(
        &self,
        check: Check,
        what: &str,
        mut look: impl FnMut() -> Outcome<Result<T, String>>,
    ) -> Outcome<T> {
        // Waits for the product end first, so that they are the ones reported.
        let patience = *lock(&self.patience)
            * match check {
                Check::Rig => 4,
                Check::Command => 2,
                _ => 1,
            };
        let began = Instant::now();
        loop {
            if let Some(violation) = self.violation.get() {
                return Err(violation.clone());
            }
            let is_last = began.elapsed() > patience;
            match look()? {
                Ok(value) => return Ok(value),
                Err(why) if is_last => return Err(check.violated(format!("waited {patience:?} for {what}: {why}"))),
                Err(_) => std::thread::sleep((began.elapsed() / 4).clamp(FIRST_POLL, SLOWEST_POLL)),
            }
        }
    }

    pub fn wait(&self, check: Check, what: &str, mut holds: impl FnMut() -> Outcome<bool>) -> Outcome {
        self.wait_for(check, what, || Ok(holds()?.then_some(()).ok_or_else(|| "in vain".to_owned())))
    }

    /// Records a violation unless there is an earlier one.
    pub fn record(&self, outcome: Outcome) {
        if let Err(violation) = outcome {
            let _ = self.violation.set(violation);
        }
    }
}

pub fn draw_format(random: &mut Random) -> Format {
    [Format::Ext4, Format::Xfs][random.index(2)]
}
