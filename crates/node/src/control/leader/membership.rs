//! Members and voters of the metadata group (design 3: 1 voter with one or two nodes, 3 with three or four, 5 from
//! five up; the rest learn).
//!
//! Responsible for: bringing Raft's membership to what the map asks for, one safe step at a time, on the leader.
//! `weft_meta::voters` decides on each step, this carries it out. Guarantees: a change that another leader left half-way is
//! finished; a removed node leaves.

use super::leadership::Leadership;
use crate::control::cluster::maps::Maps;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use weft_local::clock::boot_time;
use weft_meta::voters::{self, Absences, Group, Step};
use weft_meta::{Command, read};
use weft_raft::{GroupError, MetaGroup};
use weft_types::NodeId;
use weft_types::map::{ClusterMap, DiskState, NodeRecord, NodeState};

/// After a change of the map a step is tried at once, else this often.
const INTERVAL: Duration = Duration::from_millis(500);
/// Steps in a row, so that a refusal is not repeated in a tight loop.
const PAUSE: Duration = Duration::from_millis(50);
/// This crate's tests do not wait for ten minutes; a node that restarts in them takes less.
const REPLACED_AFTER: Duration = if cfg!(test) { Duration::from_secs(10) } else { voters::VOTER_REPLACED_AFTER };

pub(crate) async fn keep(group: MetaGroup, leader: Rc<Leadership>, maps: Rc<Maps>) {
    let mut newest = maps.watch();
    let mut absences = Absences::default();
    loop {
        while leader.is_leading() {
            match step(&group, &leader, &maps, &mut absences).await {
                Ok(Progress::Done) => break,
                Ok(Progress::More) => tokio::time::sleep(PAUSE).await,
                Err(error) => {
                    tracing::debug!(%error, "a membership change was not made; it is tried again");
                    break;
                }
            }
        }
        if !leader.is_leading() {
            absences = Absences::default();
        }
        if let Ok(Err(_)) = tokio::time::timeout(INTERVAL, newest.changed()).await {
            return;
        }
    }
}

/// Voters whose place another node may take. Who is in maintenance comes back.
fn given_up(group: &MetaGroup, absences: &mut Absences, nodes: &[NodeRecord]) -> BTreeSet<NodeId> {
    let mut given_up = absences.given_up(nodes, boot_time(), REPLACED_AFTER);
    if !given_up.is_empty() {
        // Should the state not read, others end the node.
        let wishes = group.read(|view| read::wishes(view)).unwrap_or_default();
        given_up.retain(|id| !wishes.in_maintenance.contains(id));
    }
    given_up
}

/// Nodes whose disks are all drained. Looked up only while a live node could take over a vote.
fn drained(group: &MetaGroup, map: &ClusterMap) -> BTreeSet<NodeId> {
    if !map.nodes.iter().any(|node| !node.voter && node.state == NodeState::Live) {
        return BTreeSet::new();
    }
    let drained = group.read(|view| read::wishes(view)).unwrap_or_default().drained;
    let nodes_with = |is_drained: bool| -> BTreeSet<NodeId> {
        let disks = map.disks.iter().filter(|disk| disk.state != DiskState::Removed);
        disks.filter(|disk| drained.contains(&disk.id) == is_drained).map(|disk| disk.node).collect()
    };
    &nodes_with(true) - &nodes_with(false)
}

enum Progress {
    Done,
    More,
}

async fn step(
    group: &MetaGroup,
    leader: &Rc<Leadership>,
    maps: &Maps,
    absences: &mut Absences,
) -> Result<Progress, GroupError> {
    let status = group.status();
    let map = maps.current();
    let heard = leader.status().heard;
    let membership = Group {
        nodes: &map.nodes,
        members: status.members.keys().copied().collect(),
        voters: &status.voters,
        unfinished: status.unfinished.as_ref(),
        ready: heard.into_iter().filter(|id| status.is_caught_up(*id)).collect(),
        given_up: given_up(group, absences, &map.nodes),
        drained: drained(group, &map),
        leader: status.leader.map(|(id, _)| id),
    };
    match voters::next_step(&membership) {
        Step::Rest { behind } => {
            if let Some(id) = behind {
                tracing::debug!(node = %id, "is to vote and has not caught up yet");
            }
            return Ok(Progress::Done);
        }
        Step::Finish(voters) => {
            tracing::info!(?voters, "a change of voters was left half-way; it is finished");
            group.set_voters(&voters).await?;
        }
        Step::AddLearner(id) => {
            let Some(missing) = map.nodes.iter().find(|known| known.id == id) else { return Ok(Progress::Done) };
            tracing::info!(node = %id, "joins the metadata group as a learner");
            group.add_learner(id, missing.control_address).await?;
        }
        Step::Record(voters) => {
            leader.commit(Command::SetVoters { voters }).await?;
            return Ok(Progress::Done);
        }
        Step::SetVoters(voters) => {
            tracing::info!(?voters, "the voters of the metadata group change");
            group.set_voters(&voters).await?;
        }
        Step::RemoveLearner(id) => {
            tracing::info!(node = %id, "leaves the metadata group");
            group.remove_learner(id).await?;
        }
    }
    Ok(Progress::More)
}
