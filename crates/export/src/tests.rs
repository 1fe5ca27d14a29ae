//! The rules of design 11.1 to 11.3, against a cluster in memory.

use crate::mutants::{Mutant, plant};
use crate::rig::{Rig, STALL, connection, holds_but_for, settle};
use crate::{Budget, Comparison, Input, Locking, MAX_REQUEST_BYTES, Output, Use, WHOLE_DISK};
use bytes::Bytes;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::spawn_local;
use tokio::time::timeout;
use weft_client::{Access, Durability, LockOutcome, LockRequest, OpenContents};
use weft_proto::namespace::LockWait;
use weft_types::{ErrorKind, LockKind, LockOwner, LockRange};

fn block(fill: u8) -> Bytes {
    vec![fill; 512].into()
}

#[test]
fn a_second_gateway_writes_only_after_the_first_has_closed_the_image() {
    holds_but_for(plant, Mutant::WriteWithoutLock, async |rig| {
        let (first, second) = (rig.disks(Locking::Exclusive).await, rig.disks(Locking::Exclusive).await);
        let write = async |disks: &crate::Disks| {
            disks.get(rig.image).queue(0..512, Use::Write).start().await.write(0, block(1)).await
        };
        write(&first).await.unwrap();
        let is_refused = matches!(write(&second).await, Err(ErrorKind::Busy(_)));
        first.close_idle(Duration::ZERO).await;
        write(&second).await.unwrap();
        is_refused
    });
}

#[test]
fn a_new_owner_flushes_before_it_serves() {
    holds_but_for(plant, Mutant::ServeWithoutFlush, async |rig| {
        let file = rig.mount.open(rig.image, Access::Write, OpenContents::Keep).await.unwrap();
        file.write(0, block(1), Durability::Volume).await.unwrap();
        let disk = rig.disks(Locking::Shared).await.get(rig.image);
        assert_eq!(disk.queue(0..512, Use::Read).start().await.read(0, 512).await.unwrap(), block(1));
        !rig.cluster.has_unflushed_writes()
    });
}

#[test]
fn writes_zeros_and_discards_are_on_the_disks_when_they_are_answered() {
    for kind in 0..3 {
        holds_but_for(plant, Mutant::WriteBack, async |rig| {
            let request =
                rig.disks(Locking::Exclusive).await.get(rig.image).queue(WHOLE_DISK, Use::Write).start().await;
            let done = match kind {
                0 => request.write(512, vec![1; 3 << 20].into()).await,
                1 => request.zero(512..9216).await,
                _ => request.discard(512..9216).await,
            };
            done.unwrap();
            !rig.cluster.has_unflushed_writes()
        });
    }
}

#[test]
fn a_stalled_write_does_not_land_on_a_later_one_and_holds_up_no_other_range() {
    holds_but_for(plant, Mutant::OverlapFreely, async |rig| {
        let disk = rig.disks(Locking::Exclusive).await.get(rig.image);
        disk.file(Access::Write).await.unwrap();
        let write = |offset: u64, fill| {
            let queued = disk.queue(offset..offset + 512, Use::Write);
            spawn_local(async move { queued.start().await.write(offset, block(fill)).await.unwrap() })
        };
        let mut first = None;
        rig.stalling(async { first = Some(write(0, 1)) }).await;
        let (first, second) = (first.unwrap(), write(0, 2));
        write(512, 3).await.unwrap();
        assert!(!first.is_finished());
        first.await.unwrap();
        second.await.unwrap();
        rig.read(0, 512).await == block(2)
    });
}

#[test]
fn of_two_hosts_that_compare_and_write_one_wins() {
    holds_but_for(plant, Mutant::CompareWithoutHold, async |rig| {
        let disk = rig.disks(Locking::Exclusive).await.get(rig.image);
        disk.file(Access::Write).await.unwrap();
        rig.cluster.set_faults(|faults| faults.latency = STALL / 8);
        let take = async |fill| {
            let request = disk.queue(0..512, Use::Write).start().await;
            request.compare_and_write(0, &block(0), block(fill)).await.unwrap()
        };
        tokio::join!(take(1), take(2)) == (Comparison::Equal, Comparison::DiffersAt(0))
    });
}

#[test]
fn a_fenced_owner_ends_the_connection_without_a_reply() {
    holds_but_for(plant, Mutant::AnswerWithoutLease, async |rig| {
        let client = rig.disks(Locking::Exclusive).await.client().clone();
        rig.cluster.strike(client.session());
        client.until_fenced().await;
        let ((mut socket, mut peer), output) = (connection(), Output::default());
        output.send([block(1)], None);
        let _ = output.send_while(&mut socket, &client, async { Ok(()) }).await;
        drop(socket);
        peer.read_to_end(&mut Vec::new()).await.unwrap() == 0
    });
}

