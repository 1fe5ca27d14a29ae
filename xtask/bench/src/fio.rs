//! The jobs, and running them with fio. The file is filled first, so that no job writes into holes; all I/O is direct.

use super::ceph::Ceph;
use super::cost::Cost;
use super::runs::Summary;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::process::Command;
use xtask::command::capture;

/// One job: what it does, and what design 10 asks of it relative to the peer.
pub struct Job {
    pub name: &'static str,
    pattern: &'static str,
    block: &'static str,
    depth: u32,
    more: &'static [&'static str],
    pub first: f64,
    pub goal: f64,
}

pub const JOBS: &[Job] = &[
    Job { name: "w4k-qd1", pattern: "randwrite", block: "4k", depth: 1, more: &[], first: 1.5, goal: 2.5 },
    Job {
        name: "w4k-qd1-fsync",
        pattern: "randwrite",
        block: "4k",
        depth: 1,
        more: &["--fsync=1"],
        first: 2.0,
        goal: 2.0,
    },
    Job { name: "r4k-qd1", pattern: "randread", block: "4k", depth: 1, more: &[], first: 1.5, goal: 2.5 },
    Job { name: "w4k-qd32", pattern: "randwrite", block: "4k", depth: 32, more: &[], first: 4.0, goal: 7.0 },
    Job { name: "r4k-qd32", pattern: "randread", block: "4k", depth: 32, more: &[], first: 3.0, goal: 6.0 },
    Job {
        name: "rw16k-qd16",
        pattern: "randrw",
        block: "16k",
        depth: 16,
        more: &["--rwmixread=70"],
        first: 3.0,
        goal: 4.0,
    },
    Job { name: "w1m-qd8", pattern: "write", block: "1M", depth: 8, more: &[], first: 0.8, goal: 1.5 },
    Job { name: "r1m-qd8", pattern: "read", block: "1M", depth: 8, more: &[], first: 1.0, goal: 2.0 },
];

/// What fio reads and writes.
pub enum Image<'a> {
    File(PathBuf),
    Rbd(&'a Ceph, &'static str),
}

/// One of the jobs that a fio runs at the same time.
pub struct Guest<'a> {
    pub job: &'a Job,
    pub image: &'a Image<'a>,
}

/// How the jobs are run this time.
pub struct Jobs {
    pub seconds: u32,
    pub size: String,
    pub only: Option<String>,
}

#[derive(Clone, Debug, Serialize)]
pub struct Row {
    pub name: String,
    pub read: Option<Figures>,
    pub write: Option<Figures>,
    /// Where it was measured.
    pub cost: Option<Cost>,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub struct Figures {
    pub iops: f64,
    pub megabytes_per_second: f64,
    pub mean_us: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub requests: f64,
    pub bytes: f64,
    /// Of the throughput, where these are the medians of several runs.
    pub spread: f64,
}

impl Figures {
    fn median(runs: &[Self]) -> Option<Self> {
        let of = |figure: fn(&Self) -> f64| Summary::of(runs.iter().map(figure));
        (!runs.is_empty()).then(|| Self {
            iops: of(|f| f.iops).median,
            megabytes_per_second: of(|f| f.megabytes_per_second).median,
            mean_us: of(|f| f.mean_us).median,
            p50_us: of(|f| f.p50_us).median,
            p99_us: of(|f| f.p99_us).median,
            requests: of(|f| f.requests).median,
            bytes: of(|f| f.bytes).median,
            spread: of(|f| f.iops).spread,
        })
    }
}

#[derive(Deserialize)]
struct FioOutput {
    jobs: Vec<FioJob>,
}

#[derive(Deserialize)]
struct FioJob {
    jobname: String,
    error: i64,
    read: FioSide,
    write: FioSide,
}

#[derive(Deserialize)]
struct FioSide {
    iops: f64,
    bw_bytes: f64,
    total_ios: f64,
    io_bytes: f64,
    lat_ns: FioLatency,
    clat_ns: FioLatency,
}

#[derive(Deserialize)]
struct FioLatency {
    mean: f64,
    #[serde(default)]
    percentile: std::collections::BTreeMap<String, f64>,
}

impl FioSide {
    fn figures(&self) -> Option<Figures> {
        let percentile = |p: &str| self.clat_ns.percentile.get(p).copied().unwrap_or(0.0) / 1e3;
        (self.iops > 0.0).then(|| Figures {
            iops: self.iops,
            megabytes_per_second: self.bw_bytes / 1e6,
            mean_us: self.lat_ns.mean / 1e3,
            p50_us: percentile("50.000000"),
            p99_us: percentile("99.000000"),
            requests: self.total_ios,
            bytes: self.io_bytes,
            spread: 0.0,
        })
    }
}

/// Fills the file; comes before all others.
pub const FILL: Job =
    Job { name: "fill", pattern: "write", block: "1M", depth: 4, more: &["--end_fsync=1"], first: 0.0, goal: 0.0 };

/// What each of many guests does.
const GUEST: Job = Job::new("guest", "randwrite", "4k", 8);

impl Job {
    /// One of which the design asks nothing.
    pub const fn new(name: &'static str, pattern: &'static str, block: &'static str, depth: u32) -> Self {
        Self { name, pattern, block, depth, more: &[], first: 0.0, goal: 0.0 }
    }

