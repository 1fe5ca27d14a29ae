//! Three Debian machines with nothing but QEMU and the package become a cluster as docs/INSTALL.md says, run a VM, and are one after a loss of power.
//!
//! Machines are containers with a systemd of their own. `cargo xtask package --test` builds the package and runs this.

use std::fs;
use std::time::{Duration, Instant};
use weft_tests::cluster::wait_until;
use weft_tests::guest::{image, kernel};
use weft_tests::isolation::Isolation;
use weft_tests::machines::{Machine, boot, installed};

const PATIENCE: Duration = Duration::from_secs(60);
/// An administrator hears of a dead box within this.
const ALARM: Duration = Duration::from_secs(10);
const HOOK: &str = "#!/bin/sh\necho \"$WEFT_ALARM_TEXT\" >> /var/lib/weft-monitor/said\n";
/// The monitor's hook may write nowhere else.
const PLACE_FOR_HOOK: &str = "[Service]\nStateDirectory=weft-monitor\n";

/// The guest writes its files, or verifies them, and powers off.
fn runs_vm(machine: &Machine, mode: &str) {
    let kernel = kernel::prepare();
    fs::copy(kernel.image, machine.tree.join("root/vmlinuz")).unwrap();
    fs::copy(kernel.initramfs, machine.tree.join("root/initrd")).unwrap();
    let console = machine.types(&format!(
            "timeout 300 qemu-system-x86_64 -m 384 -display none -serial stdio -no-reboot -nic none -kernel vmlinuz -initrd initrd \
             -append 'console=ttyS0 panic=-1 quiet no_timer_check weft.mode={mode} weft.mib=16 weft.seed=1' \
             -drive file=/mnt/vms/web.raw,format=raw,if=virtio,cache=none,aio=native"
        ));
    assert!(console.contains("weft-guest: ok") && console.contains("weft-guest: done"), "{console}");
}

fn is_healthy(machine: &Machine) -> bool {
    machine.succeeds("weft cluster health")
}

#[test]
#[ignore = "installs Debian three times: `cargo xtask package --test`"]
fn three_boxes_with_the_package_are_a_cluster_also_after_a_loss_of_power() {
    let isolation = Isolation::enter();
    let mut boxes = installed(&isolation, 3);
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
    runs_vm(one, "write");
    wait_until("the timers to do their work", 2 * PATIENCE, || {
        one.succeeds("ls /mnt/vms/.snapshots/*/web.raw && weft snapshot list spare | grep /file")
    });
    one.types("weft snapshot list vms; weft replicate status");
    for machine in &boxes {
        machine.has_script("usr/local/bin/tell-us", HOOK);
        machine.types("mkdir /etc/systemd/system/weft-monitor.service.d");
        fs::write(machine.tree.join("etc/systemd/system/weft-monitor.service.d/override.conf"), PLACE_FOR_HOOK)
            .unwrap();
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
        wait_until("its monitor to see that all is well", PATIENCE, || machine.monitor_says("/health", "200 OK"));
        machine.types("rm -f /var/lib/weft-monitor/said");
    }
    let died = Instant::now();
    boxes[2].loses_power();
    let told =
        |machine: &Machine| fs::read_to_string(machine.tree.join("var/lib/weft-monitor/said")).unwrap_or_default();
    wait_until("somebody to be told", ALARM.saturating_sub(died.elapsed()), || {
        boxes[..2].iter().any(|machine| {
            told(machine).lines().any(|line| line.starts_with("Weft, since") && line.contains("box3 is down"))
        })
    });
    eprintln!("told after {:.1} s: {}{}", died.elapsed().as_secs_f64(), told(&boxes[0]), told(&boxes[1]));
    runs_vm(&boxes[1], "verify");
    boxes[0].types("dpkg --remove weft && ! command -v weft && ls /var/lib/weft");
}

