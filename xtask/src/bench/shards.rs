//! Whether a node's work spreads over its data threads: four against one, on the same four disks a node.
//!
//! A small machine has no core for each. Capped, every data thread is a slow core of its own, and the rest of the machine keeps up.

use super::BenchArguments;
use super::cap::{self, Caps};
use super::cost::{self, Processes};
use super::fio::{Job, Jobs, Row};
use super::network::Network;
use super::opponents::OTHER_BUILD;
use super::runs::{self, ruled};
use super::weft::DevCluster;
use crate::command::{attempt, capture};
use serde::Serialize;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const DISKS: u32 = 4;
/// Name, data threads a node, and network. The first is what the ratios are to.
const CLUSTERS: [(&str, usize, &str); 2] = [("1 thread", 1, "weft-bench-one"), ("4 threads", 4, "weft-bench-four")];
const VOLUME: &str = "shards";
/// Enough groups, and chunks in the image, that each of twelve disks gets about a twelfth of the requests.
const LAYOUT: [&str; 2] = ["--groups=256", "--chunk=1MiB"];
static JOBS: [Job; 2] = [Job::new("r4k-qd128", "randread", "4k", 128), Job::new("w4k-qd128", "randwrite", "4k", 128)];
/// A mount has at most 64 writes under way, which would leave each of twelve threads too few to batch. Each has its own image.
const MOUNTS: u64 = 4;
const FORWARDED: &str = "requests_forwarded";

#[derive(Serialize)]
pub struct Measured {
    cluster: &'static str,
    capped: bool,
    row: Row,
    /// Of the rate, to that with one thread.
    ratio: f64,
    /// By each node, in all runs together.
    requests_forwarded: Vec<u64>,
}

/// A cluster with a filled image.
struct Side {
    name: &'static str,
    /// Before the cluster, so that they end first.
    mounts: Vec<Mount>,
    cluster: DevCluster,
    processes: Processes,
}

pub fn measure(arguments: &BenchArguments, program: &Path, directory: &Path) -> Result<Vec<Measured>, String> {
    Caps::check()?;
    let whole = arguments.jobs();
    let jobs = Jobs { size: (whole.size_bytes()? / MOUNTS).to_string(), ..whole };
    let wanted: Vec<&Job> = JOBS.iter().filter(|job| jobs.wants(job.name)).collect();
    if wanted.is_empty() {
        return Err(format!("--only names neither {} nor {}", JOBS[0].name, JOBS[1].name));
    }
    let start = |name, threads, network, program, more: Vec<String>| {
        println!("starting Weft, 3 replicas on 3 nodes: {name}");
        let (flags, place) = ([arguments.dev_flags(), more].concat(), directory.join(network));
        let cluster = DevCluster::with_flags(flags, program, &place, Some(Network::new(network)?))?;
        Side::fill(name, cluster, threads, &jobs)
    };
    let mut sides = Vec::new();
    for (name, threads, network) in CLUSTERS {
        let more = vec![format!("--disks={DISKS}"), format!("--data-threads={threads}")];
        sides.push(start(name, threads, network, program, more)?);
    }
    if let Some(other) = &arguments.against {
        // It may know neither flag.
        sides.push(start(OTHER_BUILD, 1, "weft-bench-other", other, Vec::new())?);
    }
    let mut all = Vec::new();
    for job in wanted {
        for capped in [true, false] {
            all.extend(take_turns(&sides, &Case { job, capped, jobs: &jobs, directory }, arguments.runs())?);
        }
    }
    Ok(all)
}

struct Case<'a> {
    job: &'a Job,
    capped: bool,
    jobs: &'a Jobs,
    directory: &'a Path,
}

fn take_turns(sides: &[Side], case: &Case<'_>, runs: u32) -> Result<Vec<Measured>, String> {
    let before = sides.iter().map(|side| side.cluster.counter(FORWARDED)).collect::<Result<Vec<_>, _>>()?;
    let mut rows = vec![Vec::new(); sides.len()];
    for side in (0..runs as usize).flat_map(|run| runs::order(sides.len(), run)) {
        rows[side].push(sides[side].run(case)?);
    }
    let iops = |rows: &[Row]| Row::median("", rows).sum(|figures| figures.iops);
    let mut all = Vec::new();
    for ((side, own), before) in sides.iter().zip(&rows).zip(before) {
        let grown = |(node, count): (u64, u64)| count.saturating_sub(before.get(&node).copied().unwrap_or(0));
        all.push(Measured {
            cluster: side.name,
            capped: case.capped,
            row: Row::median(case.job.name, own),
            ratio: iops(own) / iops(&rows[0]),
            requests_forwarded: side.cluster.counter(FORWARDED)?.into_iter().map(grown).collect(),
        });
    }
    Ok(all)
}

