//! What a request costs: processor time of client, servers and single threads, and reads of the device, as the kernel counts them.

use super::fio::Row;
use super::runs::Summary;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// USER_HZ, on every Linux that Weft runs on.
const TICKS_PER_SECOND: f64 = 100.0;
/// The thread through which every request of a mount passes.
const MOUNT_THREAD: &str = "weft-client";

/// Who works for a storage system.
pub struct Processes {
    /// Without one, the client is a library within fio.
    pub mount: Option<u32>,
    pub servers: Vec<u32>,
}

/// Of one request. What only Weft has, or only reads, is missing for the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Cost {
    pub client_us: f64,
    pub servers_us: f64,
    /// Of all nodes together.
    pub data_threads_us: Option<f64>,
    pub busiest_data_thread_us: Option<f64>,
    /// Of the time of its node's data threads, on the node where that is most.
    pub busiest_data_thread_share: Option<f64>,
    pub mount_thread_us: Option<f64>,
    pub device_reads_per_read: Option<f64>,
    pub busiest_thread: Option<BusiestThread>,
}

/// Of all threads of client and servers.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct BusiestThread {
    pub name: &'static str,
    pub is_of_client: bool,
    pub us: f64,
}

impl std::fmt::Display for BusiestThread {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", if self.is_of_client { "client" } else { "server" }, self.name)
    }
}

/// Seconds so far, by the id of the thread.
type Threads = BTreeMap<u32, f64>;

/// The kernel's counts at one moment.
#[derive(Default)]
struct Sample {
    client_seconds: f64,
    servers_seconds: f64,
    /// Of each server.
    data_threads: Vec<Threads>,
    mount_threads: Threads,
    device_reads: Option<u64>,
    /// By id, each with whether it is of the client.
    all_threads: BTreeMap<u32, (Stat, bool)>,
}

impl Processes {
    /// Runs a job and adds its cost. `directory` is on the device that holds the data.
    pub fn measure(&self, directory: &Path, job: impl FnOnce() -> Result<Row, String>) -> Result<Row, String> {
        let before = self.sample(directory)?;
        let row = job()?;
        let reads = row.read.map_or(0.0, |figures| figures.requests);
        let cost = Cost::between(&before, &self.sample(directory)?, row.sum(|figures| figures.requests), reads);
        Ok(Row { cost: Some(cost), ..row })
    }

    fn sample(&self, directory: &Path) -> Result<Sample, String> {
        Ok(Sample {
            client_seconds: match self.mount {
                Some(pid) => process_seconds(pid)?,
                None => Stat::read("/proc/self/stat")?.children_seconds,
            },
            servers_seconds: self.servers.iter().map(|pid| process_seconds(*pid)).sum::<Result<_, _>>()?,
            data_threads: self.servers.iter().map(|pid| data_threads(*pid)).collect(),
            mount_threads: self.mount.map(|pid| threads(pid, |name| name == MOUNT_THREAD)).unwrap_or_default(),
            device_reads: device_reads(directory),
            all_threads: (self.servers.iter().chain(&self.mount))
                .flat_map(|pid| stats(*pid).map(|(id, stat)| (id, (stat, Some(*pid) == self.mount))))
                .collect(),
        })
    }
}

