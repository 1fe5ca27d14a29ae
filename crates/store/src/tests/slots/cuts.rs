//! A store with cuts shows what one without them shows, and works by what has changed (design 6.5).

use super::*;
use crate::StoreConfig;
use crate::fault::Random;
use crate::owner_thread::take_visits;
use weft_types::{LogPosition, ObjectId};

/// On both sides of the borders between the sections of an object.
const INDEXES: [u32; 10] = [0, 1, 7, 8, 9, 16_383, 16_384, 16_385, 40_000, 40_001];
const OBJECTS: [u64; 2] = [1, 2];

fn truncation(object: u64, size_bytes: u64, generation: u64) -> Effect {
    Effect::Truncate {
        object: ObjectId(object),
        keep_blocks: size_bytes.div_ceil(BLOCK_SIZE as u64),
        size_bytes,
        generation: TruncateGeneration(generation),
    }
}

fn shown(store: &Store<SimDisk>) -> impl PartialEq + std::fmt::Debug + use<> {
    let of_chunk = |at| {
        let (bytes, bad) = store.read_now(pg(0), at, WHOLE).unwrap();
        (at, store.chunk_info(pg(0), at), store.next_chunk(pg(0), at), crc32c::crc32c(&bytes), bad)
    };
    let of_object = |number| {
        let (object, chunks) = (ObjectId(number), INDEXES.map(|index| chunk(number, index)));
        let present = chunks.iter().flat_map(|at| store.present_blocks(pg(0), *at).unwrap()).filter(|is| *is).count();
        assert_eq!(store.allocated_blocks(pg(0), object).unwrap(), present as u64);
        // The writes of this test carry no generation, so the chunks differ in theirs, and any of them may stand for the object.
        let generations: Vec<_> =
            chunks.iter().filter_map(|at| Some(store.chunk_info(pg(0), *at)?.generation)).collect();
        assert!(store.object_generation(pg(0), object).map_or(generations.is_empty(), |it| generations.contains(&it)));
        (store.object_end(pg(0), object), chunks.map(of_chunk))
    };
    (store.chunks(pg(0)).unwrap(), OBJECTS.map(of_object))
}

/// Every write has the first block of its chunk. So no chunk gets empty, which each store would notice at a time of its own.
fn next_entry(random: &mut Random, end: LogPosition) -> Entry {
    let (object, index) = (OBJECTS[random.below(2) as usize], INDEXES[random.below(10) as usize]);
    let within_bytes = [0, 1, 8192, 10_000][random.below(4) as usize];
    let effect = match random.below(40) {
        0..5 => truncation(object, (u64::from(index) << 16) + within_bytes, end.sequence.0),
        5 => Effect::DeleteObject { object: ObjectId(object) },
        6 => Effect::DeleteChunk { chunk: chunk(object, index) },
        7..10 => Effect::Discard {
            chunk: chunk(object, index),
            range: BlockRange::new(BlockIndex(1), 2),
            generation: TruncateGeneration(0),
        },
        _ => return write(end, 1, chunk(object, index), 0, 1 + random.below(5) as u16, random.below(1 << 40)),
    };
    entry(end, 1, effect, Vec::new())
}

