//! A guest with programs of this machine and modules of Debian's kernel, which runs the command lines that a test types.

use super::kernel::{self, busybox, write_executable};
use super::machine::Console;
use crate::program::{end, run};
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(600);
const EXIT: &str = "weft-guest: exit ";

const INIT: &str = r#"#!/bin/busybox sh
export PATH=/programs:/bin
/bin/busybox --install -s /bin
mount -t proc proc /proc
mount -t sysfs sys /sys
for module in $(cat /modules/order); do insmod /modules/$module.ko || echo "weft-guest: failed insmod $module"; done
stty -echo
echo "weft-guest: exit 0"
while read -r line; do sh -c "$line" < /dev/null; printf '\nweft-guest: exit %s\n' $?; done
"#;

pub struct Shell {
    qemu: Child,
    console: Console,
    /// The first line of the console after the last command.
    read: usize,
}

/// Copies a module after those that it depends on. One that is built in has no file.
fn add_module(name: &str, all: &[PathBuf], target: &Path, order: &mut Vec<String>) {
    let name = name.replace('-', "_");
    let is_it = |path: &&PathBuf| path.file_stem().is_some_and(|stem| stem.to_string_lossy().replace('-', "_") == name);
    // The initramfs has loaded those of the root disk.
    let Some(path) = all
        .iter()
        .find(is_it)
        .filter(|_| !order.contains(&name) && !["virtio", "virtio_ring"].contains(&name.as_str()))
    else {
        return;
    };
    let depends = run(Command::new("sh")
        .args(["-c", r#"tr '\0' '\n' < "$0" | sed -n 's/^depends=//p'"#])
        .arg(path)
        .env("LC_ALL", "C"));
    depends.trim().split_terminator(',').for_each(|needed| add_module(needed, all, target, order));
    fs::copy(path, target.join(format!("{name}.ko"))).unwrap();
    order.push(name);
}

fn build_root(root: &Path, programs: &[PathBuf], modules: &[&str], tree: &Path) {
    for name in ["bin", "sbin", "dev", "proc", "sys", "tmp", "mnt", "programs", "modules", "run/lock"] {
        fs::create_dir_all(root.join(name)).unwrap();
    }
    fs::copy(busybox(), root.join("bin/busybox")).unwrap();
    write_executable(&root.join("sbin/init"), INIT);
    let _ = run(Command::new("cp").arg("-Lt").arg(root.join("programs")).args(programs));
    let libraries = run(Command::new("ldd").args(programs));
    let libraries: std::collections::BTreeSet<_> =
        libraries.split_whitespace().filter(|word| word.starts_with('/') && !word.ends_with(':')).collect();
    let _ = run(Command::new("cp")
        .args(["-L", "--parents", "-t"])
        .arg(root)
        .args(libraries)
        .args(["/etc/passwd", "/etc/group"]));
    let all: Vec<PathBuf> =
        run(Command::new("find").arg(tree).args(["-name", "*.ko"])).lines().map(PathBuf::from).collect();
    let mut order = Vec::new();
    modules.iter().for_each(|name| add_module(name, &all, &root.join("modules"), &mut order));
    fs::write(root.join("modules/order"), order.join("\n")).unwrap();
}

impl Shell {
    /// `root` may have files for the guest already. `devices` are further arguments for QEMU.
    ///
    /// # Panics
    /// When a program is missing, or the guest does not boot.
    #[must_use]
    pub fn boot(root: &Path, programs: &[PathBuf], modules: &[&str], devices: &[&str]) -> Self {
        let (kernel, image) = (kernel::prepare(), root.with_extension("raw"));
        build_root(root, programs, modules, &kernel.modules);
        let _ = run(Command::new("mkfs.ext4")
            .args(["-q", "-F", "-O", "^has_journal", "-d"])
            .arg(root)
            .arg(&image)
            .arg("512M"));
        Self::of(
            Command::new("qemu-system-x86_64")
                .args([
                    "-machine",
                    "q35",
                    "-accel",
                    "tcg",
                    "-m",
                    "512",
                    "-nodefaults",
                    "-display",
                    "none",
                    "-serial",
                    "stdio",
                    "-no-reboot",
                ])
                .args(["-append", "console=ttyS0 panic=-1 quiet loglevel=4 no_timer_check mitigations=off", "-kernel"])
                .arg(kernel.image)
                .arg("-initrd")
                .arg(kernel.initramfs)
                .arg("-drive")
                .arg(format!("file={},format=raw,if=virtio,cache=unsafe", image.display()))
                .args(devices),
        )
    }

    /// Starts a guest that runs the last lines of `INIT` on QEMU's standard input and output.
    pub(super) fn of(qemu: &mut Command) -> Self {
        let mut qemu = qemu.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let console = Console::default();
        console.listen(qemu.stdout.take().unwrap());
        let mut shell = Self { qemu, console, read: 0 };
        shell.finish("the boot");
        shell
    }

    /// Types a command, and does not wait for it.
    ///
    /// # Panics
    /// When QEMU has ended.
    pub fn begin(&mut self, line: &str) {
        writeln!(self.qemu.stdin.as_mut().unwrap(), "{line}").unwrap();
    }

    /// The exit code and the output of the command that was typed last.
    ///
    /// # Panics
    /// When it takes too long, or the kernel reports trouble.
    pub fn outcome(&mut self, what: &str) -> (u32, String) {
        let began = Instant::now();
        loop {
            let lines = self.console.lines().split_off(self.read);
            if let Some((at, code)) =
                lines.iter().enumerate().find_map(|(at, line)| Some((at, line.strip_prefix(EXIT)?.parse().ok()?)))
            {
                self.read += at + 1;
                self.console.assert_no_trouble();
                return (code, lines[..at].join("\n"));
            }
            let runs = matches!(self.qemu.try_wait(), Ok(None));
            assert!(runs && began.elapsed() < PATIENCE, "{what} did not end:\n{}", self.console.tail());
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// # Panics
    /// Also when the command fails.
    pub fn finish(&mut self, what: &str) -> String {
        let (code, said) = self.outcome(what);
        assert_eq!(code, 0, "{what}:\n{said}");
        said
    }

    /// # Panics
    /// As [`Self::finish`].
    pub fn run(&mut self, line: &str) -> String {
        self.begin(line);
        self.finish(line)
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        end(&mut self.qemu);
    }
}
