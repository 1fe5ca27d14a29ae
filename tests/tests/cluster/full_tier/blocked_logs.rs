//! A log that blocks, fills or cannot be opened costs lines, and no request, restart or exit.

use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::io::Write as _;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use weft_tests::cluster::{HEAL_PATIENCE, is_dead, is_mounted, wait_until, weft_on};
use weft_tests::gateways::shell;
use weft_tests::isolation::Isolation;
use weft_tests::program::{children, has_ended, output, run, said, weft_binary};

/// One node with the volume `vms`. The test's guard ends its processes.
struct Site {
    node: Child,
    isolation: Isolation,
}

fn logging_to(log: &OwnedFd, command: &mut Command) -> Child {
    let [stdout, stderr] = [(); 2].map(|()| log.try_clone().unwrap());
    command.stdin(Stdio::null()).stdout(stdout).stderr(stderr).spawn().unwrap()
}

impl Site {
    fn start(isolation: Isolation, log: &OwnedFd) -> Self {
        let (directory, admin) = (isolation.files().join("node"), isolation.files().join("admin"));
        fs::create_dir(&directory).unwrap();
        fs::write(directory.join("node.toml"), "name = \"n\"\nlisten = \"127.1.0.1\"\njournal_mib = 64\n").unwrap();
        let _ = run(Command::new(weft_binary())
            .args(["cluster", "init", "--admin"])
            .arg(admin)
            .arg("--dir")
            .arg(&directory));
        let node = logging_to(log, Command::new(weft_binary()).args(["node", "run", "--dir"]).arg(directory));
        let site = Self { node, isolation };
        let create = ["volume", "create", "vms", "--replica", "1", "--groups", "4"];
        wait_until("a volume", HEAL_PATIENCE, || output(&mut site.weft(&create)).status.success());
        site
    }

    fn weft(&self, words: &[&str]) -> Command {
        weft_on(&self.path("admin"), words)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.isolation.files().join(name)
    }

    fn mount(&self, log: &OwnedFd) -> Child {
        let mount = logging_to(log, self.weft(&["mount", "--foreground", "vms"]).arg(self.path("mnt")));
        wait_until("the mount", HEAL_PATIENCE, || is_mounted(&self.path("mnt")));
        mount
    }

