//! The write budget goes to writes in order of arrival, and a group that makes no progress gives it back (design 5.14).

use super::queue::{KEY, Sender};
use super::sleep::{TURNS, serving, turn};
use crate::data::answers::Answer;
use crate::data::host::Host;
use crate::data::node::DataNode;
use crate::data::requests::request::{Request, Speaker};
use crate::data::requests::stalled_groups::STALLED_AFTER;
use crate::lone_metadata::LoneMetadata;
use crate::mutants::{Mutant, plant};
use bytes::Bytes;
use std::time::Duration;
use tokio::sync::oneshot;
use weft_proto::data::{DataReply, DataRequest, WriteRequest};
use weft_types::error::NotServing;
use weft_types::fair_queue::Load;
use weft_types::{
    AckMode, BLOCK_SIZE, ChunkId, ChunkIndex, DataError, ObjectId, OperationId, Origin, SessionId, SessionOwner,
    TruncateGeneration,
};

type Answered = oneshot::Receiver<(Result<DataReply, DataError>, Bytes)>;

/// A node with a budget of three blocks. Its disk finishes no sync until the test calls [`Self::let_the_disk_work`].
struct Bench {
    node: DataNode<Sender>,
    session: SessionId,
    metadata: LoneMetadata,
}

impl Bench {
    fn new(mutant: Option<Mutant>) -> Self {
        plant(mutant);
        let mut metadata = LoneMetadata::new();
        let session = metadata.open_session();
        let mut node = serving(&mut metadata);
        node.lease_granted(node.host.now() + Duration::from_secs(3600), node.map.version());
        node.settings.memory.client_bytes = 3 * BLOCK_SIZE;
        let (rooms, _) = node.rooms();
        rooms.requests.limit_clients(&rooms.machines, &metadata.map());
        Self { node, session, metadata }
    }

    fn write(&mut self, operation: u32, blocks: usize) -> Answered {
        let write = DataRequest::Write(WriteRequest {
            pg: KEY.pg,
            map_version: self.node.map.version(),
            origin: Origin {
                session: self.session,
                operation: OperationId(operation.into()),
                low_water: OperationId(1),
            },
            chunk: ChunkId { object: ObjectId(1), index: ChunkIndex(operation) },
            offset_bytes: 0,
            generation: TruncateGeneration(0),
            ack: AckMode::Disk,
            hashes: Vec::new(),
        });
        let (answer, answered) = oneshot::channel();
        let data = Bytes::from(vec![1; blocks * BLOCK_SIZE]);
        let request = Request::new(write, data, Answer::Local(answer), Speaker::Client(SessionOwner(1)));
        let (mut rooms, _) = self.node.rooms();
        rooms.requests.admit(&mut rooms.machines, request);
        self.node.settle();
        answered
    }

    /// Another session asks for a window that one write of two blocks fills.
    fn narrow_the_window(&mut self) {
        let now = self.node.host.now();
        let (rooms, _) = self.node.rooms();
        rooms.requests.ask_for_window(SessionId(self.session.0 + 1), Load::of_request(2 * BLOCK_SIZE), now);
    }

    fn tick_after(&mut self, time: Duration) {
        self.node.host.pass(time);
        self.node.tick();
        self.node.settle();
    }

    fn let_the_disk_work(&mut self) {
        (0..3 * TURNS).for_each(|_| turn(&mut self.node));
    }
}

fn is_written(mut answered: Answered) -> bool {
    answered.try_recv().is_ok_and(|(result, _)| result.is_ok())
}

fn is_refused(mut answered: Answered) -> bool {
    matches!(answered.try_recv(), Ok((Err(DataError::NotServing { reason: NotServing::Overloaded }), _)))
}

#[test]
fn no_write_overtakes_one_that_waits_for_the_budget() {
    let is_overtaken = |mutant| {
        let mut bench = Bench::new(mutant);
        let writes = [bench.write(1, 1), bench.write(2, 3), bench.write(3, 1)];
        let started = bench.node.answers.len();
        bench.let_the_disk_work();
        assert!(writes.into_iter().all(is_written));
        started > 1
    };
    assert!(!is_overtaken(None));
    assert!(is_overtaken(Some(Mutant::OvertakeForBudget)), "the planted bug has no effect");
}

#[test]
fn a_group_on_a_hung_disk_gives_the_budget_back_and_serves_again_with_the_disk() {
    let gives_back = |mutant| {
        let mut bench = Bench::new(mutant);
        let stuck = bench.write(1, 3);
        bench.tick_after(Duration::ZERO);
        bench.tick_after(STALLED_AFTER);
        if !is_refused(stuck) {
            return false;
        }
        let appended = bench.node.counters.appended_entries;
        assert!(is_refused(bench.write(2, 1)));
        assert_eq!(bench.node.answers.bytes(), 0);
        bench.let_the_disk_work();
        let writes = [bench.write(1, 3), bench.write(2, 1)];
        bench.let_the_disk_work();
        assert!(writes.into_iter().all(is_written));
        assert_eq!(bench.node.counters.appended_entries, appended + 1, "the first write is answered from the log");
        true
    };
    assert!(gives_back(None));
    assert!(!gives_back(Some(Mutant::StalledGroupKeepsBudget)), "the planted bug has no effect");
}

#[test]
fn a_write_that_is_refused_past_its_window_leaves_the_window_free() {
    let next_write_waits = |mutant| {
        let mut bench = Bench::new(mutant);
        bench.narrow_the_window();
        let writes = [bench.write(1, 2), bench.write(2, 1)];
        assert_eq!(bench.node.counters.requests_queued_for_fairness, 1);
        bench.tick_after(Duration::ZERO);
        bench.tick_after(STALLED_AFTER);
        assert!(writes.into_iter().all(is_refused));
        bench.let_the_disk_work();
        bench.narrow_the_window();
        let next = bench.write(2, 1);
        bench.let_the_disk_work();
        let has_waited = bench.node.counters.requests_queued_for_fairness > 1;
        assert!(has_waited || is_written(next));
        has_waited
    };
    assert!(!next_write_waits(None));
    assert!(next_write_waits(Some(Mutant::RefusalKeepsShare)), "the planted bug has no effect");
}

/// Design 13.3.
#[test]
fn a_suspended_replica_takes_no_write_of_a_session_that_was_fenced_meanwhile() {
    let takes_it = |mutant| {
        let mut bench = Bench::new(mutant);
        bench.write(1, 1);
        bench.node.host.pass(Duration::from_millis(400));
        let after = bench.node.disks.store(KEY).unwrap().log_end(KEY.pg).unwrap();
        bench.node.machines().carry_out(KEY, &mut vec![weft_replication::Action::CutTail { after }]);
        assert_eq!(bench.node.counters.replica_suspensions, 1);
        let (appended, _answer) = (bench.node.counters.appended_entries, bench.write(2, 1));
        bench.metadata.command(weft_meta::Command::StrikeSession { session: bench.session });
        bench.node.apply(&bench.metadata.map());
        bench.let_the_disk_work();
        bench.node.counters.appended_entries > appended
    };
    assert!(!takes_it(None));
    assert!(takes_it(Some(Mutant::ResumeOnOldMap)), "the planted bug has no effect");
}
