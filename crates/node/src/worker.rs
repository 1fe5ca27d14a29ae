//! The process that does the work: opens everything, runs the data thread and the control thread, and ends.
//!
//! Guarantees: what a person must fix ends it with [`EXIT_NEEDS_A_PERSON`] before anything is served; any other end is
//! one that the parent answers with a new incarnation.

use crate::bridge::{BRIDGE_CAPACITY, DataStatus};
use crate::control::{self, ControlConfig, ControlError, DataSide, Exit, OpenedData};
use crate::data::{self, DataConfig, DataThread, NodeSettings, OpenDiskError, SpawnError};
use crate::disk_changes::DiskChanges;
use crate::disk_faults::{self, DiskFaults};
use crate::identity::{IdentityError, NodeIdentity, load_credentials};
use crate::place::Place;
use crate::privacy;
use crate::setup::{memory_plan, store_config};
use crate::shards::Shards;
use crate::supervisor::{EXIT_NEEDS_A_PERSON, die_with_parent};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot};
use weft_proto::control::RegisterDisk;
use weft_raft::{GroupConfig, OpenError};
use weft_transport::{EndpointConfig, Tcp};
use weft_types::ShardIndex;
use weft_types::limits::CONTROL_KEEP_ALIVE;

/// Worth another try by the parent.
const EXIT_RESTART: u8 = 1;

/// Why the worker could not start. `Display` is one sentence for a person.
#[derive(Debug, thiserror::Error)]
enum StartError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Disk(#[from] OpenDiskError),
    #[error(transparent)]
    Data(#[from] SpawnError),
    #[error(transparent)]
    Group(#[from] OpenError),
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error("{0}")]
    System(#[from] std::io::Error),
}

/// Whether the worker has a parent that watches it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Parent {
    None,
    Process(u32),
}

/// Runs the node of `place` in this process until it is told to stop or cannot go on; gives the exit status. Blocks;
/// must not be called on a runtime.
#[must_use]
pub fn run(place: &Place, parent: Parent) -> u8 {
    if let Parent::Process(id) = parent
        && let Err(error) = die_with_parent(id)
    {
        tracing::error!(%error, "this process must not outlive its parent");
        return EXIT_RESTART;
    }
    if parent == Parent::None {
        disk_faults::clear(&place.layout);
    }
    disk_faults::record_for(&place.layout);
    crate::watchdog::end_on_panic(EXIT_RESTART);
    match work(place, parent) {
        Ok(Exit::Stopped) => 0,
        Ok(Exit::Restart(why)) => {
            tracing::warn!(%why, "the worker process exits");
            EXIT_RESTART
        }
        Ok(Exit::NeedsAPerson(why)) => {
            tracing::error!(%why, "the node stops");
            leave_last_words(place, &why);
            EXIT_NEEDS_A_PERSON
        }
        Err(error) => {
            tracing::error!(%error, "the node cannot start");
            leave_last_words(place, &error.to_string());
            EXIT_NEEDS_A_PERSON
        }
    }
}

/// For the parent, which says it to whoever started the node.
fn leave_last_words(place: &Place, why: &str) {
    let file = place.layout.last_words_file();
    let written = std::fs::create_dir_all(place.layout.run()).and_then(|()| std::fs::write(file, why));
    if let Err(error) = written {
        tracing::warn!(%error, "the reason could not be passed on and is only in this log");
    }
}

/// Why the last worker of this place ended with [`EXIT_NEEDS_A_PERSON`]; taken away by asking.
#[must_use]
pub fn take_last_words(place: &Place) -> Option<String> {
    let file = place.layout.last_words_file();
    let words = std::fs::read_to_string(&file).ok()?;
    // If it stays, it is at worst said once more.
    let _ = std::fs::remove_file(&file);
    Some(words)
}

/// Leases and elections wait for nobody: this thread, and those that it starts from now on, get the processor before the data thread, which
/// was started earlier. Where that is not allowed a node that is flooded may lose its lease for a moment.
fn come_first() {
    const NICER_BY: i32 = 10;
    let nice = rustix::process::getpriority_process(None);
    if let Err(error) = nice.and_then(|nice| rustix::process::setpriority_process(None, nice - NICER_BY)) {
        tracing::debug!(%error, "heartbeats have no priority over data");
    }
}

/// A shell allows 1024 at first, and data files and TCP streams need more.
fn allow_all_descriptors() {
    let most = getrlimit(Resource::Nofile).maximum;
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: most, maximum: most }) {
        tracing::warn!(%error, "the limit of open files stays as it is");
    }
}

fn restart_without_descriptors(error: &std::io::Error) -> ! {
    tracing::error!(%error, "the worker process can open no more files and exits; raise `ulimit -Hn` or `fs.file-max`");
    std::process::exit(EXIT_RESTART.into())
}

