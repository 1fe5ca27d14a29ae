//! How long the syncs of Raft's log take, and how much longer elections and deadlines wait for that (design 3.5).
//!
//! Guarantees: with quick syncs every addition is zero. Only syncs are measured, so a slow network delays no election. Nothing that is safe depends
//! on this. Must not know: messages, tasks.

use crate::group::{ELECTION_SLOTS, Timing};
use crate::mutants::{Mutant, planted};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use weft_local::clock::boot_time;
use weft_types::{BootTime, NodeId};

/// Raft's usual timers allow for a sync that is shorter.
const SLOW_SYNC: Duration = Duration::from_millis(150);
/// Bounds what one very long sync adds to a later failover.
const MAX_SLOWNESS: Duration = Duration::from_secs(2);
const REMEMBERED_FOR: Duration = Duration::from_secs(30);
/// A new leader syncs twice before its first message, and a follower twice before it answers that. One more is the margin.
const SYNCS_PER_MESSAGE: u32 = 3;
/// The leader and a follower each sync the entries that are in flight one after the other.
const SYNCS_PER_COMMIT: u32 = 6;
/// Lets the voter with the longer log stand twice in between: its first attempt may only learn the term.
const HOLDS_WITH_SHORTER_LOG: u32 = 3;

/// Pure: the caller gives the time.
#[derive(Default, Debug)]
pub(crate) struct Slowness {
    syncing_since: Option<BootTime>,
    /// When each ended and how long it took. Each is shorter than those before it.
    slow_syncs: Vec<(BootTime, Duration)>,
    last_syncs: [Duration; 3],
    /// The result of the last survey, and its time.
    of_majority: (BootTime, Duration),
    /// When this process started, received a message from a leader, or synced a vote or entries.
    progress: BootTime,
    /// A voter has answered this candidate with a longer log, and no leader has sent a message since.
    has_shorter_log: bool,
}

impl Slowness {
    pub(crate) fn new(now: BootTime) -> Self {
        Self { progress: now, ..Self::default() }
    }

    pub(crate) fn sync_began(&mut self, now: BootTime) {
        self.syncing_since = Some(now);
    }

    pub(crate) fn sync_ended(&mut self, now: BootTime) {
        let Some(took) = self.syncing_since.take().map(|began| now.since(began)) else { return };
        self.last_syncs = [self.last_syncs[1], self.last_syncs[2], took];
        if took >= SLOW_SYNC {
            self.slow_syncs.retain(|(ended, earlier)| *earlier > took && now.since(*ended) < REMEMBERED_FOR);
            self.slow_syncs.push((now, took));
        }
    }

    pub(crate) fn progressed(&mut self, now: BootTime) {
        self.progress = now;
    }

    pub(crate) fn leader_sent(&mut self, now: BootTime) {
        self.progress = now;
        self.has_shorter_log = false;
    }

    pub(crate) fn met_longer_log(&mut self) {
        self.has_shorter_log = true;
    }

    pub(crate) fn surveyed(&mut self, of_majority: Duration, now: BootTime) {
        self.of_majority = (now, of_majority.min(MAX_SLOWNESS));
    }

    /// The age of the sync that is running.
    pub(crate) fn syncing_for(&self, now: BootTime) -> Option<Duration> {
        self.syncing_since.map(|began| now.since(began))
    }

    /// The longest recent sync of this node, the running one included. Zero if none was slow.
    pub(crate) fn own(&self, now: BootTime) -> Duration {
        let recent = self.slow_syncs.iter().filter(|(ended, _)| now.since(*ended) < REMEMBERED_FOR);
        let running = self.syncing_for(now).filter(|age| *age >= SLOW_SYNC);
        recent.map(|(_, took)| *took).chain(running).max().unwrap_or_default().min(MAX_SLOWNESS)
    }

