//! The data thread as a node's [`Host`]: the machine's clock, tokio, the network and real threads.

use super::link::PeerLink;
use super::workers::Workers;
use crate::data::disks::opening::NodeDisk;
use crate::data::host::{self, CallAnswer, Host};
use crate::data::jobs::Completion;
use bytes::Bytes;
use std::future::Future;
use std::io;
use std::time::Duration;
use tokio::sync::mpsc::Sender;
use weft_local::clock::boot_time;
use weft_proto::data::{DataReply, DataRequest};
use weft_proto::frame::Service;
use weft_store::ReadRing;
use weft_transport::{Payload, Replier};
use weft_types::{BootTime, DataError};

/// For tests and benchmarks of the threads that take the place of io_uring.
const NO_RING_VARIABLE: &str = "WEFT_NO_IO_URING";

#[derive(Clone)]
pub(crate) struct ThreadHost {
    pub(crate) completed: Sender<Completion>,
}

impl Host for ThreadHost {
    type Disk = NodeDisk;
    type Link = PeerLink;
    type Replier = Replier;
    type Pool = Workers<Completion>;

    fn now(&self) -> BootTime {
        boot_time()
    }

    fn wall_seconds(&self) -> u64 {
        u64::try_from(weft_local::clock::wall_clock().seconds).unwrap_or(0)
    }

    fn read_ring<T>(&self) -> Option<ReadRing<NodeDisk, T>> {
        if std::env::var_os(NO_RING_VARIABLE).is_some() {
            return None;
        }
        ReadRing::new()
            .inspect_err(|error| tracing::info!(%error, "io_uring is not available: threads carry out cold reads"))
            .ok()
    }

    fn pool(&self, name: &'static str, threads: usize, queue: usize) -> io::Result<Self::Pool> {
        Workers::start(name, threads, queue, &self.completed)
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        weft_transport::spawn_local(task);
    }

    fn sleep(&self, time: Duration) -> impl Future<Output = ()> + 'static {
        tokio::time::sleep(time)
    }

    fn call(
        &self,
        link: &PeerLink,
        request: &DataRequest,
        payload: Bytes,
        deadline: Duration,
    ) -> impl Future<Output = CallAnswer> + 'static {
        let (link, request) = (link.connection.clone(), request.clone());
        async move { link.call::<_, Result<DataReply, DataError>>(Service::Data, &request, payload, deadline).await.ok() }
    }
}

impl host::Replier for Replier {
    fn reply(self, result: &Result<DataReply, DataError>, payload: Payload) {
        Self::reply(self, result, payload);
    }
}
