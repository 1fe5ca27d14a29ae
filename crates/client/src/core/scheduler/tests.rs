//! Guests of each kind on a scheduler, in scripted time. The data core's tests have the stuck groups.

use super::*;
use crate::core::{Operation, Ticket};
use crate::mutants::{Mutant, plant, without_and_with};
use std::rc::Rc;
use weft_types::io_limits::IoLimits;
use weft_types::{ChunkId, ChunkIndex, InodeNumber, ObjectId, TruncateGeneration};

const MIB: usize = 1 << 20;
const QUIET: FileKey = Some(InodeNumber(1));
const GREEDY: FileKey = Some(InodeNumber(2));

struct Mount {
    scheduler: Scheduler,
    now: BootTime,
    /// Each waiter is a clone of it.
    waiters: Rc<()>,
}

impl Mount {
    fn new() -> Self {
        let scheduler = Scheduler { account: Account::new(168 * MIB, 64 * MIB), is_fair: true, ..Scheduler::default() };
        Self { scheduler, now: BootTime::from_millis(5_000_000), waiters: Rc::default() }
    }

    fn limited(limits: &str) -> Self {
        let mut mount = Self::new();
        mount.hold(GREEDY, 0, 0);
        mount.scheduler.looked_up(mount.now, GREEDY, Some(IoLimits::decode(limits.as_bytes())));
        mount
    }

    fn held(&self) -> usize {
        Rc::strong_count(&self.waiters) - 1
    }

    fn hold(&mut self, file: FileKey, bytes: usize, written_bytes: usize) {
        self.scheduler.hold(self.now, file, bytes as u64, written_bytes, || Box::new(Rc::clone(&self.waiters)));
    }

    fn finish_write(&mut self, file: FileKey, bytes: usize) {
        self.scheduler.give_back(file, bytes);
        self.hold(file, bytes, bytes);
    }

    fn pass(&mut self, ms: u64) {
        self.now = self.now + Duration::from_millis(ms);
        self.scheduler.release(self.now, GREEDY);
    }

    fn offer_read(&mut self, ticket: u64, file: FileKey, bytes: usize) -> bool {
        let (chunk, generation) = (ChunkId { object: ObjectId(1), index: ChunkIndex(0) }, TruncateGeneration(0));
        let read = Operation::Read { chunk, offset_bytes: 0, length_bytes: bytes as u32, generation, unshared: None };
        self.scheduler.offer(self.now, Ticket(ticket), file, None, &read)
    }

    fn waiting(&self, reason: WaitReason) -> usize {
        self.scheduler.waiting(self.now).into_iter().filter(|wait| *wait == (GREEDY, reason)).count()
    }

    /// A guest tops its writes up to `depth` whenever no more than `refill_at` are left. The answers of 20 s, and how long the rest takes in ms.
    fn write_for_20_s(mut self, (depth, refill_at): (usize, usize), bytes: usize) -> (usize, usize) {
        let mut writes = 0;
        for _ in 0..20_000 {
            for _ in (self.held()..depth).take(if self.held() <= refill_at { depth } else { 0 }) {
                self.scheduler.take(self.now, GREEDY, bytes);
                self.finish_write(GREEDY, bytes);
                writes += 1;
            }
            self.pass(1);
        }
        (writes - self.held(), std::iter::from_fn(|| (self.held() > 0).then(|| self.pass(1))).count())
    }

    /// The quiet guest's latency depends on the window of the other. Its requests per second, and the share of the time with a window.
    fn read_quietly(&mut self, seconds: u64, latency_us: impl Fn(Option<Load>) -> u32) -> (u64, f64) {
        let (end, mut requests, mut held) = (self.now + Duration::from_secs(seconds), 0, Duration::ZERO);
        while self.now < end {
            assert!(self.offer_read(0, QUIET, 4096));
            let window = window_for(&self.scheduler.windows, GREEDY);
            let took = Duration::from_micros(latency_us(window).into());
            self.now = self.now + took;
            self.scheduler.finished(self.now, Ticket(0), Some(Duration::ZERO));
            assert_eq!(window_for(&self.scheduler.windows, QUIET), None);
            requests += 1;
            held += window.map_or(Duration::ZERO, |_| took);
        }
        (requests / seconds, held.as_secs_f64() / seconds as f64)
    }
}

