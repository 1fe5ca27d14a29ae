//! The machine of one node: its file systems, its boot id, and its service as systemd would run it.
//!
//! Each boot is a mount namespace with another `/proc/sys/kernel/random/boot_id`. Guarantees: two steps may switch one machine off, and it
//! boots when both have switched it on again.

use super::filesystem::{FileSystem, Format};
use super::process::{run, spawn_logged};
use crate::lifetime::report::{Check, Doing, Outcome, note};
use rustix::process::{Pid, Signal, getpgid, kill_process, kill_process_group, test_kill_process_group};
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use weft_tests::program::has_ended;

/// What a node without usable metadata tells the operator to type.
pub const RECOVER: &str = "weft cluster recover --dir";
/// As in `weft.service`.
const NEEDS_OPERATOR: i32 = 78;
const RESTART_DELAY: Duration = Duration::from_secs(2);
const STOP_TIMEOUT: Duration = Duration::from_secs(45);
const DEATH_PATIENCE: Duration = Duration::from_secs(60);

/// What makes the cluster old: a Raft snapshot and log purge every 200 commits, and a year of 3 minutes for keys.
pub const AGEING: [(&str, &str); 2] = [("WEFT_TEST_SNAPSHOT_COMMITS", "200"), ("WEFT_TEST_HOUR_MS", "20")];

/// What an accident did to a machine, and so what the operator may have to do for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Damage {
    /// The node may have stopped, and then only has to be started.
    Transient,
    /// Its metadata are old or gone.
    Metadata,
    /// Its data disk answered with errors.
    Disk,
}

enum Service {
    Disabled,
    /// It starts at this time, or at the next boot.
    Due(Instant),
    Running(Child),
    /// It waits for the operator.
    Refused,
}

pub struct Machine {
    pub name: String,
    pub address: String,
    pub program: PathBuf,
    pub damage: Option<Damage>,
    /// The first holds the node's directory, and the last its data disk. They may be one.
    pub filesystems: Vec<FileSystem>,
    root: PathBuf,
    log: PathBuf,
    disks_made: usize,
    has_copy: bool,
    pub copy_lacks_rotation: bool,
    /// Keeps the mount namespace of this boot.
    boot: Option<Child>,
    switched_off: usize,
    service: Service,
}

impl Machine {
    /// A machine that has booted, with a `node.toml`. Without `data`, its data disk shares the file system of the node's directory.
    pub fn new(
        (name, address): (String, String),
        (root, logs): (&Path, &Path),
        program: PathBuf,
        (system, data): (Format, Option<Format>),
    ) -> Outcome<Self> {
        note(format_args!("{name} at {address}: directory on {system:?}, separate data disk: {data:?}"));
        let root = root.join(&name);
        let mut this = Self {
            filesystems: vec![FileSystem::create(root.join("system"), system)?],
            log: logs.join(format!("{name}.log")),
            damage: None,
            disks_made: 0,
            has_copy: false,
            copy_lacks_rotation: false,
            boot: None,
            switched_off: 1,
            service: Service::Disabled,
            name,
            address,
            program,
            root,
        };
        this.switch_on()?;
        if let Some(format) = data {
            this.add_disk(format)?;
        }
        let (name, address, disk) = (&this.name, &this.address, this.data_path());
        let settings = format!("name = {name:?}\nlisten = {address:?}\njournal_mib = 64\ndisks = [{disk:?}]\n");
        fs::create_dir(this.directory()).doing("create the node's directory")?;
        this.write_settings(&settings)?;
        Ok(this)
    }

    pub fn directory(&self) -> String {
        self.filesystems[0].mount_point.join("weft").display().to_string()
    }

    pub fn data_path(&self) -> String {
        self.filesystems[self.filesystems.len() - 1].mount_point.join("data").display().to_string()
    }

    pub const fn has_separate_disk(&self) -> bool {
        self.filesystems.len() > 1
    }

    fn write_settings(&self, text: &str) -> Outcome {
        fs::write(Path::new(&self.directory()).join("node.toml"), text).doing("write node.toml")?;
        run(Command::new("sync").arg("-f").arg(self.directory()))
    }

    /// Changes a key of `node.toml`.
    pub fn set(&self, key: &str, value: impl std::fmt::Debug) -> Outcome {
        let text = fs::read_to_string(Path::new(&self.directory()).join("node.toml")).doing("read node.toml")?;
        let others: Vec<&str> = text.lines().filter(|line| !line.starts_with(key)).collect();
        self.write_settings(&format!("{}\n{key} = {value:?}\n", others.join("\n")))
    }

    /// Changes `listen` in `node.toml`.
    pub fn set_address(&mut self, address: String) -> Outcome {
        let text = fs::read_to_string(Path::new(&self.directory()).join("node.toml")).doing("read node.toml")?;
        self.write_settings(&text.replace(&format!("{:?}", self.address), &format!("{address:?}")))?;
        self.note_address(address);
        Ok(())
    }

