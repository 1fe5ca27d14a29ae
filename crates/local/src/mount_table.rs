//! The kernel's table of mounts, `/proc/self/mountinfo`, as proc_pid_mountinfo(5) describes it.
//!
//! Guarantees: no mounted file system is asked, so a mount whose server is gone blocks nothing; a path may hold any bytes. Must not know:
//! what a mount is used for.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mounted {
    pub point: PathBuf,
    /// The directory of the file system that appears at `point`. It is `/` except in a bind mount.
    pub root: PathBuf,
    pub filesystem: String,
    pub source: String,
    /// Those of the mount, then those of its file system, with commas between them. Values keep their escapes.
    pub options: String,
}

impl Mounted {
    #[must_use]
    pub fn is_weft(&self) -> bool {
        self.filesystem == "fuse.weft"
    }

    /// A placeholder: a process that looks into it waits until systemd has mounted something on top.
    #[must_use]
    pub fn is_automount(&self) -> bool {
        self.filesystem == "autofs"
    }
}

/// Of several mounts at one mount point, the topmost comes last.
#[derive(Default, Debug)]
pub struct MountTable(pub Vec<Mounted>);

impl MountTable {
    /// # Errors
    /// When `/proc` is not mounted.
    pub fn read() -> io::Result<Self> {
        Ok(Self::parse(&std::fs::read("/proc/self/mountinfo")?))
    }

    #[must_use]
    pub fn parse(table: &[u8]) -> Self {
        Self(table.split(|byte| *byte == b'\n').filter_map(parse_line).collect())
    }

    /// The topmost mount at exactly this path.
    #[must_use]
    pub fn at(&self, path: &Path) -> Option<&Mounted> {
        self.0.iter().rfind(|mounted| mounted.point == path)
    }

    /// The mount that holds an absolute path without symbolic links.
    #[must_use]
    pub fn holding(&self, path: &Path) -> Option<&Mounted> {
        path.ancestors().find_map(|above| self.at(above))
    }
}

fn parse_line(line: &[u8]) -> Option<Mounted> {
    let fields: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
    let [_, _, _, root, point, mount_options, ref rest @ ..] = fields[..] else { return None };
    // Any number of optional fields come before the hyphen.
    let hyphen = rest.iter().position(|field| *field == b"-")?;
    let [filesystem, source, filesystem_options, ..] = rest[hyphen + 1..] else { return None };
    let text = |field| unescaped(field).to_string_lossy().into_owned();
    Some(Mounted {
        point: unescaped(point),
        root: unescaped(root),
        filesystem: text(filesystem),
        source: text(source),
        options: String::from_utf8_lossy(&[mount_options, filesystem_options].join(&b',')).into_owned(),
    })
}

/// The mount table and fstab(5) write a space, a tab, a newline and a backslash as a backslash and three octal digits.
#[must_use]
pub fn unescaped(mut field: &[u8]) -> PathBuf {
    let mut bytes = Vec::new();
    while let Some((first, rest)) = field.split_first() {
        let octal = rest.get(..3).filter(|_| *first == b'\\');
        let escaped = octal.and_then(|digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 8).ok());
        bytes.push(escaped.unwrap_or(*first));
        field = if escaped.is_some() { &rest[3..] } else { rest };
    }
    OsString::from_vec(bytes).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;

    const TABLE: &[u8] = b"1 0 8:1 / / rw - ext4 /dev/sda1 rw,nobarrier\n\
        2 1 8:17 / /media/b\xfcro rw shared:2 master:1 - vfat /dev/sdb1 rw\n\
        3 1 0:50 / /mnt/my\\040vms rw - autofs systemd-1 rw\n\
        4 3 0:51 /web /mnt/my\\040vms rw,nosuid - fuse.weft weft:vms rw,user_id=0\n\
        5 1 0:52 / /mnt/a\\134040\\011b rw - tmpfs  rw\n";

    #[test]
    fn a_name_that_is_not_utf8_is_kept_and_hides_no_other_mount() {
        let table = MountTable::parse(TABLE);
        assert_eq!(table.0.len(), 5);
        assert_eq!(table.at(Path::new(OsStr::from_bytes(b"/media/b\xfcro"))).unwrap().filesystem, "vfat");
        assert_eq!(table.at(Path::new("/mnt/a\\040\tb")).unwrap().source, "");
    }

    #[test]
    fn the_topmost_and_deepest_mount_holds_a_path() {
        let table = MountTable::parse(TABLE);
        let top = table.holding(Path::new("/mnt/my vms/a.raw")).unwrap();
        assert!(top.is_weft());
        assert_eq!((&*top.source, &*top.root), ("weft:vms", Path::new("/web")));
        assert_eq!(table.holding(Path::new("/mnt/my vms2")).unwrap().options, "rw,rw,nobarrier");
        assert_eq!(table.at(Path::new("/mnt")), None);
    }
}
