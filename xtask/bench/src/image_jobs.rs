//! The jobs on one image of each system, cold or warm: which run, for how long, and in which order.

use super::cache::Cache;
use super::fio::{FILL, JOBS, Job, Jobs, Row};
use super::runs;
use super::system::System;
use std::path::Path;

const IMAGE: &str = "bench.fio";
/// Reads come first: later they would find some of their blocks in a journal.
const COLD: [&str; 7] = ["r4k-qd1", "r4k-qd32", "r1m-qd8", "w4k-qd1", "w4k-qd1-fsync", LONG, "w1m-qd8"];
/// The job that outlasts the journal, so that checkpoints have to keep up with it.
const LONG: &str = "w4k-qd32";
pub const JOURNALS_WRITTEN: u64 = 2;
/// The peers have no such journal, and would take minutes for as much; they stop after so many times `--seconds`.
const PEERS_PATIENCE: u32 = 3;

pub struct Plan<'a> {
    pub jobs: &'a Jobs,
    pub runs: u32,
    pub cache: Cache,
    pub journal_mib: u32,
    /// On the device that holds the data of all.
    pub directory: &'a Path,
}

impl Plan<'_> {
    /// Of all jobs, in order, also of those that were not asked for.
    pub fn names(&self) -> Vec<&'static str> {
        let after_fill = match self.cache {
            Cache::Cold => COLD.to_vec(),
            Cache::Warm => JOBS.iter().map(|job| job.name).collect(),
        };
        [FILL.name].into_iter().chain(after_fill).collect()
    }

    pub fn has_jobs(&self) -> bool {
        self.names().into_iter().any(|name| self.jobs.wants(name))
    }

    /// The medians of each side. They take turns run by run, so that a machine that gets slower or faster does so for all.
    pub fn measure(&self, systems: &[System<'_>]) -> Result<Vec<Vec<Row>>, String> {
        // The others need a full image, and one fill gives it.
        let mut wanted = vec![(&FILL, if self.jobs.wants(FILL.name) { self.runs } else { 1 })];
        for name in self.names().into_iter().skip(1).filter(|name| self.jobs.wants(name)) {
            wanted.push((Job::named(name)?, self.runs));
        }
        let mut medians = vec![Vec::new(); systems.len()];
        for (at, (job, runs)) in wanted.into_iter().enumerate() {
            let mut rows = vec![Vec::new(); systems.len()];
            for side in (0..runs as usize).flat_map(|run| runs::order(systems.len(), at + run)) {
                rows[side].push(self.run(job, &systems[side])?);
            }
            for (medians, rows) in medians.iter_mut().zip(&rows) {
                medians.push(Row::median(job.name, rows));
            }
        }
        Ok(medians)
    }

    fn run(&self, job: &Job, system: &System<'_>) -> Result<Row, String> {
        let image = if job.name == FILL.name {
            system.empty_image(IMAGE, self.jobs.size_bytes()?)?
        } else {
            system.image(IMAGE)
        };
        let (processes, length) = (system.processes()?, self.length_of(job, system));
        self.cache.prepare()?;
        let fio = || self.jobs.on(job, &image, &length);
        let row =
            processes.measure(self.directory, || if job.only_reads() { self.cache.keep_during(fio) } else { fio() })?;
        row.print(system.name);
        Ok(row)
    }

    fn length_of(&self, job: &Job, system: &System<'_>) -> Vec<String> {
        if self.cache == Cache::Warm || job.name != LONG {
            return self.jobs.length_of(job);
        }
        let amount = format!("--io_size={}M", JOURNALS_WRITTEN * u64::from(self.journal_mib));
        let limit = system.cluster().is_none().then(|| format!("--runtime={}", PEERS_PATIENCE * self.jobs.seconds));
        [amount, "--end_fsync=1".to_owned()].into_iter().chain(limit).collect()
    }

    /// What the figures cannot be read without.
    pub fn conditions(&self, names: &[&str], sides: &[Vec<Row>]) -> String {
        let mut text = format!("The image has {}. {}\n", self.jobs.size, self.cache.description());
        let written = |(name, rows): (&&str, &Vec<Row>)| {
            let figures = rows.iter().find(|row| row.name == LONG)?.write?;
            let (mib, seconds) = (figures.bytes / f64::from(1 << 20), figures.requests / figures.iops);
            Some(format!("{name} {mib:.0} MiB in {seconds:.0} s"))
        };
        let amounts: Vec<String> = names.iter().zip(sides).filter_map(written).collect();
        if !amounts.is_empty() {
            text += &format!("Weft's journal holds {} MiB; {LONG} wrote: {}.\n", self.journal_mib, amounts.join(", "));
        }
        text
    }
}
