//! `weft dev`: arguments and output of the development cluster.

use super::{Consent, Context, Decision};
use crate::output::{Audience, Listing, say, tell};
use clap::{Args, Subcommand};
use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::PathBuf;
use std::time::Duration;
use weft_command::{Outcome, While, process, units};
use weft_dev::{AddedMount, DevCluster, MAX_NODES, RunOptions, Status};

const FOLLOW_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct DevArguments {
    #[command(subcommand)]
    command: Option<DevCommand>,
    #[command(flatten)]
    run: RunArguments,
}

#[derive(Args)]
pub struct RunArguments {
    /// Number of nodes; fixed when the directory is first used [default: 3]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=i64::from(MAX_NODES)))]
    pub nodes: Option<u8>,
    /// Directory for all data and state of the cluster
    #[arg(long, default_value = "./weft-data")]
    pub dir: PathBuf,
    /// Where volume `vms` is mounted
    #[arg(long, default_value = "./weft-mnt")]
    pub mount: PathBuf,
    /// Journal size of each disk, in MiB; fixed when the directory is first used [default: 256]
    #[arg(long, value_parser = |text: &str| mebibytes(text, 64, 65_536))]
    pub journal_mib: Option<u32>,
    /// Memory budget of each node and each mount, in MiB; fixed when the directory is first used [default: 256]
    #[arg(long, value_parser = |text: &str| mebibytes(text, 128, 16_384))]
    pub memory_mib: Option<u32>,
    /// Mount with `no_local_reads`, like a hypervisor that runs no node
    #[arg(long)]
    pub no_local_reads: bool,
    /// Disks of each node; fixed when the directory is first used [default: 1]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=8))]
    pub disks: Option<u8>,
    /// Data threads of each node; fixed when the directory is first used [default: 1]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=8))]
    pub data_threads: Option<u8>,
}

fn mebibytes(text: &str, least: u32, most: u32) -> Result<u32, String> {
    let mib = units::parse_mebibytes(text)?;
    if (least..=most).contains(&mib) { Ok(mib) } else { Err(format!("write a number of MiB from {least} to {most}")) }
}

#[derive(Args)]
pub struct Place {
    /// Directory of the cluster
    #[arg(long, default_value = "./weft-data")]
    pub dir: PathBuf,
}

impl Place {
    fn cluster(&self) -> Outcome<DevCluster> {
        DevCluster::at(&self.dir, tell)
    }
}

#[derive(Subcommand)]
enum DevCommand {
    /// Show processes, addresses, disks and mounts
    Status(Place),
    /// Stop the cluster cleanly
    Stop(Place),
    /// Delete the cluster with all its data
    Reset {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        consent: Consent,
    },
    /// Kill a node with SIGKILL, as a crash would
    Kill {
        /// Number of the node
        node: u8,
        /// Kill only the worker process; its supervisor restarts it
        #[arg(long)]
        worker_only: bool,
        #[command(flatten)]
        place: Place,
    },
    /// Start a node that was killed
    Start {
        /// Number of the node
        node: u8,
        #[command(flatten)]
        place: Place,
    },
    /// Show the log of a node
    Logs {
        /// Number of the node
        node: u8,
        /// Number of lines to show from the end of the log
        #[arg(long, default_value_t = 100)]
        lines: usize,
        /// Keep printing new lines as they are logged
        #[arg(long, short)]
        follow: bool,
        #[command(flatten)]
        place: Place,
    },
    /// Mount the volume once more, as another client
    Mount {
        /// An empty directory; it is created if it is missing
        mount_point: PathBuf,
        #[command(flatten)]
        place: Place,
    },
}

