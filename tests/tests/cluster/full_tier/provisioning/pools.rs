//! A node on a real thin pool and on dm-vdo, which fill up under a guest that syncs and verifies its rounds (design 6.11).

use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use weft_tests::cluster::wait_until;
use weft_tests::guest::shell::Shell;
use weft_tests::guest::storage_server::{self, HOST_ADDRESS, SERVER_ADDRESS};
use weft_tests::guest::{Aio, Blueprint, Console, Vm, image, prepare_memory};
use weft_tests::isolation::Isolation;
use weft_tests::program::{output, run, said, weft_binary};

const PATIENCE: Duration = Duration::from_secs(900);

/// Shell lines for the volume group `vg`. The volume `disk` is far larger than the pool.
struct Layout {
    device_mib: u64,
    create: &'static str,
    /// In the JSON of `weft disk list`.
    layers: &'static [&'static str],
    /// Takes what the pool has left, and may go on waiting for more.
    fill: &'static str,
    free: &'static str,
}

const THIN: Layout = Layout {
    device_mib: 1536,
    create: "lvcreate -qq --type thin-pool --size 1400M --poolmetadataspare n --name pool vg \
        && lvcreate -qq --thin --virtualsize 20G --name disk vg/pool && lvcreate -qq --thin --virtualsize 20G --name other vg/pool",
    layers: &["thin"],
    fill: "systemd-run -q --unit fill dd if=/dev/zero of=/dev/vg/other bs=1M oflag=direct",
    free: "blkdiscard -qf /dev/vg/other",
};

/// LVM gives a pool of dm-vdo only one volume, so that volume is divided between the disk and the other user.
const VDO: Layout = Layout {
    device_mib: 4200,
    create: "lvcreate -qy --type vdo --size 4G --virtualsize 8G --vdosettings slab_size_mb=128 --name all vg/pool \
        && dmsetup create vg-disk --table \"0 8388608 linear /dev/vg/all 0\" && ln -s ../mapper/vg-disk /dev/vg/disk \
        && dmsetup create other --table \"0 3145728 linear /dev/vg/all 8388608\"",
    layers: &["vdo"],
    fill: "systemd-run -q --unit fill fio --name=fill --filename=/dev/mapper/other --rw=write --bs=1M --direct=1 --refill_buffers",
    free: "blkdiscard -qf /dev/mapper/other",
};

struct Rig {
    server: Shell,
    mount: PathBuf,
    console: Console,
    vm: Vm,
}

/// Shows the logs in a directory after a failure.
struct Logs<'f>(&'f Path);

impl Drop for Logs<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "{}",
                said(&output(Command::new("tail").current_dir(self.0).args(["-n", "200", "kernel.log", "mount.log"])))
            );
        }
    }
}

fn eventually(server: &mut Shell, line: &str) -> String {
    server.run(&format!(
        "for try in $(seq 60); do said=$({line}) && break; sleep 2; false; done; code=$?; echo \"$said\"; exit $code"
    ))
}

