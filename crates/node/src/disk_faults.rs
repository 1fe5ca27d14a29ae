//! Which disk a worker ended over, so that a disk that ends one worker after the other costs the node only that disk (design 18).
//!
//! A worker appends a line to `run/disk-faults` as it ends, and its successors count the lines. Guarantees: no data depend on the file; a line
//! that is lost or torn costs one more restart. Must not know: what went wrong on the disk.

use crate::layout::NodeLayout;
use std::cell::Cell;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;
use weft_local::clock::boot_time;
use weft_types::{BootTime, DiskId};

/// One or two may be chance, and a restart costs the node's other disks only seconds.
const MOST_FAULTS: usize = 3;
const COUNTED_FOR: Duration = Duration::from_secs(3600);

static FILE: OnceLock<PathBuf> = OnceLock::new();

thread_local! {
    static CURRENT: Cell<Option<DiskId>> = const { Cell::new(None) };
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    Panic,
    NoSpace,
}

impl Fault {
    const fn word(self) -> &'static str {
        match self {
            Self::Panic => "panic",
            Self::NoSpace => "no-space",
        }
    }

    /// Why the node runs without a disk that had too many.
    pub(crate) fn reason(self) -> String {
        let (what, remedy) = match self {
            Self::Panic => ("an internal error on it", "report the panic in the node's log"),
            Self::NoSpace => ("a lack of space on it", "make room on its file system"),
        };
        format!(
            "{what} stopped the node {MOST_FAULTS} times within an hour; {remedy}, and restart the node to try it again"
        )
    }
}

/// While it lives, a panic of this thread counts against a disk.
#[must_use]
pub(crate) struct WorkingOn {
    before: Option<DiskId>,
}

pub(crate) fn working_on(disk: DiskId) -> WorkingOn {
    WorkingOn { before: CURRENT.replace(Some(disk)) }
}

impl Drop for WorkingOn {
    fn drop(&mut self) {
        CURRENT.set(self.before);
    }
}

pub(crate) fn current_disk() -> Option<DiskId> {
    CURRENT.get()
}

/// Before this call, [`record`] does nothing.
pub(crate) fn record_for(layout: &NodeLayout) {
    FILE.get_or_init(|| layout.disk_faults_file());
}

/// The worker is about to end. Not synced: it matters only while the parent lives.
pub(crate) fn record(disk: DiskId, fault: Fault) {
    if let Some(file) = FILE.get()
        && let Err(error) = append(file, disk, fault, boot_time())
    {
        tracing::warn!(%disk, %error, "the fault of the disk could not be recorded");
    }
}

fn append(file: &Path, disk: DiskId, fault: Fault, at: BootTime) -> std::io::Result<()> {
    file.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    let line = format!("{:032x} {} {}\n", disk.0, at.nanoseconds, fault.word());
    std::fs::File::options().create(true).append(true).open(file)?.write_all(line.as_bytes())
}

/// Whoever starts the node wants every disk to be tried.
pub(crate) fn clear(layout: &NodeLayout) {
    // If it stays, a disk is left out for an hour at most.
    let _ = std::fs::remove_file(layout.disk_faults_file());
}

/// Those of the last hour, oldest first.
#[derive(Default, Debug)]
pub struct DiskFaults(Vec<(DiskId, Fault)>);

impl DiskFaults {
    pub(crate) fn load(layout: &NodeLayout, now: BootTime) -> Self {
        let bytes = std::fs::read(layout.disk_faults_file()).unwrap_or_default();
        let parse = |line: &str| {
            let mut words = line.split(' ');
            let disk = DiskId(u128::from_str_radix(words.next()?, 16).ok()?);
            let (at, word) = (BootTime { nanoseconds: words.next()?.parse().ok()? }, words.next()?);
            let fault = [Fault::Panic, Fault::NoSpace].into_iter().find(|fault| fault.word() == word)?;
            (at <= now && now.since(at) < COUNTED_FOR).then_some((disk, fault))
        };
        Self(String::from_utf8_lossy(&bytes).lines().filter_map(parse).collect())
    }

    /// The latest fault of a disk that has had too many.
    pub(crate) fn too_many(&self, disk: DiskId) -> Option<Fault> {
        let faults: Vec<Fault> = self.0.iter().filter(|(of, _)| *of == disk).map(|(_, fault)| *fault).collect();
        faults.last().copied().filter(|_| faults.len() >= MOST_FAULTS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::{format_disk, open_disks};
    use weft_store::StoreConfig;
    use weft_types::{ClusterId, NodeId};

    #[test]
    fn only_three_faults_of_one_disk_within_an_hour_are_too_many() {
        let directory = tempfile::tempdir().unwrap();
        let layout = NodeLayout::new(directory.path());
        let minute = |minute: u64| BootTime::from_millis(minute * 60_000);
        let at = |now| [1, 2].map(|disk| DiskFaults::load(&layout, minute(now)).too_many(DiskId(disk)));
        for (disk, fault, when) in [
            (1, Fault::Panic, 1),
            (2, Fault::Panic, 2),
            (1, Fault::Panic, 3),
            (2, Fault::Panic, 4),
            (1, Fault::NoSpace, 5),
        ] {
            append(&layout.disk_faults_file(), DiskId(disk), fault, minute(when)).unwrap();
        }
        let mut file = std::fs::File::options().append(true).open(layout.disk_faults_file()).unwrap();
        file.write_all(b"2 5 pan\xff").unwrap();
        assert_eq!([at(4), at(60), at(61)], [[None, None], [Some(Fault::NoSpace), None], [None, None]]);
        clear(&layout);
        assert_eq!(at(60), [None, None]);
    }

    #[test]
    fn a_disk_whose_thread_panics_in_three_workers_is_left_out_and_the_other_is_opened() {
        const WORKER_OF: &str = "WEFT_TEST_WORKER_OF";
        let (cluster, node, config) = (ClusterId(1), NodeId(1), StoreConfig::small());
        let paths = |layout: &NodeLayout| ["bad", "good"].map(|name| layout.disk(Path::new(name)));
        let open = |layout: &NodeLayout| {
            open_disks(layout, &paths(layout), cluster, node, &config, &DiskFaults::load(layout, boot_time())).unwrap()
        };
        if let Some(directory) = std::env::var_os(WORKER_OF) {
            let layout = NodeLayout::new(Path::new(&directory));
            record_for(&layout);
            crate::watchdog::end_on_panic(42);
            let ids = open(&layout).ids();
            let _bad = working_on(ids[0]);
            drop(working_on(ids[1]));
            return crate::data::run_on_a_new_worker(|| weft_types::invariant!(false, "on purpose"));
        }
        let directory = tempfile::tempdir().unwrap();
        let layout = NodeLayout::new(directory.path());
        let [bad, good] = paths(&layout).map(|path| {
            std::fs::create_dir(&path).unwrap();
            format_disk(&path, cluster, node, &config).unwrap()
        });
        for _ in 0..MOST_FAULTS {
            assert_eq!(open(&layout).ids(), [bad, good]);
            let mut worker = std::process::Command::new(std::env::current_exe().unwrap());
            worker.arg("a_disk_whose_thread_panics_in_three_workers").env(WORKER_OF, directory.path());
            assert_eq!(worker.output().unwrap().status.code(), Some(42));
        }
        let opened = open(&layout);
        assert_eq!(opened.ids(), [good]);
        assert_eq!(opened.left_out.because_of(Fault::Panic).collect::<Vec<_>>(), [bad]);
        assert!(opened.left_out.events()[0].1.contains("an internal error on it stopped the node 3 times"));
    }
}
