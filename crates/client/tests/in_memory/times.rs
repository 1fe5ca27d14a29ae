//! A time that a program sets on a file that it has just written, in whichever order the requests reach the metadata group, and a close
//! that comes while the session commits size and time.

use bytes::Bytes;
use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Notify, RwLock};
use weft_client::fake::FakeCluster;
use weft_client::mutants::{Mutant, plant};
use weft_client::shell::network::{DataAnswer, DataCall, LocalFuture, Network, NoAnswer};
use weft_client::{Access, Client, ConnectOptions, Durability, block_on};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::namespace::{AttributeChange, Credentials, Mutation, TimeChange};
use weft_types::{ChunkSize, InodeNumber, Timestamp};

const PAST: Timestamp = Timestamp { seconds: 1_000, nanoseconds: 5 };
const FUTURE: Timestamp = Timestamp { seconds: 1 << 40, nanoseconds: 0 };
const SIZE: fn(&Mutation) -> bool = |mutation| matches!(mutation, Mutation::CommitSize { .. });
const TIME: fn(&Mutation) -> bool = |mutation| matches!(mutation, Mutation::SetAttributes { .. });

/// A network on which some mutations are late.
struct Delaying {
    network: Rc<dyn Network>,
    is_late: fn(&Mutation) -> bool,
}

impl Network for Delaying {
    fn data(&self, call: DataCall, on_answer: Box<dyn FnOnce(DataAnswer)>) {
        self.network.data(call, on_answer);
    }

    fn control(
        &self,
        address: SocketAddr,
        request: ControlRequest,
        deadline: Duration,
    ) -> LocalFuture<Result<ControlReply, NoAnswer>> {
        let is_late = matches!(&request, ControlRequest::Mutate { mutation, .. } if (self.is_late)(mutation));
        let network = Rc::clone(&self.network);
        Box::pin(async move {
            if is_late {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            network.control(address, request, deadline).await
        })
    }

    fn keep_only(&self, addresses: &[SocketAddr]) {
        self.network.keep_only(addresses);
    }
}

/// The modification time that another host finds after the close.
fn time_after_setting(time: Timestamp, is_late: fn(&Mutation) -> bool) -> Timestamp {
    let cluster = FakeCluster::new("vms", ChunkSize::DEFAULT, 8);
    block_on(async {
        let options = ConnectOptions::new("/unused");
        let connect = |network| Client::connect_over(network, cluster.control_addresses(), &options, "vms", "/mnt");
        let client =
            connect(Rc::new(Delaying { network: cluster.network(), is_late }) as Rc<dyn Network>).await.unwrap();
        let other = connect(cluster.network()).await.unwrap();
        let made = client.create_file(InodeNumber::ROOT, b"a", 0o644, Credentials::default(), Access::Write);
        let file = made.await.unwrap().1;
        let inode = file.inode();
        file.write(0, Bytes::from(vec![1; 4096]), Durability::Volume).await.unwrap();
        let change = AttributeChange { modified: Some(TimeChange::To(time)), ..AttributeChange::default() };
        let answer = client.set_attributes(inode, change).await.unwrap();
        assert_eq!((answer.modified, answer.size_bytes), (time, 4096));
        file.close().await.unwrap();
        let found = other.attributes(inode).await.unwrap();
        assert_eq!(found.size_bytes, 4096);
        assert!(found.changed < FUTURE, "the time of the last change follows the clock");
        found.modified
    })
    .unwrap()
}

#[test]
fn a_time_that_is_set_after_a_write_stays() {
    for time in [PAST, FUTURE] {
        assert_eq!([SIZE, TIME].map(|is_late| time_after_setting(time, is_late)), [time; 2]);
    }
    plant(Some(Mutant::WriteTimeOverSetTime));
    let found = time_after_setting(PAST, SIZE);
    plant(None);
    assert_ne!(found, PAST, "the planted bug goes unnoticed");
}

#[test]
fn a_file_that_is_closed_during_its_upkeep_is_forgotten() {
    let cluster = FakeCluster::new("vms", ChunkSize::DEFAULT, 8);
    block_on(async {
        let (options, gate) = (ConnectOptions::new("/unused"), Rc::new(Gate::default()));
        let network = Rc::new(Gated { network: cluster.network(), gate: Rc::clone(&gate) });
        let client = Client::connect_over(network, cluster.control_addresses(), &options, "vms", "/mnt").await.unwrap();
        let made = client.create_file(InodeNumber::ROOT, b"a", 0o644, Credentials::default(), Access::Write);
        let file = made.await.unwrap().1;
        let inode = file.inode();
        file.write(0, Bytes::from(vec![1; 4096]), Durability::Volume).await.unwrap();

        // The upkeep ends with a query, and nothing else makes one here.
        let closed = gate.passage.write().await;
        gate.is_armed.set(true);
        gate.reached.notified().await;
        file.close().await.unwrap();
        assert!(client.has_open(inode), "the upkeep did not hold the file during the close");
        drop(closed);
        let forgotten = async {
            while client.has_open(inode) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), forgotten).await.expect("the closed file stays in the table");
    })
    .unwrap();
}

#[derive(Default)]
struct Gate {
    is_armed: Cell<bool>,
    reached: Notify,
    passage: RwLock<()>,
}

/// A network on which the first query after the gate is armed waits at it.
struct Gated {
    network: Rc<dyn Network>,
    gate: Rc<Gate>,
}

impl Network for Gated {
    fn data(&self, call: DataCall, on_answer: Box<dyn FnOnce(DataAnswer)>) {
        self.network.data(call, on_answer);
    }

    fn control(
        &self,
        address: SocketAddr,
        request: ControlRequest,
        deadline: Duration,
    ) -> LocalFuture<Result<ControlReply, NoAnswer>> {
        let (network, gate) = (Rc::clone(&self.network), Rc::clone(&self.gate));
        Box::pin(async move {
            if matches!(request, ControlRequest::Query { .. }) && gate.is_armed.replace(false) {
                gate.reached.notify_one();
                drop(gate.passage.read().await);
            }
            network.control(address, request, deadline).await
        })
    }

    fn keep_only(&self, addresses: &[SocketAddr]) {
        self.network.keep_only(addresses);
    }
}
