//! Follows the stack below an open disk, and returns the space that the disk frees to its pool (design 6.11).
//!
//! Guarantees: its threads hold no descriptor of the disk between two calls, and end when the disk is released. Must not know: what the
//! store does as the pool fills.

use super::BlockDevice;
use super::service::{Request, ask};
use super::stack::{Layer, Stack};
use super::write_back::{CacheRecord, Parts};
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};
use weft_store::{Pool, PoolDevice, PoolKind, PoolSpace, PoolUse};
use weft_types::DiskId;

/// Another volume can take the least margin of a pool in this time.
const POOL_INTERVAL: Duration = Duration::from_millis(250);
/// Without a pool the stack is only shown.
const STACK_INTERVAL: Duration = Duration::from_secs(10);
const DISCARD_INTERVAL: Duration = Duration::from_secs(2);
/// dm-vdo discards block by block, and dm-thin only what it has mapped.
const fn sweep_step_bytes(kind: PoolKind) -> u64 {
    match kind {
        PoolKind::Thin => 256 << 30,
        PoolKind::Deduplicating => 1 << 30,
    }
}
/// A step of the sweep is followed by a pause of so many times its length.
const SWEEP_PAUSE_FACTOR: u32 = 9;

/// For the pools of the open disks, by their paths.
static POOLS: Mutex<Vec<(PathBuf, Weak<Pool>)>> = Mutex::new(Vec::new());

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The name of the counter that is reported while a disk's freed space cannot be returned to its pool.
#[must_use]
pub fn failed_discards_counter(disk: DiskId) -> String {
    format!("discards_fail_on_{disk}")
}

#[derive(Default)]
struct Seen {
    stack: Stack,
    is_unreadable: bool,
    has_failed_discard: bool,
    has_failed_record: bool,
}

/// Clones share what was seen.
#[derive(Clone)]
struct Device {
    number: u64,
    directory: PathBuf,
    seen: Arc<Mutex<Seen>>,
    /// `None` while the disk is formatted.
    cache: Option<Arc<Mutex<CacheRecord>>>,
}

impl Device {
    fn record_cache(&self, stack: &Stack) {
        let Some(record) = &self.cache else { return };
        let top = stack.layers.contains(&Layer::WritebackCache).then(|| BlockDevice::numbered(self.number));
        let done = locked(record).update(&Parts::below(top.flatten()));
        let had_failed = std::mem::replace(&mut locked(&self.seen).has_failed_record, done.is_err());
        if let (Err(error), false) = (done, had_failed) {
            tracing::warn!(disk = %self.directory.display(), %error, "the write-back cache of a disk cannot be recorded");
        }
    }
}

impl PoolDevice for Device {
    fn measure(&self) -> Option<PoolSpace> {
        let read = ask(&Request::Read { device: self.number });
        read.iter().for_each(|stack| self.record_cache(stack));
        let seen = &mut *locked(&self.seen);
        let was_unreadable = std::mem::replace(&mut seen.is_unreadable, read.is_err());
        // A discard fails too while the service is out of reach. One that fails for another reason is repeated, and noted again.
        seen.has_failed_discard &= !was_unreadable;
        match read {
            Ok(stack) => seen.stack = stack,
            Err(error) if seen.stack.pool_kind().is_some() && !was_unreadable => {
                tracing::warn!(disk = %self.directory.display(), %error, "the pool below a disk cannot be read");
                (seen.stack.pool, seen.stack.saving) = (None, None);
            }
            Err(_) => {}
        }
        seen.stack.pool
    }

    fn discard(&self, ranges: &[Range<u64>]) -> io::Result<()> {
        let done =
            ask(&Request::Discard { device: self.number, directory: self.directory.clone(), ranges: ranges.to_vec() });
        let had_failed = std::mem::replace(&mut locked(&self.seen).has_failed_discard, done.is_err());
        if let (Err(error), false) = (&done, had_failed) {
            tracing::warn!(disk = %self.directory.display(), %error, "freed space cannot be returned to the pool");
        }
        done.map(drop)
    }
}

