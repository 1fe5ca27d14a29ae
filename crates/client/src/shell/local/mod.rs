//! The data files that a mount holds of the node on its own machine, and for how long (design 15.3).
//!
//! Guarantees: the session's thread reads only what is in the page cache; files are closed when their node releases the disk or ends, and after
//! 30 s, so that deleted chunks free their space. Must not know: whether the bytes are right. The core verifies them.

mod cached;
mod inbox;
mod readers;
mod receiving;
mod ring;
mod slot_file;

use super::network::Network;
use crate::core::{Event, LocalRead};
use bytes::Bytes;
pub use cached::CachedRead;
use readers::Readers;
use ring::{EndedRead, RingJob, RingReader};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use slot_file::SlotFile;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::unix::pipe;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{OnceCell, Semaphore};
use weft_types::io_route::{IoRoute, RecentReads};
use weft_types::map::{ClusterMap, NodeState};
use weft_types::{ChunkId, DiskId, NodeId, SessionId};

const FILE_LIFETIME: Duration = Duration::from_secs(30);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Each is also a mapping, and Linux allows 65,530 of those by default.
const MOST_FILES: u64 = 32_768;
/// Each needs a socket until the node has answered.
const MOST_OPENS: usize = 64;
/// The copy of a larger read would delay the small ones on the ring's one thread.
const MOST_RING_BLOCKS: u16 = 16;
/// After so many misses in a row, only one of so many small reads looks at the page cache first. The ring serves cached blocks too.
const MISSES_OF_COLD_DISK: u32 = 8;

/// How a local read goes on.
pub enum Begun {
    Cached(Bytes),
    /// A copy thread is to try the page cache. [`LocalReplicas::tried`] takes it back.
    ForThread(CachedRead),
    /// It ends through the channel of ended reads.
    InRing,
    /// It needs [`LocalReplicas::read`].
    No(LocalRead),
}

/// Reads that need the same file wait for one open.
struct Slot {
    file: OnceCell<Option<Arc<SlotFile>>>,
    created: Instant,
}

#[derive(Default)]
struct LocalDisk {
    slots: RefCell<BTreeMap<ChunkId, Rc<Slot>>>,
    readers: Readers,
    ring: std::cell::OnceCell<Option<RingReader>>,
    misses: Cell<u32>,
    recent_misses: RefCell<RecentReads>,
    is_watched: Cell<bool>,
}

impl LocalDisk {
    fn file(&self, chunk: ChunkId) -> Option<Arc<SlotFile>> {
        self.slots.borrow().get(&chunk)?.file.get()?.clone()
    }

    fn files<'r>(&'r self, read: &'r LocalRead) -> impl Iterator<Item = Option<Arc<SlotFile>>> + 'r {
        read.runs.iter().map(|(_, chunk)| self.file(*chunk))
    }

    fn close(&self, chunk: ChunkId) {
        let slot = self.slots.borrow_mut().remove(&chunk);
        if let Some(file) = slot.and_then(|slot| slot.file.get()?.clone()) {
            self.readers.close(file);
        }
    }

    fn close_older_than(&self, age: Duration) {
        let now = Instant::now();
        let old: Vec<ChunkId> =
            self.slots.borrow().iter().filter(|(_, slot)| now - slot.created >= age).map(|(chunk, _)| *chunk).collect();
        old.into_iter().for_each(|chunk| self.close(chunk));
    }

    /// Runs while the disk has files.
    async fn watch(self: Rc<Self>, release: OwnedFd) {
        if let Ok(release) = pipe::Receiver::from_owned_fd(release) {
            while !self.slots.borrow().is_empty()
                && tokio::time::timeout(SWEEP_INTERVAL, release.readable()).await.is_err()
            {
                self.close_older_than(FILE_LIFETIME);
            }
        }
        self.close_older_than(Duration::ZERO);
        self.is_watched.set(false);
    }
}

pub struct LocalReplicas {
    network: Rc<dyn Network>,
    session: SessionId,
    bind: Option<IpAddr>,
    disks: RefCell<BTreeMap<DiskId, Rc<LocalDisk>>>,
    most_files: usize,
    opens: Semaphore,
    ended: UnboundedSender<EndedRead>,
}