    pub const fn with(self, more: &'static [&'static str]) -> Self {
        Self { more, ..self }
    }

    pub fn named(name: &str) -> Result<&'static Self, String> {
        JOBS.iter().find(|job| job.name == name).ok_or_else(|| format!("there is no job {name}"))
    }

    pub fn block_bytes(&self) -> f64 {
        bytes_of(self.block).map_or(f64::NAN, |bytes| bytes as f64)
    }

    pub fn only_reads(&self) -> bool {
        self.pattern.ends_with("read")
    }
}

impl Jobs {
    /// Runs a job and prints its line, with what else the machine had to do.
    pub fn run(&self, side: &str, job: &Job, file: &Path) -> Result<Row, String> {
        let row = self.job(job, file)?;
        row.print(side);
        Ok(row)
    }

    pub fn job(&self, job: &Job, file: &Path) -> Result<Row, String> {
        self.together(job, &[file.to_path_buf()])
    }

    pub fn fill(&self, images: &[PathBuf]) -> Result<(), String> {
        self.together(&FILL, images).map(drop)
    }

    /// Writes a second of all, with a guest on each image.
    pub fn guests(&self, images: &[PathBuf]) -> Result<f64, String> {
        Ok(self.together(&GUEST, images)?.write.map_or(0.0, |figures| figures.iops))
    }

    /// The same job on each file, as one row.
    pub fn together(&self, job: &Job, files: &[PathBuf]) -> Result<Row, String> {
        let images: Vec<Image<'_>> = files.iter().cloned().map(Image::File).collect();
        let guests: Vec<Guest<'_>> = images.iter().map(|image| Guest { job, image }).collect();
        let mut options = self.length_of(job);
        options.push("--group_reporting".to_owned());
        Ok(self.guests_at_once(&guests, &options)?.swap_remove(0))
    }

    /// The options that say when it ends.
    pub fn length_of(&self, job: &Job) -> Vec<String> {
        if job.name == FILL.name { Vec::new() } else { for_seconds(self.seconds) }
    }

    /// One job on one image.
    pub fn on(&self, job: &Job, image: &Image<'_>, options: &[String]) -> Result<Row, String> {
        Ok(self.guests_at_once(&[Guest { job, image }], options)?.swap_remove(0))
    }

