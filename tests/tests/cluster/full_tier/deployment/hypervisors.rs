//! Six protected guests on three Debian machines with systemd and libvirt, through power cuts and an administrator's slips.
//!
//! Every wait also checks each guest's packets: no boot is heard after a later one, and each finds all that was synced.

use super::site::{Site, package};
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};
use weft_tests::cluster::wait_until;
use weft_tests::guest::witness::{self, Capture};
use weft_tests::guest::{debian, kernel};
use weft_tests::isolation::Isolation;
use weft_tests::machines::{Machine, boot};
use weft_tests::program::output;

/// The first has UEFI and a TPM, and the next two run apart.
const VMS: [&str; 6] = ["db", "dc1", "dc2", "mail", "test", "web"];
const PATIENCE: Duration = Duration::from_secs(600);

/// A container has no cgroups, device namespaces or hardware identity to give to libvirt.
pub fn install(tree: &Path) {
    debian::install_hypervisor(tree);
    let number = tree.to_str().unwrap().chars().last().unwrap();
    for (file, text) in [
        ("libvirt/qemu.conf", "security_driver = 'none'\ncgroup_controllers = []\nnamespaces = []\nmax_core = 0\n"),
        ("libvirt/libvirtd.conf", "host_uuid_source = 'machine-id'\n"),
        ("default/libvirt-guests", "ON_SHUTDOWN=shutdown\nSHUTDOWN_TIMEOUT=5\n"),
        ("systemd/network/01-br0.netdev", "[NetDev]\nName=br0\nKind=bridge\n"),
        ("systemd/network/01-port.network", "[Match]\nName=host0\n[Network]\nBridge=br0\n"),
        ("systemd/network/01-br0.network", &format!("[Match]\nName=br0\n[Network]\nAddress=10.77.0.{number}/24\n")),
    ] {
        fs::write(tree.join("etc").join(file), text).unwrap();
    }
    // All machines would get this id, and their bridges the same address.
    let _ = fs::remove_file(tree.join("var/lib/dbus/machine-id"));
    let _ = fs::remove_dir(tree.join("var/lib/libvirt/swtpm"));
    std::os::unix::fs::symlink("/mnt/vms/swtpm", tree.join("var/lib/libvirt/swtpm")).unwrap();
    // Three machines and six emulated guests leave two cores no time for them.
    for unit in ["schedule.timer", "backup.timer", "replicate.timer", "monitor.service"] {
        std::os::unix::fs::symlink("/dev/null", tree.join(format!("etc/systemd/system/weft-{unit}"))).unwrap();
    }
    let kernel = kernel::prepare();
    fs::copy(kernel.image, tree.join("srv/vmlinuz")).and(fs::copy(kernel.initramfs, tree.join("srv/initrd"))).unwrap();
}

pub fn address_of(number: usize) -> String {
    format!("52:54:00:00:85:0{number}")
}

pub fn define(host: &Machine, number: usize, name: &str) {
    let uefi = "<loader readonly='yes' type='pflash'>/usr/share/OVMF/OVMF_CODE_4M.fd</loader>
                <nvram template='/usr/share/OVMF/OVMF_VARS_4M.fd'>/mnt/vms/db.vars</nvram>";
    let tpm = "<tpm model='tpm-tis'><backend type='emulator' version='2.0' persistent_state='yes'/></tpm>";
    let (memory_mib, firmware, tpm) = if number == 0 { (320, uefi, tpm) } else { (160, "", "") };
    let xml = format!(
        "<domain type='qemu'><name>{name}</name><memory unit='MiB'>{memory_mib}</memory>
         <os><type machine='pc'>hvm</type>{firmware}<kernel>/srv/vmlinuz</kernel><initrd>/srv/initrd</initrd>
         <cmdline>panic=-1 quiet no_timer_check cryptomgr.notests TICK_MS=500</cmdline></os><features><acpi/></features>
         <devices><controller type='usb' model='none'/><memballoon model='none'/>{tpm}
         <disk type='file'><driver type='raw' cache='none'/><source file='/mnt/vms/{name}.raw'/><target dev='vda'/></disk>
         <interface type='bridge'><mac address='{}'/><source bridge='br0'/><model type='virtio'/><rom enabled='no'/></interface>
         <channel type='unix'><target type='virtio' name='org.qemu.guest_agent.0'/></channel></devices></domain>",
        address_of(number)
    );
    fs::write(host.tree.join("root/domain.xml"), xml).unwrap();
    host.types(&format!("weft image clone vms/template.raw vms/{name}.raw && virsh define domain.xml"));
}

