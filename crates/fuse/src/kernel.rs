//! Mounting and unmounting. Done here and not by fuser: its unmount leaves mounts behind.

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags};
use std::ffi::CString;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use weft_command::mounts::MountTable;
use weft_types::limits::MAX_IO_BYTES;

pub const FILESYSTEM: &str = "fuse.weft";
const DEVICE: &str = "/dev/fuse";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Writable {
    Yes,
    No,
}

/// Opens the device, mounts, and returns the descriptor on which the kernel's requests arrive.
///
/// # Errors
/// What open(2) and mount(2) say.
pub fn mount(source: &str, mount_point: &Path, writable: Writable) -> io::Result<OwnedFd> {
    let device = rustix::fs::open(DEVICE, OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())?;
    // The kernel checks permissions by what it is told of owner, group and mode, for all users.
    let options = format!(
        "fd={},rootmode=40000,user_id=0,group_id=0,default_permissions,allow_other,max_read={MAX_IO_BYTES}",
        device.as_raw_fd()
    );
    let options = CString::new(options).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
    let read_only = if writable == Writable::No { MountFlags::RDONLY } else { MountFlags::empty() };
    // As for every network file system: what a guest or another host writes is not to gain rights on this one.
    let flags = MountFlags::NOSUID | MountFlags::NODEV | read_only;
    rustix::mount::mount(source, mount_point, FILESYSTEM, flags, Some(options.as_c_str()))?;
    Ok(device)
}

/// Another descriptor of the same mount. When the first one is closed, the requests that were read from it fail with ECONNABORTED, and
/// the mount goes on.
///
/// # Errors
/// What open(2) and ioctl(2) say.
pub fn clone_device(device: &OwnedFd) -> io::Result<OwnedFd> {
    const FUSE_DEV_IOC_CLONE: libc::Ioctl = libc::_IOR::<u32>(229, 0);
    let (clone, original) =
        (rustix::fs::open(DEVICE, OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())?, device.as_raw_fd());
    // SAFETY: the kernel reads one descriptor number at the pointer, which is valid during the call.
    let result = unsafe { libc::ioctl(clone.as_raw_fd(), FUSE_DEV_IOC_CLONE, &raw const original) };
    if result == 0 { Ok(clone) } else { Err(io::Error::last_os_error()) }
}

/// # Errors
/// `BUSY` while somebody uses it.
pub fn unmount(mount_point: &Path, flags: UnmountFlags) -> Result<(), Errno> {
    rustix::mount::unmount(mount_point, flags | UnmountFlags::NOFOLLOW)
}

/// The file system of the topmost mount at exactly this path.
///
/// # Errors
/// When the list of mounts cannot be read.
pub fn mounted_at(mount_point: &Path) -> io::Result<Option<String>> {
    Ok(MountTable::read()?.at(mount_point).map(|mounted| mounted.filesystem.clone()))
}
