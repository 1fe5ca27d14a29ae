//! A Debian guest with the package has its volume after a reboot, by fstab and systemd's automount, although its address comes late.
//!
//! It has a kernel of its own, for containers have no automount, and QEMU's default processor, which lacks many instructions.

use std::fs;
use std::process::Command;
use std::time::Duration;
use weft_tests::guest::{Aio, Machine, Workload, debian, kernel};
use weft_tests::isolation::Isolation;
use weft_tests::program::run;

const PATIENCE: Duration = Duration::from_secs(400);
const UNIT: &str = "[Unit]
After=weft.service remote-fs.target
SuccessAction=poweroff
FailureAction=poweroff
[Service]
ExecStart=/bin/sh -ex /root/typed
StandardOutput=tty
";
const TYPED: &str = r#"
trap 'journalctl --no-pager -b -n 10 -u weft -u mnt-vms.mount' EXIT
if [ -e /etc/weft ]; then
  (sleep 15; ip address add 10.77.0.1/32 dev lo) &
else
  ip address add 10.77.0.1/32 dev lo
  weft cluster init --dir /var/lib/weft --listen 10.77.0.1 --name box1
  sed -i 's/journal_mib = 512/journal_mib = 64/' /var/lib/weft/node.toml
  systemctl start weft
  until weft volume create vms --replica 1; do sleep 1; done
  echo 'weft:vms /mnt/vms weft _netdev,nofail,noatime,x-systemd.automount 0 0' >> /etc/fstab
  systemctl daemon-reload
  systemctl start mnt-vms.automount
fi
echo booted >> /mnt/vms/boots
findmnt -t fuse.weft /mnt/vms
echo "weft-guest: ok boots=$(wc -l < /mnt/vms/boots)"
echo "weft-guest: done"
"#;

#[test]
#[ignore = "installs and boots Debian: `cargo xtask package --test`"]
fn a_program_that_comes_before_the_network_waits_for_its_volume() {
    let isolation = Isolation::enter();
    let (tree, disk) = (isolation.files().join("tree"), isolation.files().join("disk.raw"));
    debian::install(&tree);
    kernel::install_modules(&tree);
    fs::write(tree.join("root/typed"), TYPED).unwrap();
    fs::write(tree.join("etc/systemd/system/typed.service"), UNIT).unwrap();
    // A login prompt would take the console away.
    for words in ["add-wants multi-user.target typed", "mask getty.target"] {
        let _ = run(Command::new("systemctl").arg("--root").arg(&tree).args(words.split(' ')));
    }
    let _ = run(Command::new("mkfs.ext4").args(["-q", "-d"]).arg(&tree).arg(&disk).arg("4G"));
    for expected in ["boots=1", "boots=2"] {
        let mut guest = Machine::boot(&disk, Aio::Native, Workload::Own);
        assert_eq!(guest.finish(PATIENCE), expected);
        eprintln!("{}", guest.console().lines().join("\n"));
    }
}
