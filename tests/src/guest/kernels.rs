//! Guests with the kernels that Debian offers, and the program under test inside them.
//!
//! Responsible for: the newest cloud kernel of each series that apt knows (6.1, 6.12, those of backports), unpacked and not
//! installed, kept in the target directory; an initramfs with `weft`, an identity, the checks of `guest/mounted.rs` and fio;
//! booting it. Must not know: what the checks are.

use super::kernel::{busybox, write_executable};
use super::machine::Console;
use crate::isolation;
use crate::program::{cache_directory, end, output, run, weft_binary};
use rustix::fs::{FlockOperation, flock};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// In the order in which they depend on each other. What a kernel has built in is not there as a file.
const MODULES: [&str; 9] = [
    "drivers/virtio/virtio_ring.ko",
    "drivers/virtio/virtio.ko",
    "drivers/virtio/virtio_pci_modern_dev.ko",
    "drivers/virtio/virtio_pci_legacy_dev.ko",
    "drivers/virtio/virtio_pci.ko",
    "net/core/failover.ko",
    "drivers/net/net_failover.ko",
    "drivers/net/virtio_net.ko",
    "fs/fuse/fuse.ko",
];

const LAST_LINES: Duration = Duration::from_secs(5);

/// QEMU's user network gives the guest this address, and lets it speak to every address of the host from 10.0.2.2.
const INIT: &str = r#"#!/bin/busybox sh
bb=/bin/busybox
$bb mount -t proc proc /proc
$bb mount -t devtmpfs dev /dev
for module in $($bb cat /modules/order); do
  $bb insmod /modules/$module || $bb echo "weft-guest: failed insmod $module"
done
$bb ip link set lo up
$bb ip link set eth0 up
$bb ip addr add 10.0.2.15/24 dev eth0
$bb ip route add default via 10.0.2.2
$bb echo "weft-guest: booted $($bb uname -r)"
/bin/weft --cluster /identity mount vms /mnt --foreground --memory-mib 64 &
supervisor=$!
tries=0
until $bb grep -q ' /mnt fuse.weft ' /proc/mounts; do
  tries=$((tries+1))
  [ $tries -lt 1200 ] || { $bb echo "weft-guest: failed to mount"; $bb poweroff -f; }
  $bb sleep 0.1
done
$bb echo "weft-guest: mounted"
here=/mnt/$($bb uname -r)
/bin/mounted $here || $bb poweroff -f
for engine in libaio io_uring; do
  /bin/fio --minimal --filename=$here/disk --ioengine=$engine /fio.ini || { $bb echo "weft-guest: failed fio, $engine"; $bb poweroff -f; }
  $bb echo "weft-guest: checked fio, $engine"