    pub fn note_address(&mut self, address: String) {
        (self.address, self.has_copy) = (address, false);
    }

    /// Plugs an empty disk in, which `data_path` names from now on.
    pub fn add_disk(&mut self, format: Format) -> Outcome {
        self.disks_made += 1;
        self.has_copy = false;
        let mut disk = FileSystem::create_for_data(self.root.join(format!("disk{}", self.disks_made)), format)?;
        if self.is_on() {
            disk.mount()?;
        }
        self.filesystems.push(disk);
        Ok(())
    }

    /// Pulls out all data disks but the newest.
    pub fn discard_old_disks(&mut self) -> Outcome {
        let newest = self.filesystems.len() - 1;
        self.filesystems.drain(1..newest.max(1)).try_for_each(FileSystem::discard)
    }

    pub const fn is_on(&self) -> bool {
        self.boot.is_some()
    }

    /// `weft` as typed on this machine, which has to be on.
    pub fn weft(&self, words: &[&str]) -> Outcome<Command> {
        let boot = self.boot.as_ref().ok_or_else(|| Check::Rig.violated(format!("{} is off", self.name)))?;
        let mut command = Command::new("nsenter");
        command.arg(format!("--mount=/proc/{}/ns/mnt", boot.id())).arg(&self.program).args(words).envs(AGEING);
        // The images of its file systems lie on tmpfs.
        command.env("WEFT_ALLOW_VOLATILE", "1");
        // Without it `weft` would look for an identity in /etc/weft, which all machines share with the one that runs the test.
        command.env("WEFT_CLUSTER", self.root.join("no-identity"));
        Ok(command)
    }

    pub fn switch_on(&mut self) -> Outcome {
        self.switched_off -= 1;
        if self.switched_off > 0 {
            return Ok(());
        }
        self.filesystems.iter_mut().try_for_each(FileSystem::mount)?;
        let script = r#"cat /proc/sys/kernel/random/uuid > "$0" && mount --bind "$0" /proc/sys/kernel/random/boot_id && echo up && read _"#;
        let mut command = Command::new("unshare");
        command.args(["--mount", "--propagation", "slave", "sh", "-c", script]).arg(self.root.join("boot_id"));
        let mut boot = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().doing("run unshare")?;
        let said = boot.stdout.take().and_then(|said| BufReader::new(said).lines().next()?.ok());
        self.boot = Some(boot);
        if said.as_deref() != Some("up") {
            return Err(Check::Rig.violated(format!("could not give {} another boot id", self.name)));
        }
        self.supervise()
    }

    /// An orderly shutdown.
    pub fn shut_down(&mut self) -> Outcome {
        self.terminate()?;
        self.switch_off()
    }

    pub fn cut_power(&mut self) -> Outcome {
        // The node must not see the errors of its file systems.
        self.signal(Signal::STOP);
        self.filesystems.iter_mut().try_for_each(FileSystem::shut_down)?;
        self.switch_off()
    }

    fn switch_off(&mut self) -> Outcome {
        self.kill()?;
        self.switched_off += 1;
        if !matches!(self.service, Service::Disabled) {
            self.service = Service::Due(Instant::now());
        }
        if let Some(mut boot) = self.boot.take() {
            // `wait` closes its standard input, which ends it.
            boot.wait().doing("end a boot")?;
        }
        self.filesystems.iter_mut().try_for_each(FileSystem::unmount)
    }

    /// `systemctl enable --now weft`
    pub fn start(&mut self) -> Outcome {
        if !matches!(self.service, Service::Running(_)) {
            self.service = Service::Due(Instant::now());
        }
        self.supervise()
    }

    /// `systemctl disable --now weft`
    pub fn stop(&mut self) -> Outcome {
        self.terminate()?;
        self.kill()?;
        self.service = Service::Disabled;
        Ok(())
    }

    fn terminate(&mut self) -> Outcome {
        let Service::Running(parent) = &mut self.service else { return Ok(()) };
        let _ = kill_process_group(Pid::from_child(parent), Signal::CONT);
        let _ = kill_process(Pid::from_child(parent), Signal::TERM);
        if has_ended(parent, STOP_TIMEOUT) {
            return Ok(());
        }
        Err(Check::Hang.violated(format!("{} did not stop within {STOP_TIMEOUT:?} of SIGTERM", self.name)))
    }

