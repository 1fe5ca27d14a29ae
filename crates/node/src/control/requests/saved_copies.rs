//! Measures what the scrub has saved in `outvoted/` on each disk. Only an administrator deletes it, so health has to remind them.
//!
//! Guarantees: a disk that hangs holds one thread, and delays one report by a moment.

use std::cell::Cell;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use weft_proto::admin::DiskReport;
use weft_store::scrub::ASIDE_DIR;
use weft_types::DiskId;

const MEASURE_EVERY: Duration = Duration::from_secs(60);
const PATIENCE: Duration = Duration::from_millis(200);

/// The name of a counter in a node's report, which is left out when it is 0.
#[must_use]
pub fn outvoted_bytes_counter(disk: DiskId) -> String {
    format!("outvoted_bytes_{disk}")
}

#[derive(Default)]
pub(crate) struct SavedCopies {
    began: Cell<Option<Instant>>,
    /// The thread that measures has the other reference.
    counters: Arc<Mutex<Vec<(String, u64)>>>,
}

impl SavedCopies {
    pub(crate) async fn counters(&self, disks: &[DiskReport]) -> Vec<(String, u64)> {
        if self.began.get().is_none_or(|at| at.elapsed() >= MEASURE_EVERY) && Arc::strong_count(&self.counters) == 1 {
            self.began.set(Some(Instant::now()));
            let disks: Vec<(DiskId, PathBuf)> = disks.iter().map(|disk| (disk.disk, (&disk.path).into())).collect();
            let (counters, (done, is_done)) = (Arc::clone(&self.counters), tokio::sync::oneshot::channel::<()>());
            let measure = move || {
                let all =
                    disks.iter().map(|(disk, path)| (outvoted_bytes_counter(*disk), bytes_in(&path.join(ASIDE_DIR))));
                let measured = all.filter(|(_, bytes)| *bytes > 0).collect();
                *counters.lock().unwrap_or_else(PoisonError::into_inner) = measured;
                drop(done);
            };
            if std::thread::Builder::new().name("weft-outvoted".into()).spawn(measure).is_ok() {
                let _ = tokio::time::timeout(PATIENCE, is_done).await;
            }
        }
        self.counters.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

fn bytes_in(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.metadata().ok()).map(|file| file.blocks() * 512).sum()
}
