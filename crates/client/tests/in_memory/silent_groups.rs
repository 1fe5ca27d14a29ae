//! A change of attributes while the placement groups do not say how much room the file takes.

use bytes::Bytes;
use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;
use weft_client::fake::FakeCluster;
use weft_client::shell::network::{DataAnswer, DataCall, LocalFuture, Network, NoAnswer};
use weft_client::{Access, Client, ConnectOptions, Durability, block_on};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::data::DataRequest;
use weft_proto::names::{Fact, NameLease, NamesVersion};
use weft_proto::namespace::{AttributeChange, Credentials, NamespaceReply, Query};
use weft_types::{ChunkSize, InodeNumber};

type OnAnswer = Box<dyn FnOnce(DataAnswer)>;

/// Answers no question about extents, and gives the lease on one file that the fake cluster does not give.
struct Silent {
    network: Rc<dyn Network>,
    leased: Cell<InodeNumber>,
    unanswered: RefCell<Vec<OnAnswer>>,
}

impl Network for Silent {
    fn data(&self, call: DataCall, on_answer: OnAnswer) {
        match call.request {
            DataRequest::ObjectExtent { .. } => self.unanswered.borrow_mut().push(on_answer),
            _ => self.network.data(call, on_answer),
        }
    }

    fn control(
        &self,
        address: SocketAddr,
        request: ControlRequest,
        deadline: Duration,
    ) -> LocalFuture<Result<ControlReply, NoAnswer>> {
        let ControlRequest::Leased { volume, .. } = request else {
            return self.network.control(address, request, deadline);
        };
        let (network, query) = (Rc::clone(&self.network), Query::Attributes { inode: self.leased.get() });
        Box::pin(async move {
            let reply = network.control(address, request.without_lease().0, deadline).await?;
            let found = network.control(address, ControlRequest::Query { volume, query }, deadline).await?;
            let (ControlReply::Namespace(reply), ControlReply::Namespace(found)) = (reply, found) else {
                panic!("the fake cluster refuses");
            };
            let Ok(NamespaceReply::Record(record)) = *found else { panic!("no record: {found:?}") };
            let facts = vec![Fact::Inode { record, has_xattrs: false, is_empty_directory: false }];
            let version = NamesVersion::default();
            Ok(ControlReply::Leased { lease: NameLease { since: version, version, facts }, reply })
        })
    }

    fn keep_only(&self, addresses: &[SocketAddr]) {
        self.network.keep_only(addresses);
    }
}

#[test]
fn a_chmod_waits_once_for_a_silent_group_and_shows_a_guess() {
    let cluster = FakeCluster::new("vms", ChunkSize::DEFAULT, 8);
    block_on(async {
        let (leased, unanswered) = (Cell::new(InodeNumber::ROOT), RefCell::default());
        let network = Rc::new(Silent { network: cluster.network(), leased, unanswered });
        let (options, addresses) = (ConnectOptions::new("/unused"), cluster.control_addresses());
        let client = Client::connect_over(Rc::clone(&network) as Rc<dyn Network>, addresses, &options, "vms", "/mnt");
        let client = client.await.unwrap();
        client.names().borrow_mut().turn_on();
        let made = client.create_file(InodeNumber::ROOT, b"a", 0o644, Credentials::default(), Access::Write);
        let file = made.await.unwrap().1;
        network.leased.set(file.inode());
        client.attributes(file.inode()).await.unwrap();
        file.write(0, Bytes::from(vec![1; 5000]), Durability::Volume).await.unwrap();

        let change = AttributeChange { mode: Some(0o600), ..AttributeChange::default() };
        let shown = client.set_attributes(file.inode(), change).await.unwrap();
        assert_eq!((shown.mode, shown.size_bytes, shown.allocated_bytes), (0o600, 5000, 8192));
        assert_eq!(network.unanswered.borrow().len(), 1, "each question is waited for until patience ends");
    })
    .unwrap();
}