pub fn patiently(what: &str, mut is_so: impl FnMut() -> bool) {
    let began = Instant::now();
    wait_until(what, PATIENCE, || {
        std::thread::sleep(Duration::from_secs(2));
        is_so()
    });
    eprintln!("== waited {:.0?} for {what}", began.elapsed());
}

pub fn until(host: &Machine, line: &str) {
    patiently(line, || host.succeeds(line));
}

/// Waits until each guest has synced more, and returns how often each has booted.
pub fn go_on(captures: &[Capture]) -> Vec<u16> {
    let before: Vec<u64> = captures.iter().map(|capture| capture.progress().synced).collect();
    patiently("the guests to sync", || {
        captures.iter().zip(&before).all(|(capture, synced)| capture.progress().synced > synced + 1)
    });
    captures.iter().map(|capture| capture.progress().boot).collect()
}

/// Waits until all VMs run with so many standbys, and returns their hosts.
fn settled(host: &Machine, standbys: usize) -> Vec<String> {
    let mut vms: Vec<Value> = Vec::new();
    patiently(&format!("six VMs with {standbys} standbys"), || {
        vms = serde_json::from_slice(&output(&mut host.command("weft ha list --json")).stdout).unwrap_or_default();
        vms.iter().filter(|vm| vm["state"] == "running" && vm["standbys"].as_array().unwrap().len() == standbys).count()
            == VMS.len()
    });
    host.types("weft ha list");
    assert_ne!(vms[1]["host"], vms[2]["host"], "they are to run apart");
    vms.iter().map(|vm| vm["host"].as_str().unwrap().to_owned()).collect()
}

/// The third server comes when the VMs are protected.
fn set_up(site: &Site) {
    let said = site.weft(&format!(
        "cluster deploy box1 box2 --package {} --disk /srv/disk --new-cluster --yes",
        package("WEFT_PACKAGE")
    ));
    assert!(said.contains("http://127.0.0.1:9470/") && said.contains("next: "));
    let first = &site.machines[0];
    witness::build(&first.tree.join("root/template.raw"));
    first.types("weft image import template.raw vms/template.raw && mkdir /mnt/vms/swtpm");
    for host in &site.machines[..2] {
        host.types("systemctl enable --now weft-ha");
    }
    let options = ["--priority high", "", "--apart dc1", "", "--priority low", ""];
    for (number, name) in VMS.into_iter().enumerate() {
        define(first, number, name);
        first.types(&format!("weft ha add {name} --sync --grace 20s {}", options[number]));
    }
    first.types("weft cluster deploy box3 --disk /srv/disk --yes | grep 'define the protected VM' && weft volume set vms --replica 3");
    first.types(&format!("for vm in {}; do weft ha start $vm; done", VMS.join(" ")));
}

fn slips_destroy_nothing(machines: &[Machine], hosts: &[String]) {
    let of = |vm: usize, is_its_host: bool| machines.iter().find(|it| (it.name == hosts[vm]) == is_its_host).unwrap();
    let host = of(5, true);
    host.types("virsh setmaxmem web 192M --config");
    until(host, "weft cluster health | grep 'VM web has different definitions.*in memory'");
    host.types("weft ha sync web");
    until(host, "! weft cluster health | grep 'VM web'");

    let standby = of(0, false);
    standby.types(
        "virsh pool-create-as vms dir --target /mnt/vms && ! virsh undefine db --keep-nvram --remove-all-storage 2>&1",
    );
    standby.types(
        "cd /mnt/vms && ! rm db.vars && ! cp template.raw db.raw && ! rm swtpm/*/tpm2/*.permall && ! mv swtpm other",
    );
    standby.types("weft events | grep 'protected VM db needs .db.raw' && virsh pool-destroy vms");
    until(standby, "weft ha list | grep 'does not define it'");
    of(0, true).types("weft ha sync");

    standby.types("mv /srv/initrd /srv/away");
    until(standby, "weft ha list | grep 'lacks its boot file /srv/initrd'");
    standby.types("mv /srv/away /srv/initrd");

    of(4, false).types("weft ha remove test && ! rm /mnt/vms/test.raw");
    of(4, true).types("rm /mnt/vms/test.raw /mnt/vms/template.raw && weft image list vms --deleted");
    until(host, "weft cluster health | grep 'weft image undelete vms/test.raw'");
    machines[0].types("weft image undelete vms/test.raw && weft image undelete vms/template.raw && cmp template.raw /mnt/vms/template.raw");
    of(4, true).types("weft ha add test --priority low --grace 20s");
}

