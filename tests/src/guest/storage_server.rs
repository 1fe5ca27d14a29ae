//! Guests with Debian 13, its kernel's device mapper, the program under test, and the package's units for a node.

use super::debian;
use super::kernel::write_executable;
use super::shell::Shell;
use crate::program::{run, weft_binary};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A server's second lasts so many real ones. In real time, three emulated nodes on two cores miss the deadlines of their handshakes.
pub const SLOW_MOTION: u32 = 4;
const HOST_ADDRESS: &str = "10.77.0.254";

const CONSOLE_UNIT: &str =
    "[Unit]\nAfter=basic.target\n[Service]\nExecStart=/usr/local/bin/console\nStandardInput=tty\nTTYPath=/dev/ttyS1\n";
const CONSOLE: &str = r#"#!/bin/sh
stty -echo
printf '\nweft-guest: exit 0\n'
while read -r line; do sh -c "$line" < /dev/null > /run/said 2>&1; code=$?; cat /run/said; printf '\nweft-guest: exit %s\n' $code; done
"#;

fn lay_out(tree: &Path) {
    let _ = run(Command::new("cp").arg("-a").arg(debian::with_device_mapper()).arg(tree));
    let _ = run(Command::new("strip").arg("-o").arg(tree.join("usr/bin/weft")).arg(weft_binary()));
    let (package, units) =
        (Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/cli/package"), tree.join("etc/systemd/system"));
    for unit in ["weft.service", "weft-devices.socket", "weft-devices.service"] {
        fs::copy(package.join(unit), units.join(unit)).unwrap();
    }
    fs::write(units.join("console.service"), CONSOLE_UNIT).unwrap();
    write_executable(&tree.join("usr/local/bin/console"), CONSOLE);
}

fn ip(words: &str) {
    let _ = run(Command::new("ip").args(words.split(' ')));
}

/// Makes the root disk and the network that all servers share.
///
/// # Panics
/// When Debian cannot be had.
pub fn install(files: &Path) {
    let tree = files.join("server");
    lay_out(&tree);
    let _ = run(Command::new("mkfs.ext4").args(["-q", "-d"]).arg(&tree).arg(files.join("root.raw")).arg("16G"));
    ip("link add servers up mtu 9000 type bridge");
    ip(&format!("address add {HOST_ADDRESS}/24 dev servers"));
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Drive {
    /// `/dev/vda`.
    Ssd,
    /// `/dev/sda`. It claims to rotate, and is as quick as the other until [`Server::limit_hard_disk`].
    HardDisk,
}

impl Drive {
    const fn name(self) -> &'static str {
        match self {
            Self::Ssd => "ssd",
            Self::HardDisk => "hdd",
        }
    }

    const fn device(self) -> &'static str {
        match self {
            Self::Ssd => "virtio-blk-pci",
            Self::HardDisk => "scsi-hd,rotation_rate=7200",
        }
    }
}

/// The files of one guest. Its kernel and its services log to `kernel.log` there.
pub struct Server {
    pub number: u8,
    pub directory: PathBuf,
    /// Those that the next boot has.
    pub drives: Vec<Drive>,
}

impl Server {
    /// With sparse drives of these sizes in MiB.
    ///
    /// # Panics
    /// Before [`install`].
    #[must_use]
    pub fn new(files: &Path, number: u8, drives: &[(Drive, u64)]) -> Self {
        let directory = files.join(format!("node{number}"));
        fs::create_dir(&directory).unwrap();
        let overlay = "create -q -f qcow2 -F raw -b ../root.raw root.qcow2";
        let _ = run(Command::new("qemu-img").current_dir(&directory).args(overlay.split(' ')));
        for (drive, size_mib) in drives {
            File::create(directory.join(drive.name())).unwrap().set_len(size_mib << 20).unwrap();
        }
        ip(&format!("tuntap add node{number} mode tap"));
        ip(&format!("link set node{number} mtu 9000 master servers up"));
        Self { number, directory, drives: drives.iter().map(|(drive, _)| *drive).collect() }
    }

    #[must_use]
    pub fn address(&self) -> String {
        format!("10.77.0.{}", self.number)
    }

    /// Dropping the shell cuts the guest's power.
    ///
    /// # Panics
    /// When it does not boot.
    #[must_use]
    pub fn boot(&self) -> Shell {
        let (number, mut qemu) = (self.number, debian::slow_motion_qemu(SLOW_MOTION));
        let words = format!(
            "-machine q35 -accel tcg -cpu Westmere -m 2048 -nodefaults -display none -no-reboot -monitor unix:monitor,server,nowait \
             -chardev file,id=log,path=kernel.log,append=on -serial chardev:log -serial stdio -kernel ../server/boot/vmlinuz \
             -drive file=root.qcow2,if=none,id=root,cache=unsafe -device nvme,drive=root,serial=root -device virtio-scsi-pci \
             -netdev tap,id=net,ifname=node{number},script=no,downscript=no \
             -device virtio-net-pci,romfile=,netdev=net,mac=52:54:00:00:00:{number:02x}"
        );
        qemu.current_dir(&self.directory).args(words.split(' ')).arg("-append").arg(
            "root=/dev/nvme0n1 rootwait rw console=ttyS0 panic=-1 no_timer_check mitigations=off net.ifnames=0 systemd.unit=console.service \
             systemd.journald.forward_to_console=1 dm_thin_pool.no_space_timeout=10",
        );
        for drive in &self.drives {
            let name = drive.name();
            qemu.arg("-drive").arg(format!("file={name},format=raw,if=none,id={name},cache=unsafe"));
            qemu.arg("-device").arg(format!("{},drive={name}", drive.device()));
        }
        let (mut shell, address) = (Shell::of(&mut qemu), self.address());
        shell.run(&format!("udevadm settle && ip link set eth0 mtu 9000 up && ip address add {address}/24 dev eth0"));
        // udev leaves the activation of volume groups to a unit, and LVM refuses a second activation beside that one.
        shell.run(
            "while systemctl list-units --plain --state=active,activating | grep -q ^lvm-activate; do sleep 1; done",
        );
        shell
    }

    /// To so many requests in each of the server's seconds, until the next boot. `None` lifts the limit.
    ///
    /// # Panics
    /// When the guest does not run.
    pub fn limit_hard_disk(&self, requests: Option<u32>) {
        let mut monitor = UnixStream::connect(self.directory.join("monitor")).unwrap();
        writeln!(monitor, "block_set_io_throttle hdd 0 0 0 {} 0 0", requests.unwrap_or(0)).unwrap();
        let mut said = String::new();
        while said.matches("(qemu) ").count() < 2 {
            let mut bytes = [0; 4096];
            let length = monitor.read(&mut bytes).unwrap();
            assert!(length > 0, "{said}");
            said += &String::from_utf8_lossy(&bytes[..length]);
        }
    }
}
