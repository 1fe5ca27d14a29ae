//! Which member leads a group when several could: each node is to lead its share, of each volume and of all together.
//!
//! After a box has been away, those that stayed lead what it led. This gives it back. Guarantees: each move makes the sum of the squares of what nodes
//! lead smaller, so moves come to an end; nothing moves while a group lacks a replica. Must not know: when it is looked.

use super::events::Facts;
use crate::command::Command;
use crate::groups::{Liveness, level_count};
use std::collections::BTreeMap;
use weft_types::map::{Member, PgRecord};
use weft_types::{NodeId, VolumeId};

/// Of so many groups one moves at a time: writes to it wait for a moment.
const GROUPS_PER_MOVE: usize = 64;

/// How many groups each node leads.
#[derive(Default)]
struct Led {
    all: BTreeMap<NodeId, i64>,
    of_volume: BTreeMap<(VolumeId, NodeId), i64>,
}

impl Led {
    fn count(&mut self, pg: &PgRecord, node: NodeId, by: i64) {
        *self.all.entry(node).or_default() += by;
        *self.of_volume.entry((pg.pg.volume, node)).or_default() += by;
    }

    /// By how much less uneven it is when `to` leads the group in the place of `from`. Half the change of the squares.
    fn gain(&self, pg: &PgRecord, from: NodeId, to: NodeId) -> i64 {
        let all = |node| self.all.get(&node).copied().unwrap_or(0);
        let own = |node| self.of_volume.get(&(pg.pg.volume, node)).copied().unwrap_or(0);
        (all(from) - all(to) - 1) + (own(from) - own(to) - 1)
    }
}

/// The next moves; none when every node leads its share, or something is amiss.
pub(super) fn moves(facts: &Facts, live: &Liveness) -> Vec<Command> {
    let groups = &facts.map.pgs;
    let is_whole = |pg: &PgRecord| {
        let all_live = pg.members.iter().all(|member| live.is_live(member));
        all_live
            && pg.pending_move.is_none()
            && pg.levelled_epoch == pg.epoch
            && level_count(pg) >= usize::from(pg.replicas)
    };
    if !groups.iter().all(is_whole) {
        return Vec::new();
    }
    let mut led = Led::default();
    for pg in groups {
        if let Some(primary) = pg.primary_member() {
            led.count(pg, primary.node, 1);
        }
    }
    let may_lead = |member: &&Member| {
        member.is_level()
            && !facts.wishes.in_maintenance.contains(&member.node)
            && !facts.wishes.quarantined.contains(&member.disk)
    };
    let mut moves = Vec::new();
    for _ in 0..=groups.len() / GROUPS_PER_MOVE {
        let better = |pg: &PgRecord| {
            let from = pg.primary_member()?.node;
            let others = pg.members.iter().filter(may_lead).filter(|member| member.node != from);
            let others = others.filter(|member| facts.wishes.policies.may_lead(pg.pg.volume, member.disk));
            let best = others.map(|member| (led.gain(pg, from, member.node), member.disk, member.node)).max()?;
            (best.0 > 0).then_some((best.0, pg.pg, best.1, from, best.2))
        };
        let Some((_, id, to, from, node)) = groups.iter().filter_map(better).max() else { break };
        let Some(pg) = groups.iter().find(|pg| pg.pg == id) else { break };
        led.count(pg, from, -1);
        led.count(pg, node, 1);
        moves.push(Command::MovePrimary { pg: id, epoch: pg.epoch, set_version: pg.set_version, to });
    }
    moves
}
