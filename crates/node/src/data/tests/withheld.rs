//! What the data thread leaves to other threads, and what it says meanwhile (design 6.2).

use super::queue::{KEY, OTHER, Queue, Sender, Told, append, node_on};
use crate::data::answers::{Answer, Kind, Pending};
use crate::data::boot_time;
use crate::data::group_key::GroupKey;
use crate::data::host::Host;
use crate::data::node::DataNode;
use crate::mutants::{Mutant, plant};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot::Receiver;
use weft_proto::data::DataReply;
use weft_proto::replication::{Envelope, Message};
use weft_replication::{Action, Event, ReadTicket, Reply};
use weft_store::StoreConfig;
use weft_store::fault::SimDisk;
use weft_types::checksum::block_hashes;
use weft_types::{
    BLOCK_SIZE, BlockIndex, BlockRange, ChunkId, ChunkIndex, DataError, DiskId, Effect, Entry, EntryHeader, Epoch,
    Lineage, LogPosition, MapVersion, ObjectId, PgId, Sequence, TruncateGeneration,
};

const LARGE_BLOCKS: u16 = 2;
const LEASE: Duration = Duration::from_millis(500);

type Answered = Receiver<(Result<DataReply, DataError>, bytes::Bytes)>;

/// A node whose writer works when the test says so.
struct Bench {
    node: DataNode<Sender>,
    disk: SimDisk,
    told: Told,
}

impl Bench {
    fn new(mutant: Option<Mutant>) -> Self {
        plant(mutant);
        let config = StoreConfig {
            backlog_bytes: 1 << 20,
            deferred_blocks: LARGE_BLOCKS,
            reads_hashes_elsewhere: true,
            ..StoreConfig::small()
        };
        let (mut node, disk) = node_on(&config);
        let queue = Queue::default();
        queue.has_room.set(true);
        let told = queue.told.clone();
        node.peers.opened(OTHER, weft_types::shard::ShardFacts::ONLY, queue, boot_time());
        node.map.leading.insert(KEY.pg, KEY.disk);
        node.lease_granted(node.host.now() + LEASE, MapVersion::default());
        Self { node, disk, told }
    }

    fn write_of(&mut self, blocks: u16) -> Action {
        let previous = self.node.disks.store(KEY).unwrap().log_end(KEY.pg).unwrap();
        let position = LogPosition::new(Epoch(1), Sequence(previous.sequence.0 + 1));
        let chunk = ChunkId { object: ObjectId(1), index: ChunkIndex(0) };
        let (range, data) = (BlockRange::new(BlockIndex(0), blocks), vec![7; usize::from(blocks) * BLOCK_SIZE]);
        let hashes = block_hashes(KEY.pg.volume, chunk, range, &data);
        let effect =
            Effect::Write { chunk, range, hashes, end_bytes: data.len() as u32, generation: TruncateGeneration(0) };
        let header = EntryHeader { position, previous, origin: None, only_for: None, effect };
        Action::Append(vec![Arc::new(Entry { header, data: data.into() })])
    }

    fn reply(&mut self) -> (Action, Answered) {
        let (answer, answered) = tokio::sync::oneshot::channel();
        let pending = Pending::new(Answer::Local(answer), Kind::Write, Instant::now());
        let token = self.node.answers.expect(pending, &mut self.node.counters);
        (Action::Reply { token, result: Ok(Reply::Written) }, answered)
    }

    fn turn(&mut self, key: GroupKey, mut actions: Vec<Action>) {
        self.node.machines().carry_out(key, &mut actions);
        self.node.settle();
    }

    /// A write, and the word that it is here.
    fn acknowledge(&mut self, blocks: u16) {
        let write = self.write_of(blocks);
        self.turn(KEY, vec![write, word()]);
    }

    fn let_the_writer_work(&mut self) {
        for job in self.node.host.jobs.take() {
            self.node.complete(job());
        }
        self.node.settle();
    }

    fn messages(&self) -> usize {
        self.told.borrow().len()
    }
}

impl Drop for Bench {
    fn drop(&mut self) {
        plant(None);
    }
}

fn word() -> Action {
    Action::Send(Envelope { message: Message::Deposed { promised: Epoch(1) }, ..append() })
}

#[test]
fn nobody_hears_of_a_large_write_before_the_writer_has_made_it() {
    let heard_early = |mutant| {
        let mut bench = Bench::new(mutant);
        let (before, (reply, mut answered)) = (bench.disk.writes(), bench.reply());
        bench.acknowledge(LARGE_BLOCKS);
        bench.turn(KEY, vec![reply]);
        assert_eq!(bench.disk.writes(), before, "the data thread has written");
        let early = (bench.messages(), !answered.is_empty());
        bench.let_the_writer_work();
        assert!(bench.disk.writes() > before && bench.messages() == 1 && answered.try_recv().unwrap().0.is_ok());
        early
    };
    assert_eq!(heard_early(None), (0, false));
    assert_eq!(heard_early(Some(Mutant::AnswerUnwritten)), (1, true), "the planted bug has no effect");
}

