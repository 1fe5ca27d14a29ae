//! A host with a guest is cut off while another takes snapshots every minute (design 4.4), played step by step.

use super::images::{File, User, read_all};
use super::snapshot_scripts::{Shop, Verdict, fill};
use crate::Fault;
use crate::bugs::{Bug, Planted};
use crate::faults::injection;
use crate::world::SECOND;
use weft_client::files::upkeep;
use weft_client::{Access, LockRequest};
use weft_meta::mutants::Mutant as Meta;
use weft_proto::namespace::{Credentials, LockWait};
use weft_types::{ErrorKind, InodeNumber, LockKind, LockOwner, LockRange};

const OLD: u8 = 7;
const NEW: u8 = 9;

async fn start_guest(user: User, name: &'static [u8]) -> Result<File, ErrorKind> {
    let (_, disk) =
        File::create(&user.files, InodeNumber::ROOT, name, 0o600, Credentials::default(), Access::Write).await?;
    let (owner, range) = (LockOwner(1), LockRange { first: 100, last: 101 });
    let request = LockRequest { owner, range, kind: LockKind::Shared, process_id: 1, wait: LockWait::No };
    disk.lock(request, std::future::pending()).await?;
    fill(&disk, OLD).await.map(|()| disk)
}

/// Two hosts with a guest each. The second is cut off, and the first takes a snapshot of each guest in every minute of that.
/// `then` gets the minutes in which the silent host's guest got one, and that guest's disk.
fn certify(bug: Meta, minutes: u64, then: impl Fn(&mut Shop, Vec<u64>, File) -> Verdict) {
    for bug in [None, Some(Bug::Meta(bug))] {
        let _planted = bug.map(Planted::new);
        let mut shop = Shop::with_hosts(bug, 2);
        let silent = User::of(&shop.world.workloads.clients[1].session.as_ref().unwrap().files);
        upkeep::start(&silent.files);
        let _beside = shop.does(async |user| start_guest(user, b"beside").await).unwrap();
        let taker = std::mem::replace(&mut shop.user, silent);
        let disk = shop.does(async |user| start_guest(user, b"cut").await).unwrap();
        let silent = std::mem::replace(&mut shop.user, taker);
        for node in 1..=3 {
            injection::inject(
                &mut shop.world,
                Fault::ClientPartition { client: 1, node, both: true, heal_ms: minutes * 60_000 },
            );
        }
        let (began, mut taken) = (shop.world.now(), Vec::new());
        for minute in 0..minutes {
            taken.extend(shop.does(async |user| user.take(b"cut").await).ok().map(|_| minute));
            shop.does(async |user| user.take(b"beside").await).unwrap();
            let next = began + (minute + 1) * 60 * SECOND;
            assert!(shop.world.now() < next, "the other guest's snapshot of minute {minute} is late");
            shop.world.run(next, |_| false);
        }
        // Until its next heartbeat.
        shop.world.run(shop.world.now() + 5 * SECOND, |_| false);
        shop.user = silent;
        let verdict = then(&mut shop, taken, disk);
        let failure = shop.world.report.failure().map(|failure| format!("{failure:?}"));
        shop.world.workloads.end_clients();
        eprintln!("with {bug:?}: {verdict:?}");
        assert_eq!((verdict.is_ok(), failure), (bug.is_none(), None));
    }
}

#[test]
fn a_guest_outlasts_four_minutes_without_a_network_under_snapshots() {
    certify(Meta::SnapshotEvictsGuests, 4, |shop, taken, disk| {
        if !taken.is_empty() {
            return Err(format!("the host was evicted for the snapshots of minutes {taken:?}"));
        }
        let read = shop.does(async move |user| {
            fill(&disk, NEW).await?;
            user.take(b"cut").await?;
            read_all(&disk).await
        })?;
        read.iter().all(|byte| *byte == NEW).then_some(()).ok_or_else(|| "the write is lost".to_owned())
    });
}

#[test]
#[cfg(feature = "full-tier")]
fn a_dead_host_holds_back_the_snapshots_of_its_guest_for_half_an_hour() {
    certify(Meta::WaitForDeadHost, 33, |_, taken, _| {
        matches!(taken[..], [30, 31, 32] | [31, 32]).then_some(()).ok_or_else(|| format!("{taken:?}"))
    });
}