#[test]
fn replies_wait_while_the_lease_has_lapsed() {
    Rig::run(async |rig| {
        let client = rig.disks(Locking::Exclusive).await.client().clone();
        rig.cluster.set_faults(|faults| faults.no_leader = true);
        while client.is_live() {
            settle().await;
        }
        let ((mut socket, mut peer), output) = (connection(), Output::default());
        output.send([block(1)], None);
        spawn_local(async move { output.send_while(&mut socket, &client, async { Ok(()) }).await });
        assert!(timeout(STALL, peer.read_u8()).await.is_err());
        rig.cluster.set_faults(|faults| faults.no_leader = false);
        assert_eq!(peer.read_u8().await.unwrap(), 1);
    });
}

#[test]
fn a_backlog_lasts_until_the_server_asks_for_more() {
    holds_but_for(plant, Mutant::OvertakeBacklog, async |_| {
        let (socket, mut peer) = connection();
        peer.write_all(&[1; 8]).await.unwrap();
        let handled = spawn_local(socket.backlog().until_handled());
        let mut input = Input::new(socket);
        input.begin::<4>().await.unwrap();
        settle().await;
        let has_waited = !handled.is_finished();
        input.begin::<4>().await.unwrap();
        spawn_local(async move { input.begin::<4>().await });
        handled.await.unwrap();
        has_waited
    });
}

#[test]
fn memory_is_bounded_for_a_connection_and_for_the_service() {
    let service = Budget::of_service();
    let fill = |budget: &Budget| std::iter::from_fn(|| budget.try_take(0)).collect::<Vec<_>>();
    let mut held: Vec<_> = (0..9).map(|_| fill(&service.for_connection())).collect();
    assert_eq!(held.iter().map(Vec::len).collect::<Vec<_>>(), [1024, 1024, 1024, 1024, 1024, 1024, 1024, 1024, 0]);
    held.remove(0);
    assert!(service.for_connection().try_take(MAX_REQUEST_BYTES).is_some());
}

#[test]
fn a_file_server_and_a_vm_do_not_write_to_one_image() {
    holds_but_for(plant, Mutant::WriteBesideVm, async |rig| {
        let (vm, disks) = (
            rig.mount.open(rig.image, Access::Write, OpenContents::Keep).await.unwrap(),
            rig.disks(Locking::Shared).await,
        );
        let (owner, byte) = (LockOwner(1), |at| LockRange { first: at, last: at });
        let lock = async |at| {
            let request =
                LockRequest { owner, range: byte(at), kind: LockKind::Shared, process_id: 1, wait: LockWait::No };
            assert_eq!(vm.lock(request, std::future::pending()).await, Ok(LockOutcome::Locked));
        };
        let write = async || disks.get(rig.image).queue(0..512, Use::Write).start().await.write(0, block(1)).await;
        lock(201).await;
        let waits_for_reader = matches!(write().await, Err(ErrorKind::Busy(_)));
        lock(101).await;
        let yields_to_writer = matches!(write().await, Err(ErrorKind::Refused(_)));
        vm.unlock(owner, LockRange::WHOLE_FILE).await.unwrap();
        write().await.unwrap();
        for at in [101, 201] {
            assert!(
                vm.lock_conflict(owner, byte(at), LockKind::Exclusive).await.unwrap().is_some(),
                "QEMU would start"
            );
        }
        let second = rig.disks(Locking::Shared).await.get(rig.image);
        assert!(second.file(Access::Write).await.is_ok(), "a second export of the directory is refused");
        waits_for_reader && yields_to_writer
    });
}

#[test]
fn requests_that_wait_for_a_limit_leave_the_connection_to_others() {
    holds_but_for(plant, Mutant::HoldBudgetUnderLimit, async |_| {
        let budget = Budget::of_service();
        let (permit, own, (release, released)) =
            (budget.take(MAX_REQUEST_BYTES).await, budget.clone(), tokio::sync::oneshot::channel::<()>());
        let waiting = spawn_local(async move { drop(own.wait_out(async { drop(released.await) }, permit, 0).await) });
        settle().await;
        let is_free = budget.try_take(MAX_REQUEST_BYTES).is_some();
        assert!(timeout(Duration::from_millis(20), budget.until_all_are_answered()).await.is_err());
        drop(release);
        budget.until_all_are_answered().await;
        waiting.await.unwrap();
        is_free
    });
}