#[test]
fn an_answer_that_has_waited_needs_the_lease_and_the_lead_again() {
    let ends: [fn(&mut Bench); 2] = [|bench| bench.node.host.pass(2 * LEASE), |bench| bench.node.map.leading.clear()];
    let is_answered = |mutant, end: fn(&mut Bench)| {
        let mut bench = Bench::new(mutant);
        let (write, (reply, mut answered)) = (bench.write_of(LARGE_BLOCKS), bench.reply());
        bench.turn(KEY, vec![write, reply]);
        end(&mut bench);
        bench.let_the_writer_work();
        answered.try_recv().unwrap().0.is_ok()
    };
    assert_eq!(ends.map(|end| is_answered(None, end)), [false; 2]);
    assert_eq!(ends.map(|end| is_answered(Some(Mutant::WithheldKeepsRight), end)), [true; 2]);
}

#[test]
fn other_groups_do_not_wait_for_the_writer() {
    let mut bench = Bench::new(None);
    bench.acknowledge(LARGE_BLOCKS);
    bench.turn(GroupKey { pg: PgId { index: 1, ..KEY.pg }, ..KEY }, vec![word()]);
    assert_eq!(bench.messages(), 1);
}

#[test]
fn entries_travel_while_they_are_written_but_a_later_commit_point_waits() {
    let sent = |mutant| {
        let mut bench = Bench::new(mutant);
        let write = bench.write_of(LARGE_BLOCKS);
        bench.turn(KEY, vec![write, Action::Send(append())]);
        bench.turn(KEY, vec![Action::Send(append())]);
        let early = bench.messages();
        bench.let_the_writer_work();
        [early, bench.messages()]
    };
    assert_eq!(sent(None), [1, 2]);
    assert_eq!(sent(Some(Mutant::CommitUnwritten)), [2, 2], "the planted bug has no effect");
}

#[test]
fn entries_that_are_committed_at_once_wait_for_the_writer() {
    let sent = |mutant| {
        let mut bench = Bench::new(mutant);
        let (write, mut envelope) = (bench.write_of(LARGE_BLOCKS), append());
        let Message::Append(message) = &mut envelope.message else { panic!("{envelope:?}") };
        message.committed = LogPosition::new(Epoch(1), Sequence(1));
        bench.turn(KEY, vec![write, Action::Send(envelope)]);
        let early = bench.messages();
        bench.let_the_writer_work();
        [early, bench.messages()]
    };
    assert_eq!(sent(None), [0, 1]);
    assert_eq!(sent(Some(Mutant::CommitUnwrittenAlone)), [1, 1], "the planted bug has no effect");
}

#[test]
fn what_waits_for_a_member_is_lost_with_its_stream() {
    let sent = |mutant| {
        let mut bench = Bench::new(mutant);
        bench.acknowledge(LARGE_BLOCKS);
        bench.node.machines().step(KEY, Event::PeerDown(DiskId(2)));
        bench.let_the_writer_work();
        bench.messages()
    };
    assert_eq!([sent(None), sent(Some(Mutant::WithholdOverGap))], [0, 1]);
}

#[test]
fn a_journal_that_the_writer_cannot_write_fails_the_disk_and_what_waited_for_it() {
    let said = |mutant| {
        let mut bench = Bench::new(mutant);
        let (reply, mut answered) = bench.reply();
        bench.acknowledge(LARGE_BLOCKS);
        bench.turn(KEY, vec![reply]);
        bench.disk.power_off_after(1);
        bench.let_the_writer_work();
        assert!(bench.node.disks.store(KEY).is_err());
        (bench.messages(), answered.try_recv().unwrap().0.err())
    };
    assert_eq!(said(None), (0, Some(DataError::DiskFailed)));
    assert_eq!(said(Some(Mutant::AnswerForFailedDisk)), (1, None), "the planted bug has no effect");
}

#[test]
fn a_small_write_waits_for_the_writer_only_beside_a_stream_or_a_sync() {
    let mut bench = Bench::new(None);
    let waits = |bench: &mut Bench| {
        let before = bench.messages();
        bench.acknowledge(1);
        let waits = bench.messages() == before;
        bench.let_the_writer_work();
        bench.let_the_writer_work();
        waits
    };
    assert!(!waits(&mut bench));
    bench.turn(KEY, vec![Action::RequestSync]);
    assert!(waits(&mut bench), "beside a sync");
    assert!(!waits(&mut bench));
    bench.acknowledge(LARGE_BLOCKS);
    bench.let_the_writer_work();
    assert!(waits(&mut bench), "beside a stream");
    bench.node.host.pass(Duration::from_secs(1));
    bench.node.settle();
    assert!(!waits(&mut bench));
}

