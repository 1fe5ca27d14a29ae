//! Three Debian machines with nothing but QEMU and the package become a cluster as docs/OPERATIONS.md says, run a VM, and are one after a loss of power.
//!
//! Machines are containers with a systemd of their own. `cargo xtask package --test` builds the package and runs this.

use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use weft_tests::cluster::{is_dead, wait_until};
use weft_tests::guest::{debian, image, kernel};
use weft_tests::isolation::Isolation;
use weft_tests::program::{has_ended, output, run, said};

const BOOT: Duration = Duration::from_secs(60);
const PATIENCE: Duration = Duration::from_secs(60);
/// An administrator hears of a dead box within this.
const ALARM: Duration = Duration::from_secs(10);
const HOOK: &str = "#!/bin/sh\necho \"$WEFT_ALARM_TEXT\" >> /root/said\n";
const MONITOR_IS_CONTENT: &str = r#"bash -c 'exec 3<>/dev/tcp/127.0.0.1/9470 &&
    printf "GET /health HTTP/1.0\r\nHost: 127.0.0.1:9470\r\n\r\n" >&3 && grep -q "200 OK" <&3'"#;

struct Machine {
    name: String,
    tree: PathBuf,
    container: Option<Child>,
}

impl Machine {
    fn install(files: &Path, number: u8) -> Self {
        let name = format!("box{number}");
        let tree = files.join(&name);
        debian::install(&tree);
        fs::write(tree.join("etc/hostname"), format!("{name}\n")).unwrap();
        fs::write(tree.join("etc/machine-id"), "").unwrap();
        fs::create_dir_all(tree.join("etc/systemd/network")).unwrap();
        let network = format!("[Match]\nName=host0\n[Network]\nAddress=10.77.0.{number}/24\n");
        fs::write(tree.join("etc/systemd/network/10-host0.network"), network).unwrap();
        let root = format!("--root={}", tree.display());
        let _ = run(Command::new("systemctl").args([&root, "enable", "systemd-networkd"]));

        Self { name, tree, container: None }
    }

