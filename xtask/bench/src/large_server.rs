//! A large server on a small machine: eight guests on one mount, the threads of 32 cores, and each thread held to a tenth of a core.
//!
//! A rate is then that of the busiest thread, as it is where every thread has a core.

use super::BenchArguments;
use super::cost::Processes;
use super::fio::{Job, Jobs, Row};
use super::report;
use super::runs::order;
use super::system::System;
use super::thread_caps::ThreadCaps;
use super::weft::DevCluster;
use std::path::{Path, PathBuf};
use xtask::command::{attempt, capture};

/// Of each image.
pub const SIZE: &str = "64M";
pub const DEV_FLAGS: [&str; 3] = ["--disks=4", "--data-threads=4", "--memory-mib=1024"];
const GUESTS: usize = 8;
/// The defaults of a mount on 32 cores. An earlier build knows only the second set.
const MOUNT_OPTIONS: [&str; 2] = ["io_threads=2,copy_threads=8", "io_threads=2"];
/// Depths are of each guest. Reads come first: later they would find some of their blocks in a journal.
static JOBS: [Job; 4] = [
    Job::new("r4k-qd16", "randread", "4k", 16),
    Job::new("r1m-qd4", "read", "1M", 4),
    Job::new("w4k-qd16", "randwrite", "4k", 16),
    Job::new("w1m-qd4", "write", "1M", 4),
];

struct Host<'c> {
    cluster: &'c DevCluster,
    mount_point: PathBuf,
}

impl<'c> Host<'c> {
    fn mount(cluster: &'c DevCluster, no_local_reads: bool) -> Result<Self, String> {
        let mount_point = cluster.mount_point().with_file_name("large-server");
        let mount = |threads: &str| {
            let options = format!("{threads},no_polling{}", if no_local_reads { ",no_local_reads" } else { "" });
            capture(cluster.weft(&["mount", "-o", &options, "vms"]).arg(&mount_point))
        };
        mount(MOUNT_OPTIONS[0]).or_else(|_| mount(MOUNT_OPTIONS[1]))?;
        Ok(Self { cluster, mount_point })
    }

    fn images(&self) -> Vec<PathBuf> {
        (0..GUESTS).map(|guest| self.mount_point.join(format!("guest-{guest}"))).collect()
    }

    fn processes(&self) -> Result<Processes, String> {
        let mount = super::cost::mount_at(&self.mount_point).ok_or("the mount is not running")?;
        Ok(Processes { mount: Some(mount), ..self.cluster.working()? })
    }

    fn run(&self, jobs: &Jobs, job: &Job, directory: &Path) -> Result<Row, String> {
        let (processes, images) = (self.processes()?, self.images());
        if job.only_reads() {
            // The mount fetches its checksums.
            Jobs { seconds: 1, size: jobs.size.clone(), only: None }.together(job, &images)?;
        }
        let _caps = ThreadCaps::hold(processes.servers.iter().copied().chain(processes.mount).collect())?;
        processes.measure(directory, || jobs.together(job, &images))
    }
}

impl Drop for Host<'_> {
    fn drop(&mut self) {
        attempt(self.cluster.weft(&["unmount"]).arg(&self.mount_point));
    }
}

/// Returns the tables.
pub fn measure(systems: &[System<'_>], arguments: &BenchArguments, directory: &Path) -> Result<String, String> {
    let (jobs, mut hosts) = (arguments.jobs(), Vec::new());
    for cluster in systems.iter().filter_map(System::cluster) {
        let host = Host::mount(cluster, arguments.no_local_reads)?;
        jobs.fill(&host.images())?;
        hosts.push(host);
    }
    super::terabytes::wait_for_checkpoints(directory);
    hosts.iter().try_for_each(|host| host.cluster.read_all_replicas())?;
    let mut medians = vec![Vec::new(); hosts.len()];
    for job in JOBS.iter().filter(|job| jobs.wants(job.name)) {
        let mut rows = vec![Vec::new(); hosts.len()];
        for side in (0..arguments.runs() as usize).flat_map(|run| order(hosts.len(), run)) {
            rows[side].push(hosts[side].run(&jobs, job, directory).inspect(|row| row.print(systems[side].name))?);
        }
        medians.iter_mut().zip(&rows).for_each(|(medians, rows)| medians.push(Row::median(job.name, rows)));
    }
    let names: Vec<&str> = systems.iter().map(|system| system.name).collect();
    Ok(format!(
        "{GUESTS} guests, each thread capped at a tenth of a core, medians of {} (spread)\n{}\n{}",
        arguments.runs(),
        report::table(&names, &medians),
        report::threads(&names, &medians)
    ))
}