    /// The shortest of the last three syncs, which a single outlier does not raise.
    pub(crate) fn sustained(&self) -> Duration {
        self.last_syncs.into_iter().min().unwrap_or_default()
    }

    /// The median of the last three syncs, if that is slow. Unlike the slowness, it ends as soon as the disk is quick again.
    pub(crate) fn usual_slow_sync(&self) -> Option<Duration> {
        let mut syncs = self.last_syncs;
        syncs.sort_unstable();
        (syncs[1] >= SLOW_SYNC).then_some(syncs[1].min(MAX_SLOWNESS))
    }

    /// The slowness of the quickest majority of the voters.
    pub(crate) fn of_majority(&self, now: BootTime) -> Duration {
        let (surveyed_at, slowness) = self.of_majority;
        if now.since(surveyed_at) < REMEMBERED_FOR { slowness } else { Duration::ZERO }
    }

    /// How long a sync may take that this node has to wait for.
    pub(crate) fn current(&self, now: BootTime) -> Duration {
        self.own(now).max(self.of_majority(now))
    }

    fn allowance(&self, syncs: u32, now: BootTime) -> Duration {
        if planted(Mutant::DeadlinesIgnoreSyncs) { Duration::ZERO } else { self.current(now) * syncs }
    }

    /// Is added to the deadline of an append.
    pub(crate) fn message_allowance(&self, now: BootTime) -> Duration {
        self.allowance(SYNCS_PER_MESSAGE, now)
    }

    /// Is added to the deadline of a commit or a quorum round.
    pub(crate) fn commit_allowance(&self, now: BootTime) -> Duration {
        self.allowance(SYNCS_PER_COMMIT, now)
    }

    /// For how much longer the node must not stand for election. Zero leaves the decision to openraft's timer.
    pub(crate) fn election_hold(&self, timing: Timing, node: NodeId, now: BootTime) -> Duration {
        let slowness = self.current(now);
        if slowness.is_zero() || planted(Mutant::StandWhileSlow) {
            return Duration::ZERO;
        }
        let stagger = slowness * (node.0 % ELECTION_SLOTS) as u32 / 4;
        let hold = timing.silence_before_election(node) + slowness * SYNCS_PER_MESSAGE + stagger;
        let yields = self.has_shorter_log && !planted(Mutant::ShorterLogKeepsStanding);
        let hold = if yields { hold * HOLDS_WITH_SHORTER_LOG } else { hold };
        // Openraft looks at its timer as soon as a sync ends, before the end can count as progress.
        let quiet_for = if self.syncing_since.is_some() { Duration::ZERO } else { now.since(self.progress) };
        hold.saturating_sub(quiet_for)
    }
}

/// [`Slowness`] as the log's thread and the group's tasks share it.
#[derive(Clone)]
pub(crate) struct SharedSlowness {
    known: Arc<Mutex<Slowness>>,
    changed: Arc<Notify>,
    /// Each sync takes at least so long. Lowering it ends the one that is running.
    #[cfg(test)]
    pub(crate) least_sync: Arc<Mutex<Duration>>,
}