impl Cost {
    fn between(before: &Sample, after: &Sample, requests: f64, reads: f64) -> Self {
        let each_us = |seconds: f64| seconds * 1e6 / requests.max(1.0);
        let grown = |before: &Threads, after: &Threads| -> Vec<f64> {
            after.iter().map(|(id, seconds)| each_us(seconds - before.get(id).unwrap_or(&0.0))).collect()
        };
        let most = |figures: &[f64]| figures.iter().copied().reduce(f64::max);
        let nodes: Vec<_> = before.data_threads.iter().zip(&after.data_threads).map(|(b, a)| grown(b, a)).collect();
        let share = |node: &Vec<f64>| most(node).filter(|most| *most > 0.0).map(|most| most / node.iter().sum::<f64>());
        let device_reads = before.device_reads.zip(after.device_reads).filter(|_| reads > 0.0);
        let spent = after.all_threads.iter().map(|(id, (stat, is_of_client))| {
            (stat.seconds - before.all_threads.get(id).map_or(0.0, |(stat, _)| stat.seconds), stat, *is_of_client)
        });
        Self {
            busiest_thread: spent.max_by(|a, b| a.0.total_cmp(&b.0)).map(|(seconds, stat, is_of_client)| {
                // A few bytes for each run of a job, which keep a cost `Copy`.
                BusiestThread { name: stat.name.clone().leak(), is_of_client, us: each_us(seconds) }
            }),
            client_us: each_us(after.client_seconds - before.client_seconds),
            servers_us: each_us(after.servers_seconds - before.servers_seconds),
            data_threads_us: nodes.concat().into_iter().reduce(|sum, thread| sum + thread),
            busiest_data_thread_us: most(&nodes.concat()),
            busiest_data_thread_share: nodes.iter().filter_map(share).reduce(f64::max),
            mount_thread_us: most(&grown(&before.mount_threads, &after.mount_threads)),
            device_reads_per_read: device_reads.map(|(before, after)| after.saturating_sub(before) as f64 / reads),
        }
    }

    pub fn median(runs: &[Self]) -> Option<Self> {
        let of = |figure: fn(&Self) -> Option<f64>| {
            runs.iter().find_map(figure).map(|_| Summary::of(runs.iter().filter_map(figure)).median)
        };
        let mut busiest: Vec<BusiestThread> = runs.iter().filter_map(|cost| cost.busiest_thread).collect();
        busiest.sort_by(|a, b| a.us.total_cmp(&b.us));
        Some(Self {
            busiest_thread: busiest.get(busiest.len() / 2).copied(),
            client_us: of(|cost| Some(cost.client_us))?,
            servers_us: of(|cost| Some(cost.servers_us))?,
            data_threads_us: of(|cost| cost.data_threads_us),
            busiest_data_thread_us: of(|cost| cost.busiest_data_thread_us),
            busiest_data_thread_share: of(|cost| cost.busiest_data_thread_share),
            mount_thread_us: of(|cost| cost.mount_thread_us),
            device_reads_per_read: of(|cost| cost.device_reads_per_read),
        })
    }
}

/// Processor time so far, also of threads that have ended.
pub fn process_seconds(pid: u32) -> Result<f64, String> {
    Ok(Stat::read(&format!("/proc/{pid}/stat"))?.seconds)
}

/// Of a node's process.
pub fn data_threads(pid: u32) -> Threads {
    threads(pid, is_data_thread)
}

fn is_data_thread(name: &str) -> bool {
    name == "weft-data" || name.strip_prefix("weft-data-").is_some_and(|shard| shard.parse::<u32>().is_ok())
}

fn threads(pid: u32, is_wanted: fn(&str) -> bool) -> Threads {
    stats(pid).filter(|(_, stat)| is_wanted(&stat.name)).map(|(id, stat)| (id, stat.seconds)).collect()
}

fn stats(pid: u32) -> impl Iterator<Item = (u32, Stat)> {
    let of_thread = move |entry: fs::DirEntry| {
        let id = entry.file_name().to_str()?.parse().ok()?;
        // It may have ended meanwhile.
        let stat = Stat::read(&format!("/proc/{pid}/task/{id}/stat")).ok()?;
        // Ticks are too coarse for a thread that is capped. Not every kernel has this file.
        let exact = fs::read_to_string(format!("/proc/{pid}/task/{id}/schedstat")).unwrap_or_default();
        let nanoseconds = exact.split(' ').next().and_then(|field| field.parse::<f64>().ok()).filter(|ns| *ns > 0.0);
        Some((id, Stat { seconds: nanoseconds.map_or(stat.seconds, |ns| ns / 1e9), ..stat }))
    };
    fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten().filter_map(of_thread)
}

/// The process that serves a mount point.
pub fn mount_at(mount_point: &Path) -> Option<u32> {
    let serves = |pid: &u32| {
        let words = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        words.split(|byte| *byte == 0).any(|word| word == mount_point.as_os_str().as_encoded_bytes())
            && stats(*pid).any(|(_, stat)| stat.name == MOUNT_THREAD)
    };
    fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).find(serves)
}

/// None where the file system has no one block device, as tmpfs or ZFS.
fn device_reads(directory: &Path) -> Option<u64> {
    device_count(directory, 0)
}