fn start_cluster(server: &mut Shell, layout: &Layout, file_system: &str) {
    server.run(&format!("vgcreate -q vg /dev/vda && {}", layout.create));
    server.run(&format!(
        "{file_system} /dev/vg/disk && mkdir -p /srv/disk /var/lib/weft && mount /dev/vg/disk /srv/disk"
    ));
    let configuration =
        format!(r#"name = "node"\nlisten = "{SERVER_ADDRESS}"\njournal_mib = 64\ndisks = ["/srv/disk/weft"]\n"#);
    server.run(&format!("printf '{configuration}' > /var/lib/weft/node.toml"));
    server.run("weft cluster init --dir /var/lib/weft && systemctl start weft");
    eventually(server, "weft volume create vms --replica 1 --trash off");
}

impl Rig {
    fn start(files: &Path, layout: &Layout, file_system: &str) -> Self {
        storage_server::install(files, &[layout.device_mib]);
        let mut server = storage_server::boot(files);
        start_cluster(&mut server, layout, file_system);
        let token = server.run("weft token create --role client --name host 2> /dev/null");
        let (identity, mount) = (files.join("identity"), files.join("vms"));
        let weft = || Command::new(weft_binary());
        let _ = run(weft().args(["client", "join", token.trim(), "--bind", HOST_ADDRESS, "--dir"]).arg(&identity));
        fs::create_dir(&mount).unwrap();
        let log = files.join("mount.log");
        let _ = run(weft().arg("--cluster").arg(identity).args(["mount", "vms"]).arg(&mount).arg("--log").arg(log));

        image::build(&files.join("guest.raw"));
        let _ = run(Command::new("cp").arg("--sparse=always").arg(files.join("guest.raw")).arg(&mount));
        prepare_memory(files);
        let directory = files.to_owned();
        let blueprint =
            Blueprint { directory, format: "raw", mode: "churn", rounds: 0, seed: 1, aio: Aio::Native, locking: "on" };
        let console = Console::default();
        let vm = blueprint.boot(&mount.join("guest.raw"), &console);
        console.wait_rounds(5, PATIENCE);
        let mut rig = Self { server, mount, console, vm };
        assert!(rig.disks().iter().all(|disk| disk["stack"]["layers"] == json!(layout.layers)));
        rig
    }

    fn disks(&mut self) -> Vec<Value> {
        serde_json::from_str(&self.server.run("weft --json disk list 2> /dev/null")).unwrap()
    }

    fn show(&mut self, when: &str) {
        let said = self.server.run("weft disk list; lvs -o vg_name,name,size,data_percent; weft cluster health; true");
        eprintln!("{when}, in round {}:\n{said}", self.console.round());
    }

    fn pool_free_mib(&mut self) -> u64 {
        self.disks()[0]["stack"]["pool"]["free_bytes"].as_u64().unwrap() >> 20
    }

    /// QEMU pauses a guest for ENOSPC, and passes any other error on to it.
    fn wait_paused(&mut self) {
        wait_until("the guest to be paused", PATIENCE, || {
            self.console.assert_no_trouble();
            self.vm.ask("query-status", json!({}))["status"] == "io-error"
        });
    }

    fn resume(&mut self) {
        let goal = self.console.round() + 10;
        wait_until("the guest to go on", PATIENCE, || {
            self.vm.ask("cont", json!({}));
            std::thread::sleep(Duration::from_secs(1));
            self.console.assert_no_trouble();
            self.console.round() >= goal
        });
    }

    /// With bytes that cannot be compressed, until the volume refuses even a single block.
    fn fill_by_weft(&mut self) {
        let (path, mut noise) = (self.mount.join("filler"), blake3::Hasher::new().finalize_xof());
        let (mut file, mut buffer) = (File::create(&path).unwrap(), vec![0; 1 << 20]);
        for length in [buffer.len(), 4096] {
            let refusal = (0..).find_map(|_| {
                noise.fill(&mut buffer[..length]);
                file.write_all(&buffer[..length]).err()
            });
            assert_eq!(refusal.unwrap().kind(), ErrorKind::StorageFull);
        }
        let written_mib = file.metadata().unwrap().len() >> 20;
        assert!(written_mib > 100, "{written_mib} MiB");
        self.wait_paused();
        self.show("filled by Weft");
        let free_mib = self.pool_free_mib();
        assert!(free_mib >= 128, "{free_mib} MiB");
        drop(file);
        fs::remove_file(path).unwrap();
        wait_until("the pool to get its space back", PATIENCE, || self.pool_free_mib() > free_mib + written_mib / 2);
        self.resume();
    }

    fn fill_by_another_volume(&mut self, layout: &Layout) {
        self.server.run(layout.fill);
        self.wait_paused();
        // The pool stays full until it fails the writes that wait.
        self.server.run("while systemctl -q is-active fill; do sleep 1; done");
        self.show("filled by another volume");
        assert!(self.pool_free_mib() <= 1);
        self.server.run(layout.free);
        self.resume();
    }

    fn finish(mut self) {
        self.vm.tell_to_stop();
        eprintln!("{}", self.vm.finish(&self.console, PATIENCE));
        assert!(output(Command::new(weft_binary()).arg("unmount").arg(&self.mount)).status.success());
        eprintln!("{}", eventually(&mut self.server, "weft cluster health"));
        eprintln!("{}", self.server.run("weft volume scrub vms --wait"));
        let disks: Vec<Value> = serde_json::from_str(&self.server.run("weft --json disk list")).unwrap();
        assert!(disks.len() == 1 && disks.iter().all(|disk| disk["state"] == "active" && disk["replicas"] != 0));
    }
}

fn survives_full_pools(layout: &Layout, file_system: &str) {
    let isolation = Isolation::enter();
    let _logs = Logs(isolation.files());
    let mut rig = Rig::start(isolation.files(), layout, file_system);
    rig.show("at the start");
    rig.fill_by_weft();
    rig.fill_by_another_volume(layout);
    rig.finish();
}

#[test]
#[ignore = "installs Debian and boots two guests: cargo xtask test --long provisioning::pools"]
fn a_guest_goes_on_after_the_thin_pool_below_ext4_was_full() {
    survives_full_pools(&THIN, "mkfs.ext4 -q -m 0 -T largefile -J size=32");
}

#[test]
#[ignore = "installs Debian and boots two guests: cargo xtask test --long provisioning::pools"]
fn a_guest_goes_on_after_the_thin_pool_below_xfs_was_full() {
    survives_full_pools(&THIN, "mkfs.xfs -q");
}

#[test]
#[ignore = "installs Debian and boots two guests: cargo xtask test --long provisioning::pools"]
fn a_guest_goes_on_after_dm_vdo_was_full() {
    survives_full_pools(&VDO, "mkfs.ext4 -q -m 0 -E nodiscard -T largefile -J size=32");
}
