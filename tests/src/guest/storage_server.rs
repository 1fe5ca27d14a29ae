//! A guest with Debian 13, its kernel's device mapper, the program under test, and the package's units for a node.
//!
//! It has one node, because three on one emulated processor lose their leases.

use super::debian;
use super::kernel::write_executable;
use super::shell::Shell;
use crate::program::{run, weft_binary};
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

pub const HOST_ADDRESS: &str = "10.77.0.254";
pub const SERVER_ADDRESS: &str = "10.77.0.1";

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

/// Makes the guest's root disk, and sparse disks of these sizes, which it sees as `/dev/vda` and so on.
///
/// # Panics
/// When Debian cannot be had.
pub fn install(files: &Path, disks_mib: &[u64]) {
    let tree = files.join("server");
    lay_out(&tree);
    let _ = run(Command::new("mkfs.ext4").args(["-q", "-d"]).arg(&tree).arg(files.join("root.raw")).arg("16G"));
    for (number, size_mib) in disks_mib.iter().enumerate() {
        File::create(files.join(format!("disk{number}.raw"))).unwrap().set_len(size_mib << 20).unwrap();
    }
    for words in
        ["tuntap add server mode tap", &format!("address add {HOST_ADDRESS}/24 dev server"), "link set server up"]
    {
        let _ = run(Command::new("ip").args(words.split(' ')));
    }
}

/// Dropping the shell cuts the guest's power. Its kernel and its services log to `kernel.log`.
///
/// # Panics
/// When it does not boot.
#[must_use]
pub fn boot(files: &Path) -> Shell {
    // With two processors, QEMU 7.2 can crash a kernel that patches its own code.
    let mut qemu = Command::new("qemu-system-x86_64");
    qemu.current_dir(files).args(
        "-machine q35 -accel tcg -cpu Westmere -smp 1 -m 4096 -nodefaults -display none -no-reboot -serial file:kernel.log -serial stdio \
         -kernel server/boot/vmlinuz -drive file=root.raw,format=raw,if=none,id=root,cache=unsafe -device nvme,drive=root,serial=root \
         -netdev tap,id=net,ifname=server,script=no,downscript=no -device virtio-net-pci,netdev=net"
            .split(' '),
    );
    qemu.arg("-append").arg(
        "root=/dev/nvme0n1 rootwait rw console=ttyS0 panic=-1 no_timer_check mitigations=off net.ifnames=0 systemd.unit=console.service \
         systemd.journald.forward_to_console=1",
    );
    for disk in (0..).map(|number| format!("disk{number}.raw")).take_while(|disk| files.join(disk).exists()) {
        qemu.arg("-drive").arg(format!("file={disk},format=raw,if=virtio,cache=unsafe"));
    }
    let mut shell = Shell::of(&mut qemu);
    shell.run(&format!("udevadm settle && ip link set eth0 up && ip address add {SERVER_ADDRESS}/24 dev eth0"));
    shell
}
