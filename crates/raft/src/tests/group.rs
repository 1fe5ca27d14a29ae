//! Groups of three over a network in memory that can be cut.

use super::{CLUSTER, config, note, notes};
use crate::network::{Answer, Message};
use crate::{GroupConfig, GroupError, MetaGroup, PeerCall, PeerError, RaftPeers, Timing, create_store};
use openraft::raft::AppendEntriesResponse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use weft_types::{NodeId, time_limits};

/// For a machine where everybody compiles.
const PATIENCE: Duration = Duration::from_secs(60);
/// No pause of a busy machine reaches these, so nobody stands for election and no message times out.
pub(super) const UNHURRIED: Timing = Timing { heartbeat_ms: 10_000, election_base_ms: 600_000, election_slot_ms: 40 };

#[derive(Default)]
pub(super) struct Net {
    groups: Mutex<BTreeMap<NodeId, MetaGroup>>,
    cut: Mutex<BTreeSet<(NodeId, NodeId)>>,
    /// Of Raft itself, without marks.
    calls: Mutex<BTreeMap<NodeId, u64>>,
    /// Messages with log entries are lost; quorum rounds and votes arrive.
    pub(super) drops_entries: AtomicBool,
    drops_marks: AtomicBool,
    /// Answers of followers that lacked the entry before those sent.
    pub(super) conflicts: AtomicU64,
}

impl Net {
    fn group(&self, node: NodeId) -> Option<MetaGroup> {
        self.groups.lock().unwrap().get(&node).cloned()
    }

    pub(super) fn isolate(&self, node: NodeId) {
        let mut cut = self.cut.lock().unwrap();
        for other in 1..=5 {
            cut.insert((node, NodeId(other)));
            cut.insert((NodeId(other), node));
        }
    }

    pub(super) fn drops_marks(&self, drops: bool) {
        self.drops_marks.store(drops, Ordering::Relaxed);
    }

    pub(super) fn calls_to(&self, node: NodeId) -> u64 {
        self.calls.lock().unwrap().get(&node).copied().unwrap_or(0)
    }

    fn calls(&self) -> u64 {
        self.calls.lock().unwrap().values().sum()
    }

    pub(super) fn heal(&self) {
        self.cut.lock().unwrap().clear();
    }
}

struct Wire {
    net: Arc<Net>,
    from: NodeId,
}

impl RaftPeers for Wire {
    fn call(&self, to: NodeId, _address: Option<SocketAddr>, message: Vec<u8>, deadline: Duration) -> PeerCall {
        let (net, from) = (self.net.clone(), self.from);
        Box::pin(async move {
            let decoded: Message = crate::types::decode(&message).unwrap();
            let is_lost = match &decoded {
                Message::Marks(..) => net.drops_marks.load(Ordering::Relaxed),
                Message::Append(append) => !append.entries.is_empty() && net.drops_entries.load(Ordering::Relaxed),
                _ => false,
            };
            *net.calls.lock().unwrap().entry(to).or_default() += u64::from(!matches!(decoded, Message::Marks(..)));
            if is_lost || net.cut.lock().unwrap().contains(&(from, to)) {
                return Err(PeerError::Unreachable(to));
            }
            let group = net.group(to).ok_or(PeerError::Unreachable(to))?;
            let answer = tokio::time::timeout(deadline, group.handle_message(from, &message)).await;
            if net.cut.lock().unwrap().contains(&(to, from)) {
                return Err(PeerError::TimedOut);
            }
            let answer = answer.map_err(|_| PeerError::TimedOut)?;
            if let Ok(Answer::Append(Ok(AppendEntriesResponse::Conflict))) = crate::types::decode(&answer) {
                net.conflicts.fetch_add(1, Ordering::Relaxed);
            }
            Ok(answer)
        })
    }
}

pub(super) struct Cluster {
    pub(super) net: Arc<Net>,
    directory: TempDir,
    timing: Timing,
    /// Otherwise only a node that a test names stands for election.
    has_timers: bool,
}

pub(super) fn address(node: u64) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 7000 + node as u16))
}

/// In memory where there is room. On a busy disk a sync can outlast an election timeout, and the leader changes in the middle of a test.
fn directory_with_quick_syncs() -> TempDir {
    const MEMORY: &str = "/dev/shm";
    const ROOM_BYTES: u64 = 1 << 30;
    let has_room = rustix::fs::statvfs(MEMORY).is_ok_and(|memory| memory.f_bavail * memory.f_frsize >= ROOM_BYTES);
    if has_room { tempfile::tempdir_in(MEMORY) } else { tempfile::tempdir() }.unwrap()
}

