//! An administrator changes a protected VM under two real libvirt daemons: its disks, its definition and its name (design 14.5, 14.6).
//!
//! The guest has no operating system. `deployment::changed_disks` has guests that check their writes, and hosts that die.

use serde_json::Value;
use std::time::Duration;
use weft_tests::cluster::{Cluster, wait_until};
use weft_tests::libvirt::{Hypervisor, MIGRATION_URI, MOUNT, make_networks};
use weft_tests::program::said;

const PATIENCE: Duration = Duration::from_secs(90);

/// The fields are dropped in this order.
struct Site {
    hosts: [Hypervisor; 2],
    cluster: Cluster,
}

fn refused(host: &Hypervisor, line: &str, cause: &str) {
    let output = host.try_shell(line);
    assert!(!output.status.success() && said(&output).contains(cause), "{line}: {}", said(&output));
}

fn until(host: &Hypervisor, line: &str) {
    wait_until(line, PATIENCE, || {
        std::thread::sleep(Duration::from_millis(200));
        host.try_shell(line).status.success()
    });
}

fn edit(host: &Hypervisor, script: &str) {
    host.shell(&format!("virsh dumpxml --inactive web | sed \"{script}\" | virsh define /dev/stdin"));
}

impl Site {
    /// The guest runs on the first host.
    fn start() -> Self {
        let cluster = Cluster::start();
        make_networks();
        let site = Self { hosts: [1, 2].map(|number| Hypervisor::install(&cluster, number)), cluster };
        site.hosts[0].shell(&format!(
            "cd {MOUNT}; yes guest | head -c 4M > web.raw; truncate -s 1M extra.raw
             echo \"<domain type='qemu'><name>web</name><memory unit='MiB'>16</memory><os><type machine='pc'>hvm</type></os><devices>
             <controller type='usb' model='none'/><controller type='scsi' model='virtio-scsi'/><memballoon model='none'/>
             <disk type='file'><driver type='raw' cache='none'/><source file='{MOUNT}/web.raw'/><target dev='vda'/></disk>
             </devices></domain>\" | virsh define /dev/stdin
             virsh start web; weft ha add web --grace 15s --shutdown-time 10s --sync --uri '{MIGRATION_URI}'"
        ));
        site.runs_on(0);
        site
    }

    fn vm(&self) -> Value {
        self.cluster.json_of_failing(&["ha", "list"])[0].clone()
    }

    /// Waits until the other host stands by with the same disks, and nothing is wrong with the VM.
    fn runs_on(&self, at: usize) {
        let disks = |at: usize| self.hosts[at].shell("virsh -q domblklist web | awk '{print $2}' | sort");
        wait_until("the standby to follow", PATIENCE, || {
            std::thread::sleep(Duration::from_millis(200));
            let vm = self.vm();
            let has_standby = vm["standbys"][0] == self.hosts[1 - at].name.as_str() && vm["drift"][0].is_null();
            vm["state"] == "running" && has_standby && disks(0) == disks(1)
        });
    }
}

