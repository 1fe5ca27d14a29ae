//! The thread itself: how it starts, what it waits for, how it ends.
//!
//! Guarantees: an error at the start is returned by [`spawn`]; after that the thread ends only by `ToData::Stop`, by the
//! loss of the control thread, or by a panic, and says so with `ToControl::Ended` unless it was asked to. A clean stop
//! marks the disks only after everything is synced and nothing more can be appended.

use super::replication_port::ReplicationPort;
use super::server::Server;
use super::thread_host::ThreadHost;
use crate::bridge::{DataStatus, ToControl, ToData};
use crate::data::disks::opening::OpenedDisks;
use crate::data::handle::DataNodeHandle;
use crate::data::jobs::Completion;
use crate::data::rest::RESTING_TICK_INTERVAL;
use crate::data::settings::NodeSettings;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::oneshot;
use tokio::task::LocalSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use weft_replication::TICK_INTERVAL;
use weft_transport::quic::BindError;
use weft_transport::{Credentials, Endpoint, EndpointConfig};
use weft_types::ShardIndex;
use weft_types::limits::STOP_DRAIN_TIMEOUT;

/// Finished jobs on their way back. Jobs in flight are bounded elsewhere; a worker that finds this full waits.
const COMPLETIONS: usize = 1024;
/// Things taken from one queue before the turn ends, so that no queue starves the others.
const MAX_PER_TURN: usize = 256;

/// Lets the transport send what is queued before the connections are closed.
const LAST_ANSWERS: Duration = Duration::from_millis(20);

/// What a data thread is started with.
pub struct DataConfig {
    pub settings: NodeSettings,
    /// Address of the data port. Port 0 picks a free one (tests).
    pub endpoint: EndpointConfig,
    /// A second address for the same port, which only nodes use.
    pub replication_listen: Option<std::net::IpAddr>,
    /// Where the other nodes were on that network when this one last ran.
    pub replication_peers: Vec<(weft_types::NodeId, std::net::IpAddr)>,
    pub credentials: Credentials,
    pub disks: OpenedDisks,
}

/// A running data thread.
pub struct DataThread {
    /// Where its data port is.
    pub address: SocketAddr,
    pub join: JoinHandle<()>,
}