impl Cluster {
    fn new(timing: Option<Timing>, has_timers: bool) -> Self {
        let timing = timing.unwrap_or(config(Path::new(""), NodeId(1)).timing);
        Self { net: Arc::default(), directory: directory_with_quick_syncs(), timing, has_timers }
    }

    pub(super) async fn of_one() -> Self {
        Self::new(None, true).with_one().await
    }

    /// Three voters. Node 1 leads until the test calls [`Self::elect`], however long this thread is held up.
    pub(super) async fn led_by_the_first(timing: Option<Timing>) -> Self {
        Self::new(timing, false).with_one().await.with_three().await
    }

    /// Lets the node stand until it leads.
    pub(super) async fn elect(&self, node: u64) {
        self.group(node).raft.runtime_config().tick(true);
        self.leader(&[node]).await;
    }

    /// Lets these nodes stand until one of them leads.
    pub(super) async fn elect_among(&self, among: &[u64]) -> u64 {
        for node in among {
            self.group(*node).raft.runtime_config().tick(true);
        }
        let leader = self.leader(among).await;
        for node in among.iter().filter(|node| **node != leader) {
            self.group(*node).raft.runtime_config().tick(self.has_timers);
        }
        leader
    }

    async fn with_one(self) -> Self {
        let cluster = self;
        create_store(&cluster.path(1), CLUSTER, NodeId(1)).unwrap();
        cluster.start(1).await;
        cluster.group(1).bootstrap(address(1)).await.unwrap();
        cluster.elect(1).await;
        cluster
    }

    /// Three voters, one after the other as a real cluster grows.
    /// Only the full tier runs the followers' timers, because with them a pause of this thread changes the leader.
    pub(super) async fn of_three() -> Self {
        Self::new(None, time_limits::are_enforced()).with_one().await.with_three().await
    }

    async fn with_three(self) -> Self {
        let cluster = self;
        for node in 2..=3 {
            create_store(&cluster.path(node), CLUSTER, NodeId(node)).unwrap();
            cluster.start(node).await;
            cluster.group(1).add_learner(NodeId(node), address(node)).await.unwrap();
        }
        let voters = BTreeSet::from([NodeId(1), NodeId(2), NodeId(3)]);
        until("learners have caught up", || {
            let status = cluster.group(1).status();
            voters.iter().all(|node| status.is_caught_up(*node))
        })
        .await;
        cluster.group(1).set_voters(&voters).await.unwrap();
        cluster
    }

    /// The same, and a fourth node that has caught up and does not vote.
    pub(super) async fn of_three_and_a_learner() -> Self {
        Self::of_three().await.with_a_learner().await
    }

    pub(super) async fn with_a_learner(self) -> Self {
        let cluster = self;
        create_store(&cluster.path(4), CLUSTER, NodeId(4)).unwrap();
        cluster.start(4).await;
        let leader = cluster.group(cluster.leader(&[1, 2, 3]).await);
        leader.add_learner(NodeId(4), address(4)).await.unwrap();
        until("the learner has caught up", || leader.status().is_caught_up(NodeId(4))).await;
        cluster
    }

    pub(super) fn path(&self, node: u64) -> std::path::PathBuf {
        self.directory.path().join(format!("node-{node}"))
    }

    pub(super) async fn start(&self, node: u64) {
        self.start_in(node, &self.path(node)).await;
    }

    pub(super) async fn start_in(&self, node: u64, directory: &Path) {
        self.start_with(self.config(directory, node)).await;
    }

    pub(super) async fn start_after_reboot(&self, node: u64) {
        let boot_id = "the next boot".to_owned();
        self.start_with(GroupConfig { boot_id, ..self.config(&self.path(node), node) }).await;
    }

    fn config(&self, directory: &Path, node: u64) -> GroupConfig {
        GroupConfig { snapshot_every: 20, timing: self.timing, ..config(directory, NodeId(node)) }
    }

    async fn start_with(&self, config: GroupConfig) {
        let wire = Wire { net: self.net.clone(), from: config.node };
        let group = MetaGroup::open(config, Arc::new(wire)).await.unwrap();
        group.raft.runtime_config().tick(self.has_timers);
        self.net.groups.lock().unwrap().insert(group.node(), group);
    }

    pub(super) async fn stop(&self, node: u64) {
        let group = self.net.groups.lock().unwrap().remove(&NodeId(node)).unwrap();
        group.shutdown().await;
    }

    pub(super) fn group(&self, node: u64) -> MetaGroup {
        self.net.group(NodeId(node)).unwrap()
    }

