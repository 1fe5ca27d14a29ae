//! File and directory handles that the kernel holds.

use crate::directories::DirectoryStream;
use crate::marks::{Marks, Role};
use crate::rollback::{KernelSize, RollbackGuard};
use crate::uses::{Used, Uses};
use serde::{Deserialize, Serialize};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;
use weft_client::{FileHandle, FileLeft};
use weft_types::{Attributes, ErrorKind, FileKind, InodeNumber};

/// One open file of the kernel.
pub struct OpenFile {
    pub file: FileHandle,
    pub rollback: RefCell<RollbackGuard>,
    /// Shared by all handles of the inode.
    pub kernel_size: Rc<RefCell<KernelSize>>,
    pub used: Rc<Used>,
    /// The kernel opened it to run it. A process that takes over the mount does not learn this.
    pub is_program: Cell<bool>,
}

/// Handles by which the kernel names what is open, and what it believes of sizes.
#[derive(Serialize, Deserialize, Debug)]
pub struct HandlesLeft {
    next: u64,
    files: Vec<(u64, FileLeft)>,
    pub directories: Vec<(u64, InodeNumber)>,
    sizes: Vec<(InodeNumber, KernelSize)>,
    /// Of open files, for people.
    #[serde(default)]
    paths: Vec<(InodeNumber, Vec<u8>)>,
    /// `None` from a release without marks.
    #[serde(default)]
    pub roles: Option<BTreeMap<u64, Role>>,
}

#[derive(Default)]
pub struct Handles {
    next: Cell<u64>,
    files: RefCell<HashMap<u64, Rc<OpenFile>>>,
    directories: RefCell<HashMap<u64, Rc<Mutex<DirectoryStream>>>>,
    kernel_sizes: RefCell<HashMap<InodeNumber, Rc<RefCell<KernelSize>>>>,
    /// Files of which the kernel was told a size that it takes in any case, and when.
    told_for_sure: RefCell<HashMap<InodeNumber, Instant>>,
    pub uses: Uses,
}

/// So long after its answer a thread of the kernel may still be about to take over the size in it.
const TAKEN_OVER: Duration = Duration::from_millis(100);

/// From so many files on the closed ones are forgotten.
const MAX_KERNEL_SIZES: usize = 4096;

impl Handles {
    fn number(&self) -> u64 {
        let number = self.next.get() + 1;
        self.next.set(number);
        number
    }

    pub fn last_number(&self) -> u64 {
        self.next.get()
    }

    /// Goes on above the numbers of a crashed process.
    pub fn count_from(&self, last_number: u64) {
        self.next.set(last_number);
    }

    pub fn add_file(&self, file: FileHandle) -> fuser::FileHandle {
        let number = self.number();
        let kernel_size = self.kernel_size(file.inode());
        // The kernel knows a file that it opens; this is for one that was forgotten here.
        if kernel_size.borrow().is_unknown() {
            kernel_size.borrow_mut().told(file.size_bytes());
        }
        let used = self.uses.of(file.inode());
        let open = OpenFile { file, rollback: RefCell::default(), kernel_size, used, is_program: Cell::new(false) };
        self.files.borrow_mut().insert(number, Rc::new(open));
        fuser::FileHandle(number)
    }

    pub fn kernel_size(&self, inode: InodeNumber) -> Rc<RefCell<KernelSize>> {
        let mut sizes = self.kernel_sizes.borrow_mut();
        if sizes.len() > MAX_KERNEL_SIZES && !sizes.contains_key(&inode) {
            sizes.retain(|_, size| Rc::strong_count(size) > 1);
        }
        Rc::clone(sizes.entry(inode).or_default())
    }

    /// The kernel is told a size: also of a file that it only looks up, and opens next.
    pub fn told(&self, attributes: &Attributes) {
        if attributes.kind == FileKind::Regular {
            self.kernel_size(attributes.inode).borrow_mut().told(attributes.size_bytes);
        }
    }

    /// Whether the kernel was told lately that this is a regular file.
    pub fn is_file(&self, inode: InodeNumber) -> bool {
        self.kernel_sizes.borrow().contains_key(&inode)
    }

    /// The same in the answer to a SETATTR.
    pub fn set(&self, attributes: &Attributes) {
        if attributes.kind == FileKind::Regular {
            self.kernel_size(attributes.inode).borrow_mut().set(attributes.size_bytes);
            self.takes_over(attributes.inode);
        }
    }

    fn takes_over(&self, inode: InodeNumber) {
        let mut told = self.told_for_sure.borrow_mut();
        told.retain(|_, at| at.elapsed() < TAKEN_OVER);
        told.insert(inode, Instant::now());
    }

