//! One round: one step, or two on threads of their own. Decides when the cluster has to serve.
//!
//! A step marks the nodes that it *impairs*. While at most one node is impaired a majority is well, and the writers have to make progress.
//! Of two accidents, one ends while the other still lasts, so that the cluster also has to recover with a node missing.

use super::life::Life;
use super::report::{Check, Outcome, note};
use super::rig::{Cluster, Node};
use super::steps::{Kind, Step};
use super::{checks, lock};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use weft_tests::random::Random;

/// Longer than a command's search for a metadata leader, with which the other step may begin.
const LONGEST_OUTAGE_WAIT: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Phase {
    #[default]
    Preparing,
    /// The accident is in effect.
    Struck,
    Finished,
}

#[derive(Default)]
struct State {
    phases: [Phase; 2],
    /// Nodes that a step works on, with that step's place in the round.
    claims: BTreeMap<String, usize>,
    impaired: [BTreeSet<String>; 2],
    ever_impaired: BTreeSet<String>,
    was_reported: bool,
}

pub struct Round {
    pub steps: Vec<&'static Step>,
    replicas_before: u8,
    state: Mutex<State>,
}

/// What `cluster health` has to say during an accident.
#[derive(Clone, Copy)]
pub enum Symptom<'a> {
    /// Nothing: the cluster may not notice it, or may repair it at once.
    None,
    /// That the node is down.
    Down,
    /// A problem that names the node.
    Problem,
    /// A problem that names the node and this path.
    Disk(&'a str),
    /// A problem or a warning that names the node and has these words.
    Sick(&'a str),
}

impl Round {
    pub fn new(steps: Vec<&'static Step>, replicas_before: u8) -> Self {
        Self { steps, replicas_before, state: Mutex::default() }
    }

    /// Runs the step at `place`. The second begins when the first, if it is an accident, is in effect.
    pub fn play(&self, life: &Life, place: usize, seed: u64) -> Outcome {
        let mut turn = Turn { life, cluster: &life.cluster, random: Random::new(seed), round: self, place };
        if place == 1 {
            turn.await_partner(|phase| phase != Phase::Preparing)?;
            turn.linger(1000);
        }
        (self.steps[place].run)(&mut turn)?;
        let mut state = lock(&self.state);
        state.phases[place] = Phase::Finished;
        state.impaired[place].clear();
        Ok(())
    }

    pub fn is_finished(&self) -> bool {
        lock(&self.state).phases[..self.steps.len()].iter().all(|phase| *phase == Phase::Finished)
    }

    /// Whether a step still works on this node, so that the operator has to leave it alone.
    pub fn is_busy_with(&self, node: &str) -> bool {
        let state = lock(&self.state);
        state.claims.get(node).is_some_and(|place| state.phases[*place] != Phase::Finished)
    }

    /// Whether `cluster health` knows of all that happened in this round, so that its advice has to be good.
    pub fn is_known_to_health(&self) -> bool {
        self.steps.len() == 1 && lock(&self.state).was_reported
    }
}

/// What a step gets to work with.
pub struct Turn<'a> {
    pub life: &'a Life,
    pub cluster: &'a Cluster,
    pub random: Random,
    round: &'a Round,
    place: usize,
}

