//! `weft dev` itself: starts everything, says so, waits for a signal, stops everything.

use crate::interrupt::Interrupt;
use crate::start::{self, Sizes};
use crate::state::{Layout, State, default_memory_mib};
use crate::{Progress, preflight, resume, stop};
use std::path::{Path, PathBuf};
use std::time::Duration;
use weft_command::{Outcome, While, mount_point as place, mounts, process};

/// Pause between two looks at the processes.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

const DEFAULT_NODES: u8 = 3;
const DEFAULT_JOURNAL_MIB: u32 = 256;

/// The number of nodes and all sizes are fixed when the directory is first used.
pub struct RunOptions {
    /// `None`: as many as the directory has, or three in a new one.
    pub nodes: Option<u8>,
    pub mount_point: PathBuf,
    pub journal_mib: Option<u32>,
    pub memory_mib: Option<u32>,
    pub no_local_reads: bool,
    /// Both of each node.
    pub disks: Option<u8>,
    pub data_threads: Option<u8>,
}

/// # Errors
/// When something does not hold or does not start; then everything that was started is stopped again.
pub fn run(layout: &Layout, options: &RunOptions, progress: Progress) -> Outcome {
    let mount_point = mounts::normalize(&options.mount_point);
    place::check_machine()?;
    preflight::data_directory(&layout.root)?;
    let _lock = layout.lock_foreground()?;
    let asked = options.nodes.unwrap_or(DEFAULT_NODES);
    let fresh = !restore_state(layout, asked, progress)?;
    let nodes = if fresh { (1..=asked).map(|number| layout.node(number)).collect() } else { layout.load()?.nodes };
    if !fresh {
        if let Some(asked) = options.nodes {
            preflight::node_count(nodes.len(), asked, &layout.root)?;
        }
        end_leftovers(layout, progress)?;
    }
    place::prepare(&mount_point)?;
    preflight::ports(&nodes)?;
    let _addresses = preflight::claim_addresses()?;
    let sizes = Sizes {
        journal_mib: options.journal_mib.unwrap_or(DEFAULT_JOURNAL_MIB),
        memory_mib: options.memory_mib.unwrap_or_else(default_memory_mib),
        disks: options.disks.unwrap_or(1),
        data_threads: options.data_threads.unwrap_or(1),
    };
    if let Some(medium) = weft_node::volatile::in_memory(&layout.root) {
        weft_node::volatile::allow();
        progress(&format!("note: {} is in memory ({medium}), so a reboot deletes this cluster", layout.root.display()));
    }
    if fresh {
        preflight::free_space(&nodes, sizes)?;
        layout.create(asked, sizes.memory_mib)?;
    } else {
        preflight::warn_of_fixed_sizes(&layout.load()?, options, progress);
    }
    layout.change(|state| {
        state.no_local_reads = options.no_local_reads;
        Ok(())
    })?;
    let mut interrupt = Interrupt::listen()?;
    let served = serve(layout, sizes, &mount_point, &mut interrupt, progress);
    progress("stopping: unmounting, then stopping the nodes");
    let stopped = stop::everything(layout, progress);
    served.and(stopped)?;
    progress("stopped; all data are kept, and `weft dev` starts the cluster again");
    Ok(())
}

/// Whether there is a cluster here; one that lost its `dev.json` gets it again.
fn restore_state(layout: &Layout, asked_nodes: u8, progress: Progress) -> Outcome<bool> {
    if layout.has_state()? {
        return Ok(true);
    }
    let Some(found) = resume::remake(layout) else { return Ok(false) };
    let mut nodes = u8::try_from(found.nodes.len()).doing("count the nodes")?;
    if !resume::was_complete(layout) {
        // The power was cut in the first start: who had not joined yet joins now.
        nodes = nodes.max(asked_nodes);
    }
    progress(&format!("{} was lost, as by a power loss, and is rebuilt from the nodes", layout.state_file().display()));
    layout.create(nodes, found.memory_mib)?;
    Ok(true)
}

/// Processes of a run whose foreground command was killed.
fn end_leftovers(layout: &Layout, progress: Progress) -> Outcome {
    let state = layout.load()?;
    let left =
        state.nodes.iter().filter(|n| n.is_running()).count() + state.mounts.iter().filter(|m| m.is_running()).count();
    if left > 0 {
        progress(&format!("stopping {left} processes that an earlier `weft dev` left behind"));
    }
    stop::everything(layout, progress)
}

fn serve(layout: &Layout, sizes: Sizes, mount_point: &Path, interrupt: &mut Interrupt, progress: Progress) -> Outcome {
    let state = layout.load()?;
    progress(&format!("starting {} nodes in {}", state.nodes.len(), layout.root.display()));
    let admin = start::nodes(layout, sizes, interrupt, progress)?;
    let replicas = start::volume(&admin, &state.volume, state.nodes.len())?;
    start::mount(layout, &admin, &layout.mount(1, mount_point.to_path_buf()), &state.volume)?;
    drop(admin);
    announce(&state, replicas, mount_point, progress);
    let mut reported = Vec::new();
    while !interrupt.wait(WATCH_INTERVAL) {
        process::reap_children();
        report_ended(&layout.load()?, &mut reported, progress);
    }
    Ok(())
}

/// Says once of every process that it ended by itself. One that was killed on purpose has no process noted any more.
fn report_ended(state: &State, reported: &mut Vec<process::ProcessName>, progress: Progress) {
    let nodes = state.nodes.iter().filter_map(|n| Some((format!("node {}", n.number), n.process?, &n.log)));
    let mounts =
        state.mounts.iter().filter_map(|m| Some((format!("the mount of client {}", m.client), m.process?, &m.log)));
    for (who, process, log) in nodes.chain(mounts) {
        if !process.is_alive() && !reported.contains(&process) {
            progress(&format!("{who} (pid {}) ended; its log is {}", process.pid, log.display()));
            reported.push(process);
        }
    }
}

fn announce(state: &State, replicas: u8, mount_point: &Path, progress: Progress) {
    let here = std::env::current_dir().unwrap_or_default();
    let short = |path: &Path| path.strip_prefix(&here).unwrap_or(path).display().to_string();
    let program = std::env::current_exe().map_or_else(|_| "weft".to_owned(), |path| short(&path));
    let (nodes, mount) = (state.nodes.len(), short(mount_point));
    progress(&format!(
        "ready: volume `{}` ({replicas} replicas on {nodes} nodes) is mounted at {mount}; try `echo hello > {mount}/file`, \
         and in another terminal `{program} dev status`, `{program} dev kill {nodes}`, \
         `{program} image import DISK.qcow2 {}/disk.raw`; Ctrl-C stops everything",
        state.volume, state.volume
    ));
}
