//! `cargo xtask test --long NAME`: runs tests that no tier has, and brings the programs and sources that they need.
//!
//! Guarantees: nothing but apt's repositories is asked, and apt's own settings and lists stay as they are. Must not know: what the tests do.

use crate::command::{capture, run, target_directory};
use crate::gate::Sources;
use crate::{long_tests, packages, posix_suite};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Plain C, built by configure and make in seconds on a local directory, with tests of its own that work on files.
const PROJECT: &str = "zlib";
/// Debian's keys; elsewhere those are asked that apt trusts anyway.
const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

pub fn run_long(name: &str) -> Result<(), String> {
    let (code, _) = Sources::read()?.code_for(name, None);
    packages::ensure_for_workloads()?;
    let mut command = long_tests::command("all()")?;
    if posix_suite::is_named_in(&code) {
        command.envs(posix_suite::ensure());
    }
    if code.contains("WEFT_POSTGRES") {
        command.env("WEFT_POSTGRES", packages::postgres_programs().ok_or("PostgreSQL is not where Debian puts it")?);
    }
    if code.contains("WEFT_PROJECT") {
        command.env("WEFT_PROJECT", source_archive()?);
    }
    if name.contains("proxmox") {
        command.env("WEFT_PROXMOX", proxmox_sources()?);
        packages::ensure_for_proxmox()?;
    }
    if name.contains("backups_") {
        packages::ensure_for_backups()?;
    }
    if name.contains("gateways::speed") {
        packages::ensure_for_gateway_speed()?;
    }
    run(command.args(["--run-ignored", "all", "--", name]))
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