    /// SIGKILL to supervisor and worker. The service starts again after its delay.
    pub fn kill(&mut self) -> Outcome {
        let Service::Running(parent) = &mut self.service else { return Ok(()) };
        let (group, deadline) = (Pid::from_child(parent), Instant::now() + DEATH_PATIENCE);
        let _ = kill_process_group(group, Signal::KILL);
        while matches!(parent.try_wait(), Ok(None)) || test_kill_process_group(group).is_ok() {
            if Instant::now() > deadline {
                return Err(Check::Rig.violated(format!("the processes of {} outlive SIGKILL", self.name)));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        self.service = Service::Due(Instant::now() + RESTART_DELAY);
        Ok(())
    }

    /// To supervisor and worker, if they run.
    pub fn signal(&self, signal: Signal) {
        if let Service::Running(parent) = &self.service {
            let _ = kill_process_group(Pid::from_child(parent), signal);
        }
    }

    /// What systemd does: starts the service when it is due, and again when it has failed with another status than 78.
    pub fn supervise(&mut self) -> Outcome {
        let is_on = self.is_on();
        match &mut self.service {
            Service::Due(time) if is_on && *time <= Instant::now() => {
                let mut command = self.weft(&["node", "run", "--dir", &self.directory()])?;
                self.service = Service::Running(spawn_logged(command.process_group(0), &self.log)?);
            }
            Service::Running(parent) => {
                let Some(status) = parent.try_wait().doing("wait for a node")? else { return Ok(()) };
                self.kill()?;
                let what = format!("{} ended ({status}): {}", self.name, self.last_words());
                if self.damage.is_none() {
                    return Err(Check::Recovery.violated(format!("nothing was wrong with its machine, but {what}")));
                }
                note(&what);
                // systemd would go on restarting it after another status, until the operator has read what to type.
                if matches!(status.code(), Some(0 | NEEDS_OPERATOR)) || what.contains(RECOVER) {
                    self.service = Service::Refused;
                }
            }
            _ => {}
        }
        Ok(())
    }

    pub const fn has_refused(&self) -> bool {
        matches!(self.service, Service::Refused)
    }

    pub fn last_words(&self) -> String {
        let log = fs::read(&self.log).unwrap_or_default();
        String::from_utf8_lossy(&log).lines().last().unwrap_or_default().to_owned()
    }

    /// The worker, if one runs and has registered with the cluster.
    pub fn worker(&self) -> Option<Pid> {
        let Service::Running(parent) = &self.service else { return None };
        let facts = fs::read(Path::new(&self.directory()).join("run/worker.json")).ok()?;
        let facts: serde_json::Value = serde_json::from_slice(&facts).ok()?;
        let worker = Pid::from_raw(i32::try_from(facts["process_id"].as_i64()?).ok()?)?;
        (getpgid(Some(worker)).ok()? == Pid::from_child(parent)).then_some(worker)
    }

    fn copy_of(&self, filesystem: usize) -> PathBuf {
        self.root.join(format!("copy{filesystem}"))
    }

    /// Whether there is a copy with the address and the disks that it has now.
    pub const fn has_copy(&self) -> bool {
        self.has_copy
    }

    /// Copies its file systems at one instant, as a snapshot of a VM does. The machine has to be on.
    pub fn take_copy(&mut self) -> Outcome {
        self.signal(Signal::STOP);
        let copy = |(at, filesystem): (usize, &FileSystem)| {
            let once = || {
                let _ = fs::remove_dir_all(self.copy_of(at));
                run(Command::new("cp").arg("-aT").arg(&filesystem.mount_point).arg(self.copy_of(at)))
            };
            // A system call that was under way at the signal may still rename a file.
            once().or_else(|_| once())
        };
        let copied = self.filesystems.iter().enumerate().try_for_each(copy);
        self.signal(Signal::CONT);
        (self.has_copy, self.copy_lacks_rotation) = (true, false);
        copied
    }

    /// Puts the copy of the first `count` file systems back. The machine has to be off.
    pub fn put_copy_back(&mut self, count: usize) -> Outcome {
        self.has_copy = false;
        if self.copy_lacks_rotation {
            // RECOVERY.md: the cluster refuses an identity from before `rotate-ca`, so the operator restores a newer one.
            self.filesystems[0].mount()?;
            let (newer, older) = (Path::new(&self.directory()).join("identity"), self.copy_of(0).join("weft/identity"));
            run(Command::new("cp").arg("-aT").arg(newer).arg(older))?;
        }
        for at in 0..self.filesystems.len() {
            let copy = self.copy_of(at);
            if at < count {
                self.filesystems[at].overwrite_with(&copy)?;
            }
            fs::remove_dir_all(copy).doing("delete a copy")?;
        }
        Ok(())
    }

    /// Frees its disks. The machine has to be off.
    pub fn scrap(&mut self) -> Outcome {
        self.service = Service::Disabled;
        self.filesystems.iter_mut().for_each(|filesystem| filesystem.is_dead = true);
        self.filesystems.iter_mut().try_for_each(FileSystem::discard_device)?;
        fs::remove_dir_all(&self.root).doing("delete the disks of a machine")
    }
}
