//! `cargo xtask package`: a Debian package and a tarball, with one static program in them.
//!
//! Guarantees: the program runs on any Linux of the machine's kind, whatever libraries it has; manual pages and completions are those of that very
//! program; symbols are beside it in a file of their own. Must not know: what the program does.

use crate::command::{DIST, capture, cargo, is_installed, run, target_directory, workspace};
use crate::long_tests::run_ignored;
use crate::packages;
use clap::Args;
use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

#[derive(Args)]
pub struct PackageArguments {
    /// Pack this program instead of building one
    #[arg(long, value_name = "PATH")]
    program: Option<PathBuf>,
    /// Install it on three machines in containers, run a VM there, and see them through a loss of power; minutes
    #[arg(long)]
    test: bool,
    /// Directory for what is made
    #[arg(long, default_value = "target/package")]
    out: PathBuf,
}

const DESCRIPTION: &str = "Description: shared storage for virtual machines on commodity servers
 Nodes pool their disks into replicated volumes. Hypervisors mount a volume
 and keep VM images on it; any host can run any VM.
";
/// Documents that come with it: what an administrator reads.
const DOCUMENTS: [&str; 26] = [
    "README.md",
    "CHANGELOG.md",
    "LICENSE",
    "SECURITY.md",
    "docs/BACKUP.md",
    "docs/BOOT.md",
    "docs/CLASSES.md",
    "docs/DISKS.md",
    "docs/ENCRYPTION.md",
    "docs/GATEWAYS.md",
    "docs/GLOSSARY.md",
    "docs/IMAGES.md",
    "docs/LIMITS.md",
    "docs/MONITORING.md",
    "docs/NETWORK.md",
    "docs/OPERATIONS.md",
    "docs/PERFORMANCE.md",
    "docs/QUOTAS.md",
    "docs/RECOVERY.md",
    "docs/REFERENCE.md",
    "docs/SEMANTICS.md",
    "docs/SNAPSHOTS.md",
    "docs/TROUBLESHOOTING.md",
    "docs/UPGRADE.md",
    "docs/monitor.png",
    "docs/scale.svg",
];
/// From `crates/cli/package` to their places.
const FILES: [(&str, &str); 14] = [
    ("weft.service", "usr/lib/systemd/system/weft.service"),
    ("weft-monitor.service", "usr/lib/systemd/system/weft-monitor.service"),
    ("weft-gateway@.service", "usr/lib/systemd/system/weft-gateway@.service"),
    ("weft-schedule.service", "usr/lib/systemd/system/weft-schedule.service"),
    ("weft-schedule.timer", "usr/lib/systemd/system/weft-schedule.timer"),
    ("weft-replicate.service", "usr/lib/systemd/system/weft-replicate.service"),
    ("weft-replicate.timer", "usr/lib/systemd/system/weft-replicate.timer"),
    ("weft-backup.service", "usr/lib/systemd/system/weft-backup.service"),
    ("weft-backup.timer", "usr/lib/systemd/system/weft-backup.timer"),
    ("mount-order.conf", "usr/lib/weft/mount-order.conf"),
    ("prometheus-rules.yml", "usr/share/weft/prometheus-rules.yml"),
    ("grafana-dashboard.json", "usr/share/weft/grafana-dashboard.json"),
    ("WeftPlugin.pm", "usr/share/perl5/PVE/Storage/Custom/WeftPlugin.pm"),
    ("weft.logrotate", "etc/logrotate.d/weft"),
];
const COMPLETIONS: [(&str, &str); 3] = [
    ("weft.bash", "usr/share/bash-completion/completions/weft"),
    ("weft.fish", "usr/share/fish/vendor_completions.d/weft.fish"),
    ("_weft", "usr/share/zsh/vendor-completions/_weft"),
];
const SCRIPTS: [&str; 4] = ["preinst", "postinst", "prerm", "postrm"];

pub fn run_package(arguments: &PackageArguments) -> Result<(), String> {
    for (program, package) in [("dpkg-deb", "dpkg"), ("objcopy", "binutils"), ("xz", "xz-utils"), ("gzip", "gzip")] {
        if !is_installed(program) {
            return Err(format!("{program} is missing: install the package {package}"));
        }
    }
    let out = workspace().join(&arguments.out);
    let tree = out.join("tree");
    if tree.exists() {
        fs::remove_dir_all(&tree).map_err(|error| format!("{}: {error}", tree.display()))?;
    }
    let built = match &arguments.program {
        Some(program) => program.clone(),
        None => build()?,
    };
    let version = version()?;
    let architecture = said(Command::new("dpkg").arg("--print-architecture"))?;
    let name = format!("weft_{version}_{architecture}");
    lay_out(&tree, &built, &out.join(format!("{name}.debug")))?;
    control(&tree, &version, &architecture)?;

    let package = out.join(format!("{name}.deb"));
    run(Command::new("dpkg-deb").args(["--root-owner-group", "-Zxz", "--build"]).arg(&tree).arg(&package))?;
    let tarball = out.join(format!("{name}.tar.xz"));
    let mut tar = Command::new("tar");
    tar.arg("-C").arg(&tree).args(["--exclude=./DEBIAN", "--owner=0", "--group=0", "--sort=name", "-cJf"]);
    run(tar.arg(&tarball).arg("."))?;
    println!("{}\n{}", package.display(), tarball.display());
    if arguments.test {
        packages::ensure_for_machines()?;
        run_ignored(
            &["installed_package", "package_at_boot", "login_and_shutdown"],
            "",
            &[("WEFT_PACKAGE", package.as_ref())],
        )?;
    }
    Ok(())
}