impl SharedSlowness {
    pub(crate) fn starting_now() -> Self {
        Self {
            known: Arc::new(Mutex::new(Slowness::new(boot_time()))),
            changed: Arc::default(),
            #[cfg(test)]
            least_sync: Arc::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Slowness> {
        // Any mixture of old and new measurements is usable.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn read<T>(&self, question: impl FnOnce(&Slowness, BootTime) -> T) -> T {
        question(&self.lock(), boot_time())
    }

    pub(crate) fn record(&self, change: impl FnOnce(&mut Slowness, BootTime)) {
        let (mut known, now) = (self.lock(), boot_time());
        change(&mut known, now);
        if known.syncing_since.is_some() || !known.current(now).is_zero() {
            self.changed.notify_one();
        }
    }

    /// Ends after a change that may delay elections. For one task only.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// On the log's thread, between the beginning and the end of a sync.
    #[cfg(test)]
    pub(crate) fn delay_for_test(&self) {
        let least = || *self.least_sync.lock().unwrap();
        while self.read(Slowness::syncing_for).is_some_and(|age| age < least()) {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::plant;

    const MS: Duration = Duration::from_millis(1);

    fn at(milliseconds: u64) -> BootTime {
        BootTime::from_millis(100_000 + milliseconds)
    }

    /// After syncs of these lengths, one after the other from time zero.
    fn after(syncs_ms: &[u64]) -> Slowness {
        let (mut slowness, mut now_ms) = (Slowness::new(at(0)), 0);
        for took_ms in syncs_ms {
            slowness.sync_began(at(now_ms));
            now_ms += took_ms;
            slowness.sync_ended(at(now_ms));
            slowness.progressed(at(now_ms));
        }
        slowness
    }

    /// The usual silence of this node is 654 ms.
    fn hold(slowness: &Slowness, now_ms: u64) -> Duration {
        slowness.election_hold(Timing::default(), NodeId(5), at(now_ms))
    }

    #[test]
    fn quick_syncs_delay_nothing() {
        let mut slowness = after(&[1, 149, 20]);
        slowness.met_longer_log();
        slowness.sync_began(at(200));
        assert_eq!([hold(&slowness, 349), slowness.commit_allowance(at(349))], [Duration::ZERO; 2]);
    }

    #[test]
    fn each_slow_sync_is_remembered_for_half_a_minute_and_an_outlier_is_not_sustained() {
        let slowness = after(&[9000, 800, 5]);
        assert_eq!([10_000, 39_000, 39_800].map(|ms| slowness.own(at(ms))), [MAX_SLOWNESS, MS * 800, Duration::ZERO]);
        assert_eq!([slowness.sustained(), after(&[5, 700, 600, 900]).sustained()], [MS * 5, MS * 600]);
    }

    #[test]
    fn elections_back_off_from_the_first_slow_sync_until_the_leader_is_silent_for_three_syncs() {
        let holds = || {
            let mut slowness = Slowness::new(at(0));
            slowness.sync_began(at(5000));
            let while_syncing = hold(&slowness, 5200);
            slowness.sync_ended(at(6000));
            slowness.leader_sent(at(7000));
            [while_syncing, hold(&slowness, 10_000), hold(&slowness, 10_654)]
        };
        let expected = [MS * 1254, MS * 654, Duration::ZERO];
        assert_eq!(holds(), expected);
        plant(Some(Mutant::StandWhileSlow));
        assert_ne!(holds(), expected, "the planted bug went unnoticed");
    }

    #[test]
    fn a_slow_candidate_with_a_shorter_log_lets_another_voter_stand_twice() {
        let mut slowness = after(&[1000]);
        // The other voter syncs its own vote and the term that it learns.
        let two_attempts = (hold(&slowness, 1000) + MS * 1000) * 2;
        slowness.met_longer_log();
        assert!(hold(&slowness, 1000) > two_attempts);
        plant(Some(Mutant::ShorterLogKeepsStanding));
        assert!(hold(&slowness, 1000) < two_attempts, "the planted bug went unnoticed");
        plant(None);
        slowness.leader_sent(at(1000));
        assert!(hold(&slowness, 1000) < two_attempts);
    }

    #[test]
    fn deadlines_allow_for_the_syncs_of_a_slow_majority() {
        let mut slowness = after(&[1]);
        slowness.surveyed(MS * 900, at(10));
        let allowances = |ms| [slowness.message_allowance(at(ms)), slowness.commit_allowance(at(ms))];
        assert_eq!([allowances(10), allowances(30_010)], [[MS * 2700, MS * 5400], [Duration::ZERO; 2]]);
        plant(Some(Mutant::DeadlinesIgnoreSyncs));
        assert_eq!(allowances(10), [Duration::ZERO; 2], "the planted bug went unnoticed");
    }
}
