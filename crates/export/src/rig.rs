//! Test support: a cluster in memory that has one image, and connections to a server under test.

#![allow(clippy::missing_panics_doc, reason = "a failure here fails the test")]

use crate::{Disks, Locking, Socket};
use bytes::Bytes;
use std::rc::Rc;
use std::time::Duration;
use tokio::net::UnixStream;
use weft_client::fake::FakeCluster;
use weft_client::{Access, Client, ConnectOptions, OpenContents};
use weft_proto::namespace::Credentials;
use weft_types::{ChunkSize, InodeNumber, SessionKind};

pub const IMAGE: &str = "disk.raw";
pub const IMAGE_BYTES: u64 = 4 << 20;
/// The latency of a request that stalls. Others take microseconds.
pub const STALL: Duration = Duration::from_millis(900);

pub struct Rig {
    pub cluster: FakeCluster,
    /// The session of a mount.
    pub mount: Client,
    pub image: InodeNumber,
}

async fn connect(cluster: &FakeCluster, mount_point: &str) -> Client {
    let options = ConnectOptions::new("/unused");
    Client::connect_over(cluster.network(), cluster.control_addresses(), &options, "vms", mount_point).await.unwrap()
}

impl Rig {
    pub fn run<T>(test: impl AsyncFnOnce(&Self) -> T) -> T {
        let outcome = weft_client::block_on(async {
            let cluster = FakeCluster::new("vms", ChunkSize::new(64 << 10).unwrap(), 8);
            let mount = connect(&cluster, "/mnt").await;
            let created =
                mount.create_file(InodeNumber::ROOT, IMAGE.as_bytes(), 0o644, Credentials::default(), Access::Write);
            let (record, file) = created.await.unwrap();
            file.truncate(IMAGE_BYTES).await.unwrap();
            file.close().await.unwrap();
            test(&Self { cluster, mount, image: record.attributes.inode }).await
        });
        outcome.unwrap()
    }

    /// Those of another gateway.
    pub async fn disks(&self, locking: Locking) -> Rc<Disks> {
        Disks::new(connect(&self.cluster, &SessionKind::mount_point_of_service("test")).await, locking)
    }

    /// Of the image, as the mount reads it.
    pub async fn read(&self, offset: u64, length_bytes: u32) -> Bytes {
        let file = self.mount.open(self.image, Access::Read, OpenContents::Keep).await.unwrap();
        file.read(offset, length_bytes).await.unwrap()
    }

    /// The data requests that `send` causes take [`STALL`]. Later ones overtake them.
    pub async fn stalling(&self, send: impl Future<Output = ()>) {
        self.cluster.set_faults(|faults| faults.latency = STALL);
        send.await;
        settle().await;
        self.cluster.set_faults(|faults| faults.latency = Duration::ZERO);
    }
}

/// Lets the other tasks of this thread do what they can do at once.
pub async fn settle() {
    for _ in 0..5 {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// The server's end and the client's.
#[must_use]
pub fn connection() -> (Socket, UnixStream) {
    let (server, client) = UnixStream::pair().unwrap();
    (Socket::new(server), client)
}

/// `holds` has to be true, and false once the bug is planted.
pub fn holds_but_for<Bug: Copy + std::fmt::Debug>(plant: fn(Option<Bug>), bug: Bug, holds: impl AsyncFn(&Rig) -> bool) {
    for planted in [None, Some(bug)] {
        plant(planted);
        assert_eq!(Rig::run(&holds), planted.is_none(), "with {planted:?}");
    }
    plant(None);
}
