//! Refuses to create anything in the empty mount point of a file system that is locked or not mounted, or on a mount of Weft itself.
//!
//! The data would fill the root file system, unencrypted, and vanish under the next mount. Must not know: what was to be created.

use crate::mutants::{Mutant, planted};
use std::path::{Path, PathBuf};
use weft_local::mount_table::{MountTable, Mounted, unescaped};

#[derive(Debug, thiserror::Error)]
pub enum NotMounted {
    #[error(
        "{} is in /etc/fstab but not mounted, so {} would be on another device: unlock and mount it first, or remove its line",
        mount_point.display(), path.display()
    )]
    Missing { path: PathBuf, mount_point: PathBuf },
    #[error("{} is on a Weft volume, and a node would wait for itself there: name a directory on a local disk", .0.display())]
    OnWeft(PathBuf),
}

/// `path` need not exist yet.
///
/// # Errors
/// When a file system that `/etc/fstab` puts at or above it is not mounted, or it is on a mount of Weft.
pub fn check_mounted(path: &Path) -> Result<(), NotMounted> {
    // Listing it first lets an automount happen.
    drop(resolved(path).ancestors().find_map(|at| std::fs::read_dir(at).ok()));
    let Ok(mounts) = MountTable::read() else { return Ok(()) };
    check(path, &std::fs::read("/etc/fstab").unwrap_or_default(), &mounts)
}

fn check(path: &Path, fstab: &[u8], mounts: &MountTable) -> Result<(), NotMounted> {
    let path = resolved(path);
    if mounts.holding(&path).is_some_and(Mounted::is_weft) && !planted(Mutant::StoreOnOwnVolume) {
        return Err(NotMounted::OnWeft(path));
    }
    let mounted: Vec<&Path> =
        mounts.0.iter().filter(|it| !it.is_automount() && path.starts_with(&it.point)).map(|it| &*it.point).collect();
    let is_missing = |at: &PathBuf| path.starts_with(at) && !mounted.iter().any(|other| other.starts_with(at));
    match mount_points(fstab).map(|at| resolved(&at)).filter(|at| at.parent().is_some()).find(is_missing) {
        Some(mount_point) if !planted(Mutant::FormatMountPoint) => Err(NotMounted::Missing { path, mount_point }),
        _ => Ok(()),
    }
}

/// Absolute, and without symbolic links as far as it exists.
pub(crate) fn resolved(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let real = |at: &Path| Some(at.canonicalize().ok()?.join(path.strip_prefix(at).ok()?).components().collect());
    path.ancestors().find_map(real).unwrap_or(path.clone())
}

/// Of a table in the format of fstab(5).
fn mount_points(table: &[u8]) -> impl Iterator<Item = PathBuf> {
    table.split(|byte| *byte == b'\n').filter_map(|line| {
        let fields: Vec<&[u8]> = line.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty()).collect();
        let [source, target, kind, ..] = fields[..] else { return None };
        (!source.starts_with(b"#") && target.starts_with(b"/") && kind != b"autofs").then(|| unescaped(target))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::plant;

    #[test]
    fn a_path_on_a_weft_volume_is_refused() {
        let mounts = MountTable::parse(
            b"1 0 8:1 / / rw - ext4 /dev/a rw\n2 1 0:44 / /no/vms rw - fuse.weft weft:vms rw\n\
            3 2 8:2 / /no/vms/local rw - xfs /dev/b rw\n",
        );
        let is_refused = |path: &str| check(Path::new(path), b"", &mounts).is_err();
        assert_eq!(
            ["/no/vms", "/no/vms/disk", "/no/vms2", "/no/vms/local/disk"].map(is_refused),
            [true, true, false, false]
        );
        plant(Some(Mutant::StoreOnOwnVolume));
        assert!(!is_refused("/no/vms/disk"));
    }

    #[test]
    fn only_a_path_below_a_missing_mount_is_refused() {
        let fstab = b"# /dev/x /no/old ext4\nUUID=1 / ext4 rw\n/dev/y none swap sw\n/dev/mapper/a\t/no/disk\\0401/ xfs nofail\n\
            /dev/mapper/b /no/b ext4 noauto\n/dev/c /no/c ext4 x-systemd.automount\n";
        let mounts = MountTable::parse(
            b"1 0 8:1 / /no/b rw - ext4 /dev/mapper/b rw\n2 0 0:9 / /no/c rw - autofs systemd-1 rw\n",
        );
        let is_refused = |path: &str| check(Path::new(path), fstab, &mounts).is_err();
        assert_eq!(["/no/disk 1", "/no/disk 1/weft", "/no/c"].map(is_refused), [true; 3]);
        assert_eq!(["/no/disk 10", "/no/b/weft", "/no/old", "/no"].map(is_refused), [false; 4]);
        plant(Some(Mutant::FormatMountPoint));
        assert!(!is_refused("/no/disk 1"));
    }
}
