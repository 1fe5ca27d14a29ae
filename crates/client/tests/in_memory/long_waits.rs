//! A request that is told "not yet" for long, beside many others of its session.

use std::time::Duration;
use tokio::time::timeout;
use weft_client::fake::FakeCluster;
use weft_client::{Client, ConnectOptions, block_on};
use weft_proto::namespace::{AttributeChange, Credentials, NamespaceReply, NewInode};
use weft_proto::snapshots::{NewName, SealInto, SnapshotChange};
use weft_types::limits::MAX_REMEMBERED_REPLIES;
use weft_types::{ChunkSize, InodeNumber};

const ROOT: InodeNumber = InodeNumber::ROOT;
/// Who has no answer by then waits for something.
const A_WHILE: Duration = Duration::from_millis(500);

#[test]
fn a_request_that_waits_for_long_makes_no_other_one_fail() {
    let cluster = FakeCluster::new("vms", ChunkSize::DEFAULT, 8);
    block_on(async {
        let options = ConnectOptions::new("/unused");
        let client = Client::connect_over(cluster.network(), cluster.control_addresses(), &options, "vms", "/mnt")
            .await
            .unwrap();
        let make = async |parent, name: &[u8]| {
            client
                .create(parent, name, NewInode::Directory, 0o755, Credentials::default())
                .await
                .unwrap()
                .attributes
                .inode
        };
        let (held, free) = (make(ROOT, b"held").await, make(ROOT, b"free").await);
        let into = SealInto::Clone(NewName { parent: ROOT, name: b"clone".into() });
        let hold =
            client.snapshots().change(SnapshotChange::Hold { base: ROOT, path: vec![b"held".into()], into }).await;
        let Ok(NamespaceReply::Hold(Some(hold))) = hold else { panic!("no hold: {hold:?}") };
        let mut waiting = std::pin::pin!(make(held, b"late"));
        assert!(timeout(A_WHILE, &mut waiting).await.is_err(), "a name is made in a directory that is held");

        let change =
            || client.set_attributes(free, AttributeChange { mode: Some(0o700), ..AttributeChange::default() });
        for _ in 0..=MAX_REMEMBERED_REPLIES {
            let Ok(changed) = timeout(A_WHILE, change()).await else { break };
            changed.unwrap();
        }
        client.snapshots().change(SnapshotChange::Seal { hold: hold.id }).await.unwrap();
        waiting.await;
        change().await.unwrap();
    })
    .unwrap();
}
