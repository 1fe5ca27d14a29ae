//! The storage plugin, loaded by the real `PVE::Storage` of Proxmox VE. `tests/proxmox/judge.pl` has the cases.
//!
//! The short form, `tests/proxmox/short.pl`, needs none of its sources. The long one is run by `cargo xtask test --long proxmox`. `WEFT_PROXMOX` lists directories, like `PATH`, of which each has `pve-storage` and
//! `pve-common` of one version.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, wait_until};
use weft_tests::program::{output, said, weft_binary};
use weft_tests::snapshots::Typist;

/// Proxmox loads plugins from one fixed directory, which only this process sees changed.
const WITH_PLUGIN: &str = r#"mount -t overlay overlay -o "lowerdir=$0:/usr/share/perl5" /usr/share/perl5 && exec "$@""#;

/// Not [`Typist::when_ready`], which takes a snapshot: the plugin has to work on a volume that never had one.
fn when_ready(cluster: &Cluster) -> Typist {
    let weft = Typist(cluster.data().to_owned());
    wait_until("the feature level", HEAL_PATIENCE, || weft.succeeds("volume set vms --quota none"));
    weft
}

/// Runs a script with `outage.pl`, and stops and starts all nodes when that asks for it.
fn poll_through_outage(cluster: &Cluster, perl: &mut Command) {
    let log = cluster.files().join("outage.log");
    let to_log = fs::File::create(&log).unwrap();
    perl.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("proxmox/outage.pl"));
    let mut polling = perl.stdin(Stdio::piped()).stdout(to_log.try_clone().unwrap()).stderr(to_log).spawn().unwrap();
    let logged = || fs::read_to_string(&log).unwrap();
    let steps =
        [("the outage", Cluster::kill_node as fn(&Cluster, u64)), ("the end of the outage", Cluster::start_node)];
    for (what, step) in steps {
        wait_until(&format!("the polls before {what}"), HEAL_PATIENCE, || {
            assert!(polling.try_wait().unwrap().is_none(), "{}", logged());
            logged().contains(&format!("waiting for {what}"))
        });
        (1..=3).for_each(|node| step(cluster, node));
        writeln!(polling.stdin.as_ref().unwrap()).unwrap();
    }
    assert!(polling.wait().unwrap().success(), "{}", logged());
}

fn judge(sources: &Path) {
    let (cluster, here) = (Cluster::start(), Path::new(env!("CARGO_MANIFEST_DIR")));
    let typist = when_ready(&cluster);
    let [second, modules, programs, unmounted] =
        ["second", "modules", "programs", "unmounted"].map(|name| cluster.files().join(name));
    typist.mount("vms", &second);
    let custom = modules.join("PVE/Storage/Custom");
    [&custom, &programs, &unmounted].iter().for_each(|directory| fs::create_dir_all(directory).unwrap());
    fs::copy(here.join("../crates/cli/package/WeftPlugin.pm"), custom.join("WeftPlugin.pm")).unwrap();
    symlink(weft_binary(), programs.join("weft")).unwrap();

    let mut perl = Command::new("unshare");
    perl.args(["--mount", "sh", "-c", WITH_PLUGIN]).arg(&modules).args(["perl", "-T"]);
    for repository in ["pve-storage", "pve-common"] {
        perl.arg("-I").arg(sources.join(repository).join("src"));
    }
    // A hypervisor has no administrator's identity.
    perl.arg(here.join("proxmox/judge.pl")).arg(programs).arg(cluster.data().join("client-1"));
    let judged = output(perl.arg(cluster.mount()).arg(&second).arg(unmounted));
    typist.ok(&format!("unmount {}", second.display()));
    assert!(judged.status.success(), "{}", said(&judged));
    poll_through_outage(&cluster, &mut perl);
    let passed = said(&judged).lines().filter(|line| line.trim_start().starts_with("ok ")).count();
    eprintln!("{}: {passed} checks passed", sources.display());
}

#[test]
fn the_plugin_works_on_a_new_volume_an_automount_and_a_linked_path() {
    let (cluster, here) = (Cluster::start(), Path::new(env!("CARGO_MANIFEST_DIR")));
    let _ = when_ready(&cluster);
    let [programs, beside] = ["programs", "beside"].map(|name| cluster.files().join(name));
    [&programs, &beside].iter().for_each(|directory| fs::create_dir(directory).unwrap());
    symlink(weft_binary(), programs.join("weft")).unwrap();
    let mut perl = Command::new("perl");
    perl.args([here.join("proxmox/short.pl"), here.join("../crates/cli/package/WeftPlugin.pm"), programs]);
    let judged = output(perl.arg(cluster.data().join("client-1")).arg(cluster.mount()).arg(beside));
    assert!(judged.status.success(), "{}", said(&judged));
}

#[test]
fn the_storage_is_reported_offline_in_time_while_its_cluster_is_stopped() {
    let (cluster, here) = (Cluster::start(), Path::new(env!("CARGO_MANIFEST_DIR")));
    let mut perl = Command::new("perl");
    perl.args([here.join("proxmox/short.pl"), here.join("../crates/cli/package/WeftPlugin.pm")]);
    perl.arg(cluster.files()).arg(cluster.data().join("client-1")).arg(cluster.mount()).arg(cluster.files());
    poll_through_outage(&cluster, &mut perl);
}

#[test]
#[ignore = "needs the sources of Proxmox VE; run by cargo xtask test --long proxmox"]
fn proxmox_manages_images_snapshots_and_clones_through_the_plugin() {
    let versions = std::env::var_os("WEFT_PROXMOX").expect("WEFT_PROXMOX names the sources of Proxmox VE");
    std::env::split_paths(&versions).for_each(|sources| judge(&sources));
}