#[test]
fn a_standby_follows_the_disks_of_a_guest_and_cannot_overwrite_them() {
    let mut site = Site::start();
    let [first, second] = &site.hosts;
    let _ = site.cluster.ok(&["image", "resize", "vms/web.raw", "--size", "8MiB"]);
    let snapshot = format!("virsh snapshot-create-as web --disk-only --no-metadata --diskspec vda,file={MOUNT}/night");
    for change in [
        &snapshot,
        "virsh blockcommit web vda --active --pivot --wait; rm night",
        "virsh blockcopy web vda $PWD/copy.raw --wait --pivot --transient-job",
        "virsh attach-disk web $PWD/extra.raw sda --cache none --serial data",
        &format!("weft ha sync web --uri '{MIGRATION_URI}'"),
        "virsh detach-disk web sda",
        "virsh attach-disk web $PWD/extra.raw sda --live --config",
        "virsh detach-disk web sda --live --config",
        &snapshot,
    ] {
        first.shell(&format!("cd {MOUNT}; {change}"));
        site.runs_on(0);
    }
    first.shell(&format!("rm {MOUNT}/web.raw"));
    for file in ["night", "copy.raw"] {
        refused(second, &format!("dd if=/dev/zero of={MOUNT}/{file} count=1 conv=notrunc"), "busy");
    }
    second.shell(&format!("head -c 5 {MOUNT}/copy.raw | grep -x guest"));
    assert!(site.cluster.ok(&["events"]).contains("a write on hv2 was refused"));
    first.shell(&format!("virsh suspend web; weft ha maintenance on --uri '{MIGRATION_URI}'; weft ha maintenance off"));
    site.runs_on(1);
    // A paused guest has not taken its locks yet.
    until(first, &format!("! sh -c ': >> {MOUNT}/night'"));
    second.shell("virsh resume web");

    site.hosts[1].power_off();
    until(&site.hosts[0], "virsh domstate web | grep running && virsh domblklist web | grep night");
}

#[test]
fn no_host_starts_a_vm_from_a_disk_that_its_guest_has_left() {
    let mut site = Site::start();
    let [first, second] = &site.hosts;
    first.shell("virsh blockcopy web vda /var/lib/local.raw --wait --pivot --transient-job");
    until(second, "weft ha list | grep 'moved out of the volume, to /var/lib/local.raw'");
    refused(first, &format!("weft ha sync web --uri '{MIGRATION_URI}'"), "moved out");
    first.shell(&format!("virsh blockcopy web vda {MOUNT}/back.raw --wait --pivot --transient-job"));
    site.runs_on(0);

    // Neither an agent nor the hook sees this change.
    first.shell(&format!(
        "pkill -STOP -f 'weft ha ru[n]'; virsh blockcopy web vda {MOUNT}/last.raw --wait --pivot --transient-job"
    ));
    site.hosts[0].power_off();
    until(&site.hosts[1], "weft ha list 2>&1 | grep 'it had stopped writing to back.raw before hv1 was lost'");
    site.hosts[0].boot();
    let [first, second] = &site.hosts;
    site.hosts.iter().for_each(|host| refused(host, "virsh start web", "held back"));
    refused(second, "weft ha add web", "--yes");
    first.shell("weft ha add web --yes --hosts hv1");
    until(first, "virsh domstate web | grep running && weft ha add web --hosts all");
    site.runs_on(0);

    // Only the hook sees this one, and the crash after it.
    first.shell(&format!(
        "pkill -STOP -f 'weft ha ru[n]'; virsh blockcopy web vda {MOUNT}/final.raw --wait --pivot --transient-job
         kill -9 $(cat /run/libvirt/qemu/web.pid); sleep 2; pkill -CONT -f 'weft ha ru[n]'"
    ));
    until(second, "weft ha list | grep ' running ' && virsh domblklist web | grep final.raw");

    first.shell("weft ha stop web");
    wait_until("the guest to be destroyed", PATIENCE, || site.vm()["state"] == "stopped");
    edit(first, &format!("s|{MOUNT}/final.raw|/var/lib/local.raw|"));
    refused(first, "virsh start web", "weft ha remove web");
}