    /// How long to wait before a size that the kernel is shown stays.
    pub fn until_taken_over(&self, inode: InodeNumber) -> Duration {
        let told = self.told_for_sure.borrow().get(&inode).copied();
        told.map_or(Duration::ZERO, |at| TAKEN_OVER.saturating_sub(at.elapsed()))
    }

    /// The kernel opens a file with truncation, and knows itself what comes of it.
    pub fn emptied(&self, inode: InodeNumber) {
        self.kernel_size(inode).borrow_mut().set(0);
        self.takes_over(inode);
    }

    /// # Errors
    /// `Stale` for a number that was never given out; the kernel does not ask for such.
    pub fn file(&self, handle: fuser::FileHandle) -> Result<Rc<OpenFile>, ErrorKind> {
        self.files.borrow().get(&handle.0).cloned().ok_or(ErrorKind::Stale)
    }

    pub fn files(&self) -> Vec<Rc<OpenFile>> {
        self.files.borrow().values().cloned().collect()
    }

    pub fn remove_file(&self, handle: fuser::FileHandle) -> Option<Rc<OpenFile>> {
        self.files.borrow_mut().remove(&handle.0)
    }

    pub fn add_directory(&self, stream: DirectoryStream) -> fuser::FileHandle {
        let number = self.number();
        self.directories.borrow_mut().insert(number, Rc::new(Mutex::new(stream)));
        fuser::FileHandle(number)
    }

    pub fn add_directory_again(&self, number: u64, stream: DirectoryStream) {
        self.directories.borrow_mut().insert(number, Rc::new(Mutex::new(stream)));
    }

    /// # Errors
    /// As `file`.
    pub fn directory(&self, handle: fuser::FileHandle) -> Result<Rc<Mutex<DirectoryStream>>, ErrorKind> {
        self.directories.borrow().get(&handle.0).cloned().ok_or(ErrorKind::Stale)
    }

    pub fn remove_directory(&self, handle: fuser::FileHandle) {
        self.directories.borrow_mut().remove(&handle.0);
    }

    /// For the next process of this mount. Nothing is under way.
    pub fn left(&self, marks: &Marks) -> HandlesLeft {
        let mut files: Vec<_> = self.files.borrow().iter().map(|(number, open)| (*number, open.file.left())).collect();
        // Of several descriptions of one file the oldest comes first, as it was.
        files.sort_by_key(|(number, _)| *number);
        let of = |stream: &Rc<Mutex<DirectoryStream>>| stream.try_lock().ok().map(|stream| stream.inode());
        let directories = self.directories.borrow().iter().filter_map(|(n, stream)| Some((*n, of(stream)?))).collect();
        let sizes = self.kernel_sizes.borrow().iter().map(|(inode, size)| (*inode, size.borrow().clone())).collect();
        let path = |open: &Rc<OpenFile>| (open.file.inode(), open.used.path().to_vec());
        let paths = self.files.borrow().values().map(path).collect();
        let role = |(number, file): &(u64, FileLeft)| Some((*number, marks.role_of(file.inode, *number)?));
        let roles = Some(files.iter().filter_map(role).collect());
        HandlesLeft { next: self.next.get(), files, directories, sizes, paths, roles }
    }

    /// Takes over what another process has left, but for files: they have to be opened.
    pub fn begin_with(&self, left: HandlesLeft) -> Vec<(u64, FileLeft)> {
        self.next.set(left.next);
        let streams = left.directories.into_iter();
        let streams = streams.map(|(number, inode)| (number, Rc::new(Mutex::new(DirectoryStream::new(inode)))));
        self.directories.borrow_mut().extend(streams);
        let sizes = left.sizes.into_iter().map(|(inode, size)| (inode, Rc::new(RefCell::new(size))));
        self.kernel_sizes.borrow_mut().extend(sizes);
        for (inode, path) in left.paths {
            self.uses.named(inode, InodeNumber::ROOT, &path);
        }
        // The process before may have answered a moment ago.
        let now = Instant::now();
        self.told_for_sure.borrow_mut().extend(left.files.iter().map(|(_, file)| (file.inode, now)));
        left.files
    }

    /// A file that the process before had open under this number.
    pub fn add_file_again(&self, number: u64, file: FileHandle) {
        let kernel_size = self.kernel_size(file.inode());
        let used = self.uses.of(file.inode());
        let open = OpenFile { file, rollback: RefCell::default(), kernel_size, used, is_program: Cell::new(false) };
        self.files.borrow_mut().insert(number, Rc::new(open));
    }

    /// All files, for the end of the mount.
    pub fn take_files(&self) -> Vec<Rc<OpenFile>> {
        self.files.borrow_mut().drain().map(|(_, file)| file).collect()
    }
}
