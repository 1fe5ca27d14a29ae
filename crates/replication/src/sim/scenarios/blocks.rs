//! design 6 and 7: blocks, their checksums, truncation.

use super::*;

#[test]
fn repair_from_stale() {
    certify(
        |mutant| {
            let mut world = serving(3, 3, mutant);
            stale_c(&mut world, 1)?;
            // C syncs, and its old block verifies. A's is bad, hash and all; B, which has a good one, says nothing.
            world.lose = Some(Box::new(|e| match &e.message {
                Message::ChunkHashed { .. } => true,
                Message::FetchedBlocks { .. } => e.from == disk(B),
                _ => false,
            }));
            world.start(C, true);
            holds("C syncs", world.run_until(3000, |w| state(w, C) == MemberState::Syncing))?;
            world.run_ms(200);
            world.nodes.get_mut(&A).unwrap().store.bad.insert((chunk(0), 0));
            let read_us = std::mem::replace(&mut world.read_us, 400_000);
            let read = world.request(read_of(T, (0, 0)));
            world.run_ms(1);
            world.read_us = read_us;
            // A hash that the first read finds lost is rewritten. This one is lost before the repair reads the block again.
            world.nodes.get_mut(&A).unwrap().store.lost_hashes.insert((chunk(0), 0));
            let got = answer(&mut world, read, 5000);
            let ask_again = DataError::NotServing { reason: weft_types::error::NotServing::Overloaded };
            expect("C is not asked, and B may have it", got, Some(Err(ask_again)))?;
            world.lose = None;
            expect("B has it", value_at(&mut world, (0, 0))?, 2)?;
            heal_and_converge(&mut world)
        },
        &[Mutant::RepairFromAnybody, Mutant::SilenceIsLoss],
    );
}

/// All nodes restart, and one serves reads before it reaches the others.
#[test]
fn a_bad_block_waits_for_members_that_are_behind() {
    certify(
        |mutant| {
            let mut world = serving(3, 3, mutant);
            put(&mut world, 1, (0, 0), 5)?;
            world.run_ms(200);
            for node in [A, B, C] {
                world.crash(node);
                world.meta.node_dead(node);
            }
            world.partition(A, B);
            world.partition(A, C);
            for node in [A, B, C] {
                world.start(node, true);
            }
            holds("A levels alone", world.run_until(8000, |w| w.meta.record.levelled_epoch == w.meta.record.epoch))?;
            world.lose_changes = true;
            holds("another member is in sync", in_sync(&world, B) || in_sync(&world, C))?;
            expect("A serves alone", value_at(&mut world, (0, 0))?, 5)?;
            world.nodes.get_mut(&A).unwrap().store.bad.insert((chunk(0), 0));
            let ask_again = DataError::NotServing { reason: weft_types::error::NotServing::Overloaded };
            expect("B and C have it", ask(&mut world, read_of(T, (0, 0)), 5000), Some(Err(ask_again)))?;
            world.heal();
            world.lose_changes = false;
            expect("it is repaired", value_at(&mut world, (0, 0))?, 5)
        },
        &[Mutant::BehindIsLoss],
    );
}

#[test]
fn a_block_is_lost_when_every_member_that_lives_says_so() {
    for dead in [None, Some(C)] {
        let mut world = serving(3, 3, None);
        put(&mut world, 1, (0, 0), 5).unwrap();
        dead.inspect(|node| world.crash(*node));
        world.run_ms(5000);
        for node in [A, B, C] {
            world.nodes.get_mut(&node).unwrap().store.bad.insert((chunk(0), 0));
        }
        assert_eq!(ask(&mut world, read_of(T, (0, 0)), 5000), Some(Err(DataError::Corrupt)));
    }
}