    fn serves(&self, mount: &str) {
        let mut guest = Command::new("sh");
        guest
            .args(["-c", r#"echo $$ > "$0" && sync "$0" && [ "$(cat "$0")" = $$ ]"#])
            .arg(self.path(mount).join("disk"));
        let mut guest = guest.spawn().unwrap();
        assert!(has_ended(&mut guest, HEAL_PATIENCE), "a guest hangs");
        assert!(guest.wait().unwrap().success());
    }

    /// Each parent logs the crash, and each new worker its start.
    fn survives_crashes(&self, mount: &Child) {
        for parent in [&self.node, mount] {
            replace_worker(parent);
            self.serves("mnt");
        }
    }
}

fn live_child(parent: Pid) -> Option<Pid> {
    children(parent).into_iter().find(|pid| !is_dead(&pid.as_raw_pid().to_string()))
}

fn replace_worker(parent: &Child) {
    let worker = || live_child(Pid::from_child(parent));
    let first = worker().unwrap();
    kill_process(first, Signal::KILL).unwrap();
    wait_until("another worker", HEAL_PATIENCE, || worker().is_some_and(|next| next != first));
}

fn lost_lines(mount: &Path) -> u64 {
    let mut text = vec![0; 16 << 10];
    let length = rustix::fs::getxattr(mount, "weft.statistics", &mut text[..]).unwrap();
    let text = String::from_utf8_lossy(&text[..length]);
    text.lines().find_map(|line| line.strip_prefix("log_lines_lost ")?.parse().ok()).unwrap()
}

fn append_to(path: &Path) -> OwnedFd {
    File::options().create(true).append(true).open(path).unwrap().into()
}

/// A log that nobody reads is what a stalled journald gives a daemon.
#[test]
fn daemons_start_serve_and_stop_while_their_log_is_not_read() {
    let (_unread, mut log) = std::io::pipe().unwrap();
    // SAFETY: the call takes no pointer.
    let pipe_bytes = unsafe { libc::fcntl(std::os::fd::AsRawFd::as_raw_fd(&log), libc::F_GETPIPE_SZ) };
    log.write_all(&vec![b'\n'; usize::try_from(pipe_bytes).unwrap()]).unwrap();
    let log = OwnedFd::from(log);
    let mut site = Site::start(Isolation::enter(), &log);
    let mut mount = site.mount(&log);
    site.serves("mnt");
    site.survives_crashes(&mount);

    let _ = run(&mut site.weft(&["image", "create", "vms/disk.raw", "--size", "1M"]));
    let mut gateway = site.weft(&["gateway", "run", "vms", "--name", "g"]);
    let mut gateway = logging_to(&log, gateway.arg("--sockets").arg(site.path("sockets")));
    let _ = run(&mut site.weft(&[
        "gateway",
        "create",
        "nbd",
        "plain",
        "vms",
        "--listen",
        "127.0.0.1",
        "--allow",
        "127.0.0.1",
    ]));
    let mut client = Command::new("timeout");
    client.args(["10", "qemu-img", "info", "nbd://127.0.0.1:10809/disk.raw"]);
    wait_until("the gateway to serve", HEAL_PATIENCE, || output(&mut client).status.success());

    let hook = site.path("hook");
    fs::write(&hook, "#!/bin/sh\necho one && echo two >&2 && touch \"$0.ran\"\n").unwrap();
    fs::set_permissions(&hook, fs::Permissions::from_mode(0o755)).unwrap();
    let mut monitor = logging_to(&log, site.weft(&["monitor"]).arg("--hook").arg(&hook));
    let mut curl = Command::new("curl");
    curl.args(["--fail", "--max-time", "10", "--noproxy", "*", "http://127.0.0.1:9470/metrics"]);
    wait_until("the monitor to serve", HEAL_PATIENCE, || output(&mut curl).status.success());

    let stop = |daemon: &mut Child| {
        kill_process(Pid::from_child(daemon), Signal::TERM).unwrap();
        assert!(has_ended(daemon, HEAL_PATIENCE), "a daemon does not stop");
    };
    [&mut gateway, &mut mount, &mut site.node].into_iter().for_each(stop);
    wait_until("an alarm", 2 * HEAL_PATIENCE, || site.path("hook.ran").exists());
    stop(&mut monitor);
}

/// A thread that writes there survives SIGKILL.
#[test]
fn workers_are_replaced_and_volumes_are_mounted_while_the_log_is_frozen() {
    let isolation = Isolation::enter();
    let logs = isolation.files().join("logs");
    let at = logs.display();
    shell(&format!("truncate -s 32M {at}.img && mkfs.ext4 -q {at}.img && mkdir {at} && mount -o loop {at}.img {at}"));
    let log = append_to(&logs.join("log"));
    // The guard thaws it if the test fails.
    shell(&format!("fsfreeze --freeze {at}"));
    let site = Site::start(isolation, &log);
    let mut mount = site.mount(&log);
    site.serves("mnt");
    site.survives_crashes(&mount);
    // The worker notices this death only if the stuck thread does not keep the supervisor's socket open.
    let worker = live_child(Pid::from_child(&mount)).unwrap();
    kill_process(Pid::from_child(&mount), Signal::KILL).unwrap();
    wait_until("another supervisor", HEAL_PATIENCE, || live_child(worker).is_some());

    let mounted = output(site.weft(&["mount", "vms"]).arg(site.path("other")).arg("--log").arg(logs.join("new")));
    assert!(mounted.status.success() && said(&mounted).contains("has not answered"), "{}", said(&mounted));
    site.serves("other");

    shell(&format!("fsfreeze --unfreeze {at}"));
    wait_until("the queued lines", HEAL_PATIENCE, || {
        let text = fs::read_to_string(logs.join("log")).unwrap();
        text.contains("the worker died") && text.contains("the mount's supervisor has died")
    });
    assert!(!mount.wait().unwrap().success(), "the killed supervisor ends after the thaw");
}

#[test]
fn lines_that_a_full_file_system_refuses_are_counted_and_reported() {
    let isolation = Isolation::enter();
    let logs = isolation.files().join("logs");
    let at = logs.display();
    shell(&format!("mkdir {at} && mount -t tmpfs -o size=64k logs {at} && fallocate -l 64k {at}/filler"));
    let log = append_to(&logs.join("log"));
    let site = Site::start(isolation, &log);
    let mut mount = site.mount(&log);
    site.serves("mnt");
    wait_until("a lost line", HEAL_PATIENCE, || lost_lines(&site.path("mnt")) > 0);

    fs::remove_file(logs.join("filler")).unwrap();
    site.survives_crashes(&mount);
    wait_until("a report", HEAL_PATIENCE, || fs::read_to_string(logs.join("log")).unwrap().contains("lost_lines="));

    shell(&format!("mkdir {at}/read-only && mount -t tmpfs -o ro logs {at}/read-only"));
    let mounted =
        output(site.weft(&["mount", "vms"]).arg(site.path("other")).arg("--log").arg(logs.join("read-only/log")));
    assert!(mounted.status.success() && said(&mounted).contains("logs to /run/weft-mount.log"), "{}", said(&mounted));
    site.serves("other");
    let spare = fs::read_to_string("/run/weft-mount.log").unwrap();
    assert!(spare.contains(site.path("other").to_str().unwrap()), "{spare}");
    let _ = run(site.weft(&["unmount"]).arg(site.path("mnt")));
    assert!(mount.wait().unwrap().success());
}
