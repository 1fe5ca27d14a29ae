//! Whether a VM runs from an image while it is copied. The copy is then not of one moment, as if the power had been cut several
//! times; who copies has to know.
//!
//! QEMU locks a byte of the image for each thing that it does with it, and so does Weft's mount, for it is asked for the same
//! locks (QEMU, `block/file-posix.c`).

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::Path;
use weft_command::{Failure, Outcome};
use weft_volume::{Error, File as ImageFile, Writer};

/// `RAW_LOCK_PERM_BASE` and the bit of `BLK_PERM_WRITE`.
const WRITER_BYTE: u64 = 101;
/// One byte for each permission that QEMU holds, and from `RAW_LOCK_SHARED_BASE` on one for each that it denies to others.
const PERMISSION_BYTES: std::ops::Range<u64> = 100..204;

/// A mount reports a close a moment after the program has ended.
const LATE_CLOSE: std::time::Duration = std::time::Duration::from_millis(250);

fn warn(image: &str) {
    eprintln!(
        "weft: warning: {image} is in use by a running VM: the copy is not of one moment, and its file system may be damaged; shut \
         the VM down and copy again"
    );
}

/// What becomes of a file outside that a VM writes to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Running {
    Refuse,
    /// With a warning.
    Copy,
}

/// # Errors
/// When a VM writes to the file, and that is to be refused.
pub fn check_file(file: &File, path: &Path, running: Running) -> Outcome {
    // SAFETY: a structure of integers, for which zeros are valid.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = libc::F_WRLCK as libc::c_short;
    lock.l_whence = libc::SEEK_SET as libc::c_short;
    lock.l_start = WRITER_BYTE as libc::off_t;
    lock.l_len = 1;
    // SAFETY: the descriptor is open, and the kernel writes nothing but the structure.
    let asked = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_GETLK, &raw mut lock) };
    // A file system without locks has nobody who holds one.
    if asked == 0 && lock.l_type != libc::F_UNLCK as libc::c_short {
        if running == Running::Refuse {
            return Err(Failure::input(format!(
                "{} is in use by a running VM: shut the VM down first, or add `--even-if-running` for a copy whose file system may be \
                 damaged",
                path.display()
            )));
        }
        warn(&path.display().to_string());
    }
    Ok(())
}

/// Whether a VM writes to an image in a volume, on whichever host it runs.
///
/// # Errors
/// When nobody can say so.
pub async fn is_running(file: &ImageFile) -> Result<bool, Error> {
    file.may_be_locked(WRITER_BYTE..WRITER_BYTE + 1).await
}

/// Another session that has the file open for writing, with or without a lock.
async fn writer_of(file: &ImageFile) -> Result<Option<Writer>, Error> {
    let ask = async || match file.other_writers().await {
        Err(Error::NotSupported) => Ok(None),
        writers => writers.map(|writers| writers.into_iter().next()),
    };
    if ask().await?.is_none() {
        return Ok(None);
    }
    tokio::time::sleep(LATE_CLOSE).await;
    ask().await
}

/// What a VM does with an image.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Use {
    Written,
    /// By a program that takes no locks, such as QEMU with `locking=off`.
    OpenForWriting(Writer),
    /// As the backing file of an overlay, or as a read-only disk or CD.
    Read,
}

/// How VMs use an image in a volume, on whichever host they run.
///
/// # Errors
/// When the cluster does not answer.
pub async fn use_of(file: &ImageFile) -> Result<Option<Use>, Error> {
    if is_running(file).await? {
        return Ok(Some(Use::Written));
    }
    if file.may_be_locked(PERMISSION_BYTES).await? {
        return Ok(Some(Use::Read));
    }
    Ok(writer_of(file).await?.map(Use::OpenForWriting))
}
