//! Two mounts under a real kernel. One moves directories that the other has cached.

use super::mutants::{Mutant, plant};
use crate::{Connector, MountOptions, Mounted, mount_with};
use rustix::fs::{AtFlags, renameat, unlinkat};
use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::Mutex;
use weft_client::fake::FakeCluster;
use weft_client::shell::network::{DataAnswer, DataCall, LocalFuture, Network, NoAnswer};
use weft_client::{Client, ConnectOptions};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::names::{Fact, NameLease, NamesVersion};
use weft_proto::namespace::{Mutation, NamespaceReply, Query};
use weft_types::ChunkSize;

#[derive(Default)]
struct Switches {
    /// Renames wait for it.
    gate: Mutex<()>,
    has_seen_rename: AtomicBool,
    /// Nothing recalls them, so the other host has to be idle.
    gives_leases: AtomicBool,
}

struct Switched(Rc<dyn Network>, Arc<Switches>);

impl Network for Switched {
    fn data(&self, call: DataCall, on_answer: Box<dyn FnOnce(DataAnswer)>) {
        self.0.data(call, on_answer);
    }

    fn control(
        &self,
        address: SocketAddr,
        request: ControlRequest,
        deadline: Duration,
    ) -> LocalFuture<Result<ControlReply, NoAnswer>> {
        let (network, switches, (request, tenant)) = (Rc::clone(&self.0), Arc::clone(&self.1), request.without_lease());
        Box::pin(async move {
            if matches!(request, ControlRequest::Mutate { mutation: Mutation::Rename { .. }, .. }) {
                switches.has_seen_rename.store(true, Ordering::SeqCst);
                drop(switches.gate.lock().await);
            }
            let answer = network.control(address, request.clone(), deadline).await?;
            if tenant.is_some()
                && switches.gives_leases.load(Ordering::SeqCst)
                && let (ControlRequest::Query { query, .. }, ControlReply::Namespace(reply)) = (request, &answer)
                && let Ok(NamespaceReply::Record(record)) = &**reply
            {
                let mut facts =
                    vec![Fact::Inode { record: record.clone(), has_xattrs: false, is_empty_directory: false }];
                if let Query::Lookup { parent, name } = query {
                    facts.push(Fact::Name { parent, name, inode: Some(record.attributes.inode) });
                }
                let lease = NameLease { since: NamesVersion::default(), version: NamesVersion::default(), facts };
                return Ok(ControlReply::Leased { lease, reply: reply.clone() });
            }
            Ok(answer)
        })
    }

    fn keep_only(&self, addresses: &[SocketAddr]) {
        self.0.keep_only(addresses);
    }
}

struct Host {
    mounted: Option<Mounted>,
    directory: TempDir,
    switches: Arc<Switches>,
}

impl Host {
    fn mount(cluster: &FakeCluster, bug: Option<Mutant>) -> Self {
        let (cluster, directory, switches) =
            (cluster.clone(), tempfile::tempdir().unwrap(), Arc::<Switches>::default());
        let shared = Arc::clone(&switches);
        let connector: Connector = Box::new(move |options, volume, mount_point| {
            plant(bug);
            Box::pin(async move {
                let network = Rc::new(Switched(cluster.network(), shared));
                Client::connect_over(network, cluster.control_addresses(), &options, &volume, &mount_point).await
            })
        });
        let options = MountOptions::new(ConnectOptions::new("/unused"), "vms", directory.path());
        Self { mounted: Some(mount_with(options, connector).unwrap()), directory, switches }
    }