    fn boot(&mut self) {
        let mut command = Command::new("systemd-nspawn");
        command.args([
            "--quiet",
            "--register=no",
            "--keep-unit",
            "--boot",
            "--network-bridge=boxes",
            "--bind=/dev/fuse",
        ]);
        command.arg("-D").arg(&self.tree).arg(format!("--hostname={}", self.name));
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
    fn first_process(&self) -> Option<i32> {
        let container = self.container.as_ref()?.id();
        let children = fs::read_to_string(format!("/proc/{container}/task/{container}/children")).ok()?;
        children.split_whitespace().next()?.parse().ok()
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg("-t").arg(self.first_process().expect("it runs").to_string());
        command.args(["-a", "env", "-i", "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root", "LC_ALL=C.UTF-8"]);
        command.args(["sh", "-c", &format!("cd /root && {line}")]);
        command
    }

    /// What is typed there, with its answer.
    fn types(&self, line: &str) -> String {
        let answer = run(&mut self.command(line));
        eprint!("{}# {line}\n{answer}", self.name);
        answer
    }

    /// The guest writes its files, or verifies them, and powers off.
    fn runs_vm(&self, mode: &str) {
        let kernel = kernel::prepare();
        fs::copy(kernel.image, self.tree.join("root/vmlinuz")).unwrap();
        fs::copy(kernel.initramfs, self.tree.join("root/initrd")).unwrap();
        let console = self.types(&format!(
            "timeout 300 qemu-system-x86_64 -m 384 -display none -serial stdio -no-reboot -nic none -kernel vmlinuz -initrd initrd \
             -append 'console=ttyS0 panic=-1 quiet no_timer_check weft.mode={mode} weft.mib=16 weft.seed=1' \
             -drive file=/mnt/vms/web.raw,format=raw,if=virtio,cache=none,aio=native"
        ));
        assert!(console.contains("weft-guest: ok") && console.contains("weft-guest: done"), "{console}");
    }

    fn succeeds(&self, line: &str) -> bool {
        output(&mut self.command(line)).status.success()
    }

    /// Everything that runs there ends in the same moment.
    fn loses_power(&mut self) {
        let init = self.first_process().and_then(Pid::from_raw).expect("it runs");
        kill_process(init, Signal::KILL).unwrap();
        let mut container = self.container.take().unwrap();
        assert!(has_ended(&mut container, PATIENCE), "{} does not end", self.name);
        let pid = init.as_raw_nonzero().to_string();
        wait_until("its processes to be gone", PATIENCE, || is_dead(&pid));
    }

    fn shut_down(&mut self) -> Duration {
        let began = Instant::now();
        let _ = output(&mut self.command("systemctl poweroff"));
        let mut container = self.container.take().unwrap();
        assert!(has_ended(&mut container, PATIENCE), "{} does not shut down", self.name);
        began.elapsed()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if self.container.is_some() {
            self.loses_power();
        }
    }
}

/// All at once: none is up before its mounts are, which need most of them.
fn boot(boxes: &mut [Machine]) {
    boxes.iter_mut().for_each(Machine::boot);
    boxes.iter().for_each(Machine::wait_up);
}

fn is_healthy(machine: &Machine) -> bool {
    machine.succeeds("weft cluster health")
}

#[test]
#[ignore = "installs Debian three times: `cargo xtask package --test`"]
fn three_boxes_with_the_package_are_a_cluster_also_after_a_loss_of_power() {
    let isolation = Isolation::enter();
    let files = isolation.files().to_owned();
    for words in ["link add boxes type bridge", "link set boxes up"] {
        let _ = run(Command::new("ip").args(words.split(' ')));
    }
    let mut boxes: Vec<Machine> = (1..=3).map(|number| Machine::install(&files, number)).collect();
    boot(&mut boxes);
    let [one, two, three] = &boxes[..] else { panic!("three boxes") };

    one.types("weft cluster init --dir /var/lib/weft --listen 10.77.0.1 --name box1");
    one.types("systemctl start weft weft-monitor");
    wait_until("the first node to serve", PATIENCE, || is_healthy(one));
    for (number, other) in [(2, two), (3, three)] {
        let token = one.types(&format!("weft token create --role node --name box{number}"));
        fs::write(other.tree.join("root/token"), token).unwrap();
        other.types(&format!("weft node join @token --listen 10.77.0.{number} --name box{number}"));
        other.types("systemctl start weft weft-monitor");
    }
    wait_until("three boxes", PATIENCE, || one.succeeds("weft volume create vms"));
    let token = one.types("weft token create --role client --name hv2");
    fs::write(two.tree.join("root/client-token"), token).unwrap();
    two.types("weft client join @client-token");
    // A container has no automount.
    let options = "_netdev,nofail,noatime";
    for hypervisor in [one, two] {
        hypervisor.types(&format!("echo 'weft:vms /mnt/vms weft {options} 0 0' >> /etc/fstab"));
        hypervisor.types("mkdir -p /mnt/vms && systemctl daemon-reload && mount /mnt/vms");
    }
    one.types("echo hello > /mnt/vms/file && sync /mnt/vms/file");
    assert_eq!(two.types("cat /mnt/vms/file"), "hello\n");
    image::build(&one.tree.join("root/web.img"));
    one.types("qemu-img convert -O qcow2 web.img web.qcow2");
    one.types("weft image import web.qcow2 vms/web.raw");
    one.types("weft volume create spare && weft replicate add vms/file --to /etc/weft --to-volume spare --every 1h");
    one.types("weft schedule set vms/web.raw --every 1h --keep 24h,7d,4w");
    one.types("systemctl enable --now weft-schedule.timer weft-replicate.timer");
    one.runs_vm("write");
    wait_until("the timers to do their work", 2 * PATIENCE, || {
        one.succeeds("ls /mnt/vms/.snapshots/*/web.raw && weft snapshot list spare | grep /file")
    });
    one.types("weft snapshot list vms; weft replicate status");
    for machine in &boxes {
        fs::write(machine.tree.join("usr/local/bin/tell-us"), HOOK).unwrap();
        machine.types("chmod +x /usr/local/bin/tell-us");
        machine.types("echo 'WEFT_MONITOR=\"--hook /usr/local/bin/tell-us\"' > /etc/default/weft-monitor");
    }

    // A loss of power, then a shutdown of all.
    boxes.iter_mut().for_each(Machine::loses_power);
    boot(&mut boxes);
    let reads = |machine: &Machine| machine.succeeds("mountpoint -q /mnt/vms && grep -q hello /mnt/vms/file");
    wait_until("the mounts to be back", PATIENCE, || reads(&boxes[0]) && reads(&boxes[1]));
    wait_until("the cluster to be healthy", PATIENCE, || is_healthy(&boxes[0]));
    let took: Vec<Duration> = boxes.iter_mut().map(Machine::shut_down).collect();
    eprintln!("shut down one after the other in {took:.1?}");
    boot(&mut boxes);
    wait_until("the mounts to be back", PATIENCE, || reads(&boxes[0]) && reads(&boxes[1]));
    wait_until("the cluster to be healthy", PATIENCE, || is_healthy(&boxes[0]));
    boxes[0].types("systemctl --failed --no-legend; weft cluster health");

    // An alarm from the shutdown of all is not the one that is waited for.
    for machine in &boxes {
        wait_until("its monitor to see that all is well", PATIENCE, || machine.succeeds(MONITOR_IS_CONTENT));
        fs::write(machine.tree.join("root/said"), "").unwrap();
    }
    let died = Instant::now();
    boxes[2].loses_power();
    let told = |machine: &Machine| fs::read_to_string(machine.tree.join("root/said")).unwrap_or_default();
    wait_until("somebody to be told", ALARM.saturating_sub(died.elapsed()), || {
        boxes[..2].iter().any(|machine| {
            told(machine).lines().any(|line| line.starts_with("Weft, since") && line.contains("box3 is down"))
        })
    });
    eprintln!("told after {:.1} s: {}{}", died.elapsed().as_secs_f64(), told(&boxes[0]), told(&boxes[1]));
    boxes[1].runs_vm("verify");
    boxes[0].types("dpkg --remove weft && ! command -v weft && ls /var/lib/weft");
}
