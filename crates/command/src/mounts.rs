//! What the kernel says about mountpoints: which volume a path is on, and taking a mount away.

use rustix::mount::UnmountFlags;
use std::fs;
use std::path::{Component, Path, PathBuf};
pub use weft_local::mount_table::{MountTable, Mounted};

/// Stands before the name of the volume in the source of a mount.
pub const SOURCE_PREFIX: &str = "weft:";

/// The topmost mount at exactly this path, if it is a mountpoint. The path is taken as it is: a mount whose server is
/// gone answers no `stat`, so it cannot be resolved.
#[must_use]
pub fn mounted_at(path: &Path) -> Option<Mounted> {
    MountTable::read().ok()?.at(path).cloned()
}

/// Everything that is mounted. Of one mountpoint the topmost comes last.
#[must_use]
pub fn all() -> Vec<Mounted> {
    MountTable::read().unwrap_or_default().0
}

/// The volume that a path of this host is on, and the path within it. Asks no mount, and so follows no link.
#[must_use]
pub fn in_volume(path: &Path) -> Option<(String, PathBuf)> {
    in_volume_by(&MountTable::read().ok()?, &std::path::absolute(path).ok()?)
}

fn in_volume_by(table: &MountTable, absolute: &Path) -> Option<(String, PathBuf)> {
    let mut path = PathBuf::new();
    for part in absolute.components() {
        if part == Component::ParentDir { _ = path.pop() } else { path.push(part) }
    }
    let mounted = table.holding(&path)?;
    let volume = mounted.source.strip_prefix(SOURCE_PREFIX).filter(|_| mounted.is_weft())?;
    let within = mounted.root.join(path.strip_prefix(&mounted.point).ok()?);
    Some((volume.to_owned(), within.components().skip(1).collect()))
}

/// Unmounts, in the middle of whatever goes on when `flags` say so.
///
/// # Errors
/// What the kernel says; EBUSY while a file on it is open.
pub fn unmount(path: &Path, flags: UnmountFlags) -> rustix::io::Result<()> {
    rustix::mount::unmount(path, flags)
}

/// As many symbolic links follow each other as the kernel would go through.
const MOST_LINKS: usize = 40;

/// The absolute path without symbolic links. What is at its end is not asked, for the reason given above.
#[must_use]
pub fn normalize(path: &Path) -> PathBuf {
    let mut path = std::path::absolute(path).unwrap_or_else(|_| path.to_path_buf());
    for _ in 0..MOST_LINKS {
        if let (Some(Ok(parent)), Some(name)) = (path.parent().map(fs::canonicalize), path.file_name()) {
            path = parent.join(name);
        }
        match (fs::read_link(&path), path.parent()) {
            (Ok(target), Some(parent)) => path = parent.join(target),
            _ => break,
        }
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_on_a_mount_is_found_in_its_volume() {
        let table = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n\
                     2 1 0:44 / /mnt/vms rw - fuse.weft weft:vms rw\n\
                     3 1 0:44 /web /srv/web rw - fuse.weft weft:vms rw\n\
                     4 2 0:45 / /mnt/vms/tmp rw - tmpfs none rw";
        let table = MountTable::parse(table.as_bytes());
        let found =
            |path: &str| in_volume_by(&table, Path::new(path)).map(|(v, path)| format!("{v} {}", path.display()));
        for (path, meant) in [("/mnt/vms/", "vms "), ("/srv/../mnt/vms/a/b", "vms a/b"), ("/srv/web/a", "vms web/a")] {
            assert_eq!(found(path).as_deref(), Some(meant));
        }
        assert_eq!(["/mnt/vms2/a", "/mnt/vms/tmp/a", "/mnt/vms/.."].map(found), [None, None, None]);
    }

    #[test]
    fn a_path_is_the_same_by_whatever_links_it_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let base = fs::canonicalize(directory.path()).unwrap();
        fs::create_dir(base.join("real")).unwrap();
        for (target, link) in [("real", "link"), ("../link", "real/up"), ("loop", "loop")] {
            std::os::unix::fs::symlink(target, base.join(link)).unwrap();
        }
        for name in ["real", "real/", "link", "./link/", "link/up", "real/up"] {
            assert_eq!(normalize(&base.join(name)), base.join("real"), "{name}");
        }
        assert_eq!(normalize(&base.join("missing")), base.join("missing"));
        assert_eq!(normalize(&base.join("loop")), base.join("loop"));
    }

    #[test]
    fn proc_is_seen_as_mounted_and_an_ordinary_directory_is_not() {
        assert_eq!(mounted_at(Path::new("/proc")).unwrap().filesystem, "proc");
        assert_eq!(mounted_at(Path::new("/proc/self")), None);
    }
}