/// With the C library in it: the same file runs everywhere.
fn build() -> Result<PathBuf, String> {
    let host = said(Command::new("rustc").arg("-vV"))?;
    let host = host.lines().find_map(|line| line.strip_prefix("host: ")).ok_or("rustc does not say where it runs")?;
    let mut command = cargo();
    // With a target of its own, so that macros and build scripts are compiled as ever.
    command.args(["build", "--profile", DIST, "--locked", "--package", "weft-cli", "--target", host]);
    run(command.env("RUSTFLAGS", "-C target-feature=+crt-static"))?;
    Ok(target_directory().join(host).join(DIST).join("weft"))
}

/// Rises with every commit, so that a later package takes the place of an earlier one.
fn version() -> Result<String, String> {
    let release = env!("CARGO_PKG_VERSION");
    let git = |words: &[&str]| said(Command::new("git").arg("-C").arg(workspace()).args(words));
    let tag = git(&["tag", "--points-at", "HEAD"])?;
    if tag.lines().any(|tag| tag.trim_start_matches('v') == release) {
        return Ok(release.to_owned());
    }
    let (count, commit) = (git(&["rev-list", "--count", "HEAD"])?, git(&["rev-parse", "--short=8", "HEAD"])?);
    Ok(format!("{release}~git{count}.{commit}"))
}

fn said(command: &mut Command) -> Result<String, String> {
    Ok(String::from_utf8_lossy(&capture(command)?.stdout).trim().to_owned())
}

/// The package has all documents in one directory.
fn flatten_links(document: &Path) -> std::io::Result<()> {
    if document.extension().is_none_or(|extension| extension != "md") {
        return Ok(());
    }
    let text = fs::read_to_string(document)?;
    fs::write(document, text.replace("](docs/", "](").replace("](../", "](").replace("src=\"docs/", "src=\""))
}

fn put(from: &Path, to: &Path, mode: u32) -> Result<(), String> {
    let failed = |error: std::io::Error| format!("{} to {}: {error}", from.display(), to.display());
    fs::create_dir_all(to.parent().unwrap_or(to)).map_err(failed)?;
    fs::copy(from, to).map_err(failed)?;
    fs::set_permissions(to, fs::Permissions::from_mode(mode)).map_err(failed)
}

fn lay_out(tree: &Path, built: &Path, symbols: &Path) -> Result<(), String> {
    let program = tree.join("usr/bin/weft");
    put(built, &program, 0o755)?;
    run(Command::new("objcopy").arg("--only-keep-debug").arg(&program).arg(symbols))?;
    run(Command::new("strip").arg(&program))?;
    run(Command::new("objcopy").arg(format!("--add-gnu-debuglink={}", symbols.display())).arg(&program))?;
    // mount(8) looks for it there.
    let helper = tree.join("usr/sbin/mount.weft");
    fs::create_dir_all(tree.join("usr/sbin")).map_err(|error| error.to_string())?;
    symlink("../bin/weft", helper).map_err(|error| error.to_string())?;

    let source = workspace().join("crates/cli/package");
    for (from, to) in FILES {
        put(&source.join(from), &tree.join(to), 0o644)?;
    }
    put(&source.join("weft-generator"), &tree.join("usr/lib/systemd/system-generators/weft-generator"), 0o755)?;
    for document in DOCUMENTS {
        let name = Path::new(document).file_name().unwrap_or_default();
        let installed = tree.join("usr/share/doc/weft").join(name);
        put(&workspace().join(document), &installed, 0o644)?;
        flatten_links(&installed).map_err(|error| format!("{}: {error}", installed.display()))?;
    }
    let manual = tree.with_file_name("manual");
    run(Command::new(&program).arg("manual").arg(&manual))?;
    for (from, to) in COMPLETIONS {
        put(&manual.join("completions").join(from), &tree.join(to), 0o644)?;
    }
    let pages = fs::read_dir(manual.join("man")).map_err(|error| error.to_string())?;
    for page in pages.flatten() {
        let to = tree.join("usr/share/man/man1").join(page.file_name());
        put(&page.path(), &to, 0o644)?;
        run_quietly(Command::new("gzip").args(["-9nf"]).arg(&to))?;
    }
    fs::remove_dir_all(manual).map_err(|error| error.to_string())
}

fn run_quietly(command: &mut Command) -> Result<(), String> {
    capture(command).map(drop)
}

fn control(tree: &Path, version: &str, architecture: &str) -> Result<(), String> {
    let directory = tree.join("DEBIAN");
    for script in SCRIPTS {
        put(&workspace().join("crates/cli/package").join(script), &directory.join(script), 0o755)?;
    }
    let kibibytes = said(Command::new("du").args(["-sk", "--exclude=DEBIAN"]).arg(tree))?;
    let size = kibibytes.split_whitespace().next().unwrap_or("0");
    let control = format!(
        "Package: weft\nVersion: {version}\nArchitecture: {architecture}\nMaintainer: Weft <weft@localhost>\nInstalled-Size: {size}\n\
         Section: admin\nPriority: optional\nRecommends: qemu-utils\n{DESCRIPTION}"
    );
    let write = |name: &str, text: &str| fs::write(directory.join(name), text).map_err(|error| error.to_string());
    write("control", &control)?;
    write("conffiles", "/etc/logrotate.d/weft\n")
}