#[test]
fn a_read_gets_all_its_bad_blocks_repaired() {
    const BAD_BLOCKS: u16 = 10;
    certify(
        |mutant| {
            let mut world = serving(3, 3, mutant);
            for block in 0..BAD_BLOCKS {
                put(&mut world, 1 + u64::from(block), (0, u32::from(block) * BLOCK_SIZE as u32), 5)?;
            }
            world.run_ms(10);
            world.nodes.get_mut(&A).unwrap().store.bad.extend((0..BAD_BLOCKS).map(|block| (chunk(0), block)));
            let ClientRequest::Read(one) = read_of(T, (0, 0)) else { unreachable!() };
            let all = ReadRequest { length_bytes: u32::from(BAD_BLOCKS) * BLOCK_SIZE as u32, ..one };
            match ask(&mut world, ClientRequest::Read(all), 5000) {
                Some(Ok(Reply::Read(bytes))) => {
                    holds("all is read", bytes.chunks(BLOCK_SIZE).all(|block| block[0] == 5))
                }
                other => Err(format!("{other:?}")),
            }
        },
        &[Mutant::FewRepairsARead],
    );
}

#[test]
fn a_read_outlasts_a_disk_that_damages_its_repaired_blocks_again() {
    const BLOCKS: u16 = 5;
    let mut world = serving(3, 3, None);
    for block in 0..BLOCKS {
        put(&mut world, 1 + u64::from(block), (0, u32::from(block) * BLOCK_SIZE as u32), 5).unwrap();
    }
    world.run_ms(10);
    let damage = |world: &mut World| {
        world.nodes.get_mut(&A).unwrap().store.bad.extend((0..BLOCKS).map(|block| (chunk(0), block)));
    };
    damage(&mut world);
    // The test has to come between the last repair and the next read of the store.
    world.read_us = 10_000;
    let ClientRequest::Read(one) = read_of(T, (0, 0)) else { unreachable!() };
    let all = ReadRequest { length_bytes: u32::from(BLOCKS) * BLOCK_SIZE as u32, ..one };
    let read = world.request(ClientRequest::Read(all));
    assert!(world.run_until(5000, |world| world.nodes[&A].store.bad.len() == 1));
    damage(&mut world);
    let Some(Ok(Reply::Read(bytes))) = answer(&mut world, read, 5000) else { panic!("the read has failed") };
    assert_eq!(bytes.chunks(BLOCK_SIZE).map(|block| block[0]).collect::<Vec<_>>(), [5; BLOCKS as usize]);
}

/// A disk that loses a write in silence has an old block, and an old hash that says it is good.
#[test]
fn a_block_is_repaired_with_nothing_but_what_its_own_hash_names() {
    certify(
        |mutant| {
            let mut world = serving(3, 3, mutant);
            put(&mut world, 1, (0, 0), 5)?;
            let old = world.nodes[&B].store.block(chunk(0), 0);
            put(&mut world, 2, (0, 0), 6)?;
            world.run_ms(10);
            world.nodes.get_mut(&B).unwrap().store.set_back(chunk(0), 0, old);
            world.nodes.get_mut(&A).unwrap().store.bad.insert((chunk(0), 0));
            expect("what C has", value_at(&mut world, (0, 0))?, 6)?;
            let from_c =
                |r: &(weft_types::DiskId, Report)| matches!(r.1, Report::Repaired { from, .. } if from == disk(C));
            holds("it is repaired", world.reports.iter().any(from_c))
        },
        &[Mutant::RepairUnchecked],
    );
}

/// Seed 203 of the simulator, with a write that a disk lost.
#[test]
fn a_bad_block_that_is_written_before_its_repair_begins_is_no_loss() {
    certify(
        |mutant| {
            let mut world = serving(3, 3, mutant);
            put(&mut world, 1, (0, 0), 5)?;
            world.run_ms(10);
            world.nodes.get_mut(&A).unwrap().store.bad.insert((chunk(0), 0));
            world.read_us = 400_000;
            let read = world.request(read_of(T, (0, 0)));
            world.run_ms(5);
            let wrote = world.request(write_of(S, 2, 0, (0, 0), 6));
            expect("written", answer(&mut world, wrote, 1000), Some(Ok(Reply::Written)))?;
            match answer(&mut world, read, 5000) {
                Some(Ok(Reply::Read(bytes))) => expect("what it reads", u64::from(bytes[0]), 6),
                other => Err(format!("{other:?}")),
            }
        },
        &[Mutant::RepairAsSeen],
    );
}

