//! The Debian package on this server: receives it, tries its program, and installs it.

use super::run::run;
use super::{Answer, failed};
use crate::facts::{INSTALLED_PROGRAM, KEPT_PACKAGE, PackageFacts};
use std::fs::{self, File};
use std::io::Read;
use std::path::Path;
use tempfile::TempDir;
use weft_types::FeatureLevel;

const NAME: &str = "weft";
const FILE: &str = "weft.deb";

pub(super) fn installed_version() -> Option<String> {
    let shown = run(&["dpkg-query", "--show", "--showformat=${db:Status-Status} ${Version}", NAME]).ok()?;
    shown.strip_prefix("installed ").map(str::to_owned)
}

pub(super) fn is_held() -> bool {
    run(&["dpkg-query", "--show", "--showformat=${db:Status-Want}", NAME]).is_ok_and(|wanted| wanted == "hold")
}

/// Of runs that a power loss has ended. Only for the agent that holds the server's lock, before it receives a package.
pub(super) fn remove_leftovers() {
    let own = std::env::current_exe().unwrap_or_default();
    for entry in fs::read_dir("/var/cache").into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if ["weft-agent.", "weft-package."].iter().any(|prefix| name.starts_with(prefix))
            && !own.starts_with(entry.path())
        {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

/// A package in a temporary directory.
pub(super) struct Received(TempDir);

impl Received {
    pub(super) fn from(data: &mut impl Read) -> Answer<Self> {
        let mut receive = || {
            // `/tmp` may be `noexec`.
            let directory = tempfile::Builder::new().prefix("weft-package.").tempdir_in("/var/cache")?;
            std::io::copy(data, &mut File::create(directory.path().join(FILE))?).map(|_| Self(directory))
        };
        receive().map_err(failed("store the package in /var/cache"))
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_string_lossy().into_owned()
    }

    pub(super) fn examine(&self) -> Answer<PackageFacts> {
        let (file, tree) = (self.path(FILE), self.path("tree"));
        let field = |name| run(&["dpkg-deb", "--field", &file, name]).map_err(failed("read the package"));
        let (name, version, architecture) = (field("Package")?, field("Version")?, field("Architecture")?);
        if name != NAME {
            return Err(format!(
                "the file is the package `{name}`: name the .deb of a Weft release or of `cargo xtask package`"
            ));
        }
        let own = run(&["dpkg", "--print-architecture"])?;
        if architecture != own {
            return Err(format!("the package is for {architecture}, and the server is {own}"));
        }
        run(&["dpkg-deb", "--extract", &file, &tree]).map_err(|why| {
            format!("the package is damaged, or /var/cache is full: copy or build the package again ({why})")
        })?;
        let program = format!("{tree}{INSTALLED_PROGRAM}");
        let about = run(&[&program, "--version"]).map_err(failed("run the package's program"))?;
        let installed = installed_version();
        // Two builds of an unclean checkout have the same version.
        let is_installed = installed.as_ref() == Some(&version) && run(&["cmp", &program, INSTALLED_PROGRAM]).is_ok();
        let is_later = |installed: &String| run(&["dpkg", "--compare-versions", installed, "gt", &version]).is_ok();
        let _ = fs::remove_dir_all(tree);
        let about_installed = run(&[INSTALLED_PROGRAM, "--version"]).unwrap_or_default();
        Ok(PackageFacts {
            is_installed,
            is_downgrade: installed.as_ref().is_some_and(is_later),
            protocol: number_after(&about, "protocol "),
            installed_protocol: number_after(&about_installed, "protocol "),
            installed_feature_level: number_after(&about_installed, "feature level ").map(FeatureLevel),
            version,
        })
    }

    /// Restarts nothing, and removes no other package.
    pub(super) fn install(&self) -> Answer<String> {
        let file = self.path(FILE);
        let options = ["-oDPkg::Lock::Timeout=300", "-oDPkg::Options::=--force-confold", "-oAPT::Sandbox::User=root"];
        let how = ["--yes", "--no-remove", "--no-install-recommends", "--reinstall", "--allow-downgrades", &file];
        let install = || run(&[&["apt-get", "install", "-qq"], &options[..], &how[..]].concat());
        // A new server has no package lists, or outdated ones.
        install().or_else(|why| run(&["apt-get", "update", "-qq"]).map_err(|_| why).and_then(|_| install()))?;
        self.keep()
    }

    pub(super) fn keep(&self) -> Answer<String> {
        let (file, kept) = (self.path(FILE), Path::new(KEPT_PACKAGE));
        if !Path::new(&file).exists() {
            return Ok(String::new());
        }
        let keep = || {
            fs::create_dir_all(kept.parent().unwrap_or(kept))?;
            File::open(&file)?.sync_all().and_then(|()| fs::rename(&file, kept))
        };
        keep().map_err(failed(format!("keep the package as {KEPT_PACKAGE}")))?;
        Ok(String::new())
    }
}

/// From the output of `weft --version`.
fn number_after<T: std::str::FromStr>(about: &str, label: &str) -> Option<T> {
    about.split_once(label)?.1.split([',', '\n']).next()?.parse().ok()
}
