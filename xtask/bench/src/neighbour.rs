//! The neighbour: what a guest that waits for each answer keeps of its rate beside one that keeps a deep queue full.

use super::BenchArguments;
use super::fio::{FILL, Guest, Image, Job, Jobs, Row, for_seconds};
use super::runs::{self, Summary, ruled};
use super::system::System;
use serde::Serialize;
use std::fmt::Write;

/// What `--only` calls it.
pub const NAME: &str = "neighbour";
/// Of each guest's image: it is the queues that are measured here, and not the device.
pub const SIZE: &str = "128M";
const SECONDS: u32 = 4;
const QUIET: Job = Job::new("quiet", "randrw", "4k", 1);
/// A fill bypasses the page cache, and reads of this size load it.
const WARM: Job = Job::new("warm", "read", "64k", 8);
static GREEDY: [Job; 2] = [Job::new("w4k-qd128", "randwrite", "4k", 128), Job::new("w1m-qd32", "randwrite", "1M", 32)];

/// One quiet and one greedy guest on one system.
#[derive(Clone, Debug, Serialize)]
pub struct Neighbours {
    system: &'static str,
    greedy: &'static str,
    /// Where the greedy one is.
    host: &'static str,
    quiet_alone: Rate,
    quiet_beside: Rate,
    greedy_alone: Rate,
    greedy_beside: Rate,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct Rate {
    iops: f64,
    p99_us: f64,
}

impl Rate {
    /// From the bytes: fio's own IOPS leave out the requests that were queued when the ramp ended, which may be half of all.
    fn of(job: &Job, row: &Row) -> Self {
        Self { iops: row.sum(|figures| figures.megabytes_per_second) * 1e6 / job.block_bytes(), p99_us: row.p99_us() }
    }
}

/// The filled images of one system.
struct Images<'a> {
    system: &'static str,
    quiet: Image<'a>,
    /// By host, the quiet guest's first.
    greedy: Vec<(&'static str, Image<'a>)>,
}

pub fn measure(systems: &[System<'_>], arguments: &BenchArguments) -> Result<Vec<Neighbours>, String> {
    let asked = arguments.jobs();
    let usual = Jobs { seconds: arguments.seconds.unwrap_or(SECONDS), size: SIZE.to_owned(), only: None };
    let takes_size = arguments.neighbour || asked.size_bytes()? < usual.size_bytes()?;
    let jobs = if takes_size { Jobs { size: asked.size, ..usual } } else { usual };
    let images = systems.iter().map(|system| Images::fill(system, &jobs)).collect::<Result<Vec<_>, _>>()?;
    let mut sides = vec![Vec::new(); systems.len()];
    for side in (0..arguments.runs() as usize).flat_map(|run| runs::order(systems.len(), run)) {
        sides[side].push(images[side].run(&jobs)?);
    }
    Ok(sides.iter().flat_map(|runs| medians(runs)).collect())
}

impl<'a> Images<'a> {
    fn fill(system: &System<'a>, jobs: &Jobs) -> Result<Self, String> {
        let quiet = system.empty_image("quiet", jobs.size_bytes()?)?;
        let mut greedy = vec![("same", system.empty_image("greedy", jobs.size_bytes()?)?)];
        if let Some(cluster) = system.cluster() {
            greedy.push(("another", Image::File(cluster.mounts(2)?[1].join("greedy-elsewhere"))));
        }
        for image in greedy.iter().map(|(_, image)| image).chain([&quiet]) {
            jobs.on(&FILL, image, &[])?;
        }
        Ok(Self { system: system.name, quiet, greedy })
    }

    fn run(&self, jobs: &Jobs) -> Result<Vec<Neighbours>, String> {
        // The greedy guest's queue is full before anything counts.
        let options = [for_seconds(jobs.seconds), vec!["--ramp_time=1".to_owned()]].concat();
        let alone = |job, image| {
            jobs.on(job, image, &options).inspect(|row| row.print(self.system)).map(|row| Rate::of(job, &row))
        };
        jobs.on(&WARM, &self.quiet, &[])?;
        let quiet_alone = alone(&QUIET, &self.quiet)?;
        let mut all = Vec::new();
        for job in &GREEDY {
            // Alone, one host is as good as another.
            let greedy_alone = alone(job, &self.greedy[0].1)?;
            for (host, image) in &self.greedy {
                let rows =
                    jobs.guests_at_once(&[Guest { job: &QUIET, image: &self.quiet }, Guest { job, image }], &options)?;
                let [quiet, greedy] = rows.as_slice() else { return Err("fio did not report two guests".to_owned()) };
                rows.iter().for_each(|row| row.print(&format!("  {host} host")));
                let (quiet_beside, greedy_beside) = (Rate::of(&QUIET, quiet), Rate::of(job, greedy));
                let (system, greedy) = (self.system, job.name);
                all.push(Neighbours { system, greedy, host, quiet_alone, quiet_beside, greedy_alone, greedy_beside });
            }
        }
        Ok(all)
    }
}

/// The runs have the same cases in the same order.
fn medians(runs: &[Vec<Neighbours>]) -> Vec<Neighbours> {
    let median = |(at, case): (usize, &Neighbours)| {
        let of = |rate: fn(&Neighbours) -> Rate| Rate {
            iops: Summary::of(runs.iter().map(|run| rate(&run[at]).iops)).median,
            p99_us: Summary::of(runs.iter().map(|run| rate(&run[at]).p99_us)).median,
        };
        Neighbours {
            quiet_alone: of(|case| case.quiet_alone),
            quiet_beside: of(|case| case.quiet_beside),
            greedy_alone: of(|case| case.greedy_alone),
            greedy_beside: of(|case| case.greedy_beside),
            ..*case
        }
    };
    runs.first().into_iter().flatten().enumerate().map(median).collect()
}

pub fn table(all: &[Neighbours]) -> String {
    let mut text = ruled(
        "| system        | greedy guest | its host | quiet alone | beside |   keeps | p99 us alone |  beside | greedy alone | beside |",
    );
    for Neighbours { system, greedy, host, quiet_alone, quiet_beside, greedy_alone, greedy_beside } in all {
        // Writing to a String cannot fail.
        let _ = writeln!(
            text,
            "| {system:13} | {greedy:12} | {host:8} | {:11.0} | {:6.0} | {:5.1} % | {:12.0} | {:7.0} | {:12.0} | {:6.0} |",
            quiet_alone.iops,
            quiet_beside.iops,
            quiet_beside.iops / quiet_alone.iops * 100.0,
            quiet_alone.p99_us,
            quiet_beside.p99_us,
            greedy_alone.iops,
            greedy_beside.iops,
        );
    }
    text + "Rates are IOPS. The quiet guest reads and writes 4 KiB at depth 1, and the p99 is its own. Another host is a second mount.\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_share_that_is_kept_is_of_the_medians() {
        let rate = |iops| Rate { iops, p99_us: 1.0 };
        let run = |(alone, beside)| {
            vec![Neighbours {
                system: "Weft",
                greedy: "w1m-qd32",
                host: "same",
                quiet_alone: rate(alone),
                quiet_beside: rate(beside),
                greedy_alone: rate(70.0),
                greedy_beside: rate(60.0),
            }]
        };
        let text = table(&medians(&[(2000.0, 5.0), (100.0, 500.0), (2100.0, 600.0)].map(run)));
        let cells: Vec<&str> = text.lines().nth(2).unwrap().split('|').map(str::trim).collect();
        assert_eq!(cells[4..11], ["2000", "500", "25.0 %", "1", "1", "70", "60"]);
    }
}
