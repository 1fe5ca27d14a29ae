//! The disk of a guest that runs `guest/witness.rs` and a real guest agent, and a packet capture of what that guest says.

use super::image::compile;
use super::kernel::{self, busybox, write_executable};
use crate::program::{end, run};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

const AGENT: &str = "/usr/sbin/qemu-ga";
const MODULES: [&str; 4] = [
    "net/core/failover.ko",
    "drivers/net/net_failover.ko",
    "drivers/net/virtio_net.ko",
    "drivers/char/virtio_console.ko",
];
const INIT: &str = r#"#!/bin/busybox sh
bb=/bin/busybox
$bb mount -t proc proc /proc
$bb mount -t sysfs sys /sys
$bb mount -t tmpfs run /run
for module in /modules/*; do $bb insmod $module; done
$bb ip link set eth0 up
$bb ip addr add 10.99.0.50/24 broadcast + dev eth0
(until port=$($bb ls /dev/vport*); do $bb sleep 0.2; done; PATH=/sbin /bin/qemu-ga -p $port -t /run -f /run/ga.pid) &
/bin/witness
"#;
const FIRST_PORT: u16 = 10_000;

/// # Panics
/// When a tool is missing or fails.
pub fn build(target: &Path) {
    let files = tempfile::tempdir().unwrap();
    let root = files.path();
    for name in ["bin", "sbin", "dev", "proc", "sys", "run", "data", "modules"] {
        fs::create_dir(root.join(name)).unwrap();
    }
    fs::copy(busybox(), root.join("bin/busybox")).unwrap();
    fs::copy(AGENT, root.join("bin/qemu-ga")).unwrap();
    for library in run(Command::new("ldd").arg(AGENT)).split_whitespace().filter_map(|word| word.strip_prefix('/')) {
        fs::create_dir_all(root.join(library).parent().unwrap()).unwrap();
        fs::copy(Path::new("/").join(library), root.join(library)).unwrap();
    }
    let modules = kernel::prepare().modules.join("kernel");
    for (number, module) in MODULES.iter().enumerate() {
        fs::copy(modules.join(module), root.join(format!("modules/{number}.ko"))).unwrap();
    }
    compile("witness.rs", &root.join("bin/witness"));
    write_executable(&root.join("sbin/init"), INIT);
    write_executable(&root.join("sbin/shutdown"), "#!/bin/busybox sh\n/bin/busybox poweroff -f\n");
    let _ = run(Command::new("truncate").args(["-s", "64M"]).arg(target));
    let _ = run(Command::new("mkfs.ext4")
        .args(["-q", "-F", "-E", "lazy_itable_init=0,lazy_journal_init=0", "-d"])
        .arg(root)
        .arg(target));
}

/// What the newest boot has said last.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Progress {
    pub boot: u16,
    pub synced: u64,
}

/// tcpdump on the guests' network.
pub struct Capture {
    process: Child,
    file: PathBuf,
}

impl Capture {
    /// # Panics
    /// When tcpdump is missing.
    #[must_use]
    pub fn start(interface: &str, file: PathBuf) -> Self {
        Self::of_some(interface, file, "udp")
    }

    /// Of the guests whose packets pass a filter.
    ///
    /// # Panics
    /// When tcpdump is missing.
    #[must_use]
    pub fn of_some(interface: &str, file: PathBuf, filter: &str) -> Self {
        let mut command = Command::new("tcpdump");
        command.args([
            "--immediate-mode",
            "-U",
            "-Z",
            "root",
            "-i",
            interface,
            "-w",
            "-",
            "udp and src port 9999 and",
            filter,
        ]);
        Self { process: command.stdout(fs::File::create(&file).unwrap()).stderr(Stdio::null()).spawn().unwrap(), file }
    }

    /// Checks the whole capture so far.
    ///
    /// # Panics
    /// When a guest has failed, has found fewer writes than were synced, or was heard after a later boot.
    #[must_use]
    pub fn progress(&self) -> Progress {
        /// Of Ethernet, IPv4 and UDP.
        const HEADERS_BYTES: usize = 14 + 20 + 8;
        let (bytes, mut progress) = (fs::read(&self.file).unwrap(), Progress::default());
        let mut rest = bytes.get(24..).unwrap_or_default();
        while let Some((head, after)) = rest.split_first_chunk::<16>() {
            let Some((frame, after)) =
                after.split_at_checked(u32::from_ne_bytes(head[8..12].try_into().unwrap()) as usize)
            else {
                break;
            };
            rest = after;
            let boot = u16::from_be_bytes([frame[36], frame[37]]) - FIRST_PORT;
            let text = String::from_utf8_lossy(&frame[HEADERS_BYTES..]);
            assert!(boot >= progress.boot, "boot {boot} says `{text}` after boot {} was heard", progress.boot);
            progress.boot = boot;
            match text.trim_end_matches('\0').split_once(' ') {
                Some(("synced", count)) => progress.synced = progress.synced.max(count.parse().unwrap()),
                Some(("found", count)) => assert!(
                    count.parse::<u64>().unwrap() >= progress.synced,
                    "boot {boot} {text} of {}",
                    progress.synced
                ),
                None => {}
                Some(_) => panic!("boot {boot} {text}"),
            }
        }
        progress
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        end(&mut self.process);
    }
}