    /// It has made `old/d/e` and holds `d` open, and another host has moved that to `new/d`.
    fn after_a_move(bug: Option<Mutant>) -> (Self, File) {
        let cluster = FakeCluster::new("vms", ChunkSize::DEFAULT, 16);
        let (host, other) = (Self::mount(&cluster, bug), Self::mount(&cluster, None));
        for name in ["old/d/e", "new", "from/x", "to"] {
            fs::create_dir_all(host.path(name)).unwrap();
        }
        let held = File::open(host.path("old/d")).unwrap();
        fs::rename(other.path("old/d"), other.path("new/d")).unwrap();
        (host, held)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// While another thread holds the kernel's rename lock.
    fn during_a_rename<T>(&self, work: impl FnOnce() -> T) -> T {
        let (from, to) = (self.path("from/x"), self.path("to/x"));
        std::thread::scope(|scope| {
            let _closed = self.switches.gate.blocking_lock();
            let renaming = scope.spawn(|| fs::rename(from, to).unwrap());
            while !self.switches.has_seen_rename.load(Ordering::SeqCst) && !renaming.is_finished() {
                std::thread::sleep(Duration::from_millis(1));
            }
            work()
        })
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // A panic here would abort a test that has failed already.
        let _ = self.mounted.take().map(Mounted::unmount);
    }
}

fn can_mount() -> bool {
    let can = rustix::process::geteuid().is_root() && Path::new("/dev/fuse").exists();
    if !can {
        weft_types::test_notes::skipped("mounting needs root and /dev/fuse");
    }
    can
}

#[test]
fn a_directory_that_another_host_has_moved_gives_no_estale() {
    if !can_mount() {
        return;
    }
    let calls: [fn(&Host) -> std::io::Result<()>; 6] = [
        |host| {
            host.during_a_rename(|| fs::create_dir(host.path("new/d")))
                .or_else(|error| if error.raw_os_error() == Some(libc::EEXIST) { Ok(()) } else { Err(error) })
        },
        |host| fs::rename(host.path("new/d"), host.path("old/d")),
        |host| Ok(renameat(File::open(host.path("new"))?, "d", File::open(host.path("to"))?, "d")?),
        |host| host.during_a_rename(|| fs::create_dir(host.path("new/d/e/f"))),
        |host| host.during_a_rename(|| fs::remove_dir(host.path("new/d/e"))),
        |host| host.during_a_rename(|| fs::read_dir(host.path("new/d")).map(|names| assert_eq!(names.count(), 1))),
    ];
    for (number, call) in calls.into_iter().enumerate() {
        for (bug, errno) in [(None, None), (Some(Mutant::RepeatMovedDirectory), Some(libc::ESTALE))] {
            let (host, _held) = Host::after_a_move(bug);
            assert_eq!(call(&host).err().and_then(|error| error.raw_os_error()), errno, "call {number} with {bug:?}");
        }
    }
}

#[test]
fn an_open_directory_follows_the_moves_of_both_hosts() {
    if !can_mount() {
        return;
    }
    let (host, held) = Host::after_a_move(None);
    fs::rename(host.path("new/d"), host.path("to/d")).unwrap();
    // It asks nothing about the directory that it finds, just like a lookup that has failed.
    fs::read_link(host.path("to/d")).unwrap_err();
    assert_eq!(fs::metadata(host.path("to/d")).unwrap().ino(), held.metadata().unwrap().ino());
    assert_eq!(fs::read_link(format!("/proc/self/fd/{}", held.as_raw_fd())).unwrap(), host.path("to/d"));
}

#[test]
fn a_name_that_is_removed_through_an_alias_is_gone_from_the_directory() {
    if !can_mount() {
        return;
    }
    let stays = |bug| {
        let (host, _held) = Host::after_a_move(bug);
        let alias = host.during_a_rename(|| File::open(host.path("new/d")).unwrap());
        let file = host.path("new/d/file");
        fs::write(host.path("kept"), "").and_then(|()| fs::hard_link(host.path("kept"), &file)).unwrap();
        host.switches.gives_leases.store(true, Ordering::SeqCst);
        assert!(file.exists());
        host.switches.gives_leases.store(false, Ordering::SeqCst);
        let directory = File::open(host.path("new/d")).unwrap();
        unlinkat(&alias, "file", AtFlags::empty()).unwrap();
        rustix::fs::statat(&directory, "file", AtFlags::empty()).is_ok()
    };
    assert!(!stays(None));
    // On a busy machine a loan can end before it is used.
    assert!((0..20).any(|_| stays(Some(Mutant::RemoveLentNameThroughAlias))), "the planted bug goes unnoticed");
}
