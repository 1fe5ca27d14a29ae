//! The files in the state directory that keep the history across a restart.
//!
//! Guarantees: a crash leaves the old contents or the new ones; a file that cannot be read or written is logged, and stops nothing; no poll
//! waits for the disk. Each part has its own file, because the large ones change seldom and the metadata log may share the disk.

use super::History;
use crate::memory::Memory;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, BufReader, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;
use weft_local::files::Readers;

const LOAD_FILE: &str = "history-load.json";
const SPACE_FILE: &str = "history-space.json";
const VMS_FILE: &str = "history-vms.json";
/// A restart loses at most this much of the load.
const SAVE_EVERY: Duration = Duration::from_secs(30);
/// Enough for 4,000 disks.
const LARGEST_FILE_BYTES: u64 = 32 << 20;

#[derive(Serialize, Deserialize)]
struct Contents<T> {
    cluster: String,
    history: T,
}

pub struct Files {
    directory: PathBuf,
}

impl Files {
    pub fn new(directory: &Path) -> Self {
        Self { directory: directory.to_owned() }
    }

    pub fn load(&self) -> History {
        let mut history = History::default();
        if let Some(Contents { cluster, history: space }) = self.read(SPACE_FILE) {
            (history.cluster, history.space) = (Some(cluster), space);
        }
        if let Some(Contents { cluster, history: load }) = self.read(LOAD_FILE)
            && *history.cluster.get_or_insert_with(|| cluster.clone()) == cluster
        {
            history.load = load;
        }
        if let Some(Contents { cluster, history: vms }) = self.read(VMS_FILE)
            && history.cluster == Some(cluster)
        {
            history.vms.ended = vms;
        }
        history
    }

    /// Saves the history for as long as the monitor runs.
    pub fn keep(&self, memory: &Mutex<Memory>) {
        let (mut saved, mut has_failed) = (History::default(), false);
        loop {
            std::thread::sleep(SAVE_EVERY);
            let Ok(history) = memory.lock().map(|memory| memory.history.clone()) else { return };
            match self.save(&history, &saved) {
                Ok(()) => (saved, has_failed) = (history, false),
                Err(_) if has_failed => {}
                Err(error) => {
                    let directory = self.directory.display();
                    tracing::warn!(%directory, %error, "the page's history cannot be saved: a restart would lose it");
                    has_failed = true;
                }
            }
        }
    }

    /// Writes the parts that differ from `saved`.
    fn save(&self, history: &History, saved: &History) -> io::Result<()> {
        let Some(cluster) = &history.cluster else { return Ok(()) };
        if history.space != saved.space {
            self.write(
                SPACE_FILE,
                &Contents { cluster: cluster.clone(), history: &history.space },
                Readers::Everybody,
            )?;
        }
        if history.load != saved.load {
            self.write(LOAD_FILE, &Contents { cluster: cluster.clone(), history: &history.load }, Readers::Everybody)?;
        }
        if history.vms.ended != saved.vms.ended {
            // It names directories of the volumes.
            self.write(
                VMS_FILE,
                &Contents { cluster: cluster.clone(), history: &history.vms.ended },
                Readers::OwnerOnly,
            )?;
        }
        Ok(())
    }

    fn write(&self, name: &str, contents: &impl Serialize, readers: Readers) -> io::Result<()> {
        weft_local::files::make_directory(&self.directory, Readers::Everybody)?;
        weft_local::files::replace(&self.directory.join(name), &serde_json::to_vec(contents)?, readers)
    }

    fn read<T: DeserializeOwned>(&self, name: &str) -> Option<Contents<T>> {
        let path = self.directory.join(name);
        let parse = |file: File| Ok(serde_json::from_reader(BufReader::new(file.take(LARGEST_FILE_BYTES)))?);
        match File::open(&path).and_then(parse) {
            Ok(contents) => Some(contents),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                tracing::warn!(file = %path.display(), %error, "the page's history cannot be read: it begins again");
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Gauge;
    use crate::memory::Point;
    use weft_types::{ClusterId, DiskId};

    #[test]
    fn the_history_comes_back_unless_its_file_is_damaged_or_of_another_cluster() {
        let directory = tempfile::tempdir().unwrap();
        let (files, mut history) = (Files::new(&directory.path().join("new")), History::default());
        history.follow(ClusterId(1));
        history.load.note(1000, Some((Point { reads: 5.0, ..Point::default() }, 2)), true);
        history.space.note(1000, [(Gauge::DiskUsed(DiskId(u128::MAX)), 7)]);
        files.save(&history, &History::default()).unwrap();

        let mut loaded = files.load();
        loaded.follow(ClusterId(1));
        assert_eq!(loaded, history);
        loaded.follow(ClusterId(2));
        assert_eq!((loaded.load.since(0).count(), &loaded.space), (0, &History::default().space));

        std::fs::write(files.directory.join(SPACE_FILE), "{\"cluster\":").unwrap();
        assert_eq!(files.load(), History { space: History::default().space, ..history });
    }
}