/// Simulator, story `rot`: others had the new block, which is not what the read was to find, and so nobody had a good one.
#[test]
fn a_bad_block_that_is_written_while_it_is_read_is_read_again() {
    let mut world = serving(3, 3, None);
    put(&mut world, 1, (0, 0), 5).unwrap();
    world.nodes.get_mut(&A).unwrap().store.bad.insert((chunk(0), 0));
    world.read_us = 400_000;
    let reads: Vec<_> = (0..8).map(|_| world.request(read_of(T, (0, 0)))).collect();
    // What is written is good.
    world.nodes.get_mut(&A).unwrap().store.bad.clear();
    put(&mut world, 2, (0, 0), 6).unwrap();
    let waited = reads.iter().filter(|read| !world.replies.contains_key(read)).count();
    assert!(waited > 4, "only {waited} reads were under way when the block was written");
    for read in reads {
        let Some(Ok(Reply::Read(bytes))) = answer(&mut world, read, 5000) else { panic!("no good copy was found") };
        assert!(bytes[..8] == 5u64.to_le_bytes() || bytes[..8] == 6u64.to_le_bytes());
    }
    assert!(!world.reports.iter().any(|(_, report)| matches!(report, Report::Unrepairable { .. })));
}

#[test]
fn two_writes_into_one_block_both_stay() {
    certify(
        |mutant| {
            let mut world = serving(3, 3, mutant);
            put(&mut world, 1, (0, 0), 5)?;
            world.read_us = 20_000;
            let tokens: Vec<_> = (0..4u32)
                .map(|n| world.request(write_bytes(S, 10 + u64::from(n), 0, (0, n * 1024), 1024, 20 + u64::from(n))))
                .collect();
            for token in tokens {
                expect("written", answer(&mut world, token, 1000), Some(Ok(Reply::Written)))?;
            }
            match insist(&mut world, &read_of(T, (0, 0)))? {
                Reply::Read(bytes) => {
                    let parts: Vec<u64> = bytes.chunks(1024).map(|p| u64::from(p[0])).collect();
                    expect("every part", parts, vec![20, 21, 22, 23])
                }
                other => Err(format!("{other:?}")),
            }
        },
        &[Mutant::MergeWithoutLock],
    );
}

#[test]
fn damaged_bytes_are_refused_at_both_ends() {
    certify(
        |mutant| {
            let mut world = serving(3, 3, mutant);
            let mut damaged = write_of(S, 1, 0, (0, 0), 5);
            if let ClientRequest::Write { request, .. } = &mut damaged {
                request.hashes = vec![weft_types::BlockHash(1)];
            }
            assert_eq!(ask(&mut world, damaged, 500), Some(Err(DataError::Malformed)));
            // On the way to a backup: refused there, sent again from the primary's journal.
            world.keep = Some(Box::new(|e| {
                between(A, B, e) && matches!(&e.message, Message::Append(a) if !a.entries.is_empty())
            }));
            let token = world.request(write_of(S, 2, 0, (0, 0), 6));
            world.run_ms(5);
            world.keep = None;
            for mut envelope in std::mem::take(&mut world.kept) {
                if let Message::Append(append) = &mut envelope.message {
                    for entry in &mut append.entries {
                        let entry = std::sync::Arc::make_mut(entry);
                        if let Effect::Write { .. } = entry.header.effect {
                            entry.data = filled(99, BLOCK_SIZE);
                        }
                    }
                }
                world.feed(B, Event::Peer(envelope));
            }
            assert_eq!(answer(&mut world, token, 500), Some(Ok(Reply::Written)));
            assert!(world.reports.iter().any(|(at, r)| *at == disk(B) && matches!(r, Report::DamagedOnTheWay { .. })));
            assert_eq!(value_at(&mut world, (0, 0)), Ok(6));
            heal_and_converge(&mut world)
        },
        &[Mutant::UnverifiedAppend],
    );
}

