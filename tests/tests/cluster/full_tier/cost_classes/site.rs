//! A cluster with one image of many chunks, on which the rows of the table run and are measured.

use super::counts::{Counts, take_peak_kib};
use super::{Class, MEASURES, Row};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use weft_tests::cluster::{Cluster, pattern};
use weft_tests::isolation::Isolation;
use weft_tests::program::{end, weft_binary};
use weft_tests::snapshots::second_cluster;

const WRITERS: u64 = 16;
/// Longer than the pause between two checkpoints.
const QUIET: Duration = Duration::from_secs(12);

pub(super) struct Site {
    pub cluster: Cluster,
    far: (Child, PathBuf),
    chunks: u64,
    length_mib: u64,
}

#[derive(Debug)]
pub(super) struct Cost {
    /// In the order of [`MEASURES`].
    pub counts: [u64; MEASURES.len()],
    pub journal_entries: u64,
    pub server_kib: u64,
    pub command_kib: u64,
}

/// It works by the clock, so its reads would be counted for whichever row runs meanwhile. The scrub has a row of its own.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RegularScrub {
    On,
    Off,
}

fn turn_off_scrub(cluster: &mut Cluster) {
    cluster.stop();
    for node in 1..=3 {
        let settings = cluster.data().join(format!("node-{node}/node.toml"));
        let text = fs::read_to_string(&settings).unwrap();
        fs::write(&settings, text.replace("scrub_mib_per_second = 8", "scrub_mib_per_second = 0")).unwrap();
    }
    cluster.run_dev();
    cluster.wait_healthy();
}

impl Site {
    /// Each snapshot but the first is followed by one write.
    pub(super) fn filled(chunks: u64, length_mib: u64, snapshots: u64, scrub: RegularScrub) -> Self {
        let mut cluster = Cluster::start_in(Isolation::beside_others(), "data");
        if scrub == RegularScrub::Off {
            turn_off_scrub(&mut cluster);
        }
        let (node, far) = second_cluster(cluster.files());
        fs::create_dir(cluster.mount().join("vm")).unwrap();
        let image = File::create(cluster.mount().join("vm/disk")).unwrap();
        let write = |seed, chunk: u64| image.write_all_at(&pattern(seed, chunk << 22, 4096), chunk << 22).unwrap();
        image.set_len(length_mib << 20).unwrap();
        write(0, 0);
        let _ = cluster.ok(&["snapshot", "create", "vms/vm", "empty"]);
        std::thread::scope(|scope| {
            for first in 0..WRITERS {
                scope.spawn(move || (first..chunks).step_by(WRITERS as usize).for_each(|chunk| write(1, chunk)));
            }
        });
        for number in 0..snapshots {
            let _ = cluster.ok(&["snapshot", "create", "vms/vm", &format!("hour-{number}")]);
            write(2 + number, number % 4);
        }
        image.sync_all().unwrap();
        Self { cluster, far: (node, far.0), chunks, length_mib }
    }

    pub(super) fn is_reclaiming(&self) -> bool {
        let status = self.cluster.ok(&["node", "status"]);
        status.contains("objects being") || status.contains("left to")
    }

    /// Until checkpoints have applied all that was written.
    pub(super) fn settle(&self) {
        let (mut last, mut since) = (Counts::of(&self.cluster), Instant::now());
        while since.elapsed() < QUIET || self.is_reclaiming() {
            std::thread::sleep(Duration::from_secs(1));
            let now = Counts::of(&self.cluster);
            if now.since(&last, "appended_entries").iter().any(|entries| *entries > 0) {
                since = Instant::now();
            }
            last = now;
        }
    }

    /// Returns the command's peak memory in KiB.
    pub(super) fn run(&self, row: &Row) -> Result<u64, String> {
        let (files, mut shell) = (self.cluster.files(), Command::new("/usr/bin/time"));
        let (log, program) = (File::create(files.join("said")).unwrap(), weft_binary());
        let path = format!("{}:{}", program.parent().unwrap().display(), std::env::var("PATH").unwrap());
        shell.args(["-f", "%M", "-o", "peak", "sh", "-exc", &row.line]).current_dir(files).env("PATH", path);
        shell.envs(["WEFT_CLUSTER", "DEV"].map(|name| (name, self.cluster.data()))).env("FAR", &self.far.1);
        shell.env("IMAGE", self.cluster.mount().join("vm/disk")).env("WEFT_REPOSITORIES", files.join("repositories"));
        shell.envs(
            [("CHUNKS", self.chunks), ("DATA_MIB", 4 * self.chunks), ("LENGTH_MIB", self.length_mib)]
                .map(|(name, it)| (name, it.to_string())),
        );
        if !shell.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).status().unwrap().success() {
            return Err(format!("{} failed:\n{}", row.name, fs::read_to_string(files.join("said")).unwrap()));
        }
        Ok(fs::read_to_string(files.join("peak")).unwrap().trim().parse().unwrap())
    }

    pub(super) fn measure(&self, row: &Row) -> Result<Cost, String> {
        let before = Counts::of(&self.cluster);
        let command_kib = self.run(row)?;
        let has_written =
            Counts::of(&self.cluster).since(&before, "appended_entries").iter().any(|entries| *entries > 0);
        if row.class == Class::Change || row.class != Class::Constant && (has_written || row.name.contains("delete")) {
            self.settle();
        }
        let after = Counts::of(&self.cluster);
        let mut counts: [u64; MEASURES.len()] =
            MEASURES.map(|(_, names, _)| names.iter().flat_map(|name| after.since(&before, name)).sum());
        // `rchar` omits the reads of io_uring, and the disk's latency decides how many go there. Each read is at least a block.
        let [_, _, reads, _, file_bytes] = &mut counts;
        *file_bytes = (*file_bytes).max(*reads * weft_types::BLOCK_SIZE as u64);
        let journal_entries = after.since(&before, "appended_entries").iter().sum();
        Ok(Cost { counts, journal_entries, server_kib: take_peak_kib(&self.cluster), command_kib })
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        end(&mut self.far.0);
    }
}
