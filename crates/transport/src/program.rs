//! The program of this process, as it is reported to the cluster.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use weft_proto::programs::{Commit, Program, Release};
use weft_types::FeatureLevel;

const OWN_FILE: &str = "/proc/self/exe";

static SOURCE: OnceLock<(Option<u32>, Option<Commit>)> = OnceLock::new();

/// `main` calls it once. If this crate knew the commit, each commit would recompile most of the workspace.
pub fn set_source(build: Option<u32>, commit: Option<Commit>) {
    let _ = SOURCE.set((build, commit));
}

#[must_use]
pub fn running() -> Program {
    let (build, commit) = SOURCE.get().copied().unwrap_or_default();
    let number = |text: &str| text.parse().unwrap_or(0);
    Program {
        features: FeatureLevel::KNOWN,
        release: Some(Release(
            number(env!("CARGO_PKG_VERSION_MAJOR")),
            number(env!("CARGO_PKG_VERSION_MINOR")),
            number(env!("CARGO_PKG_VERSION_PATCH")),
        )),
        build,
        commit,
        is_replaced: is_replaced(Path::new(OWN_FILE)),
    }
}

/// The path from which a process was started. `link` is its `exe` in `/proc`.
#[must_use]
pub fn path_of(link: &Path) -> Option<PathBuf> {
    let target = fs::read_link(link).ok()?;
    let Some(path) = target.to_str().and_then(|path| path.strip_suffix(" (deleted)")) else { return Some(target) };
    // dpkg renames a file before it deletes it.
    Some(path.split_once(".dpkg-").map_or(path, |(path, _)| path).into())
}

/// A package that is installed again has the same size and time, and does not count.
#[must_use]
pub fn is_replaced(link: &Path) -> bool {
    let Some(path) = path_of(link) else { return false };
    let version = |path: &Path| fs::metadata(path).ok().map(|file| (file.size(), file.mtime()));
    version(link).zip(version(&path)).is_some_and(|(running, installed)| running != installed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;
    use std::os::fd::AsRawFd as _;

    #[test]
    fn a_program_is_replaced_when_another_file_has_its_path() {
        let directory = tempfile::tempdir().unwrap();
        let (path, draft) = (directory.path().join("weft"), directory.path().join("draft"));
        let install = |contents: &str| {
            fs::write(&draft, contents).unwrap();
            File::open(&draft).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
            fs::rename(&draft, &path).unwrap();
        };
        install("old");
        let open = File::open(&path).unwrap();
        let is_replaced = || is_replaced(Path::new(&format!("/proc/self/fd/{}", open.as_raw_fd())));
        assert!(!is_replaced());
        install("old");
        assert!(!is_replaced(), "the same package was installed again");
        install("newer");
        assert!(is_replaced());
    }
}