#[test]
fn grow_shrink_grow() {
    certify(
        |mutant| {
            let mut world = serving(3, 3, mutant);
            put(&mut world, 1, (0, 0), 7)?;
            put(&mut world, 2, (0, 4096), 7)?;
            put(&mut world, 3, (1, 0), 7)?;
            let cut = |size_bytes, generation| {
                ClientRequest::Truncate(TruncateRequest {
                    pg: PG,
                    map_version: weft_types::MapVersion(0),
                    origin: None,
                    object: ObjectId(1),
                    size_bytes,
                    generation: TruncateGeneration(generation),
                })
            };
            insist(&mut world, &cut(1024, 1))?;
            let late = ask(&mut world, write_of(S, 4, 0, (0, 4096), 8), 500);
            let current = TruncateGeneration(1);
            assert_eq!(late, Some(Err(DataError::StaleGeneration { current })), "made before the cut");
            // The same cut again, and an older one, change nothing.
            insist(&mut world, &cut(1024, 1))?;
            for at in [(0, 4096), (1, 0)] {
                assert_eq!(value_at(&mut world, at), Ok(0));
            }
            match insist(&mut world, &read_of(T, (0, 0))).unwrap() {
                Reply::Read(bytes) => {
                    assert!(bytes[..1024].chunks(8).all(|c| c == 7u64.to_le_bytes()));
                    assert!(bytes[1024..].iter().all(|b| *b == 0), "the rest of the block is zeroed");
                }
                other => panic!("{other:?}"),
            }
            heal_and_converge(&mut world)
        },
        &[Mutant::WriteAnyGeneration, Mutant::CutKeepsEdge],
    );
}

#[test]
fn a_write_of_a_truncation_that_has_not_arrived_waits_for_it() {
    certify(
        |mutant| {
            let mut world = serving(3, 3, mutant);
            put(&mut world, 1, (0, 0), 7)?;
            let mut ahead = write_of(S, 2, 0, (0, 4096), 9);
            if let ClientRequest::Write { request, .. } = &mut ahead {
                request.generation = TruncateGeneration(1);
            }
            let token = world.request(ahead);
            assert_eq!(answer(&mut world, token, 200), None);
            let cut = ClientRequest::Truncate(TruncateRequest {
                pg: PG,
                map_version: weft_types::MapVersion(0),
                origin: None,
                object: ObjectId(1),
                size_bytes: 0,
                generation: TruncateGeneration(1),
            });
            insist(&mut world, &cut)?;
            assert_eq!(answer(&mut world, token, 200), Some(Ok(Reply::Written)));
            assert_eq!(value_at(&mut world, (0, 0)), Ok(0));
            assert_eq!(value_at(&mut world, (0, 4096)), Ok(9));
            Ok(())
        },
        &[Mutant::WriteAnyGeneration],
    );
}

/// A read through layers meets the bad blocks of each layer in turn, so a later one may lie before an earlier one.
#[test]
fn a_read_gets_its_bad_blocks_repaired_in_any_order() {
    const LAST: u16 = 9;
    let mut world = serving(3, 3, None);
    (0..=LAST)
        .for_each(|block| put(&mut world, 1 + u64::from(block), (0, u32::from(block) * BLOCK_SIZE as u32), 5).unwrap());
    world.run_ms(10);
    world.nodes.get_mut(&A).unwrap().store.bad.insert((chunk(0), LAST));
    let ClientRequest::Read(one) = read_of(T, (0, 0)) else { unreachable!() };
    let all = ReadRequest { length_bytes: u32::from(LAST + 1) * BLOCK_SIZE as u32, ..one };
    world.keep = Some(Box::new(|envelope| matches!(envelope.message, Message::FetchedBlocks { .. })));
    let read = world.request(ClientRequest::Read(all));
    assert!(world.run_until(100, |world| !world.kept.is_empty()));
    world.nodes.get_mut(&A).unwrap().store.bad.extend((0..LAST).map(|block| (chunk(0), block)));
    world.keep = None;
    for envelope in std::mem::take(&mut world.kept) {
        world.send(NodeId(envelope.from.0 as u64), envelope);
    }
    assert!(matches!(answer(&mut world, read, 5000), Some(Ok(Reply::Read(_)))));
}
