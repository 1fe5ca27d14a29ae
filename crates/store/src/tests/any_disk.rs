//! One type for all disks of the tests but the simulated one. The store is compiled and optimised once for each type of disk.

use crate::disk::{DirEntry, Disk, DiskFile, Filesystem, OpenMode, Usage, WriteBack};
use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::sync::Arc;

type AnyFile = Box<dyn DiskFile>;
type AnyLock = Box<dyn Send + Sync>;

#[derive(Clone)]
pub struct AnyDisk(Arc<dyn Erased>);

impl AnyDisk {
    pub fn new(disk: impl Disk) -> Self {
        Self(Arc::new(disk))
    }
}

/// Defines [`Erased`] and both its sides. The listed methods have the same signature in it as in [`Disk`].
macro_rules! disk_methods {
    ($($name:ident($($argument:ident: $kind:ty),*) -> $result:ty;)*) => {
        trait Erased: Send + Sync {
            $(fn $name(&self, $($argument: $kind),*) -> $result;)*
            fn open(&self, path: &str, mode: OpenMode) -> io::Result<AnyFile>;
            fn try_open(&self, path: &str) -> Option<AnyFile>;
            fn try_lock(&self, path: &str) -> io::Result<Option<AnyLock>>;
            fn elsewhere(&self, location: &str) -> io::Result<AnyDisk>;
        }

        impl<D: Disk> Erased for D {
            $(fn $name(&self, $($argument: $kind),*) -> $result {
                Disk::$name(self, $($argument),*)
            })*
            fn open(&self, path: &str, mode: OpenMode) -> io::Result<AnyFile> {
                Ok(Box::new(Disk::open(self, path, mode)?))
            }
            fn try_open(&self, path: &str) -> Option<AnyFile> {
                Some(Box::new(Disk::try_open(self, path)?))
            }
            fn try_lock(&self, path: &str) -> io::Result<Option<AnyLock>> {
                Ok(Disk::try_lock(self, path)?.map(|lock| Box::new(lock) as AnyLock))
            }
            fn elsewhere(&self, location: &str) -> io::Result<AnyDisk> {
                Disk::elsewhere(self, location).map(AnyDisk::new)
            }
        }

        #[deny(clippy::missing_trait_methods)]
        impl Disk for AnyDisk {
            type File = AnyFile;
            type Lock = AnyLock;

            $(fn $name(&self, $($argument: $kind),*) -> $result {
                self.0.$name($($argument),*)
            })*
            fn open(&self, path: &str, mode: OpenMode) -> io::Result<AnyFile> {
                self.0.open(path, mode)
            }
            fn try_open(&self, path: &str) -> Option<AnyFile> {
                self.0.try_open(path)
            }
            fn try_lock(&self, path: &str) -> io::Result<Option<AnyLock>> {
                self.0.try_lock(path)
            }
            fn elsewhere(&self, location: &str) -> io::Result<Self> {
                self.0.elsewhere(location)
            }
        }
    };
}

disk_methods! {
    rename(from: &str, to: &str) -> io::Result<()>;
    remove(path: &str) -> io::Result<()>;
    remove_tree(path: &str) -> io::Result<()>;
    make_dirs(path: &str) -> io::Result<()>;
    list(path: &str) -> io::Result<Vec<DirEntry>>;
    sync_dir(path: &str) -> io::Result<()>;
    sync_all() -> io::Result<()>;
    usage() -> io::Result<Usage>;
    filesystem() -> io::Result<Filesystem>;
    pool() -> Option<&std::sync::Arc<crate::Pool>>;
    probe(path: &str) -> io::Result<()>;
    describe() -> String;
}

macro_rules! file_methods {
    ($($name:ident($($argument:ident: $kind:ty),*) $(-> $result:ty)?;)*) => {
        #[deny(clippy::missing_trait_methods)]
        impl DiskFile for AnyFile {
            $(fn $name(&self, $($argument: $kind),*) $(-> $result)? {
                (**self).$name($($argument),*)
            })*
        }
    };
}

file_methods! {
    read_at(buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    try_read_at(buffer: &mut [u8], offset: u64) -> io::Result<Option<usize>>;
    read_exact_at(buffer: &mut [u8], offset: u64) -> io::Result<()>;
    descriptor() -> Option<BorrowedFd<'_>>;
    direct_descriptor() -> Option<BorrowedFd<'_>>;
    read_direct_at(buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    completion_rank(offset: u64) -> u64;
    write_at(bytes: &[u8], offset: u64) -> io::Result<()>;
    sync_data() -> io::Result<()>;
    write_back(how: WriteBack) -> io::Result<()>;
    expect_random_access() -> io::Result<()>;
    drop_cached_pages();
    drop_cached_range(offset: u64, length: u64);
    prefetch(offset: u64, length: u64);
    allocated_bytes() -> io::Result<Option<u64>>;
    holes(offset: u64, length: u64) -> io::Result<Vec<Range<u64>>>;
    unshare() -> io::Result<()>;
    note_used();
    was_used() -> bool;
    allocate(offset: u64, length: u64) -> io::Result<()>;
    zero(offset: u64, length: u64) -> io::Result<()>;
    punch(offset: u64, length: u64) -> io::Result<()>;
    can_punch() -> bool;
    set_len(length: u64) -> io::Result<()>;
    len() -> io::Result<u64>;
    is_empty() -> io::Result<bool>;
}