impl Side {
    fn fill(name: &'static str, cluster: DevCluster, threads: usize, jobs: &Jobs) -> Result<Self, String> {
        let servers = cluster.working()?.servers;
        if let Some(found) = servers.iter().map(|pid| cost::data_threads(*pid).len()).find(|found| *found != threads) {
            return Err(format!(
                "a node has {found} threads called weft-data or weft-data-N, and should have {threads}"
            ));
        }
        capture(cluster.weft(&["volume", "create", VOLUME]).args(LAYOUT))?;
        let mounts = (0..MOUNTS).map(|number| Mount::start(&cluster, number)).collect::<Result<Vec<_>, _>>()?;
        jobs.fill(&images(&mounts))?;
        // Reads are to wait for the data threads, and not for the device.
        cluster.read_all_replicas()?;
        Ok(Self { name, processes: Processes { mount: Some(mounts[0].process.id()), servers }, mounts, cluster })
    }

    fn run(&self, case: &Case<'_>) -> Result<Row, String> {
        let threads = self.processes.servers.iter().flat_map(|pid| cost::data_threads(*pid).into_keys());
        let _caps = case.capped.then(|| Caps::on(threads)).transpose()?;
        let fio = || case.jobs.together(case.job, &images(&self.mounts));
        let row = self.processes.measure(case.directory, fio)?;
        row.print(&format!("{:11} {:8}", self.name, if case.capped { "capped" } else { "uncapped" }));
        Ok(row)
    }
}

/// Of [`VOLUME`]: `weft dev` mounts only its own.
struct Mount {
    point: PathBuf,
    image: PathBuf,
    process: Child,
}

impl Mount {
    fn start(cluster: &DevCluster, number: u64) -> Result<Self, String> {
        let point = cluster.mount_point().with_file_name(format!("{VOLUME}-{number}"));
        let log = point.with_extension("log");
        let file = std::fs::File::create(&log).map_err(|e| format!("could not create {}: {e}", log.display()))?;
        let mut command = cluster.weft(&["mount", "--foreground", VOLUME]);
        command.arg(&point).stdout(Stdio::null()).stderr(file);
        let mut mount = Self {
            image: point.join(format!("bench-{number}.fio")),
            point,
            process: command.spawn().map_err(|e| format!("could not run weft: {e}"))?,
        };
        for _ in 0..600 {
            if attempt(Command::new("mountpoint").arg(&mount.point)) {
                return Ok(mount);
            }
            if !matches!(mount.process.try_wait(), Ok(None)) {
                break;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        Err(format!("the volume was not mounted: see {}", log.display()))
    }
}

fn images(mounts: &[Mount]) -> Vec<PathBuf> {
    mounts.iter().map(|mount| mount.image.clone()).collect()
}

impl Drop for Mount {
    fn drop(&mut self) {
        attempt(Command::new("fusermount3").arg("-uz").arg(&self.point));
        // It may have ended by that, and its data is deleted next.
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

pub fn table(all: &[Measured]) -> String {
    let mut text = ruled(
        "| job       | cap  | cluster     |           IOPS |  ratio |  p99 us | data threads us | busiest's share | requests_forwarded   |",
    );
    for Measured { cluster, capped, row, ratio, requests_forwarded } in all {
        let cost = row.cost.unwrap_or_default();
        let forwarded: Vec<String> = requests_forwarded.iter().map(u64::to_string).collect();
        // Writing to a String cannot fail.
        let _ = writeln!(
            text,
            "| {:9} | {:4} | {cluster:11} | {:>14} | {ratio:5.2}x | {:7.0} | {:15.1} | {:13.0} % | {:20} |",
            row.name,
            if *capped { format!("{} %", cap::PERCENT) } else { "none".to_owned() },
            format!("{:.0} ({:.0} %)", row.sum(|f| f.iops), row.sum(|f| f.spread) * 100.0),
            row.p99_us(),
            cost.data_threads_us.unwrap_or(0.0),
            cost.busiest_data_thread_share.unwrap_or(0.0) * 100.0,
            if forwarded.is_empty() { "not counted".to_owned() } else { forwarded.join(" / ") },
        );
    }
    text + &format!(
        "The depth is that of each of {MOUNTS} mounts.\n\
         A node has {DISKS} disks; one of another build has one. The cap is of a core, for each data thread. Ratios are to 1 thread.\n\
         The time is per request, of all data threads. The share is of a node's data threads, on the most uneven node.\n\
         Forwarded requests are of each node, in all runs together.\n"
    )
}