#[test]
#[ignore = "installs Debian: `cargo xtask package --test`"]
fn the_services_do_their_jobs_within_their_confinement() {
    let isolation = Isolation::enter();
    let boxes = installed(&isolation, 1);
    let machine = &boxes[0];
    machine.types("test -s /etc/ssl/certs/ca-certificates.crt && test -z \"$(dpkg --verify weft)\"");
    machine.types("weft cluster init --dir /var/lib/weft --listen 10.77.0.1 --name box1");
    machine.types("sed -i 's/journal_mib = 512/journal_mib = 64/' /var/lib/weft/node.toml");
    machine.types("systemctl start weft weft-monitor");
    wait_until("a volume", PATIENCE, || machine.succeeds("weft volume create vms --replica 1"));
    machine.types("echo 'weft:vms /mnt/vms weft _netdev,nofail,noatime 0 0' >> /etc/fstab");
    machine.types("mkdir -p /mnt/vms && systemctl daemon-reload && systemctl start /mnt/vms && chmod 700 /mnt/vms");

    the_node_keeps_its_priority_and_takes_a_disk_that_is_mounted_later(machine);
    the_monitor_serves_without_root(machine);
    a_hook_has_the_rights_of_root_only_when_it_is_given_them(machine);
    the_timers_freeze_a_guest_and_write_to_any_directory(machine);
    a_gateway_serves_on_a_floating_address_and_on_a_socket(machine);
    a_failed_mount_is_repeated_until_its_line_leaves_fstab(machine);
    machine.types("test -e /usr/share/man/man1/weft-backup-run.1.gz && ! ls /usr/share/man/man1/weft*-help*");
}

fn a_failed_mount_is_repeated_until_its_line_leaves_fstab(machine: &Machine) {
    const RETRY: &str = "weft-mount-retry@mnt-gone.service";
    machine.types("echo 'weft:gone /mnt/gone weft _netdev,nofail 0 0' >> /etc/fstab && systemctl daemon-reload");
    machine.types(&format!("! systemctl start /mnt/gone && systemctl start {RETRY}"));
    machine.types(&format!("sleep 7 && systemctl is-active {RETRY}"));
    machine.types("sed -i /weft:gone/d /etc/fstab && systemctl daemon-reload");
    wait_until("the repeats to end", PATIENCE, || !machine.succeeds(&format!("systemctl is-active {RETRY}")));
}

fn the_node_keeps_its_priority_and_takes_a_disk_that_is_mounted_later(machine: &Machine) {
    // It goes on without either, only worse.
    let parent = "$(systemctl show --value --property MainPID weft)";
    let worker = machine.types(&format!("cat /proc/{parent}/task/*/children"));
    let worker = worker.trim();
    let niceness = machine.types(&format!("sed 's/.*) //' /proc/{worker}/task/*/stat | cut -d ' ' -f 17"));
    let niceness = || niceness.lines().map(|nice| nice.parse::<i32>().unwrap());
    assert!(niceness().min() < niceness().max());
    machine.types(&format!("ls -l /proc/{worker}/fd | grep io_uring"));
    machine.types("mkdir -p /srv/device /home/disk && chown nobody /srv/device && chmod 700 /srv/device");
    machine.types("mount --bind /srv/device /home/disk && weft disk add box1 /home/disk");
    assert_ne!(machine.types("ls /srv/device"), "");
}

fn the_monitor_serves_without_root(machine: &Machine) {
    let has_counters = || machine.monitor_says("/metrics", "^weft_mount_up.* 1");
    wait_until("the counters of a mount that came after the monitor", PATIENCE, has_counters);
    assert!(machine.monitor_says("/metrics", "^weft_up 1"));
    let user = machine.types("grep ^Uid: /proc/$(systemctl show --value --property MainPID weft-monitor)/status");
    assert!(user.split_whitespace().all(|id| id != "0"), "{user}");

    // Its view of the file systems is set up at each start, which must not wait for a mount that hangs.
    machine.types("systemctl kill --signal STOP mnt-vms.mount && systemctl restart weft-monitor");
    wait_until("the mount to be reported", PATIENCE, || machine.monitor_says("/metrics", "^weft_mount_up.* 0"));
    machine.types("systemctl kill --signal CONT mnt-vms.mount");
    wait_until("the mount to answer again", PATIENCE, has_counters);
}

