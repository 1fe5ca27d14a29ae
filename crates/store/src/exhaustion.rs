//! What happens when a process can open no more files.
//!
//! That says nothing about a disk, but a store takes every failed step for the end of its disk. A process that ends instead
//! frees all its descriptors, and the next one recovers as after a crash. Must not know: how a process ends.

use rustix::io::Errno;
use std::io;
use std::sync::OnceLock;

static END: OnceLock<fn(&io::Error) -> !> = OnceLock::new();

/// From now on a [`crate::RealDisk`] that lacks a descriptor calls `end`, before any store hears of it. The first call counts.
pub fn end_when_out_of_descriptors(end: fn(&io::Error) -> !) {
    END.get_or_init(|| end);
}

/// For the result of every system call that opens something.
pub(crate) fn unless_exhausted<T>(opened: Result<T, impl Into<io::Error>>) -> io::Result<T> {
    let opened = opened.map_err(Into::into);
    if let (Err(error), Some(end)) = (&opened, END.get())
        && matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
    {
        end(error);
    }
    opened
}
