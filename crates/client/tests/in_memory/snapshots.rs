//! What sessions do between a hold and its seal (design 8.2), against a cluster in memory.

use std::time::Duration;
use tokio::time::sleep;
use weft_client::fake::FakeCluster;
use weft_client::mutants::{Mutant, plant};
use weft_client::{Access, Client, ConnectOptions, Durability, FileHandle, block_on};
use weft_proto::namespace::{Credentials, NamespaceReply};
use weft_proto::snapshots::{NewSnapshot, SealInto, SnapshotChange};
use weft_types::{ChunkSize, ErrorKind, InodeNumber, SnapshotId};

const ROOT: InodeNumber = InodeNumber::ROOT;
/// A cluster in memory answers within microseconds.
const WAITS: Duration = Duration::from_millis(500);

async fn connect(cluster: &FakeCluster) -> Client {
    let mut options = ConnectOptions::new("/unused");
    options.fail_after = Some(4 * WAITS);
    Client::connect_over(cluster.network(), cluster.control_addresses(), &options, "vms", "/mnt").await.unwrap()
}

/// Lasts [`WAITS`] or longer. Unlike a single timer, it lets other tasks run even if the thread is held up.
async fn many_turns() {
    for _ in 0..20 {
        sleep(WAITS / 20).await;
    }
}

fn snapshot() -> NewSnapshot {
    NewSnapshot { name: "first".to_owned(), id: SnapshotId(1), taken: None }
}

/// `holds` gets a session that takes snapshots, and a file that another session has written and not flushed.
fn holds_but_for(bug: Mutant, holds: impl AsyncFn(&FakeCluster, &Client, &FileHandle) -> bool) {
    for planted in [None, Some(bug)] {
        plant(planted);
        let cluster = FakeCluster::new("vms", ChunkSize::new(64 << 10).unwrap(), 8);
        let held = block_on(async {
            let (writer, taker) = (connect(&cluster).await, connect(&cluster).await);
            let (_, file) = writer.create_file(ROOT, b"f", 0o644, Credentials::default(), Access::Write).await.unwrap();
            file.write(0, vec![7; 4096].into(), Durability::Volume).await.unwrap();
            holds(&cluster, &taker, &file).await
        });
        assert_eq!(held.unwrap(), planted.is_none(), "with {planted:?}");
    }
    plant(None);
}

#[test]
fn what_is_sealed_is_durable() {
    holds_but_for(Mutant::SealBeforeFlush, async |cluster, taker, _| {
        taker.snapshots().take(ROOT, &[], snapshot()).await.unwrap();
        !cluster.has_unflushed_writes()
    });
}

/// Others may know of the seal already, and write to the file's new object.
#[test]
fn a_session_that_has_paused_shows_nothing_that_it_reads() {
    holds_but_for(Mutant::ReadWhileHeld, async |_, taker, file| {
        let hold = SnapshotChange::Hold { base: ROOT, path: Vec::new(), into: SealInto::Snapshot(snapshot()) };
        taker.snapshots().change(hold).await.unwrap();
        for _ in 0..200 {
            tokio::select! {
                biased;
                read = file.read(0, 1) => match read {
                    Err(ErrorKind::TimedOut { .. }) => return true,
                    read => assert_eq!(read.unwrap()[..], [7]),
                },
                () = many_turns() => return true,
            }
            sleep(Duration::from_millis(5)).await;
        }
        false
    });
}

#[test]
fn nothing_is_sealed_while_a_write_that_has_timed_out_may_land() {
    holds_but_for(Mutant::PauseWithoutSettle, async |cluster, taker, file| {
        cluster.set_faults(|faults| faults.latency = Duration::from_secs(600));
        file.write(0, vec![8; 4096].into(), Durability::Volume).await.unwrap_err();
        let hold = SnapshotChange::Hold { base: ROOT, path: Vec::new(), into: SealInto::Snapshot(snapshot()) };
        let Ok(NamespaceReply::Hold(Some(state))) = taker.snapshots().change(hold).await else { panic!("no hold") };
        taker.snapshots().change(SnapshotChange::Seal { hold: state.id }).await.is_err()
    });
}