#[derive(Debug, thiserror::Error)]
pub enum SpawnError {
    #[error("cannot start the data thread: {0}")]
    Thread(#[from] std::io::Error),
    #[error(transparent)]
    Bind(#[from] BindError),
    #[error("the data thread ended while it started")]
    Ended,
}

/// Starts the data thread. It serves nothing before `ToData::Registered`, a map and a lease have come.
///
/// # Errors
/// When a thread cannot be started or the data port cannot be bound.
pub fn spawn(
    config: DataConfig,
    to_data: Receiver<ToData>,
    to_control: Sender<ToControl>,
    status: Arc<DataStatus>,
) -> Result<DataThread, SpawnError> {
    let (started, starting) = std::sync::mpsc::sync_channel(1);
    let planted = crate::mutants::active();
    let name = match config.settings.shard {
        ShardIndex::FIRST => "weft-data".to_owned(),
        shard => format!("weft-data-{shard}"),
    };
    let join = std::thread::Builder::new().name(name).spawn(move || {
        crate::mutants::plant(planted);
        let ended = EndedNotice { to_control: to_control.clone(), asked_to: false };
        run(config, to_data, to_control, status, &started, ended);
    })?;
    let address = starting.recv().map_err(|_| SpawnError::Ended)??;
    Ok(DataThread { address, join })
}

/// Tells the control thread that this one is gone, also when it unwinds.
struct EndedNotice {
    to_control: Sender<ToControl>,
    asked_to: bool,
}

impl Drop for EndedNotice {
    fn drop(&mut self) {
        if !self.asked_to {
            let why = if std::thread::panicking() { "it panicked" } else { "the control thread is gone" };
            // A full queue: the control thread also sees that the thread has ended by its join handle.
            let _ = self.to_control.try_send(ToControl::Ended { why: why.to_owned() });
        }
    }
}

fn run(
    config: DataConfig,
    to_data: Receiver<ToData>,
    to_control: Sender<ToControl>,
    status: Arc<DataStatus>,
    started: &std::sync::mpsc::SyncSender<Result<SocketAddr, SpawnError>>,
    mut ended: EndedNotice,
) {
    let runtime = weft_store::close_deleted_files_elsewhere()
        .and_then(|()| tokio::runtime::Builder::new_current_thread().enable_all().build());
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => return drop(started.send(Err(error.into()))),
    };
    let local = LocalSet::new();
    let stopped = local.block_on(&runtime, async {
        let (completed, completions) = channel(COMPLETIONS);
        let endpoint = match Endpoint::bind(config.endpoint, &config.credentials) {
            Ok(endpoint) => endpoint,
            Err(error) => return start_failed(started, error.into()),
        };
        let address = match endpoint.local_address() {
            Ok(address) => address,
            Err(error) => return start_failed(started, SpawnError::Thread(error)),
        };
        let node =
            match DataNodeHandle::start(ThreadHost { completed }, config.settings, config.disks, to_control, status) {
                Ok(node) => node,
                Err(error) => return start_failed(started, error.into()),
            };
        let second = config.replication_listen.map(|ip| {
            ReplicationPort::new(
                EndpointConfig { bind: (ip, address.port()).into(), ..config.endpoint },
                config.credentials,
                config.replication_peers,
            )
        });
        let server = Server::start(node, endpoint.clone(), second);
        if started.send(Ok(address)).is_err() {
            return None;
        }
        let answer = serve(&server, to_data, completions).await;
        server.dismantle();
        tokio::join!(endpoint.close("the node is stopping"), server.close_replication_port());
        answer
    });
    // Dropping the set ends every task of this thread before the answer says that it has ended.
    drop(local);
    drop(runtime);
    if let Some(done) = stopped {
        ended.asked_to = true;
        // The asker may be gone.
        let _ = done.send(());
    }
}

fn start_failed(
    started: &std::sync::mpsc::SyncSender<Result<SocketAddr, SpawnError>>,
    error: SpawnError,
) -> Option<oneshot::Sender<()>> {
    // The caller waits for exactly this message.
    let _ = started.send(Err(error));
    None
}

/// Runs until the clean stop, and gives back whom to answer; `None` when the control thread is gone.
async fn serve(
    server: &Rc<Server>,
    mut to_data: Receiver<ToData>,
    mut completions: Receiver<Completion>,
) -> Option<oneshot::Sender<()>> {
    let node = server.node();
    let mut tick = interval(TICK_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // SAFETY: it owns the descriptor, which nothing closes or replaces before it is dropped.
    let ring = node
        .ring_descriptor()
        .and_then(|ring| unsafe { AsyncFd::register_with_interest(ring, Interest::READABLE) }.ok());
    let mut stopping: Option<(oneshot::Sender<()>, Instant)> = None;
    loop {
        let rests = server.may_rest();
        let wait = server.next_release_in().or(rests.then_some(RESTING_TICK_INTERVAL));
        let timer = async {
            match wait {
                Some(wait) => sleep(wait).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            // In this order: a lease or a map must not wait behind a flood of finished reads.
            biased;
            message = to_data.recv() => {
                let mut next = Some(message?);
                let mut taken = 0;
                while let Some(message) = next.take() {
                    match message {
                        ToData::Stop { done } => {
                            node.begin_stop();
                            stopping.get_or_insert((done, Instant::now() + STOP_DRAIN_TIMEOUT));
                        }
                        ToData::Credentials(credentials) => server.renew(&credentials),
                        ToData::Report { reply } => drop(reply.send(server.report())),
                        ToData::AddDisk { disk, done } => {
                            let added = node.add_disk(*disk);
                            server.announce_disks();
                            drop(done.send(added));
                        }
                        message => control_message(server, message),
                    }
                    taken += 1;
                    if taken < MAX_PER_TURN {
                        next = to_data.try_recv().ok();
                    }
                }
            }
            Some(completion) = completions.recv() => {
                node.complete(completion);
                for _ in 1..MAX_PER_TURN {
                    let Ok(completion) = completions.try_recv() else { break };
                    node.complete(completion);
                }
            }
            () = reads_done(ring.as_ref()) => {}
            _ = tick.tick(), if !rests => node.tick(),
            () = timer => {}
            () = server.news() => {}
        }
        // Each lease wakes the thread anyway. To wake it costs more than a tick does.
        if rests {
            node.tick();
        }
        server.settle();
        if stopping.as_ref().is_some_and(|(_, by)| Instant::now() >= *by || node.is_drained()) {
            node.stop_appending();
            // What was answered just now leaves before the connections are closed.
            sleep(LAST_ANSWERS).await;
            server.disconnect();
            node.sync_and_mark();
            return stopping.map(|(done, _)| done);
        }
    }
}

/// The turn that follows takes them from the ring.
async fn reads_done(ring: Option<&AsyncFd<OwnedFd>>) {
    match ring {
        Some(ring) => drop(ring.readable().await.map(|mut ready| ready.clear_ready())),
        None => std::future::pending().await,
    }
}

fn control_message(server: &Rc<Server>, message: ToData) {
    let is_map = matches!(message, ToData::Map(_));
    server.node().control(message);
    if is_map {
        server.connect_peers();
    }
}
