//! What must hold before something is mounted; each failure is one sentence with the remedy.

use crate::failure::{Failure, Outcome};
use crate::mounts;
use std::fs;
use std::path::Path;

/// Root, and a kernel with FUSE: needed to mount.
///
/// # Errors
/// When either is missing.
pub fn check_machine() -> Outcome {
    if !rustix::process::geteuid().is_root() {
        return Err(Failure::input("mounting a volume needs root: run it again with `sudo`"));
    }
    match fs::OpenOptions::new().read(true).write(true).open("/dev/fuse") {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Err(Failure::input(
            "/dev/fuse does not exist: load the kernel module with `modprobe fuse`; in a container, start it with \
             `--device /dev/fuse --cap-add SYS_ADMIN`",
        )),
        Err(error) => Err(Failure::input(format!(
            "/dev/fuse cannot be opened ({error}): in a container, start it with `--device /dev/fuse --cap-add SYS_ADMIN`"
        ))),
    }
}

/// A directory that nothing is mounted on; made when it is missing. A dead mount of ours is taken away.
///
/// # Errors
/// When it is no directory, not empty, or another file system is mounted there.
pub fn prepare(path: &Path) -> Outcome {
    let shown = path.display();
    if mounts::mounted_at(path).is_some_and(|mounted| mounted.is_automount()) {
        // Unless the automounter has started this process, the look makes it mount what belongs there.
        let _ = fs::read_dir(path);
    }
    if let Some(mounted) = mounts::mounted_at(path).filter(|mounted| !mounted.is_automount()) {
        if !mounted.is_weft() {
            return Err(Failure::input(format!(
                "{shown} is busy: {} is mounted there; choose another directory, or `umount {shown}` first",
                mounted.source
            )));
        }
        // A server that is gone answers ENOTCONN; one that lives is somebody else's mount.
        if !matches!(rustix::fs::statfs(path), Err(rustix::io::Errno::NOTCONN)) {
            return Err(Failure::input(format!(
                "{shown} is busy: a Weft volume is mounted there; choose another directory, or `weft unmount {shown}` first"
            )));
        }
        mounts::unmount(path, rustix::mount::UnmountFlags::DETACH).map_err(|e| {
            Failure::failed(format!("could not remove the dead mount at {shown}: {e}; try `umount -l {shown}`"))
        })?;
    }
    match fs::metadata(path) {
        Ok(found) if !found.is_dir() => {
            Err(Failure::input(format!("{shown} is not a directory: choose another mountpoint with --mount")))
        }
        Ok(_) => match fs::read_dir(path).map(|mut entries| entries.next().is_some()) {
            Ok(false) => Ok(()),
            Ok(true) => Err(Failure::input(format!(
                "{shown} is not empty, and a mount would hide what is in it: choose another mountpoint, or move it away"
            ))),
            Err(error) => Err(Failure::input(format!("{shown} cannot be read ({error}): choose another mountpoint"))),
        },
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => fs::create_dir_all(path)
            .map_err(|e| Failure::input(format!("could not create the mountpoint {shown}: {e}; choose another one"))),
        Err(error) => {
            Err(Failure::input(format!("{shown} cannot be used as a mountpoint ({error}): choose another one")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mountpoint_that_is_busy_no_directory_or_not_empty_is_refused() {
        assert!(prepare(Path::new("/proc")).unwrap_err().to_string().contains("busy"));
        assert!(prepare(Path::new("/etc/hostname")).unwrap_err().to_string().contains("not a directory"));
        assert!(prepare(Path::new("/etc")).unwrap_err().to_string().contains("not empty"));
    }
}
