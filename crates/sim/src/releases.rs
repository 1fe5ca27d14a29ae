//! Boxes of an earlier release that are upgraded, and taken back, while all else goes on (design 3.1).
//!
//! An earlier box is a model: today's code, which tells an earlier feature level and whose messages pass through `weft_proto::protocol4`.
//! Guarantees: seeds below [`FIRST_SEED`] have one release. Must not know: when the level may rise.

use crate::failure::Oracle;
use crate::plan::{Fault, Mix, one_of};
use crate::world::{MS, SECOND, World};
use weft_meta::leader::LeaderEvent;
use weft_meta::{Command, read};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::protocol4;
use weft_store::fault::Random;
use weft_types::codec::encode;
use weft_types::{FeatureLevel, NodeId};

pub const FIRST_SEED: u64 = 60_000;
/// What commit c2744cd knows.
pub const PROTOCOL_4: FeatureLevel = FeatureLevel(0);
/// A dead mount is waited for until it is silent, and a lost proposal is made again.
const RAISED_WITHIN: u64 = 30 * SECOND;

/// Upgrades for half of the seeds. Most end while the faults go on.
pub fn draw(seed: u64, mix: &mut Mix) -> Vec<(u64, Fault)> {
    let mut random = Random::new(seed ^ 0x0075_7067_7261_6465);
    if seed < FIRST_SEED || !mix.name_leases || mix.alone || random.chance(50) {
        return Vec::new();
    }
    let earlier = if mix.witness || random.chance(25) { FeatureLevel::REPLICA_COUNTS } else { PROTOCOL_4 };
    mix.earlier_release = Some(earlier);
    let span_ns = mix.faulty_ns * one_of(&mut random, &[2, 4, 6]) / 10;
    let all_at_once = random.chance(20);
    let mut faults = Vec::new();
    for node in 1..=mix.nodes {
        let install = |knows| Fault::Install { node, knows };
        if all_at_once {
            faults.push((span_ns, install(FeatureLevel::KNOWN)));
            continue;
        }
        let steps = [FeatureLevel::KNOWN, earlier, FeatureLevel::KNOWN];
        let mut at = random.below(span_ns);
        for knows in steps.into_iter().take(one_of(&mut random, &[1, 1, 1, 3])) {
            let back_ms = 20 + random.below(300);
            let restarts = [Fault::CleanStop { node, back_ms }, Fault::Crash { node, parent: true, back_ms }];
            faults.extend([(at, install(knows)), (at, one_of(&mut random, &restarts))]);
            at += SECOND + random.below(SECOND);
        }
    }
    if all_at_once {
        faults.push((span_ns, Fault::PowerCutOfAll { back_ms: 20 }));
        // So the level rises before a group has accepted its loss.
        faults.extend((1..=mix.nodes).map(|node| (span_ns, Fault::SlowDisk { node, times: 300, ms: 2500 })));
    } else if random.chance(20) {
        faults.push((random.below(span_ns / 2), Fault::PowerCutOfAll { back_ms: 20 }));
    }
    faults
}

impl World {
    pub fn features_used(&self) -> FeatureLevel {
        read::feature_level(&self.metadata.view).unwrap_or_default()
    }

    /// What the running process of a node knows.
    fn known_by(&self, id: NodeId) -> FeatureLevel {
        self.nodes.get(&id).and_then(|node| node.process.as_ref()).map_or(FeatureLevel::KNOWN, |process| process.knows)
    }

    pub fn speaks_protocol_4(&self, id: NodeId) -> bool {
        self.mix.earlier_release.is_some() && self.known_by(id) == PROTOCOL_4
    }

    /// The next process of the node is of this release. Nobody goes back when it is too late.
    pub fn install(&mut self, id: NodeId, knows: FeatureLevel) {
        let used = self.features_used();
        if let Some(node) = self.nodes.get_mut(&id).filter(|_| knows >= used) {
            node.installed = knows;
            self.stats.count(if knows == FeatureLevel::KNOWN { "boxes upgraded" } else { "upgrades taken back" });
        }
    }