impl LocalReplicas {
    pub fn new(
        network: Rc<dyn Network>,
        session: SessionId,
        bind: Option<IpAddr>,
        ended: UnboundedSender<EndedRead>,
    ) -> Rc<Self> {
        inbox::remove_abandoned(weft_proto::local::SOCKET_DIRECTORY.as_ref());
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        let limit = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).map_or(current, |()| maximum);
        let most_files = limit.map_or(MOST_FILES, |limit| MOST_FILES.min(limit / 2)) as usize;
        Rc::new(Self {
            network,
            session,
            bind,
            disks: RefCell::default(),
            most_files,
            opens: Semaphore::new(MOST_OPENS),
            ended,
        })
    }

    /// Of several nodes on one machine, as in `weft dev`, only one counts: that with the mount's own address, or else the first.
    pub fn node_in(&self, map: &ClusterMap) -> Option<NodeId> {
        let local =
            map.nodes.iter().filter(|node| node.state != NodeState::Removed && is_of_this_machine(node.data_address));
        local.min_by_key(|node| (Some(node.data_address.ip()) != self.bind, node.id)).map(|node| node.id)
    }

    /// Does what needs no task.
    pub fn begin(&self, read: LocalRead, is_for_thread: bool) -> Begun {
        let mut disks = self.disks.borrow_mut();
        let disk = disks.entry(read.replica.disk).or_default();
        let (for_ring, misses) = (self.for_ring(disk, &read), disk.misses.get());
        if for_ring.is_none() || misses < MISSES_OF_COLD_DISK || misses.is_multiple_of(MISSES_OF_COLD_DISK) {
            // The look that finds out whether a cold disk has become warm is not worth a thread.
            let is_for_thread = is_for_thread && (for_ring.is_none() || misses < MISSES_OF_COLD_DISK);
            if is_for_thread {
                let files: Option<Vec<_>> = disk.files(&read).collect();
                if let Some(files) = files {
                    return Begun::ForThread(CachedRead { read, files, ended: None });
                }
            } else if let Some(bytes) = cached::read_cached(&read, disk.files(&read)) {
                disk.misses.set(0);
                return Begun::Cached(bytes);
            }
        }
        self.missed(disk, read)
    }

    /// The event that ends it, or how it goes on after a miss.
    #[expect(clippy::result_large_err, reason = "the event is as large, and a box would cost every read an allocation")]
    pub fn tried(&self, CachedRead { read, files, ended }: CachedRead) -> Result<Event, Begun> {
        let mut disks = self.disks.borrow_mut();
        let disk = disks.entry(read.replica.disk).or_default();
        files.into_iter().filter_map(Arc::into_inner).for_each(|closed| disk.readers.close(Arc::new(closed)));
        ended.inspect(|_| disk.misses.set(0)).ok_or_else(|| self.missed(disk, read))
    }

    fn missed(&self, disk: &LocalDisk, read: LocalRead) -> Begun {
        disk.misses.update(|misses| misses.wrapping_add(1));
        let is_submitted = self.for_ring(disk, &read).is_some_and(|(ring, chunk)| {
            disk.file(chunk).is_some_and(|file| ring.submit(RingJob { ticket: read.ticket, file, run: read.blocks }))
        });
        if is_submitted { Begun::InRing } else { Begun::No(read) }
    }

    fn for_ring<'d>(&self, disk: &'d LocalDisk, read: &LocalRead) -> Option<(&'d RingReader, ChunkId)> {
        let start = || {
            let started = RingReader::start(self.ended.clone());
            started
                .inspect_err(|error| tracing::info!(%error, "io_uring is not available: threads carry out local reads"))
                .ok()
        };
        match read.runs[..] {
            [(run, chunk)] if run == read.blocks && run.count <= MOST_RING_BLOCKS => {
                Some((disk.ring.get_or_init(start).as_ref()?, chunk))
            }
            _ => None,
        }
    }

    /// The event that ends it. `None` when a file cannot be opened or read.
    pub async fn read(&self, read: LocalRead) -> Option<Event> {
        let disk = Rc::clone(self.disks.borrow_mut().entry(read.replica.disk).or_default());
        let mut files = Vec::with_capacity(read.runs.len());
        for &(_, chunk) in &read.runs {
            let slot = self.slot(&disk, chunk)?;
            files.push(slot.file.get_or_init(|| Box::pin(self.open(&disk, &read, chunk))).await.clone()?);
        }
        let route = match read.runs[..] {
            // A read through layers has many short runs, which a thread would read one after the other. The first read of a chunk comes here
            // for its file, also when it is cached.
            [(run, chunk)] if !files[0].is_cached(run) => {
                disk.recent_misses.borrow_mut().route(read.pg.volume, chunk, run, files[0].blocks())
            }
            _ => IoRoute::PageCache,
        };
        disk.readers.read(read, files, route).await
    }

    pub fn close(&self, read: &LocalRead) {
        if let Some(disk) = self.disks.borrow().get(&read.replica.disk) {
            read.runs.iter().for_each(|(_, chunk)| disk.close(*chunk));
        }
    }

    fn slot(&self, disk: &LocalDisk, chunk: ChunkId) -> Option<Rc<Slot>> {
        if let Some(slot) = disk.slots.borrow().get(&chunk) {
            return Some(Rc::clone(slot));
        }
        let held: usize =
            self.disks.borrow().values().map(|disk| disk.slots.borrow().len() + disk.readers.unclosed()).sum();
        let slot =
            (held < self.most_files).then(|| Rc::new(Slot { file: OnceCell::new(), created: Instant::now() }))?;
        disk.slots.borrow_mut().insert(chunk, Rc::clone(&slot));
        Some(slot)
    }

    async fn open(&self, disk: &Rc<LocalDisk>, read: &LocalRead, chunk: ChunkId) -> Option<Arc<SlotFile>> {
        let _permit = self.opens.acquire().await.ok()?;
        let opened = receiving::ask_for_file(&*self.network, self.session, read, chunk).await.and_then(|passed| {
            if !disk.is_watched.replace(true) {
                weft_transport::spawn_local(Rc::clone(disk).watch(passed.release));
            }
            SlotFile::new(passed.file, passed.place.offset_bytes, passed.place.length_bytes)
        });
        if let Err(error) = &opened {
            tracing::debug!(%chunk, %error, "the local node passed no file");
            disk.close(chunk);
        }
        opened.ok().map(Arc::new)
    }
}

/// Sends no packet. Binding alone would not tell, because `ip_nonlocal_bind` lets a socket bind any address.
fn is_of_this_machine(address: SocketAddr) -> bool {
    let ip = address.ip();
    let source = || {
        let socket = UdpSocket::bind(if ip.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
        socket.connect(address)?;
        socket.local_addr()
    };
    let is_strict = || {
        let setting =
            if ip.is_ipv4() { "/proc/sys/net/ipv4/ip_nonlocal_bind" } else { "/proc/sys/net/ipv6/ip_nonlocal_bind" };
        !std::fs::read(setting).is_ok_and(|value| value.starts_with(b"1"))
    };
    UdpSocket::bind((ip, 0)).is_ok()
        && (is_strict() || source().is_ok_and(|source| source.ip() == ip || source.ip().is_loopback()))
}
