//! Cold reads that are hard to keep local: in turn with a second mount, and spread over ten times the chunks whose checksums a mount holds.

use super::BenchArguments;
use super::cache::Cache;
use super::fio::{FILL, Image, Job, Jobs, for_seconds};
use super::runs::{Summary, cells, heads, order, ruled};
use super::system::System;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;

const WIDE_SIZE: &str = "92G";
/// Two blocks in each chunk, and the reads meet only those.
const WIDE_FILL: Job = Job::new("wide", "write:2044k", "4k", 32).with(&["--io_size=184M", "--end_fsync=1"]);
const WIDE_ALIGNMENT: &str = "--blockalign=2M";
/// Image and job.
const ROWS: [(&str, &str); 3] = [("shared", "r4k-qd32"), ("wide", "r4k-qd32"), ("wide", "r4k-qd1")];

/// The reads of a mount, and its fallbacks by reason.
fn counters(mount: &Path) -> BTreeMap<String, u64> {
    let mut text = vec![0; 64 << 10];
    let length = rustix::fs::getxattr(mount, "weft.statistics", &mut text[..]).unwrap_or(0);
    let counter = |line: &str| {
        let (name, count) = line.split_once(' ')?;
        Some((
            if name == "mount_read_count" { "all" } else { name.strip_prefix("read_fallback_")? }.to_owned(),
            count.parse().ok()?,
        ))
    };
    String::from_utf8_lossy(&text[..length]).lines().filter_map(counter).collect()
}

/// Returns the table.
pub fn measure(systems: &[System<'_>], arguments: &BenchArguments, directory: &Path) -> Result<String, String> {
    let (shared, wide) = (arguments.jobs(), Jobs { size: WIDE_SIZE.to_owned(), ..arguments.jobs() });
    let mut mounts = Vec::new();
    for system in systems {
        let both = system.cluster().ok_or("only Weft is measured")?.mounts(2)?;
        let (path, bytes) = (both[0].join("wide"), wide.size_bytes()?);
        File::create(&path).and_then(|file| file.set_len(bytes)).map_err(|e| format!("{}: {e}", path.display()))?;
        wide.on(&WIDE_FILL, &Image::File(path), &[])?;
        shared.on(&FILL, &system.image("shared"), &[])?;
        mounts.push(both);
    }
    super::terabytes::wait_for_checkpoints(directory);
    let names: Vec<&str> = systems.iter().map(|system| system.name).collect();
    let mut table = ruled(&format!("| IOPS (spread)   {}| reads, and fallbacks |", heads(&names)));
    for (image, name) in ROWS {
        let (job, before, mut iops) = (Job::named(name)?, counters(&mounts[0][0]), vec![Vec::new(); systems.len()]);
        let (jobs, alignment) =
            if image == "wide" { (&wide, Some(WIDE_ALIGNMENT.to_owned())) } else { (&shared, None) };
        for side in (0..arguments.runs() as usize).flat_map(|run| order(systems.len(), run)) {
            let read = |mount: &Path, seconds: u32| {
                let options: Vec<String> = for_seconds(seconds).into_iter().chain(alignment.clone()).collect();
                jobs.on(job, &Image::File(mount.join(image)), &options)
            };
            if image == "shared" {
                read(&mounts[side][1], 1)?;
            }
            Cache::Cold.prepare()?;
            iops[side]
                .push(Cache::Cold.keep_during(|| read(&mounts[side][0], jobs.seconds))?.sum(|figures| figures.iops));
        }
        let medians: Vec<Summary> = iops.into_iter().map(|runs| Summary::of(runs.into_iter())).collect();
        let grown =
            counters(&mounts[0][0]).into_iter().map(|(name, count)| (count - before.get(&name).unwrap_or(&0), name));
        let counts: Vec<String> =
            grown.filter(|(count, _)| *count > 0).map(|(count, name)| format!("{name} {count}")).collect();
        table += &format!("| {image:6} {name:8} {}| {} |\n", cells(&medians), counts.join(", "));
    }
    Ok(table)
}
