//! The storage plugin, loaded by the real `PVE::Storage` of Proxmox VE. `tests/proxmox/judge.pl` has the cases.
//!
//! The short form, `tests/proxmox/short.pl`, needs none of its sources. The long one is run by `cargo xtask workloads --only proxmox`. `WEFT_PROXMOX` lists directories, like `PATH`, of which each has `pve-storage` and
//! `pve-common` of one version.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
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
#[ignore = "needs the sources of Proxmox VE; run by cargo xtask workloads"]
fn proxmox_manages_images_snapshots_and_clones_through_the_plugin() {
    let versions = std::env::var_os("WEFT_PROXMOX").expect("WEFT_PROXMOX names the sources of Proxmox VE");
    std::env::split_paths(&versions).for_each(|sources| judge(&sources));
}
