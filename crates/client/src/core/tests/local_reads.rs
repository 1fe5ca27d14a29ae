//! Local reads in fixed sequences: the primary has the block's newest contents, and the local file keeps its first (design 15).

use super::*;
use crate::mutants::{Mutant, without_and_with};
use weft_proto::data::Feedback;
use weft_proto::names::NamesVersion;
use weft_types::block_table::{BlockEntry, BlockTable, LayerDepth};
use weft_types::{BLOCK_SIZE, BlockIndex, block_hash};

const OLD: u8 = 1;
const NEW: u8 = 2;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Served {
    Locally(u8),
    ByPrimary(u8),
}

struct Guest {
    bench: Bench,
    chunk: ChunkId,
    unshared: Unshared,
    generation: TruncateGeneration,
    at_primary: u8,
    local_latency: Duration,
    /// Each with the contents that the primary had when it was asked.
    fetches: Vec<(AttemptId, u8)>,
    length_bytes: u32,
    fallbacks: Vec<Fallback>,
}

fn block(byte: u8) -> Bytes {
    vec![byte; BLOCK_SIZE].into()
}

impl Guest {
    fn new() -> Self {
        let mut bench = Bench::new(Some(Duration::from_secs(60)));
        bench.step(Event::LocalNode(Some(NodeId(3))));
        let unshared = Unshared { since: NamesVersion::default(), map: MapVersion(1) };
        let (generation, local_latency) = Default::default();
        Self {
            bench,
            chunk: chunk_in(0),
            unshared,
            generation,
            at_primary: OLD,
            local_latency,
            fetches: Vec::new(),
            length_bytes: BLOCK_SIZE as u32,
            fallbacks: Vec::new(),
        }
    }

    fn with_table() -> Self {
        let mut guest = Self::new();
        guest.ask_for_table();
        guest.table_arrives();
        assert_eq!(guest.read(), Served::Locally(OLD));
        guest
    }

    fn begin_read(&mut self) -> (Ticket, Vec<Action>) {
        let (chunk, generation, unshared) = (self.chunk, self.generation, Some(self.unshared));
        self.bench.submit(Operation::Read {
            chunk,
            offset_bytes: 0,
            length_bytes: self.length_bytes,
            generation,
            unshared,
        })
    }

    fn read(&mut self) -> Served {
        let (ticket, mut actions) = self.begin_read();
        if actions.iter().any(|action| matches!(action, Action::ReadLocal(_))) {
            self.bench.now = self.bench.now + self.local_latency;
            actions = self.bench.step(Event::LocalRead { ticket, bytes: Some(block(OLD)) });
            if let [(_, Ok(Outcome::Read(bytes)))] = &done(&actions)[..] {
                return Served::Locally(bytes[0]);
            }
        }
        self.fallbacks.extend(
            actions
                .iter()
                .filter_map(|action| if let Action::FellBack(reason) = action { Some(*reason) } else { None }),
        );
        let (tables, reads): (Vec<Sent>, _) =
            sent(&actions).into_iter().partition(|sent| matches!(sent.request, DataRequest::Table(_)));
        self.fetches.extend(tables.iter().map(|table| (table.attempt, self.at_primary)));
        let answer =
            Event::Answer { attempt: reads[0].attempt, result: Ok(DataReply::Read), payload: block(self.at_primary) };
        let [(_, Ok(Outcome::Read(bytes)))] = &done(&self.bench.step(answer))[..] else {
            panic!("the read has not ended")
        };
        Served::ByPrimary(bytes[0])
    }

    fn ask_for_table(&mut self) {
        self.read();
        assert!(self.fetches.is_empty(), "one read is not worth a table");
        self.read();
        assert_eq!(self.fetches.len(), 1);
    }

    fn table_arrives(&mut self) {
        let ((attempt, byte), mut table) = (self.fetches.remove(0), BlockTable::unknown(ChunkSize::DEFAULT));
        table.set(
            BlockIndex(0),
            BlockEntry::Stored(LayerDepth(0), block_hash(VOLUME, self.chunk, BlockIndex(0), &block(byte))),
        );
        self.bench.step(Event::Answer { attempt, result: Ok(DataReply::Read), payload: table.encode().into() });
    }

    fn begin_write(&mut self) -> AttemptId {
        one(&self.bench.submit(write(0)).1).attempt
    }

    fn end_write(&mut self, attempt: AttemptId) {
        self.at_primary = NEW;
        self.bench.answer(attempt, Ok(DURABLE));
    }
}

/// After the script a read returns the new contents, and with the bug the old ones.
fn is_stale_only_with(bug: Mutant, start: fn() -> Guest, script: impl Fn(&mut Guest)) {
    let served = without_and_with(bug, || {
        let mut guest = start();
        script(&mut guest);
        guest.read()
    });
    assert_eq!(served, [Served::ByPrimary(NEW), Served::Locally(OLD)], "{bug:?}");
}

