//! Tells the kernel that what it keeps of an inode is old: attributes and mapped pages, and that a file is longer than it believes
//! (design 7, "The kernel's cached size"; decision 0035).
//!
//! Guarantees: pages are dropped by threads that serve no request and hold no lock, on a descriptor of their own, for the kernel may first have to
//! write pages back through this very mount. (fuser's notifier would go through the thread that serves, see `device`.) Bounded: when the
//! queue of old pages is full a notice is dropped; the kernel asks for attributes of an open file each time anyway, so this costs a mapped page its
//! freshness and nothing else. A size is never dropped.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use weft_client::Borrower;
use weft_types::InodeNumber;
use weft_types::limits::MAX_QUEUED_INVALIDATIONS;

/// `FUSE_NOTIFY_INVAL_INODE` of the kernel's interface.
const INVALIDATE_INODE: i32 = 2;
/// `FUSE_NOTIFY_STORE`
const STORE: i32 = 4;
/// A header and what either notice consists of.
const MESSAGE_BYTES: usize = 40;
/// With the one byte that is stored.
const STORE_BYTES: usize = MESSAGE_BYTES + 1;

/// A descriptor of the mount's device, once there is one.
#[derive(Clone, Default)]
pub struct KernelEnd(Arc<OnceLock<OwnedFd>>);

impl KernelEnd {
    pub fn mounted(&self, device: OwnedFd) {
        // There is one mount.
        let _ = self.0.set(device);
    }

    /// Makes the kernel believe that a file has at least `size_bytes`, which are not 0. It believed that there were `known_bytes` at least.
    /// Waits for whoever reads the last page just now.
    ///
    /// A byte that is stored in the page cache raises the size, and nothing else that a mount can send unasked does. The byte itself and
    /// the zeros with which the kernel filled up the page that used to be the last are not the file's: these pages are dropped.
    pub fn show_size(&self, inode: InodeNumber, known_bytes: u64, size_bytes: u64) {
        let Some(device) = self.0.get() else { return };
        let mut store = [0; STORE_BYTES];
        store[..MESSAGE_BYTES].copy_from_slice(&message(STORE, inode, size_bytes.saturating_sub(1), 1));
        store[..4].copy_from_slice(&(STORE_BYTES as u32).to_ne_bytes());
        let from = known_bytes.min(size_bytes.saturating_sub(1)) / PAGE_BYTES * PAGE_BYTES;
        for notice in [&store[..], &message(INVALIDATE_INODE, inode, from, 0)] {
            send(device, inode, notice);
        }
    }
}

/// On the thread that serves: without pages the kernel waits for no lock that a request holds.
impl Borrower for KernelEnd {
    fn forget_attributes(&self, inode: InodeNumber) {
        if let Some(device) = self.0.get() {
            send(device, inode, &message(INVALIDATE_INODE, inode, NO_PAGES, 0));
        }
    }
}

/// An offset that is negative to the kernel.
const NO_PAGES: u64 = u64::MAX;
/// At most as large as the kernel's; it drops whole ones.
const PAGE_BYTES: u64 = 4096;

fn send(kernel: &OwnedFd, inode: InodeNumber, notice: &[u8]) {
    match rustix::io::write(kernel, notice) {
        // The kernel does not know the inode (any more), or the mount is gone.
        Ok(_) | Err(Errno::NOENT | Errno::NODEV) => {}
        // Newer kernels give this answer after an unmount, and all give it to a malformed notice.
        Err(Errno::INVAL) if is_disconnected(kernel) => {}
        Err(error) => tracing::warn!(%inode, %error, "the kernel could not be notified of a change by another host"),
    }
}

fn is_disconnected(kernel: &OwnedFd) -> bool {
    let mut device = [PollFd::new(kernel, PollFlags::empty())];
    poll(&mut device, Some(&Timespec::default())).is_ok() && device[0].revents().contains(PollFlags::ERR)
}

pub struct Invalidations(Receiver<InodeNumber>);

/// The client's end is a clone of the sender; the thread ends when the last one is gone.
pub fn queue() -> (SyncSender<InodeNumber>, Invalidations) {
    let (sender, receiver) = sync_channel(MAX_QUEUED_INVALIDATIONS);
    (sender, Invalidations(receiver))
}

impl Invalidations {
    /// `kernel` is a descriptor of the mount's device.
    ///
    /// # Errors
    /// When there is no thread to be had.
    pub fn run(self, kernel: OwnedFd) -> io::Result<JoinHandle<()>> {
        std::thread::Builder::new().name("weft-invalid".into()).spawn(move || {
            for inode in self.0 {
                send(&kernel, inode, &message(INVALIDATE_INODE, inode, 0, 0));
            }
        })
    }
}

/// The header of an answer to nothing, whose error is the kind of notice; inode, offset and length. A length of 0: all pages from there on,
/// and the attributes.
fn message(kind: i32, inode: InodeNumber, offset: u64, length: u32) -> [u8; MESSAGE_BYTES] {
    let mut message = [0; MESSAGE_BYTES];
    message[..4].copy_from_slice(&(MESSAGE_BYTES as u32).to_ne_bytes());
    message[4..8].copy_from_slice(&kind.to_ne_bytes());
    message[16..24].copy_from_slice(&inode.0.to_ne_bytes());
    message[24..32].copy_from_slice(&offset.to_ne_bytes());
    // A length of 8 bytes, or one of 4 and as many that mean nothing.
    message[32..36].copy_from_slice(&length.to_ne_bytes());
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_notice_is_a_header_without_a_request_and_the_inode() {
        let message = message(INVALIDATE_INODE, InodeNumber(0x0102_0304), 0, 0);
        assert_eq!(message[..16], [40u32.to_ne_bytes(), 2u32.to_ne_bytes(), [0; 4], [0; 4]].concat()[..]);
        assert_eq!(message[16..24], 0x0102_0304u64.to_ne_bytes());
        assert_eq!(message[24..], [0; 16]);
    }
}