#[test]
fn a_writer_that_hangs_holds_up_its_replicas_and_what_waits_for_it_is_bounded() {
    let mut bench = Bench::new(None);
    bench.acknowledge(LARGE_BLOCKS);
    bench.node.host.pass(Duration::from_secs(1));
    bench.node.settle();
    assert_eq!(bench.messages(), 0);
    bench.let_the_writer_work();
    assert_eq!(bench.messages(), 1);

    let mut bench = Bench::new(None);
    bench.acknowledge(LARGE_BLOCKS);
    bench.turn(KEY, (0..8000).map(|_| word()).collect());
    assert_eq!((bench.messages(), bench.node.counters.replica_suspensions), (0, 0));
    bench.turn(KEY, (0..1000).map(|_| word()).collect());
    assert_eq!((bench.messages(), bench.node.counters.replica_suspensions), (0, 1));
    (0..2).for_each(|_| bench.let_the_writer_work());
    assert_eq!(bench.messages(), 9001);
}

#[test]
fn a_full_backlog_suspends_the_replica_and_the_data_thread_waits_for_no_write() {
    let mut bench = Bench::new(None);
    let before = bench.disk.writes();
    let mut appends = 0;
    while bench.node.counters.replica_suspensions == 0 {
        bench.acknowledge(LARGE_BLOCKS);
        appends += 1;
        assert!(appends < 16, "the backlog has no bound");
    }
    assert_eq!((bench.disk.writes(), bench.messages()), (before, 0));
    (0..3).for_each(|_| bench.let_the_writer_work());
    assert_eq!(bench.messages(), appends);
}

#[test]
fn hashes_that_are_not_in_memory_are_read_by_another_thread() {
    let (ticket, chunk) = (ReadTicket(1), ChunkId { object: ObjectId(1), index: ChunkIndex(0) });
    let stat = || Action::ReadObject { ticket, object: chunk.object, lineage: Lineage::default() };
    let seek = || Action::ReadPresence { ticket, chunk };
    for question in [&stat as &dyn Fn() -> Action, &seek] {
        let mut bench = Bench::new(None);
        bench.acknowledge(5);
        bench.let_the_writer_work();
        let store = bench.node.disks.store(KEY).unwrap();
        store.set_committed(KEY.pg, store.log_end(KEY.pg).unwrap()).unwrap();
        store.checkpoint_now().unwrap();
        bench.acknowledge(1);
        bench.let_the_writer_work();
        for jobs in [1, 0] {
            bench.node.machines().carry_out(KEY, &mut vec![question()]);
            assert_eq!((bench.node.host.jobs.borrow().len(), bench.node.groups.news.len()), (jobs, 1 - jobs));
            bench.node.host.jobs.take().into_iter().for_each(|job| bench.node.complete(job()));
            match bench.node.groups.news.pop_front().unwrap().1 {
                Event::ObjectRead { allocated_bytes, .. } => assert_eq!(allocated_bytes, 5 * BLOCK_SIZE as u64),
                Event::PresenceRead { runs, .. } => assert_eq!(runs, [(BlockIndex(0), 5)]),
                _ => panic!("another event came"),
            }
        }
    }
}

#[test]
fn a_replica_waits_for_a_stalled_disk_and_the_data_thread_does_not() {
    let is_suspended = |mutant| {
        let mut bench = Bench::new(mutant);
        bench.acknowledge(1);
        // The sync runs only when the test says so.
        bench.turn(KEY, vec![Action::RequestSync]);
        bench.node.host.pass(Duration::from_secs(1));
        let (before, told) = (bench.disk.writes(), bench.messages());
        let end = bench.node.disks.store(KEY).unwrap().log_end(KEY.pg).unwrap();
        bench.turn(KEY, vec![Action::CutTail { after: end }, word()]);
        if bench.node.counters.replica_suspensions == 0 {
            return false;
        }
        assert_eq!((bench.disk.writes(), bench.messages()), (before, told));
        (0..3).for_each(|_| bench.let_the_writer_work());
        assert_eq!(bench.messages(), told + 1, "it goes on with the disk");
        true
    };
    assert!(is_suspended(None));
    assert!(!is_suspended(Some(Mutant::TouchStalledDisk)), "the planted bug has no effect");
}
