//! What snapshots cost: speed on layers, the pause of a writer, each command beside others, many clones, and a nightly backup.

mod commands;
mod guests;
mod peers;

use super::Outcome;
use super::fio::{JOBS, Job, Jobs};
use super::runs::{self, Summary};
use super::weft::DevCluster;
use serde_json::Value;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use xtask::command::capture;

const BLOCK_BYTES: u64 = 4096;
const BLOCK: [u8; BLOCK_BYTES as usize] = [7; BLOCK_BYTES as usize];
/// What a schedule keeps with 24 hours, 7 days and 4 weeks.
const LAYERS: u64 = 35;
const PAUSES: usize = 100;

pub struct Bench<'a> {
    pub cluster: &'a DevCluster,
    pub jobs: &'a Jobs,
    pub runs: usize,
    /// For what is not kept by the cluster.
    pub directory: &'a Path,
    pub ceph_and_zfs: bool,
}

impl Bench<'_> {
    pub fn run(&self) -> Outcome {
        self.jobs.fill(&[self.path("image")])?;
        let parts = [
            ("backup", Self::backup as fn(&Self) -> Outcome),
            ("pause", Self::pause),
            ("qcow2", commands::compare),
            ("clones", guests::start_clones),
        ];
        parts.into_iter().filter(|(name, _)| self.jobs.wants(name)).try_for_each(|(_, part)| part(self))?;
        let jobs: Vec<_> = JOBS.iter().filter(|job| self.jobs.wants("jobs") || self.jobs.wants(job.name)).collect();
        if jobs.is_empty() { Ok(()) } else { self.on_layers(jobs) }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.mount_point().join(name)
    }

    fn command(&self, line: &str) -> Command {
        self.cluster.weft(&line.split(' ').collect::<Vec<_>>())
    }

    /// Gives the milliseconds that it took.
    fn weft(&self, line: &str) -> Outcome<f64> {
        milliseconds_of(&mut self.command(line))
    }

    /// Writes every hundredth block, so that no chunk is left out.
    fn change_a_percent(&self, name: &str, first_block: u64) -> Outcome {
        let file = File::options().write(true).open(self.path(name))?;
        let blocks = first_block..file.metadata()?.len() / BLOCK_BYTES;
        blocks.step_by(100).try_for_each(|block| file.write_all_at(&BLOCK, block * BLOCK_BYTES))?;
        Ok(file.sync_all()?)
    }

    fn backup(&self) -> Outcome {
        self.weft("snapshot create vms/image monday")?;
        self.change_a_percent("image", 0)?;
        self.weft("snapshot create vms/image tuesday")?;
        let (all, all_seconds) = self.export("monday")?;
        let before = self.read_bytes()?;
        let (part, seconds) = self.export("tuesday --since monday")?;
        let read = self.read_bytes()? - before;
        let percent = part as f64 / all as f64 * 100.0;
        println!(
            "\nfull backup: {all} bytes in {all_seconds:.2} s; after 1 % changed: {part} bytes ({percent:.3} %) in {seconds:.2} s, and the nodes read {read} for it"
        );
        Ok(())
    }

    /// What all nodes have read for clients.
    fn read_bytes(&self) -> Outcome<u64> {
        let status: Value = serde_json::from_slice(&capture(&mut self.command("cluster status --json"))?.stdout)?;
        let of_node =
            |report: &Value| report[1]["counters"].as_array()?.iter().find(|pair| pair[0] == "bytes_read")?[1].as_u64();
        Ok(status["reports"]
            .as_array()
            .and_then(|all| all.iter().map(of_node).sum())
            .ok_or("the nodes do not count their reads")?)
    }

    /// Bytes and seconds.
    fn export(&self, what: &str) -> Outcome<(u64, f64)> {
        let began = Instant::now();
        let mut child = self.command(&format!("snapshot export vms {what} -")).stdout(Stdio::piped()).spawn()?;
        let bytes = io::copy(&mut child.stdout.take().ok_or("the export has no output")?, &mut io::sink())?;
        if child.wait()?.success() {
            Ok((bytes, began.elapsed().as_secs_f64()))
        } else {
            Err("the export failed".into())
        }
    }

    fn pause(&self) -> Outcome {
        self.weft("image clone vms/image vms/busy")?;
        let file = File::options().write(true).open(self.path("busy"))?;
        println!();
        for (what, line) in
            [("snapshot create", "snapshot create vms/busy pause-"), ("snapshot info", "snapshot info vms pause-")]
        {
            let longest = |number| longest_write_ms(&file, || self.weft(&format!("{line}{number}")));
            let all = (0..PAUSES).map(longest).collect::<Outcome<Vec<_>>>()?;
            let (most, median) = (all.iter().copied().fold(0.0, f64::max), Summary::of(all.into_iter()).median);
            println!("longest write during `{what}`: {median:.1} ms in the median of {PAUSES}, {most:.1} ms at most");
        }
        Ok(())
    }

    /// Each write of `fresh` goes to a layer that is seconds old, which is the worst case.
    fn on_layers(&self, mut jobs: Vec<&Job>) -> Outcome {
        let names = ["plain", "fresh", "deep"];
        self.jobs.fill(&names.map(|name| self.path(name)))?;
        for layer in 0..LAYERS {
            self.change_a_percent("deep", layer)?;
            self.weft(&format!("snapshot create vms/deep deep-{layer}"))?;
        }
        self.weft("snapshot create vms/fresh fresh")?;
        let mut table = runs::ruled(&format!("| IOPS | without a snapshot | right after one | on {LAYERS} layers |"));
        // Reads come first, because writes cover the layers.
        jobs.sort_by_key(|job| job.name);
        for job in jobs {
            let mut figures = names.map(|_| Vec::new());
            for run in 0..self.runs {
                fs::remove_file(self.path("fresh"))?;
                self.weft("image clone vms/.snapshots/fresh/fresh vms/fresh")?;
                for side in runs::order(names.len(), run) {
                    let row = self.jobs.run(names[side], job, &self.path(names[side]))?;
                    figures[side].push(row.read.iter().chain(&row.write).map(|figures| figures.iops).sum());
                }
            }
            let [plain, fresh, deep] = figures.map(|all| Summary::of(all.into_iter()).median);
            table += &format!("| {} | {plain:.0} | {:.2}x | {:.2}x |\n", job.name, fresh / plain, deep / plain);
        }
        print!("\n{table}");
        Ok(())
    }
}

pub(super) fn milliseconds_of(command: &mut Command) -> Outcome<f64> {
    let began = Instant::now();
    capture(command)?;
    Ok(began.elapsed().as_secs_f64() * 1e3)
}

/// Of one writer who never rests, while `meanwhile` runs.
pub(super) fn longest_write_ms(file: &File, meanwhile: impl FnOnce() -> Outcome<f64> + Send) -> Outcome<f64> {
    let blocks = file.metadata()?.len() / BLOCK_BYTES;
    std::thread::scope(|scope| {
        let (other, mut longest) = (scope.spawn(meanwhile), Duration::ZERO);
        for block in (0..).step_by(257).take_while(|_| !other.is_finished()) {
            let began = Instant::now();
            file.write_all_at(&BLOCK, block % blocks * BLOCK_BYTES)?;
            longest = longest.max(began.elapsed());
        }
        other.join().map_err(|_| "a thread panicked")??;
        Ok(longest.as_secs_f64() * 1e3)
    })
}