fn is_near(answers: usize, expected: usize) -> bool {
    answers.abs_diff(expected) * 50 <= expected
}

#[test]
fn the_lower_limit_holds_at_any_depth_and_a_burst_comes_on_top() {
    let answers = |limits, depth, bytes| Mount::limited(limits).write_for_20_s((depth, depth), bytes).0;
    for depth in [1, 8, 128] {
        let both = "iops=500,bytes_per_second=10485760";
        assert!(
            is_near(answers(both, depth, 4096), 10_000) && is_near(answers(both, depth, MIB), 200),
            "depth {depth}"
        );
        assert!(is_near(answers("iops=100,burst_seconds=10", depth, 4096), 3000), "depth {depth}");
    }
    plant(Some(Mutant::UnboundedBurst));
    assert!(!is_near(answers("iops=500", 8, 4096), 10_000));
}

#[test]
fn a_drain_is_not_delayed_and_no_way_around_the_limit() {
    let drain_ms =
        without_and_with(Mutant::HoldThroughDrain, || Mount::limited("iops=20").write_for_20_s((128, 128), 4096).1);
    assert!(drain_ms[0] <= 110 && drain_ms[1] > 6000, "{drain_ms:?}");
    let in_batches =
        without_and_with(Mutant::ForgiveDrainedDebt, || Mount::limited("iops=500").write_for_20_s((128, 0), 4096).0);
    assert!(is_near(in_batches[0], 10_000) && in_batches[1] > 20_000, "{in_batches:?}");
}

#[test]
fn what_a_drain_has_released_stalls_no_later_request() {
    let mut mount = Mount::limited("bytes_per_second=1048576");
    let mut drain_seconds = |bytes| {
        (0..40).for_each(|_| mount.hold(GREEDY, bytes, 0));
        std::iter::from_fn(|| (mount.held() > 0).then(|| mount.pass(10))).count().div_ceil(100)
    };
    assert_eq!([MIB, 4096, 4096].map(&mut drain_seconds), [1, 6, 6]);
    assert!([MIB; 20].map(drain_seconds)[19] >= 40, "the limit holds in the end");
}

#[test]
fn requests_before_the_lookup_are_charged_and_a_new_limit_applies_at_once() {
    let mut mount = Mount::new();
    (0..1000).for_each(|_| mount.hold(GREEDY, 1, 0));
    assert_eq!([(); 2].map(|()| mount.scheduler.begins_lookup(mount.now, GREEDY)), [true, false]);
    mount.scheduler.looked_up(mount.now, GREEDY, Some(IoLimits::decode(b"iops=10")));
    (0..3).for_each(|_| mount.hold(GREEDY, 1, 0));
    mount.pass(2100);
    assert_eq!(mount.waiting(WaitReason::Limit), 2);
    mount.scheduler.looked_up(mount.now, GREEDY, Some(IoLimits::default()));
    mount.pass(0);
    assert_eq!(mount.held(), 0);
}

#[test]
fn a_hand_over_takes_no_request_and_waits_for_no_limit() {
    let mut mount = Mount::limited("iops=1");
    mount.hold(GREEDY, 1, 0);
    assert_eq!(mount.held(), 1);
    mount.scheduler.pause();
    mount.hold(GREEDY, 1, 0);
    assert_eq!((mount.held(), mount.scheduler.may_take()), (0, false));
    mount.scheduler.await_room(Box::new(Rc::clone(&mount.waiters)));
    mount.scheduler.resume();
    assert_eq!((mount.held(), mount.scheduler.may_take()), (0, true));
}