#[test]
#[ignore = "installs Debian three times: `cargo xtask package --test`"]
fn each_vm_that_is_shown_with_a_standby_comes_back() {
    let isolation = Isolation::enter();
    let mut site = Site::with(&isolation, 3, install);
    let capture = |number: usize| {
        Capture::of_some("boxes", isolation.files().join(VMS[number]), &format!("ether src {}", address_of(number)))
    };
    let captures: Vec<Capture> = (0..VMS.len()).map(capture).collect();
    set_up(&site);
    let machines = &mut site.machines;
    let hosts = settled(&machines[0], 2);
    assert_eq!(go_on(&captures), [1; 6]);
    slips_destroy_nothing(machines, &hosts);
    settled(&machines[0], 2);
    assert_eq!(go_on(&captures), [1; 6]);

    // The first machine gives up on its mount before any other has power.
    machines.iter_mut().for_each(Machine::loses_power);
    boot(&mut machines[2..]);
    machines[2].types("! mountpoint /mnt/vms");
    boot(&mut machines[1..2]);
    boot(&mut machines[..1]);
    let (mut hosts, mut boots) = (settled(&machines[0], 2), go_on(&captures));
    assert_eq!(boots, [2; 6]);

    for dead in 0..3 {
        until(&machines[dead], "weft cluster health");
        machines[dead].loses_power();
        boots.iter_mut().zip(&hosts).for_each(|(boots, host)| *boots += u16::from(*host == machines[dead].name));
        settled(&machines[(dead + 1) % 3], 1);
        assert_eq!(go_on(&captures), boots);
        boot(&mut machines[dead..=dead]);
        hosts = settled(&machines[dead], 2);
    }
    let logs = machines
        .iter()
        .filter_map(|it| fs::read_to_string(it.tree.join("var/log/swtpm/libvirt/qemu/db-swtpm.log")).ok());
    assert_eq!(logs.collect::<String>().matches("Starting vTPM manufacturing").count(), 1, "the TPM was made anew");

    machines.iter().find(|it| it.name == hosts[5]).unwrap().types("kill $(cat /run/libvirt/qemu/web.pid)");
    patiently("the killed guest", || captures[5].progress().boot > boots[5]);
    (hosts, boots) = (settled(&machines[0], 2), go_on(&captures));

    // The guests are paused for their migration, because QEMU 7.2 under TCG corrupts the memory of running ones.
    let leaving = machines.iter().position(|it| it.name != hosts[0] && hosts.contains(&it.name)).unwrap();
    until(&machines[leaving], "weft cluster health");
    machines[leaving].types("virsh list --name | xargs -n1 virsh suspend");
    machines[leaving].begin_poweroff();
    let warned = "weft cluster health > /run/health && grep 'is shutting down' /run/health";
    until(&machines[(leaving + 1) % 3], &format!("{warned} && grep 'no node may be rebooted' /run/health"));
    machines[leaving].wait_off(PATIENCE);
    for other in [1, 2].map(|step| &machines[(leaving + step) % 3]) {
        // The source's libvirt has given the images back to root, as HA.md says.
        other.types("chown libvirt-qemu /mnt/vms/*.raw && virsh list --name --state-paused | xargs -rn1 virsh resume");
    }
    assert_eq!(go_on(&captures), boots);
    let (other, gone) = (&machines[(leaving + 1) % 3], &machines[leaving].name);
    until(other, &format!("weft ha forget {gone}"));
    other.types(&format!("weft ha list && ! weft ha list | grep {gone}"));
}
