//! Three nodes in guests with a real device mapper, a mount outside them, and a guest on it that syncs and verifies its rounds.

use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use weft_tests::cluster::wait_until;
use weft_tests::guest::shell::Shell;
use weft_tests::guest::storage_server::{self, Drive, Server};
use weft_tests::guest::{Aio, Blueprint, Console, Vm, image, prepare_memory};
use weft_tests::program::{output, run, said, weft_binary};

pub const PATIENCE: Duration = Duration::from_secs(900);

pub struct Servers {
    pub files: PathBuf,
    pub servers: Vec<Server>,
    pub shells: Vec<Shell>,
    /// Of the volume `vms`.
    pub mount: PathBuf,
}

impl Drop for Servers {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let tail =
                "for log in node*/kernel.log mount.log; do echo $log; grep -v 'INFO.* pg=' $log | tail -n 100; done";
            eprintln!("{}", said(&output(Command::new("sh").current_dir(&self.files).args(["-c", tail]))));
        }
    }
}

impl Servers {
    pub fn boot(files: &Path, drives: &[(Drive, u64)]) -> Self {
        storage_server::install(files);
        let servers = (1..=3).map(|number| Server::new(files, number, drives)).collect();
        let mut this = Self { files: files.to_owned(), servers, shells: Vec::new(), mount: files.join("vms") };
        this.power_cycle_all();
        this
    }

    pub fn power_cycle_all(&mut self) {
        self.shells.clear();
        self.shells = std::thread::scope(|scope| {
            let boots: Vec<_> = self.servers.iter().map(|server| scope.spawn(|| server.boot())).collect();
            boots.into_iter().map(|boot| boot.join().unwrap()).collect()
        });
    }

    pub fn on_all(&mut self, line: &str) -> Vec<String> {
        self.shells.iter_mut().for_each(|shell| shell.begin(line));
        self.shells.iter_mut().map(|shell| shell.finish(line)).collect()
    }

    /// As an administrator outside the servers, whose commands need no emulation.
    pub fn command(&self, words: &str) -> Command {
        let mut weft = Command::new(weft_binary());
        weft.env("WEFT_REPOSITORIES", self.files.join("repositories"));
        weft.current_dir(&self.files).arg("--cluster").arg(self.files.join("identity")).args(words.split(' '));
        weft
    }

    pub fn weft(&self, words: &str) -> String {
        run(&mut self.command(words))
    }

    /// Repeats a command until it succeeds.
    pub fn eventually(&self, words: &str) -> String {
        let mut last = String::new();
        wait_until(words, PATIENCE, || {
            let outcome = output(&mut self.command(words));
            if !outcome.status.success() {
                std::thread::sleep(Duration::from_secs(3));
            }
            if std::mem::replace(&mut last, said(&outcome)) != last {
                eprintln!("weft {words}: {last}");
            }
            outcome.status.success()
        });
        last
    }

