//! The power is cut at every point of a replacement.
//!
//! This program defines the C library's calls with which files are written, renamed and synced. Each notes what it did, as an
//! operation of `weft_store::fault`, whose `Platter` then says what a power cut may leave: any part of what was not synced,
//! sector by sector and name by name. Guarantees: what is noted is what the kernel was asked, in its order.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ffi::{CStr, OsStr, c_char, c_int, c_long, c_uint, c_void};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use weft_local::files::{Readers, make_directory, replace};
use weft_store::fault::{Operation, Platter, Survivors};

/// Ways in which what was not synced is kept or lost, for each point.
const SEEDS: u64 = 24;
/// Held by the test that records.
static TURN: Mutex<()> = Mutex::new(());
static RECORDER: Mutex<Option<Recorder>> = Mutex::new(None);

struct Recorder {
    root: PathBuf,
    operations: Vec<Operation>,
    /// How far each file was written, by inode.
    lengths: BTreeMap<u64, u64>,
}

impl Recorder {
    /// The path below the directory of the test; everything else is none of its business.
    fn name(&self, path: &Path) -> Option<String> {
        path.strip_prefix(&self.root).ok().map(|name| name.to_string_lossy().into_owned())
    }

    /// The file behind a descriptor. It is noted as made when it is first met: `open` takes a variable number of arguments.
    fn file(&mut self, path: &Path) -> Option<u64> {
        let name = self.name(path)?;
        let inode = fs::metadata(path).ok().filter(fs::Metadata::is_file)?.ino();
        if let Entry::Vacant(length) = self.lengths.entry(inode) {
            length.insert(0);
            self.operations.push(Operation::Create { path: name, inode });
        }
        Some(inode)
    }
}

fn recorder() -> MutexGuard<'static, Option<Recorder>> {
    RECORDER.lock().unwrap_or_else(PoisonError::into_inner)
}

fn note(about: Option<PathBuf>, note: impl FnOnce(&mut Recorder, &Path)) {
    if let (Some(recorder), Some(path)) = (recorder().as_mut(), about) {
        note(recorder, &path);
    }
}

fn path_of(descriptor: c_int) -> Option<PathBuf> {
    fs::read_link(format!("/proc/self/fd/{descriptor}")).ok()
}

/// # Safety
/// `path` is a C string.
unsafe fn path_at(path: *const c_char) -> Option<PathBuf> {
    // SAFETY: promised by the caller.
    Some(PathBuf::from(OsStr::from_bytes(unsafe { CStr::from_ptr(path) }.to_bytes())))
}

/// # Safety
/// As write(2).
#[unsafe(no_mangle)]
unsafe extern "C" fn write(descriptor: c_int, bytes: *const c_void, count: usize) -> isize {
    // SAFETY: the arguments are the caller's.
    let done = unsafe { libc::syscall(libc::SYS_write, descriptor, bytes, count) };
    if let Ok(written) = usize::try_from(done)
        && descriptor > 2
    {
        // SAFETY: the kernel has just read as many.
        let bytes = unsafe { std::slice::from_raw_parts(bytes.cast::<u8>(), written) };
        note(path_of(descriptor), |recorder, path| {
            let Some(inode) = recorder.file(path) else { return };
            let length = recorder.lengths.entry(inode).or_default();
            let offset = *length;
            *length += written as u64;
            recorder.operations.push(Operation::Write { inode, offset, bytes: bytes.into() });
        });
    }
    done as isize
}

/// # Safety
/// As fsync(2).
#[unsafe(no_mangle)]
unsafe extern "C" fn fsync(descriptor: c_int) -> c_int {
    note(path_of(descriptor), |recorder, path| {
        if let Some(inode) = recorder.file(path) {
            recorder.operations.push(Operation::SyncFile { inode });
        } else if let Some(path) = recorder.name(path) {
            recorder.operations.push(Operation::SyncDir { path });
        }
    });
    // SAFETY: the argument is the caller's.
    unsafe { libc::syscall(libc::SYS_fsync, descriptor) as c_int }
}

/// # Safety
/// As rename(2).
#[unsafe(no_mangle)]
unsafe extern "C" fn rename(from: *const c_char, to: *const c_char) -> c_int {
    // SAFETY: both are the caller's.
    let (source, target) = unsafe { (path_at(from), path_at(to)) };
    note(source, |recorder, source| {
        if let (Some(from), Some(to)) = (recorder.name(source), target.and_then(|path| recorder.name(&path))) {
            recorder.operations.push(Operation::Rename { from, to });
        }
    });
    // SAFETY: as above.
    unsafe { libc::syscall(libc::SYS_rename, from, to) as c_int }
}

