//! Debian machines as containers with a systemd of their own. Machine N is `boxN` at 10.77.0.N.

use crate::cluster::{is_dead, wait_until};
use crate::control_group::ControlGroup;
use crate::guest::debian;
use crate::isolation::Isolation;
use crate::program::{end, has_ended, output, run, said};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// A machine that boots before its cluster waits for its mount.
const BOOT: Duration = Duration::from_secs(150);
const PATIENCE: Duration = Duration::from_secs(60);

pub struct Machine {
    pub name: String,
    pub tree: PathBuf,
    container: Option<Child>,
    /// Of its last boot.
    control_group: Option<ControlGroup>,
}

impl Machine {
    pub fn new(files: &Path, number: u8, install: impl FnOnce(&Path)) -> Self {
        let name = format!("box{number}");
        let tree = files.join(&name);
        install(&tree);
        fs::write(tree.join("etc/hostname"), format!("{name}\n")).unwrap();
        fs::write(tree.join("etc/machine-id"), "").unwrap();
        fs::create_dir_all(tree.join("etc/systemd/network")).unwrap();
        let network = format!("[Match]\nName=host0\n[Network]\nAddress=10.77.0.{number}/24\n");
        fs::write(tree.join("etc/systemd/network/10-host0.network"), network).unwrap();
        let root = format!("--root={}", tree.display());
        let _ = run(Command::new("systemctl").args([&root, "enable", "systemd-networkd"]));

        Self { name, tree, container: None, control_group: None }
    }

    fn boot(&mut self) {
        let mut command = self.control_group.insert(ControlGroup::new()).command("systemd-nspawn");
        command.args([
            "--quiet",
            "--register=no",
            "--keep-unit",
            "--boot",
            "--network-bridge=boxes",
            "--bind=/dev/fuse",
        ]);
        command.arg("-D").arg(&self.tree).arg(format!("--hostname={}", self.name));
        command.args(["--", "systemd.setenv=WEFT_ALLOW_VOLATILE=1"]);
        let console = fs::File::create(self.tree.with_extension("console")).unwrap();
        self.container = Some(command.stdin(Stdio::null()).stdout(console).spawn().unwrap());
    }

    fn wait_up(&self) {
        wait_until("a machine to be up", BOOT, || {
            let state = self.first_process().map(|_| said(&output(&mut self.command("systemctl is-system-running"))));
            state.is_some_and(|state| state.contains("running") || state.contains("degraded"))
        });
    }

    /// Its init, as this machine numbers it.
    pub fn first_process(&self) -> Option<i32> {
        let container = self.container.as_ref()?.id();
        let children = fs::read_to_string(format!("/proc/{container}/task/{container}/children")).ok()?;
        children.split_whitespace().next()?.parse().ok()
    }

    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg("-t").arg(self.first_process().expect("it runs").to_string());
        command.args(["-a", "env", "-i", "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root", "LC_ALL=C.UTF-8"]);
        // The machine's tree lies in the temporary directory, which may be on tmpfs.
        command.arg("WEFT_ALLOW_VOLATILE=1");
        command.args(["sh", "-c", &format!("cd /root && {line}")]);
        command
    }

    /// What is typed there, with its answer.
    pub fn types(&self, line: &str) -> String {
        let answer = run(&mut self.command(line));
        eprint!("{}# {line}\n{answer}", self.name);
        answer
    }

    pub fn succeeds(&self, line: &str) -> bool {
        output(&mut self.command(line)).status.success()
    }

    pub fn has_script(&self, path: &str, text: &str) {
        fs::write(self.tree.join(path), text).unwrap();
        self.types(&format!("chmod 755 /{path}"));
    }

    /// Whether the monitor's answer for this path has a line that matches.
    pub fn monitor_says(&self, path: &str, pattern: &str) -> bool {
        self.succeeds(&format!(
            r#"bash -c 'exec 3<>/dev/tcp/127.0.0.1/9470 &&
            printf "GET {path} HTTP/1.0\r\nHost: 127.0.0.1:9470\r\n\r\n" >&3 && grep -q "{pattern}" <&3'"#
        ))
    }

    /// Everything that runs there ends in the same moment.
    pub fn loses_power(&mut self) {
        let init = self.first_process().and_then(Pid::from_raw).expect("it runs");
        kill_process(init, Signal::KILL).unwrap();
        let mut container = self.container.take().unwrap();
        assert!(has_ended(&mut container, PATIENCE), "{} does not end", self.name);
        let pid = init.as_raw_nonzero().to_string();
        wait_until("its processes to be gone", PATIENCE, || is_dead(&pid));
    }

    pub fn shut_down(&mut self) -> Duration {
        let began = Instant::now();
        self.begin_poweroff();
        self.wait_off(PATIENCE);
        began.elapsed()
    }

    pub fn begin_poweroff(&self) {
        let _ = output(&mut self.command("systemctl poweroff"));
    }

    pub fn wait_off(&mut self, patience: Duration) {
        if !has_ended(self.container.as_mut().unwrap(), patience) {
            let state = output(&mut self.command("systemctl list-jobs; journalctl --no-pager --boot --lines 100"));
            let console = fs::read(self.tree.with_extension("console")).unwrap();
            panic!("{} does not shut down:\n{}\n{}", self.name, String::from_utf8_lossy(&console), said(&state));
        }
        self.container = None;
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if self.first_process().is_some() {
            if std::thread::panicking() {
                let log = output(&mut self.command("journalctl --no-pager --boot --lines 30 --unit 'weft*'"));
                eprintln!("{}", said(&log));
            }
            self.loses_power();
        }
        // It may have powered off by itself.
        self.container.iter_mut().for_each(end);
    }
}

/// All at once: none is up before its mounts are, which need most of them.
pub fn boot(boxes: &mut [Machine]) {
    boxes.iter_mut().for_each(Machine::boot);
    boxes.iter().for_each(Machine::wait_up);
}

/// The network of the machines, in which the test itself has 10.77.0.254.
pub fn make_network() {
    for words in ["link add boxes type bridge", "address add 10.77.0.254/24 dev boxes", "link set boxes up"] {
        let _ = run(Command::new("ip").args(words.split(' ')));
    }
}

/// Running machines with the package.
pub fn installed(isolation: &Isolation, count: u8) -> Vec<Machine> {
    make_network();
    let mut boxes: Vec<Machine> =
        (1..=count).map(|number| Machine::new(isolation.files(), number, debian::install)).collect();
    boot(&mut boxes);
    boxes
}