/// # Errors
/// As the commands say.
pub fn run(context: Context<'_>, arguments: &DevArguments) -> Outcome {
    let Some(command) = &arguments.command else {
        let RunArguments { nodes, ref dir, ref mount, journal_mib, memory_mib, no_local_reads, disks, data_threads } =
            arguments.run;
        let options = RunOptions {
            nodes,
            mount_point: mount.clone(),
            journal_mib,
            memory_mib,
            no_local_reads,
            disks,
            data_threads,
        };
        return DevCluster::at(dir, tell)?.run(&options);
    };
    match command {
        DevCommand::Status(place) => context.audience.show(&place.cluster()?.status()?, describe),
        DevCommand::Stop(place) => {
            let cluster = place.cluster()?;
            cluster.stop()?;
            say(&format!(
                "stopped the cluster in {}; `weft dev` starts it again with all data",
                cluster.directory().display()
            ))
        }
        DevCommand::Reset { place, consent } => reset(context, &place.cluster()?, *consent),
        DevCommand::Kill { node, worker_only: false, place } => {
            place.cluster()?.kill_node(*node)?;
            say(&format!("killed node {node}; start it again with `weft dev start {node}`"))
        }
        DevCommand::Kill { node, worker_only: true, place } => {
            let pid = place.cluster()?.kill_worker(*node)?.pid;
            say(&format!("killed the worker of node {node} (pid {pid}); its supervisor starts another one"))
        }
        DevCommand::Start { node, place } => {
            let pid = place.cluster()?.start_node(*node)?.pid;
            say(&format!("started node {node} (pid {pid}); `weft volume heal vms --watch` shows how it catches up"))
        }
        DevCommand::Logs { node, lines, follow, place } => {
            let log = place.cluster()?.log_file(*node)?;
            let file = File::open(&log).doing(format!("open {}", log.display()))?;
            say(&process::last_lines(&log, *lines))?;
            if *follow { follow_log(file) } else { Ok(()) }
        }
        DevCommand::Mount { mount_point, place } => {
            let AddedMount { volume, mount_point, client } = place.cluster()?.mount(mount_point)?;
            say(&format!("mounted volume {volume} at {} as client {client}", mount_point.display()))
        }
    }
}

fn reset(context: Context<'_>, cluster: &DevCluster, consent: Consent) -> Outcome {
    cluster.check_stopped()?;
    // The directory names the cluster.
    let context = Context { cluster: Some(cluster.directory()), audience: Audience::Person, ..context };
    let directory = cluster.directory().display();
    if consent.decide(context, &format!("deletes the cluster in {directory} with all its data"))? == Decision::OnlySay {
        return Ok(());
    }
    cluster.delete()?;
    say(&format!("deleted the cluster in {directory}"))
}

fn follow_log(mut file: File) -> Outcome {
    file.seek(SeekFrom::End(0)).doing("follow the log")?;
    let mut buffer = Vec::new();
    loop {
        file.read_to_end(&mut buffer).doing("follow the log")?;
        std::io::stdout().write_all(&buffer).doing("write to standard output")?;
        buffer.clear();
        std::thread::sleep(FOLLOW_INTERVAL);
    }
}

fn describe(status: &Status) -> String {
    let mut nodes = Listing::new(
        &[">node", "state", ">pid", ">worker", "address", ">memory", ">peak", ">limit", "disk"],
        "no nodes",
    );
    let pid = |pid: Option<i32>| pid.map_or_else(|| "-".to_owned(), |p| p.to_string());
    for node in &status.nodes {
        let leads = status.cluster.leader == Some(node.number);
        nodes.row([
            node.number.to_string(),
            if node.running { if leads { "runs, leads" } else { "runs" } } else { "down" }.to_owned(),
            pid(node.pid),
            pid(node.worker_pid),
            node.address.to_string(),
            units::bytes(node.memory.resident_bytes),
            units::bytes(node.memory.peak_bytes),
            units::bytes(status.memory_limit_bytes),
            node.disks.iter().map(|d| d.display().to_string()).collect::<Vec<_>>().join(", "),
        ]);
    }
    let mut mounts =
        Listing::new(&[">client", "state", ">pid", "address", ">memory", ">peak", ">limit", "mounted at"], "no mounts");
    for mount in &status.mounts {
        mounts.row([
            mount.client.to_string(),
            if mount.running && mount.mounted { "mounted" } else { "down" }.to_owned(),
            pid(mount.pid),
            mount.address.to_string(),
            units::bytes(mount.memory.resident_bytes),
            units::bytes(mount.memory.peak_bytes),
            units::bytes(status.memory_limit_bytes),
            mount.mount_point.display().to_string(),
        ]);
    }
    let mut lines = vec![nodes.finish(), String::new(), mounts.finish(), String::new()];
    match (&status.cluster.health, &status.cluster.why_not) {
        (Some(health), _) => {
            lines.push(format!("volume {}: {}", status.volume, health.summary()));
            lines.extend(health.reasons.iter().map(|r| format!("- {r}")));
        }
        (None, Some(why)) => lines.push(why.clone()),
        (None, None) => lines.push(format!("volume {} does not exist yet", status.volume)),
    }
    lines.join("\n")
}