fn work(place: &Place, parent: Parent) -> Result<Exit, StartError> {
    let Place { layout, config, .. } = place;
    let keys_were_open = privacy::close_to_others(place)?;
    let identity = NodeIdentity::load(layout)?;
    let credentials = load_credentials(layout, &identity)?;
    let memory = memory_plan(config);
    let group = GroupConfig {
        cache_bytes: memory.metadata_cache_bytes,
        ..GroupConfig::new(layout.raft(), identity.cluster, identity.node)?
    };
    let paths: Vec<PathBuf> = place.disks().collect();
    let store = store_config(config);
    allow_all_descriptors();
    weft_transport::polling::allow(!config.no_polling);
    let tcp = if config.quic_only { Tcp::Never } else { Tcp::Serve { peers: memory.tcp_peers } };
    let endpoint = |bind| EndpointConfig {
        tcp,
        mtu: config.max_packet_bytes,
        window_bytes: memory.window_bytes,
        ..EndpointConfig::new(bind)
    };
    let (queues, for_data): (Vec<_>, Vec<_>) = (0..config.data_threads).map(|_| mpsc::channel(BRIDGE_CAPACITY)).unzip();
    let (to_control, from_data) = mpsc::channel(BRIDGE_CAPACITY);
    let status: Vec<Arc<DataStatus>> = queues.iter().map(|_| Arc::default()).collect();
    let (cluster, node) = (identity.cluster, identity.node);
    let (data_endpoint, data_credentials) = (endpoint(config.data_address()), credentials.clone());
    let whole = NodeSettings {
        resync_bytes_per_second: u64::from(config.resync_mib_per_second) << 20,
        scrub_bytes_per_second: config.scrub_bytes_per_second(),
        beside_guests_bytes_per_second: config.beside_guests_bytes_per_second(),
        memory,
        ..NodeSettings::new(cluster, node)
    };
    let (data_status, disks_layout) = (status.clone(), layout.clone());
    let (settings, quic_only) = (place.clone(), config.quic_only);
    let replication_listen = config.replication_listen;
    let stored_peers = replication_listen.map(|_| crate::replication_peers::load(layout)).unwrap_or_default();
    let keeps_queue_open = to_control.clone();
    let start = move || -> Result<(Vec<DataThread>, Vec<RegisterDisk>), StartError> {
        let faults = DiskFaults::load(&disks_layout, data::boot_time());
        let mut disks = data::open_disks(&disks_layout, &paths, cluster, node, &store, &faults)?;
        disks.match_paths(&disks_layout);
        crate::ineffective::warn_of_disks(&settings);
        crate::shared_space::examine(disks.disks.iter().map(|disk| (disk.path.as_path(), disk.id)));
        crate::volatile::examine(&settings, disks.disks.iter().map(|disk| (disk.path.as_path(), disk.id)));
        // Not sooner: a limit that is too low to start with needs a person.
        weft_store::end_when_out_of_descriptors(restart_without_descriptors);
        let registrations = disks.registrations();
        let count = settings.config.data_threads;
        let mut threads = Vec::new();
        let shards = disks.split(count).into_iter().zip(for_data).zip(data_status);
        for (((disks, for_data), status), shard) in shards.zip((0..).map(ShardIndex)) {
            let settings = whole.of_shard(shard, count);
            let tcp = if quic_only { Tcp::Never } else { Tcp::Serve { peers: settings.memory.tcp_peers } };
            let endpoint = EndpointConfig { bind: shard.address(data_endpoint.bind), tcp, ..data_endpoint };
            let replication_peers = stored_peers.iter().map(|(peer, ports)| (*peer, ports.replication.ip())).collect();
            let credentials = data_credentials.clone();
            let config = DataConfig { settings, endpoint, replication_listen, replication_peers, credentials, disks };
            threads.push(data::spawn(config, for_data, to_control.clone(), status)?);
        }
        Ok((threads, registrations))
    };
    let (opened, opening) = oneshot::channel();
    // The metadata group does not wait for disks: on a busy one their recovery takes seconds.
    let starter = std::thread::Builder::new().name("weft-open".to_owned()).spawn(move || {
        let (told, threads) = match start() {
            Ok((threads, disks)) => (Ok(OpenedData { address: threads[0].address, disks }), threads),
            Err(error) => {
                // The control thread has to end for this reason, and not because the data thread's queue has closed.
                std::mem::forget(keeps_queue_open);
                (Err(error.to_string()), Vec::new())
            }
        };
        // Without a receiver the node is ending; the data thread then ends with its queue.
        drop(opened.send(told));
        threads
    })?;
    let data = DataSide { shards: Shards { queues, status }, from_data, opened: opening };
    let control = ControlConfig {
        layout: layout.clone(),
        identity,
        credentials,
        group,
        endpoint: EndpointConfig { keep_alive: CONTROL_KEEP_ALIVE, ..endpoint(config.control_address()) },
        replication_listen,
        join_address: config.join_address(),
        disk_changes: DiskChanges::new(place.clone(), cluster, node),
        keys_were_open,
        publish_as_process: matches!(parent, Parent::Process(_)).then(std::process::id),
    };
    come_first();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let exit = tokio::task::LocalSet::new().block_on(&runtime, async {
        let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        let stop = async {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
            // A clean stop waits for the disks to open. A migration can take hours, survives a crash, and no disk serves before it ends.
            if !starter.is_finished() && place.disks().any(|path| data::needs_migration(&path)) {
                tracing::info!("the node stops during a migration, which resumes at the next start");
                std::process::exit(0);
            }
        };
        Ok::<_, StartError>(control::run(control, data, stop).await?)
    })?;
    if exit != Exit::Stopped {
        // Dropping it would wait for blocking work, which may hang on a dead disk.
        runtime.shutdown_background();
    }
    // The data thread ends with its queue; a clean stop has waited for it already.
    if exit == Exit::Stopped
        && !starter.join().is_ok_and(|threads| threads.into_iter().all(|thread| thread.join.join().is_ok()))
    {
        tracing::error!("the data thread panicked while it stopped");
    }
    Ok(exit)
}