#[test]
fn sync_asks_before_it_undoes_a_change_and_follows_a_new_name() {
    let site = Site::start();
    let ([first, second], sync) = (&site.hosts, format!("weft ha sync web --uri '{MIGRATION_URI}'"));
    // Each change follows a copy at once, and so does the one on the other host.
    first.shell(&format!("for size in 20 21 22 23 24; do virsh setmaxmem web ${{size}}M --config; {sync}; done"));
    site.runs_on(0);
    second.shell("virsh setmaxmem web 32M --config");
    until(first, "weft ha list | grep 'on hv2, where it was changed last'");
    refused(first, &sync, "- <memory unit='KiB'>32768</memory>");
    second.shell(&sync);
    site.runs_on(0);
    second.shell("virsh desc web --config --title mine");
    refused(first, &sync, "<title>mine</title>");
    first.shell(&format!("{sync} --yes"));
    second.shell("virsh dumpxml web | grep 32768; ! virsh dumpxml web | grep mine");

    first.shell("virsh qemu-monitor-command web --hmp stop");
    until(second, "weft ha list 2>&1 | grep 'libvirt knows no reason'");
    first.shell("virsh resume web; virsh snapshot-create-as web --disk-only");
    until(second, "weft ha list | grep 'not migrated at a reboot, because libvirt has snapshots'");

    first.shell("virsh snapshot-delete web --current --metadata; virsh destroy web");
    wait_until("the record to follow", PATIENCE, || site.vm()["state"] == "stopped");
    first.shell("virsh domrename web www");
    until(second, "weft ha list | grep 'weft ha add www --sync'");
    refused(second, "virsh start web", "renamed to www");
    first.shell(&format!("weft ha add www --sync --uri '{MIGRATION_URI}'"));
    second.shell("virsh start www");
    let all = site.cluster.json_of_failing(&["ha", "list"]);
    assert!(all[0]["name"] == "www" && all[0]["grace_seconds"] == 15 && all[1].is_null(), "{all}");
}

#[test]
fn guests_that_are_shut_down_with_their_hosts_run_again() {
    let mut site = Site::start();
    let [first, second] = &site.hosts;
    let leave = format!("weft ha leave --uri '{MIGRATION_URI}'");
    second.shell(&leave);
    refused(first, "virsh migrate --live --unsafe web qemu+tcp://hv2/system", "hv2 is shutting down");
    // Then the command has to record the guest's end by itself.
    first.shell("pkill -f 'weft ha ru[n]'");
    refused(first, &leave, "no other host can take it");
    site.hosts.iter_mut().for_each(Hypervisor::power_off);
    site.hosts[1].boot();
    until(&site.hosts[1], "virsh domstate web | grep running");
}

#[test]
fn a_host_without_storage_ends_its_guests_and_they_run_again() {
    let mut site = Site::start();
    let first = &site.hosts[0];
    first.shell("weft ha add web --hosts hv1 --shutdown-time 10m");
    first.set_storage_link(false);
    until(first, "grep -q '^State:.T' /proc/$(cat /run/libvirt/qemu/web.pid)/status");
    first.shell("timeout 90 weft ha leave; ! pgrep qemu-system");
    site.hosts[0].power_off();
    site.hosts[0].boot();
    until(&site.hosts[0], "virsh domstate web | grep running");
}

#[test]
fn a_disk_that_only_the_definition_has_is_there_after_a_failover_or_is_warned_of() {
    let mut site = Site::start();
    let [first, second] = &site.hosts;
    first.shell(&format!(
        "cd {MOUNT}; qemu-img create -f qcow2 next.qcow2 1M; virsh attach-disk web $PWD/extra.raw sda --config
         virsh attach-disk web $PWD/next.qcow2 sdb --subdriver qcow2 --config"
    ));
    until(second, "weft ha list | grep 'would lose the change of its disk sdb'");
    refused(first, &format!("weft ha sync web --uri '{MIGRATION_URI}'"), "repeat it with --live");
    site.hosts[0].power_off();
    until(&site.hosts[1], "virsh domstate web | grep running && virsh domblklist web | grep extra.raw");
    assert!(site.cluster.ok(&["events"]).contains("without the change of sdb"));

    site.hosts[0].boot();
    site.runs_on(1);
    let [first, second] = &site.hosts;
    // A snapshot keeps it from migrating.
    second.shell(
        "virsh snapshot-create-as web --disk-only --diskspec sda,snapshot=no; virsh detach-disk web sda --config",
    );
    refused(second, &format!("weft ha leave --uri '{MIGRATION_URI}'"), "was not migrated");
    until(first, "virsh domstate web | grep running");
    first.shell("! virsh domblklist web | grep extra.raw");
}