impl Turn<'_> {
    pub fn coin(&mut self) -> bool {
        self.random.index(2) == 0
    }

    pub const fn is_alone(&self) -> bool {
        self.round.steps.len() == 1
    }

    /// Lets a drawn time pass. No check depends on it.
    pub fn linger(&mut self, at_most_ms: usize) {
        std::thread::sleep(Duration::from_millis(self.random.index(at_most_ms) as u64));
    }

    /// Draws a node that the other step does not work on; half of the time the metadata leader.
    pub fn victim(&mut self) -> Outcome<Arc<Node>> {
        self.victim_among(|_| true)
    }

    pub fn victim_among(&mut self, fits: impl Fn(&Node) -> bool) -> Outcome<Arc<Node>> {
        let leader = if self.coin() { self.cluster.leader()? } else { None };
        let (mut nodes, draw) = (self.cluster.nodes(), self.random.index(60));
        nodes.retain(|node| fits(node));
        let mut state = lock(&self.round.state);
        nodes.retain(|node| !state.claims.contains_key(&node.name));
        let leading = nodes.iter().find(|node| Some(&node.name) == leader.as_ref());
        let node = leading.or_else(|| nodes.get(draw % nodes.len().max(1)));
        let node = node.ok_or_else(|| Check::Rig.violated("no node is left for this step"))?;
        state.claims.insert(node.name.clone(), self.place);
        note(format_args!(
            "{}: {}{}",
            self.step().name,
            node.name,
            if leading.is_some() { ", the leader" } else { "" }
        ));
        Ok(Arc::clone(node))
    }

    /// Waits until the other step is done with this node, and keeps it from drawing the node until `release`.
    pub fn claim(&self, node: &Node) -> Outcome {
        self.cluster.wait(Check::Rig, &format!("the other step to leave {}", node.name), || {
            let mut state = lock(&self.round.state);
            let is_free = state.claims.get(&node.name).is_none_or(|place| state.phases[*place] == Phase::Finished);
            if is_free {
                state.claims.insert(node.name.clone(), self.place);
            }
            Ok(is_free)
        })
    }

    /// This step no longer works on the node, and no longer impairs it.
    pub fn release(&self, node: &Node) {
        let mut state = lock(&self.round.state);
        state.claims.remove(&node.name);
        state.impaired[self.place].remove(&node.name);
    }

    /// To be called before the node is harmed or stopped. It holds until the step ends.
    pub fn impair(&self, node: &Node) {
        let mut state = lock(&self.round.state);
        state.impaired[self.place].insert(node.name.clone());
        state.ever_impaired.insert(node.name.clone());
    }

    fn step(&self) -> &'static Step {
        self.round.steps[self.place]
    }

    /// The other step, if there is one and it is an accident.
    fn other_accident(&self) -> Option<&'static Step> {
        self.round.steps.get(1 - self.place).copied().filter(|step| step.kind.is_accident())
    }

    fn await_partner(&self, is_there: impl Fn(Phase) -> bool) -> Outcome {
        let Some(other) = self.other_accident() else { return Ok(()) };
        let phase = || lock(&self.round.state).phases[1 - self.place];
        self.cluster.wait(Check::Rig, &format!("step {}", other.name), || Ok(is_there(phase())))
    }

    fn is_majority_well(&self) -> bool {
        let replicas = self.round.replicas_before.min(lock(&self.life.history).replicas);
        let state = lock(&self.round.state);
        // Of two replicas, the one that was away is no substitute for the other until it has caught up.
        let impaired =
            if replicas < 3 { state.ever_impaired.len() } else { state.impaired[0].union(&state.impaired[1]).count() };
        impaired <= 1
    }

    /// Waits until the writers have made progress, as long as a majority is well. Whether they did.
    pub fn expect_progress(&self) -> Outcome<bool> {
        let when = format!("during {}, while a majority was well", self.step().name);
        self.life.workload.expect_progress(Check::Hang, &when, || !self.is_majority_well())
    }

    /// Lets an accident last, and checks the writers and `cluster health` meanwhile. The caller ends the accident afterwards.
    pub fn endure(&mut self, nodes: &[Arc<Node>], symptom: Symptom<'_>) -> Outcome {
        lock(&self.round.state).phases[self.place] = Phase::Struck;
        let other = self.other_accident();
        // An outage ends first, for nothing serves during it. A loss ends last, for its repair needs the other nodes.
        let ends_first = other.is_some_and(|other| (self.step().kind, self.place) < (other.kind, 1 - self.place));
        // Some accidents need a running machine, so they cannot strike before an outage has ended.
        let (began, is_outage) = (Instant::now(), self.step().kind == Kind::Outage);
        let has_waited_enough = || is_outage && began.elapsed() > LONGEST_OUTAGE_WAIT;
        self.await_partner(|phase| {
            if ends_first { phase != Phase::Preparing || has_waited_enough() } else { phase == Phase::Finished }
        })?;
        if ends_first || is_outage {
            self.linger(5000);
        } else if self.expect_progress()? {
            self.cluster.tally.event("accidents through which the writers had to go on", 1);
            // An outage restarts a node that was paused or killed.
            let is_undone = other.is_some_and(|other| other.kind == Kind::Outage);
            for node in nodes.iter().filter(|_| !is_undone) {
                let was_reported = checks::health_reports(self.cluster, node, symptom, || !self.is_majority_well())?;
                // A node that flaps is well in between, so the advice of that moment says nothing about the next.
                lock(&self.round.state).was_reported = was_reported && !matches!(symptom, Symptom::Sick(_));
            }
            if self.round.is_known_to_health() {
                checks::follow_reboot_advice(self.life, &mut self.random)?;
            }
            // Beside a command, long enough that it meets the accident in another phase each time.
            self.linger(if self.round.steps.len() > 1 { 3000 } else { 500 });
        }
        note(format_args!("{} ends", self.step().name));
        Ok(())
    }
}
