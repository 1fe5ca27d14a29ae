//! Measures the round trips to the other nodes' data ports (design 13.1).
//!
//! Guarantees: an idle node sends nothing, unless a node is in quarantine; the rate is bounded, however many nodes there are. Must not know:
//! which end of a bad link is at fault.

use super::host::{Host, Link, Packets};
use super::peers::Peers;
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use weft_proto::data::DataRequest;
use weft_proto::sickness::ProbeCounts;
use weft_types::{BootTime, NodeId};

const INTERVAL: Duration = Duration::from_millis(200);
const MOST_PER_TICK: usize = 2;
/// Less than TCP waits before it retransmits, and far more than a busy node takes.
const LATE: Duration = Duration::from_millis(150);
/// QUIC retransmits well within that, so its own count has to tell. Congestion costs far less than one packet in so many.
const LOSSY_ONE_IN: u64 = 10;
/// A primary waits as long for a replica.
const DEADLINE: Duration = Duration::from_secs(1);
const UNANSWERED: ProbeCounts = ProbeCounts { probes: 1, late: 1, unanswered: 1, round_trip_us: 0 };

#[derive(Clone, Copy)]
struct Target {
    probed: BootTime,
    /// When it last had a link, or became live.
    linked: BootTime,
    /// At the last probe.
    packets: Packets,
    standby_packets: Option<Packets>,
}

const fn is_lossy(before: Packets, now: Packets) -> bool {
    let lost = now.lost.saturating_sub(before.lost);
    lost > 0 && lost * LOSSY_ONE_IN >= now.sent.saturating_sub(before.sent)
}

#[derive(Default)]
pub(crate) struct Probes {
    pub(crate) suspects: BTreeSet<NodeId>,
    targets: BTreeMap<NodeId, Target>,
    counts: Rc<RefCell<BTreeMap<NodeId, ProbeCounts>>>,
}

fn count(counts: &RefCell<BTreeMap<NodeId, ProbeCounts>>, node: NodeId, probe: ProbeCounts) {
    counts.borrow_mut().entry(node).and_modify(|sum| *sum = sum.plus(probe)).or_insert(probe);
}

impl Probes {
    pub(crate) fn counts(&self) -> Vec<(NodeId, ProbeCounts)> {
        self.counts.borrow().iter().map(|(node, counts)| (*node, *counts)).collect()
    }

    /// Only a late answer counts. One in time would hide the loss of the other network, and a link that is down has a warning of its
    /// own and a fallback.
    fn probe_standby<H: Host>(&self, host: &H, node: NodeId, link: &H::Link, before: Option<Packets>) {
        let (sent, has_lost) = (host.now(), before.is_some_and(|before| is_lossy(before, link.packets())));
        let (answer, clock, counts) =
            (host.call(link, &DataRequest::Shards, Bytes::new(), DEADLINE), host.clone(), Rc::clone(&self.counts));
        host.spawn(async move {
            let is_answered = answer.await.is_some();
            let took = clock.now().since(sent);
            if is_answered && (took >= LATE || has_lost) {
                let round_trip_us = u64::try_from(took.as_micros()).unwrap_or(0);
                count(&counts, node, ProbeCounts { probes: 1, late: 1, unanswered: 0, round_trip_us });
            }
        });
    }

    pub(crate) fn tick<H: Host>(
        &mut self,
        host: &H,
        live: &BTreeSet<NodeId>,
        own: NodeId,
        peers: &Peers<H::Link>,
        is_idle: bool,
    ) {
        let now = host.now();
        self.targets.retain(|node, _| live.contains(node));
        let mut due = Vec::new();
        for node in live.iter().copied().filter(|node| *node != own) {
            let target = self.targets.entry(node).or_insert(Target {
                probed: BootTime::ZERO,
                linked: now,
                packets: Packets::default(),
                standby_packets: None,
            });
            let link = peers.links_to(node).find(|link| link.is_open());
            if link.is_some() {
                target.linked = now;
            }
            match link {
                _ if now.since(target.probed) < INTERVAL => {}
                Some(link) if !is_idle || !self.suspects.is_empty() => due.push((target.probed, node, link)),
                None if now.since(target.linked) >= DEADLINE => {
                    target.probed = now;
                    count(&self.counts, node, UNANSWERED);
                }
                _ => {}
            }
        }
        due.sort_by_key(|(probed, node, _)| (*probed, *node));
        for (_, node, link) in due.into_iter().take(MOST_PER_TICK) {
            let packets = link.packets();
            let standby = peers.standbys.get(&node).filter(|standby| standby.is_open());
            let standby_packets = standby.map(Link::packets);
            let before = self.targets.insert(node, Target { probed: now, linked: now, packets, standby_packets });
            if let Some(standby) = standby {
                self.probe_standby(host, node, standby, before.and_then(|before| before.standby_packets));
            }
            let has_lost = before.is_some_and(|before| is_lossy(before.packets, packets));
            let (answer, clock, counts) =
                (host.call(link, &DataRequest::Shards, Bytes::new(), DEADLINE), host.clone(), Rc::clone(&self.counts));
            host.spawn(async move {
                let is_answered = answer.await.is_some();
                let took = clock.now().since(now);
                if is_answered {
                    let round_trip_us = u64::try_from(took.as_micros()).unwrap_or(0);
                    count(
                        &counts,
                        node,
                        ProbeCounts {
                            probes: 1,
                            late: (took >= LATE || has_lost).into(),
                            unanswered: 0,
                            round_trip_us,
                        },
                    );
                } else if took >= LATE {
                    // A connection that is replaced ends its calls at once.
                    count(&counts, node, UNANSWERED);
                }
            });
        }
    }
}