/// The default is that of a plain device.
#[derive(Default)]
pub(crate) struct StackWatch {
    seen: Arc<Mutex<Seen>>,
    pub pool: Option<Arc<Pool>>,
    /// What the thread measures where there is no pool.
    mapped: Option<Arc<Device>>,
}

/// Runs `work` for as long as the subject lives. It returns the pause before its next call.
fn repeat<T: Send + Sync + 'static>(
    name: &str,
    subject: &Arc<T>,
    mut work: impl FnMut(&T) -> Duration + Send + 'static,
) -> io::Result<()> {
    let subject = Arc::downgrade(subject);
    let run = move || {
        while let Some(pause) = subject.upgrade().map(|subject| work(&subject)) {
            std::thread::sleep(pause);
        }
    };
    std::thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
}

/// Besides, a sweep through the whole file system returns what an earlier run or another program has freed.
fn keep_discarding(pool: &Arc<Pool>, device: Device, step_bytes: u64) -> io::Result<()> {
    let size_bytes = rustix::fs::statvfs(&device.directory).map(|stat| stat.f_blocks * stat.f_frsize)?;
    let (mut swept_bytes, mut sweep_at) = (0, Instant::now());
    repeat("weft-discard", pool, move |pool| {
        pool.discard();
        let began = Instant::now();
        if swept_bytes < size_bytes && began >= sweep_at && pool.allows(PoolUse::Release) {
            // The device is larger than the file system's size, which leaves out its metadata.
            let end = Some(swept_bytes + step_bytes).filter(|end| *end < size_bytes).unwrap_or(u64::MAX);
            if device.discard(std::slice::from_ref(&(swept_bytes..end))).is_ok() {
                swept_bytes = end;
            }
            sweep_at = Instant::now() + began.elapsed() * SWEEP_PAUSE_FACTOR;
        }
        DISCARD_INTERVAL
    })
}

impl StackWatch {
    /// Blocks.
    pub(crate) fn start(directory: &Path, cache: Option<CacheRecord>) -> io::Result<Self> {
        let seen = Arc::new(Mutex::new(Seen { stack: super::stack_below(directory), ..Seen::default() }));
        let (kind, number) = (locked(&seen).stack.pool_kind(), directory.metadata()?.dev());
        let cache = cache.map(|record| Arc::new(Mutex::new(record)));
        let device = Device { number, directory: std::path::absolute(directory)?, seen: Arc::clone(&seen), cache };
        let mut watch = Self { seen, pool: None, mapped: None };
        if let Some(kind) = kind {
            let pool = watch.pool.insert(Arc::new(Pool::new(kind, Box::new(device.clone()))));
            repeat("weft-pool", pool, |pool| {
                pool.measure();
                POOL_INTERVAL
            })?;
            keep_discarding(pool, device, sweep_step_bytes(kind))?;
            let mut pools = locked(&POOLS);
            pools.retain(|(_, pool)| pool.strong_count() > 0);
            pools.push((directory.to_owned(), Arc::downgrade(pool)));
        } else if BlockDevice::numbered(number).is_some_and(|top| top.can_change()) {
            repeat("weft-stack", watch.mapped.insert(Arc::new(device)), |device| {
                device.measure();
                STACK_INTERVAL
            })?;
        }
        Ok(watch)
    }

    pub(crate) fn counters(&self, disk: DiskId) -> Vec<(String, u64)> {
        let seen = locked(&self.seen);
        seen.stack.counters(disk).chain(seen.has_failed_discard.then(|| (failed_discards_counter(disk), 1))).collect()
    }
}

/// For a file that is written to the directory of an open disk, past its store. Blocks.
pub(crate) fn require_space(directory: &Path) -> io::Result<()> {
    let pool = locked(&POOLS).iter().filter(|(path, _)| path == directory).find_map(|(_, pool)| pool.upgrade());
    pool.map_or(Ok(()), |pool| pool.require(PoolUse::Blocks))
}
