//! Closes deleted files in another thread, for a thread that must not wait.
//!
//! The last close of a deleted file frees its blocks, and may wait for the disk to discard them. Guarantees: every descriptor is closed; few
//! wait for that. Must not know: what the files are.

use std::cell::RefCell;
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::mpsc::{SyncSender, sync_channel};

/// Past this a thread closes its files itself.
const MAX_WAITING: usize = 1024;

thread_local! {
    static CLOSER: RefCell<Option<SyncSender<OwnedFd>>> = const { RefCell::new(None) };
}

/// Starts a thread that closes the deleted files of the calling thread, and ends with it.
///
/// # Errors
/// When no thread can be started.
pub fn close_deleted_files_elsewhere() -> io::Result<()> {
    let (closer, waiting) = sync_channel(MAX_WAITING);
    std::thread::Builder::new().name("weft-close".to_owned()).spawn(move || waiting.into_iter().for_each(drop))?;
    CLOSER.set(Some(closer));
    Ok(())
}

#[derive(Debug)]
pub(crate) struct Descriptor(ManuallyDrop<OwnedFd>);

impl From<OwnedFd> for Descriptor {
    fn from(file: OwnedFd) -> Self {
        Self(ManuallyDrop::new(file))
    }
}

impl AsFd for Descriptor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        // SAFETY: nothing uses the field after this.
        let file = unsafe { ManuallyDrop::take(&mut self.0) };
        // Whatever fails, the file is dropped here.
        let _ = CLOSER.try_with(|closer| {
            if let Some(closer) = &*closer.borrow()
                && rustix::fs::fstat(&file).is_ok_and(|stat| stat.st_nlink == 0)
            {
                drop(closer.try_send(file));
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_deleted_files_are_handed_over_and_a_full_queue_holds_nobody_up() {
        let (closer, waiting) = sync_channel(1);
        CLOSER.set(Some(closer));
        let close = |file: std::fs::File| drop(Descriptor::from(OwnedFd::from(file)));
        let named = tempfile::NamedTempFile::new().unwrap();
        close(named.reopen().unwrap());
        assert_eq!(waiting.try_iter().count(), 0);
        close(tempfile::tempfile().unwrap());
        close(tempfile::tempfile().unwrap());
        assert_eq!(waiting.try_iter().count(), 1);
    }
}