    /// Gives a row for each, and at least one.
    pub fn guests_at_once(&self, guests: &[Guest<'_>], options: &[String]) -> Result<Vec<Row>, String> {
        rows(&String::from_utf8_lossy(&capture(&mut self.command(guests, options))?.stdout))
    }

    /// The images are of one system; `options` hold for all guests.
    pub fn command(&self, guests: &[Guest<'_>], options: &[String]) -> Command {
        let mut command = if let Some(Guest { image: Image::Rbd(ceph, _), .. }) = guests.first() {
            ceph.fio()
        } else {
            let mut command = Command::new("fio");
            command.arg("--ioengine=libaio");
            command
        };
        command
            .arg(format!("--size={}", self.size))
            .args(["--direct=1", "--randseed=7", "--norandommap", "--refill_buffers", "--output-format=json"])
            .args(options);
        for Guest { job, image } in guests {
            command.arg(format!("--name={}", job.name)).arg(match image {
                Image::File(file) => format!("--filename={}", file.display()),
                Image::Rbd(_, name) => format!("--rbdname={name}"),
            });
            command.args([format!("--rw={}", job.pattern), format!("--bs={}", job.block)]);
            command.arg(format!("--iodepth={}", job.depth)).args(job.more);
        }
        command
    }

    /// The whole name of a job means that job alone, though it may be a part of another's.
    pub fn wants(&self, name: &str) -> bool {
        let means = |part: &str| if Job::named(part).is_ok() { name == part } else { name.contains(part) };
        self.only.as_ref().is_none_or(|only| only.split(['|', ',']).any(means))
    }

    pub fn size_bytes(&self) -> Result<u64, String> {
        bytes_of(&self.size).ok_or_else(|| format!("{} is no size: write it like 256M or 3G", self.size))
    }
}

pub fn for_seconds(seconds: u32) -> Vec<String> {
    vec![format!("--runtime={seconds}"), "--time_based".to_owned()]
}

/// As fio takes it, for which `M` and `MB` are powers of two and `MiB` is a power of ten.
fn bytes_of(size: &str) -> Option<u64> {
    let size = size.to_ascii_lowercase();
    let (number, unit) = size.split_at(size.find(|c: char| !c.is_ascii_digit()).unwrap_or(size.len()));
    let unit = unit.strip_suffix('b').unwrap_or(unit);
    let (unit, base) = unit.strip_suffix('i').map_or((unit, 1024_u64), |unit| (unit, 1000));
    let (power, _) = (0..).zip(["", "k", "m", "g", "t"]).find(|(_, known)| *known == unit)?;
    number.parse::<u64>().ok()?.checked_mul(base.pow(power))
}

fn rows(output: &str) -> Result<Vec<Row>, String> {
    // fio may put notes in front of the document.
    let document = output.find('{').map_or("", |at| &output[at..]);
    let parsed: FioOutput = serde_json::from_str(document).map_err(|e| format!("fio's output: {e}"))?;
    if parsed.jobs.is_empty() {
        return Err("fio reported no job".to_owned());
    }
    let row = |job: FioJob| match job.error {
        0 => Ok(Row { read: job.read.figures(), write: job.write.figures(), name: job.jobname, cost: None }),
        error => Err(format!("{}: fio met the I/O error {error}", job.jobname)),
    };
    parsed.jobs.into_iter().map(row).collect()
}

/// Of the last minute, as the kernel writes it.
pub fn load_average() -> String {
    let text = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split(' ').next().unwrap_or_default().to_owned()
}

impl Row {
    pub fn median(name: &str, runs: &[Self]) -> Self {
        let of =
            |side: fn(&Self) -> Option<Figures>| Figures::median(&runs.iter().filter_map(side).collect::<Vec<_>>());
        let cost = Cost::median(&runs.iter().filter_map(|row| row.cost).collect::<Vec<_>>());
        Self { name: name.to_owned(), read: of(|row| row.read), write: of(|row| row.write), cost }
    }

    /// Of reads and writes together.
    pub fn sum(&self, figure: fn(&Figures) -> f64) -> f64 {
        self.read.iter().chain(&self.write).map(figure).sum()
    }

    /// Of reads or writes, whichever is longer.
    pub fn p99_us(&self) -> f64 {
        self.read.iter().chain(&self.write).map(|figures| figures.p99_us).fold(0.0, f64::max)
    }

    /// With what else the machine had to do.
    pub fn print(&self, side: &str) {
        println!("{side:13} {}  load {}", self.line(), load_average());
    }

    fn line(&self) -> String {
        let sides = [("R", &self.read), ("W", &self.write)];
        let text: Vec<String> = sides
            .iter()
            .filter_map(|(side, figures)| figures.map(|f| (side, f)))
            .map(|(side, f)| {
                format!(
                    "{side} {:8.0} IOPS {:8.1} MB/s mean {:7.0} p99 {:8.0} us",
                    f.iops, f.megabytes_per_second, f.mean_us, f.p99_us
                )
            })
            .collect();
        format!("{:15} {}", self.name, text.join("  "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_whole_name_means_one_job_and_a_part_means_all_that_have_it() {
        let chosen = |only: &str| {
            let jobs = Jobs { seconds: 1, size: String::new(), only: Some(only.to_owned()) };
            JOBS.iter().map(|job| job.name).filter(|name| jobs.wants(name)).collect::<Vec<_>>()
        };
        assert_eq!(chosen("w4k-qd1,r1m-qd8"), ["w4k-qd1", "r1m-qd8"]);
        assert_eq!(chosen("fsync|qd32"), ["w4k-qd1-fsync", "w4k-qd32", "r4k-qd32"]);
    }

    #[test]
    fn sizes_mean_what_they_mean_to_fio() {
        assert_eq!(["3G", "64mb", "2MiB", "512"].map(bytes_of), [3 << 30, 64 << 20, 2_000_000, 512].map(Some));
        assert_eq!(["", "G", "1.5G", "50%", "99999999999T"].map(bytes_of), [None; 5]);
    }

    #[test]
    fn each_guest_has_its_row_and_an_io_error_fails_them_all() {
        let side = |iops| {
            let latency = serde_json::json!({ "mean": 1000, "percentile": { "99.000000": 5000 } });
            serde_json::json!({ "iops": iops, "bw_bytes": 0, "total_ios": 8, "io_bytes": 0, "lat_ns": latency, "clat_ns": latency })
        };
        let job =
            |name, error| serde_json::json!({ "jobname": name, "error": error, "read": side(0), "write": side(4) });
        let output =
            |error| format!("a note\n{}", serde_json::json!({ "jobs": [job("quiet", 0), job("greedy", error)] }));
        let both = rows(&output(0)).unwrap();
        assert_eq!((both[1].name.as_str(), both[1].sum(|f| f.requests), both[1].p99_us()), ("greedy", 8.0, 5.0));
        assert_eq!(rows(&output(5)).unwrap_err(), "greedy: fio met the I/O error 5");
    }
}