/// # Safety
/// As unlink(2).
#[unsafe(no_mangle)]
unsafe extern "C" fn unlink(path: *const c_char) -> c_int {
    // SAFETY: the argument is the caller's.
    let (done, about): (c_long, _) = unsafe { (libc::syscall(libc::SYS_unlink, path), path_at(path)) };
    if done == 0 {
        note(about, |recorder, path| {
            if let Some(path) = recorder.name(path) {
                recorder.operations.push(Operation::Remove { path });
            }
        });
    }
    done as c_int
}

/// # Safety
/// As mkdir(2).
#[unsafe(no_mangle)]
unsafe extern "C" fn mkdir(path: *const c_char, mode: c_uint) -> c_int {
    // SAFETY: the arguments are the caller's.
    let (done, about): (c_long, _) = unsafe { (libc::syscall(libc::SYS_mkdir, path, mode), path_at(path)) };
    if done == 0 {
        note(about, |recorder, path| {
            if let Some(path) = recorder.name(path) {
                recorder.operations.push(Operation::MakeDir { path });
            }
        });
    }
    done as c_int
}

/// What a step asks of the file system.
fn recorded(root: &Path, step: impl FnOnce()) -> Vec<Operation> {
    *recorder() = Some(Recorder { root: root.to_owned(), operations: Vec::new(), lengths: BTreeMap::new() });
    step();
    recorder().take().unwrap().operations
}

const FILE: &str = "identity/node.toml";

/// Every length and every byte differs, over several sectors.
fn version(number: u8) -> Vec<u8> {
    vec![b'0' + number; 700 + 600 * usize::from(number)]
}

/// Operations of making the first, the second and the third version of a file in a directory that is made for it.
fn trace() -> Vec<Vec<Operation>> {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join(FILE);
    let step = |number| {
        recorded(directory.path(), || {
            make_directory(file.parent().unwrap(), Readers::OwnerOnly).unwrap();
            replace(&file, &version(number), Readers::OwnerOnly).unwrap();
        })
    };
    vec![step(1), step(2), step(3)]
}

/// What a power cut at some point may leave that is neither the version before the step nor the one after it.
fn wrong(trace: &[Vec<Operation>]) -> Vec<String> {
    let mut platter = Platter::default();
    let mut wrong = Vec::new();
    for (step, operations) in trace.iter().enumerate() {
        let (old, new) = ((step > 0).then(|| version(step as u8)), version(step as u8 + 1));
        for done in 0..=operations.len() {
            if done > 0 {
                platter.apply(&operations[done - 1]);
            }
            let seeds = (0..SEEDS).flat_map(|seed| {
                [Survivors::Writes { seed }, Survivors::Sectors { seed }, Survivors::TornLast { seed }]
            });
            for survivors in [Survivors::All, Survivors::None].into_iter().chain(seeds) {
                let left = tempfile::tempdir().unwrap();
                platter.crash(survivors).materialise(left.path()).unwrap();
                let found = fs::read(left.path().join(FILE)).ok();
                let whole = found.as_ref() == Some(&new) || (done < operations.len() && found == old);
                if !whole {
                    let length = found.map(|bytes| bytes.len());
                    wrong.push(format!("step {step}, {done} operations done, {survivors:?}: {length:?} bytes"));
                }
            }
        }
    }
    wrong
}

#[test]
fn a_power_cut_at_any_point_of_a_replacement_leaves_the_old_or_the_new_file() {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let trace = trace();
    for (step, operations) in trace.iter().enumerate() {
        assert!(operations.len() >= 5, "step {step}: {operations:?}");
    }
    assert_eq!(wrong(&trace), Vec::<String>::new());
}

#[test]
fn each_sync_that_is_left_out_is_noticed() {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let whole = trace();
    let without = |left_out: fn(&Operation) -> bool| {
        let kept = |operations: &Vec<Operation>| operations.iter().filter(|it| !left_out(it)).cloned().collect();
        wrong(&whole.iter().map(kept).collect::<Vec<_>>())
    };
    assert!(!without(|operation| matches!(operation, Operation::SyncFile { .. })).is_empty(), "of the file");
    assert!(
        !without(|it| matches!(it, Operation::SyncDir { path } if path == "identity")).is_empty(),
        "of its directory"
    );
    assert!(!without(|it| matches!(it, Operation::SyncDir { path } if path.is_empty())).is_empty(), "of the one above");
}