pub fn device_read_bytes(directory: &Path) -> Option<u64> {
    device_count(directory, 2).map(|sectors| sectors * 512)
}

pub fn device_written_bytes(directory: &Path) -> Option<u64> {
    device_count(directory, 6).map(|sectors| sectors * 512)
}

fn device_count(directory: &Path, field: usize) -> Option<u64> {
    let device = directory.metadata().ok()?.dev();
    let path = format!("/sys/dev/block/{}:{}/stat", rustix::fs::major(device), rustix::fs::minor(device));
    fs::read_to_string(path).ok()?.split_whitespace().nth(field)?.parse().ok()
}

#[derive(Debug, PartialEq)]
struct Stat {
    name: String,
    seconds: f64,
    /// Of those that were waited for.
    children_seconds: f64,
}

impl Stat {
    fn read(path: &str) -> Result<Self, String> {
        let text = fs::read_to_string(path).map_err(|e| format!("{path}: {e}"))?;
        Self::parse(&text).ok_or_else(|| format!("{path} is malformed"))
    }

    fn parse(text: &str) -> Option<Self> {
        // The name may hold anything; utime, stime, cutime and cstime are the 12th to 15th field after it.
        let (name, rest) = text.split_once('(')?.1.rsplit_once(')')?;
        let field = |at| Some(rest.split_whitespace().nth(at)?.parse::<f64>().ok()? / TICKS_PER_SECOND);
        Some(Self {
            name: name.to_owned(),
            seconds: field(11)? + field(12)?,
            children_seconds: field(13)? + field(14)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_parentheses_does_not_move_the_fields() {
        let stat = Stat::parse("7 (a) b) S 1 7 7 0 -1 4194304 90 0 0 0 150 50 300 100 20 0 1 0");
        assert_eq!(stat, Some(Stat { name: "a) b".to_owned(), seconds: 2.0, children_seconds: 4.0 }));
        assert_eq!(Stat::parse("7 (a) S 1"), None);
        assert!(process_seconds(std::process::id()).is_ok());
    }

    #[test]
    fn data_threads_are_known_by_their_names() {
        let names = ["weft-data", "weft-data-12", "weft-data-", "weft-database", "weft-read"];
        assert_eq!(names.map(is_data_thread), [true, true, false, false, false]);
    }

    #[test]
    fn what_was_spent_during_the_job_is_divided_by_its_requests() {
        let thread = |name: &str, seconds| (Stat { name: name.to_owned(), seconds, children_seconds: 0.0 }, true);
        let before = Sample {
            client_seconds: 1.0,
            servers_seconds: 10.0,
            data_threads: vec![[(1, 5.0), (2, 0.0)].into(), [(3, 1.0)].into()],
            mount_threads: [(9, 0.5)].into(),
            device_reads: Some(1000),
            all_threads: [(9, thread("a", 9.0))].into(),
        };
        let after = Sample {
            client_seconds: 3.0,
            servers_seconds: 30.0,
            data_threads: vec![[(1, 6.0), (2, 3.0)].into(), [(3, 5.0), (4, 4.0)].into()],
            mount_threads: [(9, 1.5)].into(),
            device_reads: Some(151_000),
            all_threads: [(9, thread("a", 10.0)), (10, thread("begun meanwhile", 2.0))].into(),
        };
        let expected = Cost {
            client_us: 20.0,
            servers_us: 200.0,
            data_threads_us: Some(120.0),
            busiest_data_thread_us: Some(40.0),
            busiest_data_thread_share: Some(0.75),
            mount_thread_us: Some(10.0),
            device_reads_per_read: Some(1.5),
            busiest_thread: Some(BusiestThread { name: "begun meanwhile", is_of_client: true, us: 20.0 }),
        };
        assert_eq!(Cost::between(&before, &after, 1e5, 1e5), expected);
    }

    #[test]
    fn a_peer_that_writes_has_no_threads_and_no_reads_to_show() {
        let sample = Sample { data_threads: vec![Threads::new()], device_reads: Some(5), ..Sample::default() };
        assert_eq!(Cost::median(&[Cost::between(&sample, &sample, 10.0, 0.0)]), Some(Cost::default()));
    }
}