    /// Each node gets its disk in `/srv/disk`, and these further lines of configuration.
    pub fn form_cluster(&mut self, configuration: &str) {
        for (server, shell) in self.servers.iter().zip(&mut self.shells) {
            let (number, address) = (server.number, server.address());
            let own =
                format!(r#"name = "node{number}"\nlisten = "{address}"\njournal_mib = 64\ndisks = ["/srv/disk/weft"]"#);
            shell.run(&format!(
                r"mkdir -p /var/lib/weft && printf '{own}\n{configuration}\n' > /var/lib/weft/node.toml"
            ));
        }
        self.shells[0].run("weft cluster init --dir /var/lib/weft && systemctl start weft");
        fs::write(self.files.join("identity.txt"), self.shells[0].run("tar -C /etc/weft -cz . | base64")).unwrap();
        let unpack = "mkdir identity && base64 -di identity.txt | tar -C identity -xz";
        let _ = run(Command::new("sh").current_dir(&self.files).args(["-c", unpack]));
        self.eventually("node list");
        let joins = [2, 3].map(|number| {
            let token = self.weft(&format!("token create --role node --name node{number}"));
            format!("weft node join {} --dir /var/lib/weft && systemctl start weft", token.trim())
        });
        self.shells[1..].iter_mut().zip(&joins).for_each(|(shell, join)| shell.begin(join));
        self.shells[1..].iter_mut().for_each(|shell| drop(shell.finish("the join")));
        wait_until("three disks", PATIENCE, || self.disks().len() == 3);
    }

    pub fn create_and_mount(&self, options: &str) {
        self.eventually(&format!("volume create vms --trash off {options}"));
        fs::create_dir(&self.mount).unwrap();
        let _ = run(self.command("mount vms").arg(&self.mount).arg("--log").arg(self.files.join("mount.log")));
    }

    pub fn disks(&self) -> Vec<Value> {
        let mut disks = None;
        wait_until("the list of disks", PATIENCE, || {
            // Each command costs the servers several handshakes.
            std::thread::sleep(Duration::from_secs(2));
            disks = serde_json::from_slice(&output(&mut self.command("--json disk list")).stdout).ok();
            disks.is_some()
        });
        disks.unwrap()
    }

    /// The one that was not removed.
    pub fn disk_of(&self, node: &str) -> Value {
        self.disks().into_iter().find(|disk| disk["node"] == node && disk["state"] != "removed").unwrap()
    }

    pub fn show(&self, when: &str) {
        let tables = ["disk list", "cluster health"].map(|words| said(&output(&mut self.command(words))));
        eprintln!("{when}:\n{}", tables.concat());
    }

    pub fn boot_guest(&self) -> Guest {
        image::build(&self.files.join("guest.raw"));
        let _ = run(Command::new("cp").arg("--sparse=always").arg(self.files.join("guest.raw")).arg(&self.mount));
        prepare_memory(&self.files);
        let directory = self.files.clone();
        let blueprint =
            Blueprint { directory, format: "raw", mode: "churn", rounds: 0, seed: 1, aio: Aio::Native, locking: "on" };
        let console = Console::default();
        let vm = blueprint.boot(&self.mount.join("guest.raw"), &console);
        console.wait_rounds(5, PATIENCE);
        Guest { console, vm }
    }

    /// The guest has found nothing wrong, and neither does a scrub. Every node has a disk in use.
    pub fn finish(&self, Guest { console, mut vm }: Guest) {
        vm.tell_to_stop();
        eprintln!("{}", vm.finish(&console, PATIENCE));
        assert!(output(Command::new(weft_binary()).arg("unmount").arg(&self.mount)).status.success());
        self.eventually("cluster health");
        eprintln!("{}", self.weft("volume scrub vms --wait"));
        for disk in ["node1", "node2", "node3"].map(|node| self.disk_of(node)) {
            assert!(disk["state"] == "active" && disk["replicas"] != 0, "{disk}");
        }
    }
}

pub struct Guest {
    pub console: Console,
    pub vm: Vm,
}

impl Guest {
    /// QEMU pauses a guest for ENOSPC, and passes any other error on to it.
    pub fn wait_paused(&mut self) {
        wait_until("the guest to be paused", PATIENCE, || {
            self.console.assert_no_trouble();
            self.vm.ask("query-status", json!({}))["status"] == "io-error"
        });
        eprintln!("the guest is paused in round {}", self.console.round());
    }

    pub fn resume(&mut self) {
        let goal = self.console.round() + 5;
        wait_until("the guest to go on", PATIENCE, || {
            self.vm.ask("cont", json!({}));
            std::thread::sleep(Duration::from_secs(1));
            self.console.assert_no_trouble();
            self.console.round() >= goal
        });
    }
}

/// Appends so many buffers of bytes that cannot be compressed or deduplicated.
pub fn write_noise(file: &mut File, name: &str, length: usize, count: usize) -> io::Result<()> {
    let (mut noise, mut buffer) = (blake3::Hasher::new().update(name.as_bytes()).finalize_xof(), vec![0; length]);
    (0..count).try_for_each(|_| {
        noise.fill(&mut buffer);
        file.write_all(&buffer)
    })
}