    /// Every box gets today's release now.
    pub fn finish_upgrade(&mut self) {
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.nodes.entry(id).and_modify(|node| node.installed = FeatureLevel::KNOWN);
            if self.known_by(id) < FeatureLevel::KNOWN {
                self.strike(Fault::Crash { node: id.0, parent: true, back_ms: 20 });
            }
        }
    }

    /// A request as it reaches a node, or the reply that its sender goes on with. The leader learns what the sender knows.
    pub fn as_understood(&mut self, at: NodeId, request: ControlRequest) -> Result<ControlRequest, ControlReply> {
        if self.mix.earlier_release.is_none() {
            return Ok(request);
        }
        match &request {
            ControlRequest::Heartbeat(beat) => {
                let (node, incarnation) = (beat.node, beat.incarnation);
                let sender = self.nodes.get(&node).and_then(|node| node.process.as_ref());
                if sender.is_some_and(|process| process.incarnation() == Some(incarnation)) {
                    self.step_leader(at, LeaderEvent::NodeKnows { node, incarnation, features: self.known_by(node) });
                }
            }
            &ControlRequest::SessionHeartbeat { session, .. } => {
                self.step_leader(at, LeaderEvent::SessionKnows { session, features: FeatureLevel::KNOWN });
            }
            _ => {}
        }
        match self.known_by(at) {
            PROTOCOL_4 => protocol4::control_request(request),
            FeatureLevel::KNOWN => Ok(request),
            _ => Ok(request.without_lease().0),
        }
    }

    /// After each commit. Every box that takes part can read the command, and makes the same of it.
    pub fn look_at_releases(&mut self, command: &Command) {
        let Some(earlier) = self.mix.earlier_release else { return };
        if matches!(command, Command::EndGrace { .. }) {
            let mut pages = self.ledger.open();
            pages.graces_since = pages.graces_since.min(self.now());
        }
        let is_raised = self.features_used() > earlier;
        let is_earlier = |id, incarnation| {
            self.known_by(id) == earlier
                && self.nodes[&id].process.as_ref().and_then(|p| p.incarnation()) == Some(incarnation)
        };
        let mut present = self.metadata.map.nodes.iter().filter(|node| !self.operators.removed.contains(&node.id));
        let earlier_box = present.find(|node| is_earlier(node.id, node.incarnation)).map(|node| node.id);
        let raises = matches!(command, Command::UseFeatures { .. });
        if let Some(id) = earlier_box {
            // `Nothing` is the last variant of protocol 4.
            let is_of_5 =
                || encode(command).ok() > encode(&Command::Nothing).ok() || !self.metadata.map.recoveries.is_empty();
            if is_raised || command.needs() > earlier || (earlier == PROTOCOL_4 && !raises && is_of_5()) {
                self.fail(Oracle::Integrity, format!("node {id} knows level {earlier}, and cannot follow {command:?}"));
            }
        } else if raises && is_raised {
            self.stats.count(if self.quiet { "levels raised after the faults" } else { "levels raised under faults" });
            // A box that was taken back just now is turned away, and its operator upgrades it again.
            self.after(0, "upgrade again", Self::finish_upgrade);
        }
    }

    /// After the faults the level rises, unless the cluster waits for a box that joined and never started.
    pub fn await_features(&mut self) {
        let all_started = self.metadata.map.nodes.iter().all(|node| self.nodes.contains_key(&node.id));
        let by = self.now() + RAISED_WITHIN;
        while self.mix.earlier_release.is_some()
            && all_started
            && self.violation.is_none()
            && self.features_used() < FeatureLevel::KNOWN
        {
            if self.now() >= by {
                self.fail(Oracle::Settles, "every box is upgraded, and the level does not rise".to_owned());
            }
            self.run(self.now() + 200 * MS, |_| false);
        }
    }
}