fn live_side_by_side(seed: u64) {
    let configs = [Rig::config(), StoreConfig { cuts_above_chunks: usize::MAX, ..Rig::config() }];
    let (mut rigs, mut random) = ([Rig::with_slots(0), Rig::with_slots(0)], Random::new(seed));
    rigs[1].store.sync_now().unwrap();
    rigs[1].restart_with(PowerLoss::KeepAll, &configs[1]);
    let (mut jobs, mut most_dead) = ([None, None], 0);
    for step in 0..400 {
        let (choice, end) = (random.below(100), rigs[0].store.log_end(pg(0)).unwrap());
        let next = next_entry(&mut random, end);
        for ((rig, job), config) in rigs.iter_mut().zip(&mut jobs).zip(&configs) {
            match choice {
                0..65 => drop(rig.store.append(pg(0), &[&next]).unwrap()),
                65..78 => rig.store.set_committed(pg(0), end).unwrap(),
                78..82 => drop(rig.store.cut_tail(pg(0), rig.store.committed(pg(0)).unwrap()).unwrap()),
                82..89 if job.is_none() => *job = rig.store.begin_checkpoint().unwrap(),
                82..89 => {}
                89..97 => job.take().map_or(Ok(()), |job| rig.store.finish_checkpoint(job.run())).unwrap(),
                _ => {
                    let committed = rig.store.committed(pg(0)).unwrap();
                    *job = None;
                    rig.restart_with(PowerLoss::KeepAll, config);
                    rig.store.set_committed(pg(0), committed).unwrap();
                }
            }
        }
        assert_eq!(shown(&rigs[0].store), shown(&rigs[1].store), "seed {seed}, step {step}");
        most_dead = most_dead.max(rigs[0].store.dead_chunks());
    }
    drop(jobs);
    let [rig, plain] = &mut rigs;
    rig.restart(PowerLoss::KeepAll);
    rig.store.set_committed(pg(0), rig.store.log_end(pg(0)).unwrap()).unwrap();
    rig.store.checkpoint_now().unwrap();
    assert!(most_dead > 0 && rig.store.dead_chunks() == 0);
    assert_eq!(rig.store.groups().stored_chunks(), plain.store.chunks(pg(0)).unwrap().len());
    assert_no_leaks(&rig.store);
}

#[test]
fn cuts_show_what_a_change_of_every_chunk_would() {
    use Mutant::*;
    catches(
        &[StateWithoutCuts, CutTakesLaterChunks, CutOutlivesItsEntry, DropCutEarly, WriteHidesCut, HideRewrittenChunk],
        || (0..8).for_each(live_side_by_side),
    );
}

#[test]
fn a_truncation_and_the_lookups_after_it_cost_the_same_for_ten_times_the_chunks() {
    let cost = |chunks: u32, kept_chunks: u32| {
        let mut rig = Rig::with_slots(0);
        for index in 0..chunks {
            rig.write(index, 0..1);
            if index % 40 == 39 {
                rig.store.checkpoint_now().unwrap();
            }
        }
        let (end, writes_before, _) = (rig.store.log_end(pg(0)).unwrap(), rig.disk.writes(), take_visits());
        rig.commit(entry(end, 1, truncation(1, (u64::from(kept_chunks) << 16) - 4096, 1), Vec::new()));
        rig.checkpoint_once();
        assert_eq!(rig.store.allocated_blocks(pg(0), ObjectId(1)).unwrap(), u64::from(kept_chunks));
        assert_eq!(rig.store.object_end(pg(0), ObjectId(1)).unwrap().chunk.0, kept_chunks - 1);
        assert_eq!(rig.store.next_chunk(pg(0), chunk(1, kept_chunks)), None);
        let cost = (take_visits(), rig.disk.writes() - writes_before);
        assert_eq!(rig.store.dead_chunks(), u64::from(chunks - kept_chunks).saturating_sub(1));
        cost
    };
    assert_eq!(cost(40, 40), cost(400, 400));
    assert_eq!(cost(40, 3), cost(400, 3));
}

#[test]
fn dead_chunks_leave_in_the_order_of_their_slots() {
    let (mut rig, written) = (Rig::with_slots(0), [(1, 2), (0, 3), (1, 0), (0, 1), (0, 5), (1, 4)]);
    let commit = |store: &mut Store<SimDisk>, group, entry_after: &dyn Fn(LogPosition) -> Entry| {
        let entry = entry_after(store.log_end(pg(group)).unwrap());
        store.append(pg(group), &[&entry]).unwrap();
        store.set_committed(pg(group), entry.header.position).unwrap();
    };
    for (group, index) in written {
        commit(&mut rig.store, group, &|end| write(end, 1, chunk(1, 10 + index), 0, 1, 7));
        rig.store.checkpoint_now().unwrap();
    }
    for group in 0..2 {
        commit(&mut rig.store, group, &|end| entry(end, 1, Effect::DeleteObject { object: ObjectId(1) }, Vec::new()));
    }
    for gone in 1..=written.len() {
        rig.checkpoint_once();
        let catalog = rig.store.groups().catalog();
        let stored =
            written.into_iter().filter(|(group, index)| catalog[&pg(*group)].1.contains_key(&chunk(1, 10 + index)));
        assert_eq!(stored.collect::<Vec<_>>(), written[gone..]);
    }
}
