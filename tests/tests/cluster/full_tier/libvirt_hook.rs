//! Guests under a real libvirt, while the program that its hook runs is broken or the mount hangs (design 14.3).

use weft_tests::cluster::{Cluster, HEAL_PATIENCE, wait_until};
use weft_tests::libvirt::{Hypervisor, MOUNT, make_networks};
use weft_tests::program::said;

const HOOK: &str = "/etc/libvirt/hooks/qemu.d/weft-ha";
const PROGRAM: &str = "/var/lib/program";

/// It has no operating system: libvirt only needs a QEMU.
fn define(host: &Hypervisor, name: &str, directory: &str) {
    host.shell(&format!(
        "truncate -s 1M {directory}/{name}.raw
         echo \"<domain type='qemu'><name>{name}</name><memory unit='MiB'>16</memory><os><type machine='pc'>hvm</type></os><devices>
         <controller type='usb' model='none'/><memballoon model='none'/><disk type='file'><driver type='raw'/>
         <source file='{directory}/{name}.raw'/><target dev='vda'/></disk></devices></domain>\" | virsh define /dev/stdin"
    ));
}

fn survive_a_restart_of_libvirt(host: &Hypervisor, names: &str) {
    // The monitor answers only after libvirt has reconnected, which includes the hook.
    let processes = format!(
        "for name in {names}; do virsh qemu-monitor-command $name --hmp info status; cat /run/libvirt/qemu/$name.pid; done"
    );
    let before = host.shell(&processes);
    host.restart_libvirt();
    assert_eq!(host.shell(&processes), before);
}

#[test]
fn no_state_of_the_program_stops_an_unprotected_guest_or_kills_any() {
    let cluster = Cluster::start();
    make_networks();
    let host = Hypervisor::install(&cluster, 1);
    for (name, directory) in [("local", "/mnt"), ("shared", MOUNT), ("running", MOUNT), ("stopped", MOUNT)] {
        define(&host, name, directory);
    }
    host.shell("weft ha add running --grace 10m; weft ha add stopped; rm /var/lib/weft-ha/*");
    let is_marked = |name: &str| host.try_shell(&format!("test -L /var/lib/weft-ha/vm.{name}")).status.success();
    wait_until("the agent to mark the VM, as on a standby", HEAL_PATIENCE, || is_marked("stopped"));

    // The hook of an earlier release is replaced when libvirt first runs it.
    host.shell(&format!(
        r#"cp {HOOK} /run/hook
           printf '#!/bin/sh\n# Written by `weft ha run`.\nexec %s ha hook -- "$1" "$2"\n' "$(command -v weft)" > {HOOK}
           virsh start running; cmp {HOOK} /run/hook"#
    ));

    let use_program = |path: &str| host.shell(&format!("sed \"s|^program=.*|program={path}|\" /run/hook > {HOOK}"));
    let script = |text: &str| format!("printf '#!/bin/sh\\n{text}\\n' > {PROGRAM}; chmod 755 {PROGRAM}");
    use_program(PROGRAM);
    for (fault, line) in [
        ("is missing", "true".to_owned()),
        ("lacks `ha`", script("echo unrecognized subcommand >&2; exit 2")),
        ("crashes", script("ulimit -c 0; kill -SEGV $$")),
        ("is not executable", format!("chmod 644 {PROGRAM}")),
        ("hangs", script("exec sleep 1000")),
    ] {
        eprintln!("the program {fault}");
        host.shell(&format!("{line}; timeout 100 virsh start local; timeout 100 virsh start shared"));
        // The refusal after a hang takes two minutes, so the tests of `weft-ha` check it with a shorter limit.
        if fault != "hangs" {
            let refused = host.try_shell("virsh start stopped");
            assert!(!refused.status.success() && said(&refused).contains("weft ha remove"), "{}", said(&refused));
        }
        survive_a_restart_of_libvirt(&host, "local shared running");
        host.shell("virsh destroy local; virsh destroy shared");
    }

    host.shell("weft ha remove stopped; weft ha remove running; virsh start stopped; virsh destroy stopped; virsh destroy running");
    wait_until("the agent to remove the mark", HEAL_PATIENCE, || !is_marked("stopped"));

    // Without nodes the mount takes requests and answers none, so a process that waits for it cannot be killed.
    let shared = host.shell("virsh dumpxml shared");
    (1..=3).for_each(|node| cluster.kill_node(node));
    for program in [&format!("{MOUNT}/weft"), "$(command -v weft)"] {
        eprintln!("the mount hangs, and the program is {program}");
        use_program(program);
        host.shell("timeout 100 virsh start local");
        survive_a_restart_of_libvirt(&host, "local");
        host.shell("virsh destroy local");
    }
    // QEMU itself would wait for this guest's disk.
    host.shell(&format!("timeout 100 {HOOK} shared prepare << 'END'\n{shared}\nEND"));
    (1..=3).for_each(|node| cluster.start_node(node));
    cluster.wait_healthy();
}