#[test]
fn a_deep_queue_keeps_only_its_share_of_data_in_the_mount() {
    let under_way = without_and_with(Mutant::AnswerDeepQueueAtOnce, || {
        let (mut mount, mut under_way) = (Mount::new(), 0);
        // Writes finish in batches, and the guest follows each answer with a write.
        for _ in 0..100 {
            (under_way..128 - mount.held()).for_each(|_| mount.scheduler.take(mount.now, GREEDY, MIB));
            under_way = 128 - mount.held() - 16;
            mount.pass(10);
            (0..16).for_each(|_| mount.finish_write(GREEDY, MIB));
        }
        mount.scheduler.take(mount.now, QUIET, 4096);
        mount.finish_write(QUIET, 4096);
        assert_eq!(mount.waiting(WaitReason::DeepQueue), mount.held());
        128 - mount.held()
    });
    assert_eq!(under_way, [32, 128]);
}

#[test]
fn a_guest_that_drains_its_queue_gets_every_answer() {
    let mut mount = Mount::new();
    (0..128).for_each(|_| mount.scheduler.take(mount.now, GREEDY, MIB));
    mount.pass(100);
    assert_eq!(mount.waiting(WaitReason::Metadata), 128, "they have no operations");
    (0..128).for_each(|_| mount.finish_write(GREEDY, MIB));
    assert_eq!(mount.held(), 96);
    mount.scheduler.closed(GREEDY);
    (0..6).for_each(|_| mount.pass(10));
    mount.scheduler.review(mount.now);
    assert_eq!((mount.held(), mount.scheduler.guests.len()), (0, 0));
}

#[test]
fn writes_reads_and_kept_changes_share_one_budget() {
    let used_mib = || {
        let mut mount = Mount::new();
        mount.scheduler.next_to_start(mount.now, 30 * MIB);
        for _ in 0..200 {
            mount.scheduler.may_take().then(|| mount.scheduler.take(mount.now, QUIET, MIB));
        }
        let started = (0..100).filter(|ticket| mount.offer_read(*ticket, GREEDY, MIB)).count();
        assert!(started > 0 && started + mount.waiting(WaitReason::Memory) == 100);
        mount.scheduler.account.used_bytes() / MIB
    };
    assert_eq!(without_and_with(Mutant::TakeBeyondBudget, used_mib), [177, 231]);
    assert_eq!(without_and_with(Mutant::ReadBeyondBudget, used_mib), [177, 232]);
}

#[test]
fn a_quiet_guest_keeps_a_good_part_of_its_rate_and_the_window_opens_when_it_is_alone_again() {
    let mut mount = Mount::new();
    assert_eq!(mount.read_quietly(1, |_| 250), (4000, 0.0));
    let (rate, _) = mount.read_quietly(4, |window| 250 + 2 * window.map_or(32_000, |window| window.0));
    assert!((1500..2500).contains(&rate), "{rate}");
    assert_eq!([1, 2].map(|ticket| mount.offer_read(ticket, GREEDY, MIB)), [true, false]);
    assert_eq!(mount.waiting(WaitReason::Fairness), 1);
    mount.read_quietly(1, |_| 250);
    assert_eq!(
        (mount.scheduler.narrowest_window(), mount.scheduler.next_to_start(mount.now, 0)),
        (None, Some(Ticket(2)))
    );
}

#[test]
fn a_guest_that_is_slow_by_itself_holds_others_back_for_little_of_the_time() {
    let mut mount = Mount::new();
    mount.read_quietly(1, |_| 250);
    mount.read_quietly(60, |_| 10_000);
    let (_, held) = mount.read_quietly(600, |_| 10_000);
    assert!(held < 0.1, "{held}");
}

#[test]
fn a_file_with_a_deep_queue_asks_for_no_window() {
    let mut mount = Mount::new();
    for ticket in 128..1128 {
        mount.pass(if ticket < 256 { 0 } else { 50 });
        mount.scheduler.finished(mount.now, Ticket(ticket - 128), Some(Duration::ZERO));
        assert!(mount.offer_read(ticket, GREEDY, 4096));
        assert_eq!(mount.scheduler.narrowest_window(), None);
    }
}