#[test]
fn a_table_is_not_used_after_another_writer_a_truncation_or_a_loss() {
    let after = |bug: Mutant, event: fn(&mut Guest)| {
        is_stale_only_with(bug, Guest::with_table, |guest| {
            guest.at_primary = NEW;
            event(guest);
        });
    };
    after(Mutant::TableOutlivesWriter, |guest| guest.unshared.since.changes += 1);
    after(Mutant::TableOutlivesTruncation, |guest| guest.generation.0 += 1);
    after(Mutant::TableByOldMap, |guest| guest.unshared.map.0 += 1);
    after(Mutant::TableOutlivesLoss, |guest| drop(guest.bench.step(Event::Map(routes(2, [2, 2], &[SESSION])))));
    after(Mutant::TableOutlivesLoss, |guest| {
        let mut map = ClusterMap::clone(guest.bench.core.routes().map());
        (map.version, map.pgs[0].loss_generation) = (MapVersion(2), LossGeneration(1));
        guest.bench.step(Event::Map(RouteTable::new(VOLUME, Arc::new(map)).unwrap()));
    });
}

#[test]
fn a_mount_reads_its_own_write_whenever_the_table_arrives() {
    is_stale_only_with(Mutant::KeepChangedHashes, Guest::with_table, |guest| {
        let write = guest.begin_write();
        guest.end_write(write);
    });
    is_stale_only_with(Mutant::TableOvertakesLaterChange, Guest::new, |guest| {
        guest.ask_for_table();
        let write = guest.begin_write();
        guest.end_write(write);
        guest.table_arrives();
    });
    is_stale_only_with(Mutant::TableOvertakesEarlierChange, Guest::new, |guest| {
        let write = guest.begin_write();
        assert!(matches!(done(&guest.bench.wake_after(60_000))[..], [(_, Err(ErrorKind::TimedOut { .. }))]));
        guest.ask_for_table();
        guest.table_arrives();
        guest.end_write(write);
    });
}

#[test]
fn a_local_replica_that_lags_is_not_believed() {
    is_stale_only_with(Mutant::TrustLocalFile, Guest::new, |guest| {
        guest.at_primary = NEW;
        guest.ask_for_table();
        guest.table_arrives();
    });
}

#[test]
fn a_missing_file_is_no_hole_and_is_tried_again_later() {
    let mut guest = Guest::with_table();
    let (ticket, _) = guest.begin_read();
    assert_eq!(one(&guest.bench.step(Event::LocalRead { ticket, bytes: None })).node, NodeId(1));
    assert_eq!((guest.read(), guest.fetches.len()), (Served::ByPrimary(OLD), 0));
    guest.bench.wake_after(2_000);
    guest.read();
    guest.table_arrives();
    assert_eq!(guest.read(), Served::Locally(OLD));
}

#[test]
fn a_local_disk_that_hangs_or_is_slow_is_left_alone_for_a_while() {
    let after_a_hang = without_and_with(Mutant::AwaitLocalDisk, || {
        let mut guest = Guest::with_table();
        guest.begin_read();
        let outcome = (sent(&guest.bench.wake_after(100)).len(), guest.read());
        guest.bench.wake_after(10_000);
        assert_eq!(guest.read(), Served::Locally(OLD));
        outcome
    });
    assert_eq!(after_a_hang, [(1, Served::ByPrimary(OLD)), (0, Served::Locally(OLD))]);
    let mut guest = Guest::with_table();
    for pause_ms in [250, 1000, 4000, 10_000, 10_000] {
        guest.begin_read();
        guest.bench.wake_after(100);
        guest.bench.wake_after(pause_ms - 50);
        assert_eq!(guest.read(), Served::ByPrimary(OLD));
        guest.bench.wake_after(50);
        assert_eq!(guest.read(), Served::Locally(OLD));
    }
    let leaves_a_hard_disk = without_and_with(Mutant::KeepSlowLocalDisk, || {
        let mut guest = Guest { local_latency: Duration::from_millis(8), ..Guest::with_table() };
        (0..50).any(|_| guest.read() == Served::ByPrimary(OLD))
    });
    assert_eq!(leaves_a_hard_disk, [true, false]);
}

#[test]
fn the_local_node_hears_of_local_reads_and_a_fence_ends_them() {
    let is_reported = without_and_with(Mutant::HideLocalReads, || {
        let expected = Feedback::LocalReads { count: 1, bytes: BLOCK_SIZE as u64, took_us: 0 };
        let actions = Guest::with_table().bench.wake_after(500);
        actions
            .iter()
            .any(|action| matches!(action, Action::Tell { node: NodeId(3), feedback, .. } if *feedback == expected))
    });
    assert_eq!(is_reported, [true, false]);
    let mut guest = Guest::with_table();
    guest.bench.step(Event::Fenced);
    assert_eq!(done(&guest.begin_read().1)[0].1, Err(ErrorKind::Fenced));
}