    pub(super) async fn leader(&self, among: &[u64]) -> u64 {
        let started = Instant::now();
        loop {
            for node in among {
                if self.group(*node).linearizable().await.is_ok() {
                    return *node;
                }
            }
            assert!(started.elapsed() < PATIENCE, "no leader among {among:?}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

pub(super) async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < PATIENCE, "not in time: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn three_nodes_apply_the_same_commands_and_survive_the_death_of_the_leader() {
    let cluster = Cluster::of_three().await;
    let leader = cluster.leader(&[1, 2, 3]).await;
    for n in 0..5 {
        cluster.group(leader).propose(note(&format!("{n}"))).await.unwrap();
    }
    let others: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    for node in &others {
        until("followers apply", || cluster.group(*node).read(|view| notes(view)).len() == 5).await;
        let error = cluster.group(*node).propose(note("at a follower")).await.unwrap_err();
        assert_eq!(error, GroupError::NotLeader { leader: Some((NodeId(leader), Some(address(leader)))) });
    }
    cluster.stop(leader).await;
    let new = cluster.elect_among(&others).await;
    cluster.group(new).propose(note("after")).await.unwrap();
    cluster.start(leader).await;
    until("the old leader catches up", || cluster.group(leader).read(|view| notes(view)).len() == 6).await;
}

#[tokio::test]
async fn a_leader_without_majority_confirms_nothing_and_its_command_does_not_survive() {
    let cluster = Cluster::of_three().await;
    let leader = cluster.leader(&[1, 2, 3]).await;
    cluster.net.isolate(NodeId(leader));
    let old = cluster.group(leader);
    assert!(old.linearizable().await.is_err());
    let ghost = tokio::spawn(async move { old.propose(note("ghost")).await });
    let others: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    let new = cluster.elect_among(&others).await;
    cluster.group(new).propose(note("real")).await.unwrap();
    cluster.net.heal();
    assert!(ghost.await.unwrap().is_err());
    for node in 1..=3 {
        until("all agree", || cluster.group(node).read(|view| notes(view)) == ["real"]).await;
    }
}

#[tokio::test]
async fn a_node_that_was_away_for_long_is_brought_back_by_a_snapshot() {
    let cluster = Cluster::led_by_the_first(None).await;
    let leader = cluster.leader(&[1, 2, 3]).await;
    let away = (1..=3).find(|node| *node != leader).unwrap();
    cluster.stop(away).await;
    let group = cluster.group(leader);
    let known = group.status().last_log.unwrap();
    for n in 0..100 {
        group.propose(note(&format!("{n}"))).await.unwrap();
    }
    // The snapshot alone does not do: until the purge that follows it the log serves the node.
    until("what the node misses is purged", || group.status().purged.is_some_and(|at| at > known + 30)).await;
    cluster.start(away).await;
    until("it has everything", || cluster.group(away).read(|view| notes(view)).len() == 100).await;
    assert!(cluster.group(away).status().snapshot.is_some(), "it came by a snapshot");
    // And its store opens again.
    cluster.stop(away).await;
    cluster.start(away).await;
    until("it still has everything", || cluster.group(away).read(|view| notes(view)).len() == 100).await;
}

#[tokio::test]
async fn callers_that_wait_together_share_quorum_rounds_and_log_entries() {
    let cluster = Cluster::led_by_the_first(Some(UNHURRIED)).await;
    let leader = cluster.group(cluster.leader(&[1, 2, 3]).await);
    let entries_before = leader.status().last_log.unwrap();
    let calls_before = cluster.net.calls();
    let mut waiting = Vec::new();
    for n in 0..200 {
        let group = leader.clone();
        waiting.push(tokio::spawn(async move {
            group.linearizable().await.unwrap();
            if n % 2 == 0 {
                group.propose(note("together")).await.unwrap();
            }
        }));
    }
    for task in waiting {
        task.await.unwrap();
    }
    until("applied", || leader.read(|view| notes(view)).len() == 100).await;
    assert!(leader.status().last_log.unwrap() - entries_before < 20, "100 proposals took as many log entries");
    assert!(cluster.net.calls() - calls_before < 150, "200 reads took as many rounds");
}

#[tokio::test]
async fn a_message_in_the_name_of_another_node_is_refused() {
    let cluster = Cluster::of_three().await;
    let leader = cluster.leader(&[1, 2, 3]).await;
    let follower = cluster.group((1..=3).find(|node| *node != leader).unwrap());
    let vote = openraft::raft::VoteRequest::new(openraft::Vote::new(99, 3), None);
    let message = crate::types::encode(&crate::network::Message::Vote(vote)).unwrap();
    let answer = follower.handle_message(NodeId(2), &message).await;
    let answer: crate::network::Answer = crate::types::decode(&answer).unwrap();
    assert!(matches!(answer, crate::network::Answer::Refused(_)));
    assert!(follower.status().term < 99);
}
