//! What the leader does by the clock for snapshots: it ends holds, has layers pruned again, and has folded ones forgotten (design 8.2, 8.4).

use super::events::{Facts, LayerFacts, LeaderAction};
use super::nodes::NodeLeases;
use super::proposals::{Proposer, Topic};
use crate::command::Command;
use crate::mutants::{Mutant, planted};
use std::collections::BTreeMap;
use weft_types::limits::{HOLD_LIMIT, PRUNE_AGAIN, PRUNE_WRITTEN, PRUNE_WRITTEN_WHEN_SHORT, PURGE_PAUSE};
use weft_types::map::VolumeState;
use weft_types::{BootTime, HoldId, VolumeId};

#[derive(Default, Debug)]
pub(super) struct LayerWatch {
    held_since: BTreeMap<(VolumeId, HoldId), BootTime>,
    pruned: Option<BootTime>,
    pruned_written: Option<BootTime>,
}

impl LayerWatch {
    pub fn run(&mut self, facts: &Facts, nodes: &NodeLeases, now: BootTime, propose: &mut Proposer<'_>) {
        let LayerFacts { holds, to_forget, to_prune_again } = &facts.layers;
        self.held_since.retain(|hold, _| holds.contains(hold));
        for &(volume, hold) in holds {
            let since = *self.held_since.entry((volume, hold)).or_insert(now);
            if now.since(since) >= HOLD_LIMIT && !planted(Mutant::HoldForEver) {
                // Each one copies a step of a snapshot whose client has stopped after the seal of the open files.
                propose.propose_every(PURGE_PAUSE, Topic::Hold(hold), Command::EndHold { volume, hold });
            }
        }
        let active = facts.map.volumes.iter().filter(|volume| volume.state == VolumeState::Active);
        for volume in active.map(|volume| volume.id).filter(|volume| to_forget.contains(volume)) {
            propose.propose_every(PURGE_PAUSE, Topic::Forget(volume), Command::ForgetLayers { volume });
        }
        if !to_prune_again.is_empty() && now.since(*self.pruned.get_or_insert(now)) >= PRUNE_AGAIN {
            self.pruned = Some(now);
            propose.propose(Topic::PruneAgain, Command::PruneAgain);
        }
        if !to_prune_again.is_empty() {
            let waited = now.since(*self.pruned_written.get_or_insert(now));
            let is_short = || {
                let mut disks = facts.map.disks.iter();
                disks.any(|disk| {
                    nodes.free_bytes(disk.node, disk.id).is_some_and(|free| free < disk.capacity_bytes / 10)
                })
            };
            if waited >= PRUNE_WRITTEN || (waited >= PRUNE_WRITTEN_WHEN_SHORT && is_short()) {
                self.pruned_written = Some(now);
                propose.act(LeaderAction::Propose(Command::PruneWritten));
            }
        }
    }
}
