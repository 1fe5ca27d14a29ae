//! design 5.1: acknowledge when every member that counts has it.

use super::*;
use crate::StoreView;
use std::cell::RefCell;
use std::rc::Rc;

#[test]
fn a_member_without_progress_is_removed_and_returns() {
    certify(
        |mutant| {
            let mut world = serving(3, 3, mutant);
            put(&mut world, 1, (0, 0), 5)?;
            world.partition(A, C);
            let token = world.request(write_of(S, 2, 0, (0, 0), 6));
            expect("never two of three in silence", answer(&mut world, token, 800), None)?;
            expect("then C is removed", answer(&mut world, token, 2000), Some(Ok(Reply::Written)))?;
            holds("C is out", !in_sync(&world, C))?;
            heal_and_converge(&mut world)
        },
        &[Mutant::AcknowledgeEarly],
    );
}

#[test]
fn a_write_that_asks_for_the_disk_waits_for_every_disk() {
    certify(
        |mutant| {
            let mut world = serving(3, 3, mutant);
            let before = world.nodes[&A].store.committed();
            world.lose = Some(Box::new(move |e| {
                e.from == disk(B) && matches!(&e.message, Message::Appended(report) if report.durable > before)
            }));
            let mut request = write_of(S, 1, 0, (0, 0), 5);
            if let ClientRequest::Write { request, .. } = &mut request {
                request.ack = AckMode::Disk;
            }
            let token = world.request(request);
            // Beside a write to memory, B reports both before its sync.
            world.request(write_of(S, 2, 0, (1, 0), 5));
            assert_eq!(answer(&mut world, token, 200), None);
            world.lose = None;
            assert_eq!(answer(&mut world, token, 2000), Some(Ok(Reply::Written)));
            Ok(())
        },
        &[Mutant::DiskAckInMemory],
    );
}

/// Simulator, seed 739: what was told on a connection that broke counted as told, and an idle member never heard it.
#[test]
fn a_member_whose_stream_begins_anew_is_told_again_what_is_committed() {
    certify(
        |mutant| {
            let mut world = serving(3, 3, mutant);
            world.lose = Some(Box::new(|e| {
                e.to == disk(C) && matches!(&e.message, Message::Append(append) if append.entries.is_empty())
            }));
            put(&mut world, 1, (0, 0), 5)?;
            world.run_ms(500);
            assert!(world.nodes[&C].store.committed() < world.nodes[&A].store.committed());
            world.lose = None;
            world.reset_link(A, C);
            world.run_ms(2_000);
            assert_eq!(world.nodes[&C].store.committed(), world.nodes[&A].store.committed());
            Ok(())
        },
        &[Mutant::ToldForEver],
    );
}

/// Sends one write for each mode. Returns whether each report of B until the answers said that all was durable.
fn reports_for(world: &mut World, modes: &[AckMode]) -> Vec<bool> {
    world.run_ms(1_000);
    let reports = Rc::new(RefCell::new(Vec::new()));
    let seen = Rc::clone(&reports);
    world.lose = Some(Box::new(move |envelope| {
        if let (true, Message::Appended(report)) = (envelope.from == disk(B), &envelope.message) {
            seen.borrow_mut().push(report.durable == report.end);
        }
        false
    }));
    let mut tokens = Vec::new();
    for (block, ack) in (0..).zip(modes) {
        let mut request = write_of(S, u64::from(block) + 1, 0, (0, block), 5);
        if let ClientRequest::Write { request, .. } = &mut request {
            request.ack = *ack;
        }
        tokens.push(world.request(request));
    }
    tokens.into_iter().for_each(|token| assert_eq!(answer(world, token, 20_000), Some(Ok(Reply::Written))));
    reports.take()
}

#[test]
fn a_secondary_reports_a_durable_write_once() {
    assert_eq!(reports_for(&mut serving(3, 3, None), &[AckMode::Disk]), [true]);
}

#[test]
fn a_write_to_memory_does_not_wait_for_the_sync_of_a_durable_one() {
    let reports = reports_for(&mut serving(3, 3, None), &[AckMode::Disk, AckMode::Memory]);
    assert_eq!(reports.first(), Some(&false), "{reports:?}");
}

#[test]
fn a_secondary_whose_sync_is_slow_does_not_count_as_silent() {
    let mut world = serving(3, 3, None);
    world.sync_us = 5_000_000;
    assert_eq!(reports_for(&mut world, &[AckMode::Disk]).first(), Some(&false));
    assert_eq!(world.in_sync(), 3);
    assert!(!world.reports.iter().any(|(_, report)| matches!(report, crate::Report::RemovalRequested { .. })));
}