done
worker() { $bb cat /proc/$supervisor/task/*/children; }
exec 3<> $here/kept
$bb echo before >&3
$bb dd if=/dev/zero of=$here/busy bs=1M count=24 conv=fsync 2> /dev/null &
writer=$!
$bb sleep 0.5
$bb kill -STOP $(worker); $bb sleep 0.5; $bb kill -KILL $(worker)
wait $writer
$bb echo "weft-guest: the write in flight ended with $?"
$bb echo after >&3
exec 3>&-
[ "$($bb cat $here/kept | $bb tr '\n' ' ')" = "before after " ] || { $bb echo "weft-guest: failed to outlive the worker"; $bb poweroff -f; }
$bb umount /mnt && wait && $bb echo "weft-guest: done"
$bb poweroff -f
"#;

/// As a VM uses its disk: past the cache, many requests at once, of several sizes; every block is read back and has to have its own offset
/// and sum. The second round overwrites what the first one left.
const FIO_JOB: &str = "\
[disk]
size=4M
direct=1
iodepth=16
rw=randwrite
bssplit=4k/60:16k/30:64k/10
verify=crc32c
verify_fatal=1
verify_state_save=0
fsync=64
disk_util=0
";

/// A kernel that is unpacked.
pub struct Kernel {
    /// As its package has it, for example `6.12.9+deb12`.
    pub version: String,
    directory: PathBuf,
}

/// The newest of each series; fewer when a package cannot be had, which is said.
///
/// # Panics
/// When none can be had.
#[must_use]
pub fn newest() -> Vec<Kernel> {
    let cache = cache_directory().join("kernels");
    fs::create_dir_all(&cache).unwrap();
    let lock = File::create(cache.join("lock")).unwrap();
    flock(&lock, FlockOperation::LockExclusive).unwrap();
    let kernels: Vec<Kernel> = isolation::outside(|| {
        let fetched = offered().into_iter().map(|version| fetch(&cache, version));
        fetched.filter_map(|kernel| kernel.map_err(|why| eprintln!("no kernel: {why}")).ok()).collect()
    });
    assert!(!kernels.is_empty(), "apt offers no cloud kernel: `apt-get update` may help");
    kernels
}

/// Versions by series.
fn offered() -> Vec<String> {
    let search = || output(Command::new("apt-cache").args(["search", "--names-only", "^linux-image-.*-cloud-amd64$"]));
    let mut found = String::from_utf8_lossy(&search().stdout).into_owned();
    if found.is_empty() {
        let _ = output(Command::new("apt-get").args(["update", "-qq"]));
        found = String::from_utf8_lossy(&search().stdout).into_owned();
    }
    newest_of_each_series(&found)
}

fn newest_of_each_series(found: &str) -> Vec<String> {
    let mut newest: BTreeMap<Vec<u32>, (Vec<u32>, String)> = BTreeMap::new();
    for line in found.lines() {
        let name = line.split(' ').next().unwrap_or_default();
        let version = name.strip_prefix("linux-image-").and_then(|rest| rest.strip_suffix("-cloud-amd64"));
        let Some(version) = version else { continue };
        let numbers: Vec<u32> = version.split(|c: char| !c.is_ascii_digit()).filter_map(|n| n.parse().ok()).collect();
        // A name without a third number only leads to the others.
        if let [major, minor, _, ..] = numbers[..] {
            let best = newest.entry(vec![major, minor]).or_default();
            *best = std::mem::take(best).max((numbers, version.to_owned()));
        }
    }
    newest.into_values().map(|(_, version)| version).collect()
}

fn fetch(cache: &Path, version: String) -> Result<Kernel, String> {
    let directory = cache.join(&version);
    if !directory.exists() {
        let draft = cache.join("draft");
        let _ = fs::remove_dir_all(&draft);
        fs::create_dir_all(&draft).unwrap();
        let package = format!("linux-image-{version}-cloud-amd64");
        let got = output(Command::new("apt-get").args(["download", "-qq", &package]).current_dir(&draft));
        if !got.status.success() {
            return Err(format!("{package}: {}", String::from_utf8_lossy(&got.stderr).trim()));
        }
        let archive = only_file(&draft, "linux-image-");
        let _ = run(Command::new("dpkg-deb").arg("-x").arg(&archive).arg(draft.join("root")));
        fs::rename(draft.join("root"), &directory).unwrap();
        fs::remove_dir_all(draft).unwrap();
    }
    Ok(Kernel { version, directory })
}

impl Kernel {
    /// Boots it with `weft` and the identity of a client, lets it mount volume `vms` and run the checks in a directory that is
    /// named like the kernel; what it said.
    ///
    /// # Panics
    /// When a check fails, or the guest takes too long.
    #[must_use]
    pub fn run(&self, files: &Path, identity: &Path, patience: Duration) -> Console {
        let initramfs = files.join(format!("{}.cpio", self.version));
        self.build_initramfs(&files.join(format!("{}.root", self.version)), identity, &initramfs);
        // The processor has instructions for AES, and none that are slow to emulate.
        let mut qemu = Command::new("qemu-system-x86_64")
            .args(["-machine", "q35", "-accel", "tcg", "-cpu", "Westmere", "-m", "768", "-smp", "1"])
            .args([
                "-nographic",
                "-no-reboot",
                "-netdev",
                "user,id=net",
                "-device",
                "virtio-net-pci,netdev=net,romfile=",
            ])
            .arg("-kernel")
            .arg(only_file(&self.directory.join("boot"), "vmlinuz-"))
            .arg("-initrd")
            .arg(&initramfs)
            .args(["-append", "console=ttyS0 panic=-1 quiet loglevel=4 no_timer_check"])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let console = Console::default();
        console.listen(qemu.stdout.take().unwrap());
        let deadline = Instant::now() + patience;
        while matches!(qemu.try_wait(), Ok(None)) {
            if Instant::now() > deadline {
                end(&mut qemu);
                panic!("the guest did not end in {} s:\n{}", patience.as_secs(), console.tail());
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        // The reader may still be busy with the last lines.
        let is_done = || console.lines().iter().any(|line| line.ends_with("weft-guest: done"));
        let deadline = Instant::now() + LAST_LINES;
        while !is_done() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(20));
        }
        console.assert_no_trouble();
        assert!(is_done(), "no clean end:\n{}", console.tail());
        console
    }

    fn build_initramfs(&self, root: &Path, identity: &Path, target: &Path) {
        let _ = fs::remove_dir_all(root);
        for name in ["bin", "dev", "proc", "mnt", "modules", "identity", "tmp", "etc"] {
            fs::create_dir_all(root.join(name)).unwrap();
        }
        fs::copy(busybox(), root.join("bin/busybox")).unwrap();
        // Without what only a debugger needs: the guest unpacks it into memory.
        let _ = run(Command::new("strip").arg("-o").arg(root.join("bin/weft")).arg(weft_binary()));
        fs::copy("/usr/bin/fio", root.join("bin/fio")).expect("fio is installed (cargo xtask test does that)");
        fs::write(root.join("fio.ini"), FIO_JOB).unwrap();
        for library in libraries(&run(Command::new("ldd").arg(weft_binary()).arg("/usr/bin/fio"))) {
            let copy = root.join(library.trim_start_matches('/'));
            fs::create_dir_all(copy.parent().unwrap()).unwrap();
            fs::copy(&library, copy).unwrap();
        }
        for file in fs::read_dir(identity).unwrap().flatten().filter(|file| file.path().is_file()) {
            fs::copy(file.path(), root.join("identity").join(file.file_name())).unwrap();
        }
        super::image::compile("mounted.rs", &root.join("bin/mounted"));
        self.copy_modules(&root.join("modules"));
        write_executable(&root.join("init"), INIT);
        let script = format!("find . | cpio -o -H newc --quiet > '{}'", target.display());
        let _ = run(Command::new("sh").args(["-c", &script]).current_dir(root));
    }

    fn copy_modules(&self, target: &Path) {
        let modules = only_file(&self.directory.join("lib/modules"), "").join("kernel");
        let mut order = Vec::new();
        for module in MODULES {
            let name = module.rsplit('/').next().unwrap();
            let (plain, packed) = (modules.join(module), modules.join(format!("{module}.xz")));
            if packed.exists() {
                let unpacked = output(Command::new("xz").arg("-dc").arg(packed));
                assert!(unpacked.status.success(), "xz (xz-utils) cannot unpack {module}");
                fs::write(target.join(name), unpacked.stdout).unwrap();
            } else if plain.exists() {
                fs::copy(plain, target.join(name)).unwrap();
            } else {
                continue;
            }
            order.push(name);
        }
        fs::write(target.join("order"), order.join("\n")).unwrap();
    }
}

/// Paths in the output of `ldd`, which heads the list of each of several programs with its name.
fn libraries(listed: &str) -> Vec<String> {
    let is_path = |word: &&str| word.starts_with('/') && !word.ends_with(':');
    let path = |line: &str| line.split_whitespace().find(is_path).map(str::to_owned);
    listed.lines().filter_map(path).collect()
}

fn only_file(directory: &Path, prefix: &str) -> PathBuf {
    let entries = fs::read_dir(directory).unwrap().flatten().map(|entry| entry.path());
    let named = |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(prefix));
    entries.filter(named).max().unwrap_or_else(|| panic!("no {prefix}* in {}", directory.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_package_of_each_series_is_taken() {
        let found = "linux-image-6.1.0-9-cloud-amd64 - Linux\nlinux-image-6.1.0-50-cloud-amd64 - Linux\n\
                     linux-image-cloud-amd64 - meta\nlinux-image-6.12-cloud-amd64 - meta\n\
                     linux-image-6.12.9+bpo-cloud-amd64 - Linux\nlinux-image-6.12.115+deb12-cloud-amd64 - Linux\n";
        assert_eq!(newest_of_each_series(found), ["6.1.0-50", "6.12.115+deb12"]);
    }
}
