//! Small requests of which nearly each meets another chunk: on a sparse image of 2 TiB, beside a full image of the usual size.

use super::BenchArguments;
use super::cache::Cache;
use super::cost::{device_read_bytes, device_written_bytes};
use super::fio::{FILL, Job, Jobs};
use super::image_jobs::JOURNALS_WRITTEN;
use super::runs::ruled;
use super::system::System;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::time::Duration;
use xtask::command::capture;

/// Longer than a node waits before a checkpoint, so that the reads find no block in a journal.
const QUIET_FOR: Duration = Duration::from_secs(12);
/// Heartbeats and the scrub's progress write less in that time.
const QUIET_BYTES: u64 = 32 << 20;
const MOST_WAITS: usize = 25;

const WRITES: &str = "w4k-qd32";
const READS: &str = "r4k-qd32";
const IN_A_LAYER: &str = "after a snapshot";
/// Job, image and label. A ratio is to the job's first row.
const ROWS: [(&str, &str, &str); 6] = [
    (WRITES, "full", "overwrites"),
    (WRITES, "sparse", "first writes"),
    (READS, "full", "reads"),
    (READS, "sparse", "reads"),
    (WRITES, "sparse", "overwrites"),
    (WRITES, "sparse", IN_A_LAYER),
];

/// Returns the table. One run, because a second one would find the chunks made.
pub fn measure(systems: &[System<'_>], arguments: &BenchArguments, directory: &Path) -> Result<String, String> {
    let (full, sparse) = (arguments.jobs(), Jobs { size: "2T".to_owned(), ..arguments.jobs() });
    // All jobs have the same seed, so the later ones meet the blocks that were written.
    let amount = [format!("--io_size={}M", JOURNALS_WRITTEN * u64::from(arguments.journal_mib))];
    let mut table = ruled(
        "| system        | 4 KiB, depth 32  | image |   IOPS |  ratio | p99 ms | servers us | bytes written per byte | device reads | KiB read |",
    );
    for system in systems {
        system.empty_image("full", full.size_bytes()?).and_then(|image| full.on(&FILL, &image, &[]))?;
        let (path, bytes) = (system.mount_point().ok_or("only Weft is measured")?.join("sparse"), sparse.size_bytes()?);
        File::create(&path).and_then(|file| file.set_len(bytes)).map_err(|e| format!("{}: {e}", path.display()))?;
        let mut full_iops = BTreeMap::new();
        for (job, name, label) in ROWS {
            let (job, jobs) = (Job::named(job)?, if name == "full" { &full } else { &sparse });
            if let Some(cluster) = system.cluster().filter(|_| label == IN_A_LAYER) {
                capture(&mut cluster.weft(&["snapshot", "create", "vms/sparse", "below"]))?;
            }
            Cache::Cold.prepare()?;
            let (before, read_before) = (written_bytes(directory), device_read_bytes(directory).unwrap_or(0));
            let row = system.processes()?.measure(directory, || {
                let row = jobs.on(job, &system.image(name), &amount)?;
                if !job.only_reads() {
                    wait_for_checkpoints(directory);
                }
                Ok(row)
            })?;
            row.print(system.name);
            let (iops, cost) = (row.sum(|figures| figures.iops), row.cost.unwrap_or_default());
            table += &format!(
                "| {:13} | {label:16} | {:>5} | {iops:6.0} | {:5.2}x | {:6.1} | {:10.0} | {:22.1} | {:12.2} | {:8.1} |\n",
                system.name,
                jobs.size,
                iops / *full_iops.entry(job.name).or_insert(iops),
                row.p99_us() / 1e3,
                cost.servers_us,
                (written_bytes(directory) - before) as f64 / row.sum(|figures| figures.bytes),
                cost.device_reads_per_read.unwrap_or_default(),
                (device_read_bytes(directory).unwrap_or(0) - read_before) as f64
                    / 1024.0
                    / row.sum(|figures| figures.requests),
            );
        }
    }
    Ok(table)
}

fn written_bytes(directory: &Path) -> u64 {
    device_written_bytes(directory).unwrap_or(0)
}

pub fn wait_for_checkpoints(directory: &Path) {
    for _ in 0..MOST_WAITS {
        let before = written_bytes(directory);
        std::thread::sleep(QUIET_FOR);
        if written_bytes(directory) - before < QUIET_BYTES {
            return;
        }
    }
}
