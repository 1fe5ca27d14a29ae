//! `cargo xtask workloads`: big programs on a mount, under the worst that may happen to them. Minutes each, so in no
//! tier of `cargo xtask test`.
//!
//! Responsible for: bringing the programs and the source of the project, and naming them to the tests (`postgres` and
//! `real_project` in `tests/tests`). Guarantees: nothing but apt's repositories is asked, and apt's own settings and lists
//! stay as they are. Must not know: what the workloads do.

use crate::command::{capture, run, target_directory};
use crate::long_tests::run_ignored;
use crate::packages;
use clap::{Args, ValueEnum};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Plain C, built by configure and make in seconds on a local directory, with tests of its own that work on files.
const PROJECT: &str = "zlib";
/// Debian's keys; elsewhere those are asked that apt trusts anyway.
const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

#[derive(Args)]
pub struct WorkloadArguments {
    /// Only this one
    #[arg(long)]
    only: Option<Workload>,
    /// How long PostgreSQL works before each thing that happens to it; with snapshots, in all
    #[arg(long, default_value_t = 20)]
    seconds: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Workload {
    /// PostgreSQL with pgbench: SIGKILL of all of it, then of its mount and a node
    Postgres,
    /// A real project cloned, built and tested
    Git,
    /// copy_file_range of half a gibibyte, timed
    Copy,
    /// A guest with PostgreSQL gets a snapshot every ten seconds while nodes die; each is cloned and booted
    Snapshots,
    /// 2,000 snapshots with two kept, under truncation, discard and a dead node
    Layers,
    /// Backups to SeaweedFS, MinIO and Garage, which have to be on the path, and an index of 10 TiB; runs only when named
    Backups,
    /// The storage plugin, the doctor and the stand-in for `qm` against the sources of Proxmox VE that `WEFT_PROXMOX` names; runs only when named
    Proxmox,
    /// The whole suites of the NFS and iSCSI judges, and a guest that verifies its writes through every kind of failover
    Gateways,
    /// The speed of NBD, iSCSI and NFS beside the mount, tgt and NFS-Ganesha; runs only when named
    GatewaySpeed,
    /// LUKS under a node and its disk, in a guest
    Encryption,
    /// Disks of 150 IOPS with their journals on flash, and I/O limits beside what fio measures; runs only when named
    HardDisks,
    /// A disk is slow, fills and fails, a clock is wrong, a host falls silent: a hook has to hear of each
    Alarms,
    /// Three boxes grow to six and shrink back, and a disk fails, while fio verifies what it writes
    Boxes,
    /// 10 GiB are discarded on a disk with slow punches while another file is written, timed
    Discards,
    /// Three nodes and a verifying guest for ten minutes beside 100 busy processes
    BusyHost,
}

pub fn run_workloads(arguments: &WorkloadArguments) -> Result<(), String> {
    packages::ensure_for_workloads()?;

    let wanted = |workload| arguments.only.is_none_or(|only| only == workload);
    if wanted(Workload::Git) {
        run_ignored(&["real_project"], "", &[("WEFT_PROJECT", source_archive()?.as_ref())])?;
    }
    if wanted(Workload::Copy) {
        run_ignored(&["copies"], "", &[])?;
    }
    if wanted(Workload::Alarms) {
        run_ignored(&["alarms"], "", &[])?;
    }
    if wanted(Workload::Boxes) {
        run_ignored(&["boxes_come_and_go"], "", &[])?;
    }
    if wanted(Workload::Discards) {
        run_ignored(&["dying_disks"], "", &[])?;
    }
    if wanted(Workload::BusyHost) {
        run_ignored(&["busy_host"], "", &[])?;
    }
    if wanted(Workload::Layers) {
        run_ignored(&["snapshots_for_ever"], "", &[])?;
    }
    if wanted(Workload::Gateways) {
        let suites = crate::posix_suite::ensure();
        let suites: Vec<_> = suites.iter().map(|(variable, program)| (*variable, program.as_os_str())).collect();
        ["libiscsi", "failover"].into_iter().try_for_each(|part| run_ignored(&["gateways"], part, &suites))?;
    }
    if wanted(Workload::Encryption) {
        run_ignored(&["provisioning"], "encryption", &[])?;
    }
    if arguments.only == Some(Workload::HardDisks) {
        for benchmark in ["speed::hard_disks", "speed::limits"] {
            run_ignored(&["provisioning"], benchmark, &[])?;
        }
    }
    if arguments.only == Some(Workload::GatewaySpeed) {
        packages::ensure_for_gateway_speed()?;
        run_ignored(&["gateways"], "speed", &[])?;
    }
    if arguments.only == Some(Workload::Backups) {
        packages::ensure_for_backups()?;
        let programs = packages::postgres_programs().ok_or("PostgreSQL is not where Debian puts it")?;
        run_ignored(&["backups_to_s3", "backups_over_tls"], "", &[("WEFT_POSTGRES", programs.as_ref())])?;
        run_large_index()?;
    }
    if arguments.only == Some(Workload::Proxmox) {
        let sources = proxmox_sources()?;
        packages::ensure_for_proxmox()?;
        run_ignored(&["proxmox", "proxmox_guests"], "", &[("WEFT_PROXMOX", sources.as_ref())])?;
    }
    let of_postgres = [(Workload::Postgres, "postgres"), (Workload::Snapshots, "snapshots_of_a_database")];
    for (_, test) in of_postgres.into_iter().filter(|(workload, _)| wanted(*workload)) {
        let programs = packages::postgres_programs().ok_or("PostgreSQL is not where Debian puts it")?;
        let seconds = arguments.seconds.to_string();
        run_ignored(&[test], "", &[("WEFT_POSTGRES", programs.as_ref()), ("WEFT_POSTGRES_SECONDS", seconds.as_ref())])?;
    }
    Ok(())
}

/// The ignored test of `weft-repository`.
pub fn run_large_index() -> Result<(), String> {
    let index = ["--package", "weft-repository", "--lib", "--", "--ignored", "--nocapture"];
    run(crate::command::cargo().args(["test", "--profile", crate::command::CHECKED]).args(index))
}

pub fn proxmox_sources() -> Result<std::ffi::OsString, String> {
    let missing = "set WEFT_PROXMOX to a directory with checkouts of pve-storage, pve-common and qemu-server";
    std::env::var_os("WEFT_PROXMOX").ok_or_else(|| missing.to_owned())
}

/// The project's source as its authors released it, downloaded once.
pub fn source_archive() -> Result<PathBuf, String> {
    let room = target_directory().join("workloads").join(PROJECT);
    if let Some(archive) = archive_in(&room) {
        return Ok(archive);
    }
    let could_not = |error: std::io::Error| format!("could not prepare {}: {error}", room.display());
    fs::create_dir_all(room.join("lists/partial")).map_err(could_not)?;
    let sources = room.join("sources.list");
    fs::write(&sources, source_repositories()?).map_err(could_not)?;
    let apt = |words: &[&str]| {
        let mut command = Command::new("apt-get");
        command.current_dir(&room).arg("-o").arg(format!("Dir::Etc::sourcelist={}", sources.display()));
        command.args(["-o", "Dir::Etc::sourceparts=/dev/null", "-o", "APT::Sandbox::User=root", "-o"]);
        command.arg(format!("Dir::State::lists={}", room.join("lists").display())).args(words);
        run(&mut command)
    };
    apt(&["-qq", "update"])?;
    apt(&["-qq", "source", "--download-only", PROJECT])?;
    archive_in(&room).ok_or_else(|| format!("apt-get brought no source of {PROJECT} to {}", room.display()))
}

fn archive_in(room: &Path) -> Option<PathBuf> {
    let names = fs::read_dir(room).ok()?.flatten().map(|entry| entry.path());
    let is_archive = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.contains(".orig.tar.") && !name.ends_with(".asc")
    };
    names.filter(is_archive).max()
}

/// Where this machine gets its packages from, asked for sources.
fn source_repositories() -> Result<String, String> {
    let words =
        ["indextargets", "--format", "$(SITE) $(RELEASE) $(COMPONENT)", "Created-By: Packages", "Component: main"];
    let output = capture(Command::new("apt-get").args(words))?;
    let keyring = Path::new(KEYRING);
    let signed = if keyring.is_file() { format!("[signed-by={KEYRING}] ") } else { String::new() };
    // Each is named once for every architecture.
    let mut lines: Vec<_> =
        String::from_utf8_lossy(&output.stdout).lines().map(|place| format!("deb-src {signed}{place}\n")).collect();
    lines.sort_unstable();
    lines.dedup();
    Ok(lines.concat())
}
