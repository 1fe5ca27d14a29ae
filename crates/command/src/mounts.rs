//! What the kernel says about mountpoints: `/proc/self/mountinfo`, and taking a mount away.

use rustix::mount::UnmountFlags;
use std::fs;
use std::path::{Component, Path, PathBuf};

/// Stands before the name of the volume in the source of a mount.
pub const SOURCE_PREFIX: &str = "weft:";

/// What is mounted on top of a directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mounted {
    pub filesystem: String,
    pub source: String,
}

impl Mounted {
    #[must_use]
    pub fn is_weft(&self) -> bool {
        self.filesystem == "fuse.weft"
    }

    /// A place holder: whoever looks into it waits until systemd has mounted something on top.
    #[must_use]
    pub fn is_automount(&self) -> bool {
        self.filesystem == "autofs"
    }
}

/// The topmost mount at exactly this path, if it is a mountpoint. The path is taken as it is: a mount whose server is
/// gone answers no `stat`, so it cannot be resolved.
#[must_use]
pub fn mounted_at(path: &Path) -> Option<Mounted> {
    all().into_iter().rfind(|(point, _)| point == path).map(|(_, mounted)| mounted)
}

/// Everything that is mounted. Of one mountpoint the topmost comes last.
#[must_use]
pub fn all() -> Vec<(PathBuf, Mounted)> {
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    table.lines().filter_map(parse_line).collect()
}

/// The volume that a path of this host is on, and the path within it. Asks no mount, and so follows no link.
#[must_use]
pub fn in_volume(path: &Path) -> Option<(String, PathBuf)> {
    in_volume_by(&fs::read_to_string("/proc/self/mountinfo").ok()?, &std::path::absolute(path).ok()?)
}

fn in_volume_by(table: &str, absolute: &Path) -> Option<(String, PathBuf)> {
    let mut path = PathBuf::new();
    for part in absolute.components() {
        if part == Component::ParentDir { _ = path.pop() } else { path.push(part) }
    }
    let above = table.lines().filter_map(|line| Some((parse_line(line)?, line)));
    let above = above.filter(|((point, _), _)| path.starts_with(point));
    let ((point, mounted), line) = above.max_by_key(|((point, _), _)| point.components().count())?;
    let volume = mounted.source.strip_prefix(SOURCE_PREFIX).filter(|_| mounted.is_weft())?;
    // The fourth field is the directory that a bind mount shows.
    let within = Path::new(&unescape(line.split(' ').nth(3)?)).join(path.strip_prefix(point).ok()?);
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

/// Fields of mountinfo (proc(5)): the mountpoint is the fifth; type and source follow a lone hyphen.
fn parse_line(line: &str) -> Option<(PathBuf, Mounted)> {
    let (before, after) = line.split_once(" - ")?;
    let point = before.split(' ').nth(4)?;
    let mut rest = after.split(' ');
    let mounted = Mounted { filesystem: rest.next()?.to_owned(), source: unescape(rest.next().unwrap_or_default()) };
    Some((PathBuf::from(unescape(point)), mounted))
}

/// mountinfo writes space, tab, newline and backslash as three octal digits.
fn unescape(text: &str) -> String {
    text.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_mountinfo_gives_path_type_and_source() {
        let line = "98 26 0:44 / /tmp/my\\040mnt rw,nosuid shared:5 - fuse.weft weft:vms rw,user_id=0";
        let (path, mounted) = parse_line(line).unwrap();
        assert_eq!(path, Path::new("/tmp/my mnt"));
        assert!(mounted.is_weft());
        assert_eq!(mounted.source, "weft:vms");
    }

    #[test]
    fn a_path_on_a_mount_is_found_in_its_volume() {
        let table = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n\
                     2 1 0:44 / /mnt/vms rw - fuse.weft weft:vms rw\n\
                     3 1 0:44 /web /srv/web rw - fuse.weft weft:vms rw\n\
                     4 2 0:45 / /mnt/vms/tmp rw - tmpfs none rw";
        let found =
            |path: &str| in_volume_by(table, Path::new(path)).map(|(v, path)| format!("{v} {}", path.display()));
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