#[test]
fn tables_in_use_stay_when_their_memory_is_full_and_idle_ones_make_way() {
    let mut guest = Guest::new();
    let mut local_chunks = |first: u32, pause_ms: u64| {
        guest.bench.wake_after(pause_ms);
        let is_local = |index: &u32| {
            guest.chunk.index = ChunkIndex(*index);
            let _ = [(); 5].map(|()| guest.read());
            (0..guest.fetches.len()).for_each(|_| guest.table_arrives());
            guest.read() == Served::Locally(OLD)
        };
        (first..first + 100).filter(is_local).count()
    };
    let fitting = local_chunks(0, 0);
    assert!((30..=BYTES_IN_FLIGHT / 3 / BlockTable::length_bytes(ChunkSize::DEFAULT)).contains(&fitting), "{fitting}");
    assert_eq!([local_chunks(100, 2_000), local_chunks(100, 20_000)], [0, fitting]);
}

#[test]
fn each_read_that_goes_to_the_primary_has_its_reason() {
    use Fallback::*;
    let mut guest = Guest { at_primary: NEW, ..Guest::new() };
    guest.ask_for_table();
    guest.table_arrives();
    let _ = [guest.read(), guest.read()];
    guest.unshared.since.changes += 1;
    guest.read();
    guest.bench.step(Event::LocalNode(None));
    guest.read();
    guest.unshared.map.0 += 1;
    guest.read();
    assert_eq!(guest.fallbacks, [NoChecksums, NoChecksums, Mismatch, Written, OldChecksums, NoReplica, NoLease]);
}

#[test]
fn a_deep_queue_and_a_late_read_now_and_then_do_not_make_a_disk_slow() {
    let mut guest = Guest::with_table();
    for _ in 0..20 {
        let tickets = [(); 32].map(|()| guest.begin_read().0);
        guest.bench.wake_after(8);
        assert!(
            tickets.into_iter().all(|ticket| done(
                &guest.bench.step(Event::LocalRead { ticket, bytes: Some(block(OLD)) })
            )
            .len()
                == 1)
        );
    }
    for _ in 0..5 {
        guest.begin_read();
        guest.bench.wake_after(100);
        guest.bench.wake_after(250);
        assert_eq!(guest.read(), Served::Locally(OLD));
        guest.bench.wake_after(3000);
    }
}

#[test]
fn a_working_set_of_ten_times_the_tables_fetches_hardly_any() {
    let (mut guest, mut fetches) = (Guest::new(), 0);
    for turn in 0..5000u16 {
        guest.chunk.index = ChunkIndex((block_hash(VOLUME, guest.chunk, BlockIndex(turn), &[]).0 % 360) as u32);
        guest.bench.wake_after(100);
        guest.read();
        fetches += guest.fetches.len();
        (0..guest.fetches.len()).for_each(|_| guest.table_arrives());
    }
    assert!(fetches < 10 && guest.fallbacks.contains(&Fallback::ChecksumsFull), "{fetches}");
}

#[test]
fn the_tables_of_a_scan_make_way_for_the_next_ones() {
    let (mut guest, mut fetches) = (Guest { length_bytes: 1 << 20, ..Guest::new() }, 0);
    for turn in 0..400 {
        guest.chunk.index = ChunkIndex(turn / 4);
        guest.bench.wake_after(25);
        for Sent { attempt, request, .. } in sent(&guest.begin_read().1) {
            fetches += usize::from(matches!(request, DataRequest::Table(_)));
            guest.bench.answer(attempt, Ok(DataReply::Read));
        }
    }
    assert!(fetches >= 100, "{fetches}");
}

#[test]
fn blocks_that_are_still_in_the_local_journal_do_not_pause_the_disk() {
    let mut guest = Guest::with_table();
    for ticket in [(); 64].map(|()| guest.begin_read().0) {
        one(&guest.bench.step(Event::LocalRead { ticket, bytes: Some(block(NEW)) }));
    }
    guest.read();
    assert_eq!(guest.fallbacks.last(), Some(&Fallback::Written));
}

#[test]
fn a_local_hard_disk_is_read_only_while_no_ssd_is_the_primary() {
    let mut guest = Guest::with_table();
    let disks = |nodes: &[u128]| Event::SlowDisks(nodes.iter().map(|node| weft_types::DiskId(*node)).collect());
    guest.bench.step(disks(&[2, 3]));
    assert_eq!((guest.read(), guest.fallbacks.last()), (Served::ByPrimary(OLD), Some(&Fallback::NoReplica)));
    guest.bench.step(disks(&[1, 2, 3]));
    assert_eq!(guest.read(), Served::Locally(OLD));
}