fn a_hook_has_the_rights_of_root_only_when_it_is_given_them(machine: &Machine) {
    // The monitor's own server is no webhook, but its answer shows that a name is resolved and reached.
    machine.types("echo '127.0.0.1 localhost' > /etc/hosts");
    machine.types("echo 'WEFT_MONITOR=\"--webhook http://localhost:9470/\"' > /etc/default/weft-monitor");
    machine.types("/usr/lib/weft/test-alarm | grep 'it answered'");

    machine.has_script("root/tell-us", "#!/bin/sh\nlogger --socket-errors=on \"$WEFT_ALARM_TEXT\"\n");
    machine.types("echo 'WEFT_MONITOR=\"--hook /root/tell-us\"' > /etc/default/weft-monitor");
    machine.types("/usr/lib/weft/test-alarm");

    // A test alarm leaves the running monitor its directory.
    let drop_in = "/etc/systemd/system/weft-monitor.service.d";
    machine.types(&format!(
        "mkdir -p {drop_in}; printf '[Service]\\nStateDirectory=weft-monitor\\n' > {drop_in}/state.conf"
    ));
    machine.types("systemctl daemon-reload && systemctl restart weft-monitor");
    wait_until("the monitor to serve", PATIENCE, || machine.monitor_says("/metrics", "^weft_up 1"));
    let owner = || machine.types("stat -L -c %u /var/lib/weft-monitor");
    let before = owner();
    machine.types("/usr/lib/weft/test-alarm");
    assert_eq!(owner(), before);
    machine.types(&format!("rm {drop_in}/state.conf && systemctl daemon-reload"));

    machine
        .has_script("root/tell-us", "#!/bin/sh -e\necho \"$WEFT_ALARM_TEXT\" >> /root/said\nrunuser -u nobody true\n");
    let refused = machine.types("! /usr/lib/weft/test-alarm 2>&1");
    assert!(refused.contains("Read-only file system") && refused.contains("unconfined.conf"), "{refused}");
    machine.types("sed -n 's/^#   //p' /usr/lib/weft/unconfined.conf | sh -e");
    machine.types("/usr/lib/weft/test-alarm && grep 'test alarm' /root/said");
    wait_until("the monitor to serve", PATIENCE, || machine.monitor_says("/metrics", "^weft_up 1"));
}

fn the_timers_freeze_a_guest_and_write_to_any_directory(machine: &Machine) {
    // As a hook may: it finds the guest by its open image, and acts as another user.
    let hook = "#!/bin/sh -e\nls -l /proc/$(cat /tmp/guest)/fd | grep -q \"$2\"\nrunuser -u nobody true\necho $1 >> /tmp/hooked\n";
    machine.has_script("etc/weft-freeze-hook", hook);
    machine.types("weft image create vms/web.raw --size 16MiB");
    machine.types(
        "qemu-system-x86_64 -S -daemonize -pidfile /tmp/guest -m 16 -display none -nic none \
         -drive file=/mnt/vms/web.raw,format=raw,if=virtio",
    );
    machine.types("weft schedule set vms/web.raw --every 1h --keep 24h --freeze");
    machine.types("weft volume create spare --replica 1");
    machine.types("weft replicate add vms/web.raw --to /etc/weft --to-volume spare --every 1h --freeze");
    machine.types("install -d -o nobody -m 700 /var/tmp/backups && echo 'only for this test' > passphrase");
    machine.types("weft backup init near /var/tmp/backups --passphrase-file passphrase");
    machine.types("weft backup schedule near vms/web.raw --every 1h --keep 24h --freeze");
    for service in ["weft-schedule", "weft-replicate", "weft-backup"] {
        let hooked = machine.types(&format!("rm -f /tmp/hooked && systemctl start {service} && cat /tmp/hooked"));
        assert_eq!(hooked, "freeze\nthaw\n", "{service}");
    }
    machine.types("weft snapshot list spare | grep web.raw && weft backup list near | grep web.raw");
    machine.types("kill $(cat /tmp/guest)");
}

fn a_gateway_serves_on_a_floating_address_and_on_a_socket(machine: &Machine) {
    machine.types("weft image create vms/lun.raw --size 16MiB && mkdir /mnt/vms/esxi");
    machine.types("weft gateway create nbd far vms --address 10.77.0.100 --allow 10.77.0.0/24");
    machine.types("weft gateway create nbd near vms --socket");
    machine.types("weft gateway create nfs esxi vms/esxi --address 10.77.0.101 --allow 10.77.0.0/24");
    machine.types("systemctl start weft-gateway@vms");
    for client in [
        "qemu-io -f raw -c 'write -P 7 0 64k' nbd://10.77.0.100/lun.raw",
        "qemu-io -f raw -c 'read -P 7 0 64k' 'nbd+unix:///lun.raw?socket=/run/weft/gateway/near.socket'",
        "ss -Hltn | grep 10.77.0.101:111",
    ] {
        wait_until(client, PATIENCE, || machine.succeeds(client));
    }
    // It renews its identity there, and has no business elsewhere.
    let inside = "nsenter --mount --target $(systemctl show --value --property MainPID weft-gateway@vms)";
    machine.types(&format!("{inside} sh -c 'test -w /etc/weft && ! test -w /var/lib/weft && ! test -e /run/dbus'"));
    machine.types("! journalctl --boot --unit 'weft*' | grep -i 'not permitted\\|not supported'");
}
