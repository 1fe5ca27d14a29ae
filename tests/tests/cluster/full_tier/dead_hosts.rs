//! A host dies: its VM starts on another one with a single try, and nothing else that it had stands in anybody's way (SEMANTICS S6, decision 0036).
//!
//! QEMU takes shared locks on its image and tests with F_OFD_GETLK, once, whether anybody else has any: a refusal is final for whoever starts a
//! VM. The guests here only have their disk open.

use serde_json::{Value, json};
use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use weft_tests::cluster::{Cluster, is_mounted, pattern, wait_until};
use weft_tests::guest::qmp::Qmp;
use weft_tests::host::{Host, Takeover};
use weft_tests::isolation::Isolation;
use weft_tests::loop_device::{self, Format};
use weft_tests::program::{end, output, run, said};

/// What only a broken cluster exceeds.
const PATIENCE: Duration = Duration::from_secs(120);
/// A session's TTL: whoever is refused sooner was not kept waiting for a host that lives.
const TTL: Duration = Duration::from_secs(10);
const IMAGE_BYTES: u64 = 16 << 20;
const FILESYSTEM_BYTES: u64 = 3 << 30;
const PIECE: usize = 1 << 20;
const ENOSPC: i32 = 28;

static NUMBER: AtomicU32 = AtomicU32::new(0);

/// A QEMU without a kernel, which has its image open and locked.
struct Qemu {
    process: Child,
    socket: PathBuf,
    qmp: Option<Qmp>,
}

impl Qemu {
    fn start(files: &Path, image: &Path, more: &[&str]) -> Self {
        let socket = files.join(format!("qemu-{}", NUMBER.fetch_add(1, Ordering::Relaxed)));
        let process = Command::new("qemu-system-x86_64")
            .args([
                "-accel", "tcg", "-m", "32", "-display", "none", "-serial", "null", "-monitor", "none", "-nic", "none",
            ])
            .arg("-qmp")
            .arg(format!("unix:{},server=on,wait=off", socket.display()))
            .arg("-drive")
            .arg(format!("file={},format=raw,if=virtio,cache=none,aio=native", image.display()))
            .args(more)
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        Self { process, socket, qmp: None }
    }

    /// Waits until it has its image, or has ended because it cannot have it: then what it said.
    fn outcome(mut self) -> Result<Self, String> {
        let process = &mut self.process;
        let connected = Qmp::connect_while(&self.socket, || process.try_wait().unwrap().is_none());
        if let Ok(qmp) = connected {
            self.qmp = Some(qmp);
            return Ok(self);
        }
        wait_until("a QEMU without an image to end", PATIENCE, || self.process.try_wait().unwrap().is_some());
        let mut text = String::new();
        self.process.stderr.take().unwrap().read_to_string(&mut text).unwrap();
        Err(text)
    }

    fn ask(&mut self, command: &str, arguments: Value) -> Value {
        self.qmp.as_mut().unwrap().ask(command, arguments).unwrap()
    }
}

impl Drop for Qemu {
    fn drop(&mut self) {
        end(&mut self.process);
    }
}

/// A VM that was started on one host, and runs on another now.
fn migrated(files: &Path, from: &Path, to: &Path) -> Qemu {
    let mut there = Qemu::start(files, to, &["-incoming", "defer"]).outcome().unwrap();
    let mut here = Qemu::start(files, from, &[]).outcome().unwrap();
    let uri = json!({ "uri": format!("unix:{}", files.join("move").display()) });
    there.ask("migrate-incoming", uri.clone());
    here.ask("migrate", uri);
    wait_until("the VM to move", PATIENCE, || here.ask("query-migrate", json!({}))["status"] == "completed");
    // It is gone before it has answered.
    let _ = here.qmp.as_mut().unwrap().ask("quit", json!({}));
    wait_until("the old QEMU to end", PATIENCE, || here.process.try_wait().unwrap().is_some());
    wait_until("the VM to run there", PATIENCE, || there.ask("query-status", json!({}))["status"] == "running");
    there
}

/// What `weft client list` says of a mount.
fn listed(cluster: &Cluster, host: &Host) -> (Value, String) {
    let mount = host.mount().to_str().unwrap();
    let sessions = cluster.json(&["client", "list"]);
    let session = sessions.as_array().unwrap().iter().rfind(|s| s["mount_point"] == mount).cloned();
    let text = cluster.ok(&["client", "list"]);
    let line = text.lines().rfind(|line| line.split_whitespace().any(|word| word == mount)).unwrap_or_default();
    (session.unwrap_or_default(), line.to_owned())
}

#[test]
fn a_migrated_vm_whose_host_died_starts_on_the_old_one_with_a_single_try() {
    let cluster = Cluster::start();
    let files = cluster.files().to_owned();
    let home = Host::first(&cluster);
    let name = "vm.raw";
    let image = home.mount().join(name);
    let file = File::create(&image).unwrap();
    file.set_len(IMAGE_BYTES).unwrap();
    file.sync_all().unwrap();
    let away = Host::another(&cluster, "away");
    let vm = migrated(&files, &image, &away.mount().join(name));

    // It runs: nobody else gets the image, and is told so at once.
    let began = Instant::now();
    let refusal = Qemu::start(&files, &image, &[]).outcome().err().expect("the VM runs twice");
    eprintln!("refused after {} ms: {refusal}", began.elapsed().as_millis());
    assert!(refusal.contains("lock"), "{refusal}");
    assert!(began.elapsed() < TTL, "a host that lives was waited for: {:?}", began.elapsed());
    assert_eq!(listed(&cluster, &away).0["silent_ms"], Value::Null);

    // Its cable is pulled. Whoever watches over VMs starts it elsewhere, once.
    let takeover = Takeover::after(&cluster, || away.cut_off());
    let again = Qemu::start(&files, &image, &[]);
    wait_until("the silent host to be shown as such", PATIENCE, || {
        let (session, line) = listed(&cluster, &away);
        // It may be fenced already, on a busy machine.
        session.is_null() || session["struck"] == true || session["silent_ms"].is_u64() && line.contains("silent")
    });
    let again = again.outcome().unwrap_or_else(|why| panic!("the only try failed: {why}"));
    takeover.is_done(&cluster);
    let second = Qemu::start(&files, &image, &[]).outcome().err().expect("the VM runs twice");
    assert!(second.contains("lock"), "{second}");

    drop((again, vm));
    away.kill();
    away.clear();
}

