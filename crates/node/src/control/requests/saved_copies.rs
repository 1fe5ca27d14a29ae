//! Measures the chunks that each disk has saved in `outvoted/` and `diverged/`. Only an administrator deletes them, so health has to remind them.
//!
//! Guarantees: a disk that hangs holds one thread, and delays one report by a moment.

use std::cell::Cell;
use std::fs::DirEntry;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use weft_proto::admin::DiskReport;
use weft_store::scrub::AsideDir;
use weft_types::DiskId;

const MEASURE_EVERY: Duration = Duration::from_secs(60);
const PATIENCE: Duration = Duration::from_millis(200);

/// The name of a counter in a node's report, which is left out when it is 0.
#[must_use]
pub fn outvoted_bytes_counter(disk: DiskId) -> String {
    format!("outvoted_bytes_{disk}")
}

/// The name of a counter that a node reports while the disk's `diverged/` has files.
#[must_use]
pub fn diverged_counter(disk: DiskId) -> String {
    format!("diverged_{disk}")
}

#[derive(Default)]
struct Measured {
    outvoted: Vec<(String, u64)>,
    diverged: Vec<(String, u64)>,
}

#[derive(Default)]
pub(crate) struct SavedCopies {
    began: Cell<Option<Instant>>,
    /// The thread that measures has the other reference.
    counters: Arc<Mutex<Measured>>,
}

impl SavedCopies {
    pub(crate) async fn counters(&self, disks: &[DiskReport]) -> Vec<(String, u64)> {
        if Arc::strong_count(&self.counters) == 1 {
            let is_due = self.began.get().is_none_or(|at| at.elapsed() >= MEASURE_EVERY);
            if is_due {
                self.began.set(Some(Instant::now()));
            }
            let disks: Vec<(DiskId, PathBuf)> = disks.iter().map(|disk| (disk.disk, (&disk.path).into())).collect();
            let (counters, (done, is_done)) = (Arc::clone(&self.counters), tokio::sync::oneshot::channel::<()>());
            let measure = move || {
                let measured = || counters.lock().unwrap_or_else(PoisonError::into_inner);
                // For every report, because the resync that follows may make the cluster whole within a second.
                let diverged = disks.iter().filter(|(_, path)| files_in(path, AsideDir::Diverged).next().is_some());
                let diverged = diverged.map(|(disk, _)| (diverged_counter(*disk), 1)).collect();
                measured().diverged = diverged;
                if is_due {
                    let all = disks.iter().map(|(disk, path)| (outvoted_bytes_counter(*disk), outvoted_bytes(path)));
                    let outvoted = all.filter(|(_, bytes)| *bytes > 0).collect();
                    measured().outvoted = outvoted;
                }
                drop(counters);
                drop(done);
            };
            if std::thread::Builder::new().name("weft-outvoted".into()).spawn(measure).is_ok() {
                let _ = tokio::time::timeout(PATIENCE, is_done).await;
            }
        }
        let measured = self.counters.lock().unwrap_or_else(PoisonError::into_inner);
        [&measured.outvoted[..], &measured.diverged[..]].concat()
    }
}

fn files_in(disk: &Path, directory: AsideDir) -> impl Iterator<Item = DirEntry> {
    std::fs::read_dir(disk.join(directory.name())).into_iter().flatten().flatten()
}

fn outvoted_bytes(disk: &Path) -> u64 {
    files_in(disk, AsideDir::Outvoted).filter_map(|entry| entry.metadata().ok()).map(|file| file.blocks() * 512).sum()
}