/// An ext4 of its own, so that it is really full and nothing else is. It goes with the files of the test.
fn mount_small_filesystem(image: &Path, mount_point: &Path) {
    loop_device::create(image, FILESYSTEM_BYTES, Format::Ext4, mount_point).unwrap();
}

/// Appends until there is no space, with an fsync a piece; how many pieces fitted.
fn fill(path: &Path) -> usize {
    let mut file = OpenOptions::new().create(true).append(true).open(path).unwrap();
    for pieces in 0..FILESYSTEM_BYTES as usize / PIECE {
        let piece = pattern(2, (pieces * PIECE) as u64, PIECE);
        if let Err(error) = file.write_all(&piece).and_then(|()| file.sync_data()) {
            assert_eq!(error.raw_os_error(), Some(ENOSPC), "a full volume says ENOSPC, not {error}");
            return pieces;
        }
    }
    panic!("it never gets full");
}

fn write_some(path: &Path) -> std::io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(&pattern(4, 0, 8 * PIECE))?;
    file.sync_all()
}

#[test]
fn a_full_volume_gets_the_room_of_a_deleted_image_that_a_dead_host_had_open() {
    let isolation = Isolation::enter();
    mount_small_filesystem(&isolation.files().join("small.img"), &isolation.files().join("small"));
    let cluster = Cluster::start_in(isolation, "small/data");
    let away = Host::another(&cluster, "away");
    let image = cluster.mount().join("image");
    eprintln!("full after {} MiB", fill(&image));
    let held = File::open(away.mount().join("image")).unwrap();
    away.kill();
    let died = Instant::now();
    fs::remove_file(&image).unwrap();
    let other = cluster.mount().join("other");
    wait_until("the room of the deleted image", PATIENCE, || match write_some(&other) {
        Ok(()) => true,
        Err(error) => {
            assert_eq!(error.raw_os_error(), Some(ENOSPC), "a full volume says ENOSPC, not {error}");
            std::thread::sleep(Duration::from_secs(1));
            false
        }
    });
    eprintln!("there is room {:.1} s after the host died", died.elapsed().as_secs_f64());
    drop(held);
    away.clear();
}

/// A volume of its own with a mount that is a process of this test.
fn mount_of_its_own(cluster: &Cluster, volume: &str, name: &str) -> (Child, PathBuf) {
    eprint!("{}", cluster.ok(&["volume", "create", volume]));
    let mount = cluster.files().join(name);
    fs::create_dir(&mount).unwrap();
    let process = cluster.weft(&["mount", "--foreground", volume]).arg(&mount).stderr(Stdio::null()).spawn().unwrap();
    wait_until("the volume to be mounted", PATIENCE, || is_mounted(&mount));
    (process, mount)
}

#[test]
fn a_volume_is_deleted_although_a_dead_host_has_it_mounted() {
    let cluster = Cluster::start();
    let (mut process, mount) = mount_of_its_own(&cluster, "scratch", "scratch");
    write_some(&mount.join("file")).unwrap();
    let delete = || output(&mut cluster.weft(&["volume", "delete", "scratch", "--yes"]));
    let refused = delete();
    assert!(!refused.status.success() && said(&refused).contains("is mounted on"), "{}", said(&refused));
    end(&mut process);
    let died = Instant::now();
    // What it answered to the first command counts for a moment.
    std::thread::sleep(Duration::from_millis(200));
    let deleted = delete();
    assert!(deleted.status.success(), "{}", said(&deleted));
    eprintln!("the volume is deleted {:.1} s after its only host died", died.elapsed().as_secs_f64());
    let _ = run(Command::new("umount").arg("-l").arg(&mount));
}

#[test]
fn health_names_the_images_of_a_silent_host_and_of_a_node_that_may_be_rebooted() {
    let cluster = Cluster::start();
    let host = Host::another(&cluster, "other");
    fs::create_dir(host.mount().join("web")).unwrap();
    fs::write(host.mount().join("web/disk.raw"), [0; 512]).unwrap();
    let mut guest =
        weft_tests::locker::Locker::open(env!("CARGO_BIN_EXE_lock-client"), &host.mount().join("web/disk.raw"));
    assert_eq!(guest.ask("ofd r 100 2 try"), "ok");
    let says = |what: &str| said(&output(&mut cluster.weft(&["cluster", "health"]))).contains(what);
    wait_until("the advice", PATIENCE, || says("runs guests from vms/web/disk.raw: migrate them"));
    host.while_stopped(|| {
        wait_until("the warning", PATIENCE, || says("start its VMs elsewhere; they ran from vms/web/disk.raw"))
    });
}
