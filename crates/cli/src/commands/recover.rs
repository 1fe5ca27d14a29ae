//! `weft cluster recover`: go on from stale replicas where nothing better is left (design 5.9). `survivor` and `lost_store` do the same for
//! metadata.
//!
//! Responsible for: finding the groups whose good replicas are all gone, choosing the newest of those that are left, and saying what
//! is given up. Guarantees: a group with a good replica that is up is left alone, here and by the cluster. Must not know: how a group
//! goes on from there.

use super::{Consent, Context, Decision, lost_store, survivor};
use crate::output::Listing;
use clap::Args;
use serde::Serialize;
use std::path::PathBuf;
use weft_admin::unexpected;
use weft_command::{Failure, Outcome};
use weft_node::survivor::Basis;
use weft_proto::admin::{AdminReply, AdminRequest, ReplicaReport};
use weft_types::map::{ClusterMap, DiskState, Member, MemberState, NodeState, PgRecord};
use weft_types::{DiskId, LossGeneration, NodeId, PgId};

#[derive(Args)]
pub struct RecoverArguments {
    /// Directory of a stopped node that has lost its metadata, which it then gets from the other nodes. With --gone or
    /// --backup, the cluster is recovered from this node
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// With --dir: restore the metadata from a file that `weft cluster backup` saved, because most voters have lost
    /// theirs
    #[arg(long, value_name = "FILE", requires = "dir")]
    backup: Option<PathBuf>,
    /// With --dir: name or number of a permanently lost node; may be repeated
    #[arg(long, value_name = "NODE", requires = "dir")]
    gone: Vec<String>,
    #[command(flatten)]
    consent: Consent,
}

/// What is to become of a group that serves nothing.
#[derive(Clone, PartialEq, Eq, Serialize, Debug)]
struct Rescue {
    group: PgId,
    volume: String,
    /// Where its good replicas are, none of which is up.
    given_up: Vec<String>,
    /// The newest of the others; none when nothing complete is up.
    from: Option<DiskId>,
    node: String,
    loss_generation: LossGeneration,
}

/// # Errors
/// When the cluster does not answer, without consent, and when a group is refused.
pub fn run(context: Context<'_>, arguments: &RecoverArguments) -> Outcome {
    if let Some(directory) = &arguments.dir {
        let basis = arguments.backup.as_deref().map_or(Basis::OwnStore, Basis::Saved);
        if basis == Basis::OwnStore && arguments.gone.is_empty() {
            return lost_store::run(context, directory, arguments.consent);
        }
        return survivor::run(context, directory, basis, &arguments.gone, arguments.consent);
    }
    let admin = context.connect()?;
    admin.require_administrator("read the logs of the replicas")?;
    let status = admin.leader_status()?;
    let answers = admin.ask_live_of(&status, &AdminRequest::NodeReport);
    let (mut silent, map) = (weft_admin::Silence::among(&status.map, &answers), status.map);
    let mut logs = Vec::new();
    for answer in answers {
        if let Ok(AdminReply::Node(report)) = answer.reply {
            logs.extend(report.replicas);
        }
    }
    let rescues = plan(&map, &logs);
    // A silent node may have the newest of the stale replicas, and the choice of another would discard its writes.
    let rescued = map.pgs.iter().filter(|group| rescues.iter().any(|rescue| rescue.group == group.pg));
    let stale: Vec<_> = rescued.flat_map(|group| &group.members).filter(|it| it.state == MemberState::Out).collect();
    silent.retain(|silence| stale.iter().any(|member| member.node == silence.node));
    if !silent.is_empty() {
        return Err(Failure::failed(format!(
            "it is not known which replicas are the newest: {}; run this again, or stop that node first",
            weft_admin::Silence::listed(&silent)
        )));
    }
    let able = rescues.iter().filter(|rescue| rescue.from.is_some()).count();
    if able == 0 {
        return match rescues.len() {
            0 => context
                .audience
                .show(&rescues, |_| "nothing to recover: every group has a good replica that is up".to_owned()),
            _ => Err(Failure::failed(format!(
                "{}\n\nno complete replica is up: bring one of these back",
                describe(&rescues)
            ))),
        };
    }
    context.audience.show(&rescues, |rescues| describe(rescues))?;
    let what = format!(
        "discards what was written to {able} placement groups while these replicas were down, flushed or not, and \
         declares the stale replicas up to date"
    );
    if arguments.consent.decide_beside_report(context, &what)? == Decision::OnlySay {
        return Ok(());
    }
    for rescue in &rescues {
        let Some(disk) = rescue.from else { continue };
        let (pg, loss_generation) = (rescue.group, rescue.loss_generation);
        let doing = format!("make disk {disk} the primary of group {pg}");
        match admin.ask(AdminRequest::ForceReplica { pg, disk, loss_generation }, &doing)? {
            AdminReply::Done => {}
            other => return Err(unexpected(&other)),
        }
    }
    Ok(())
}

/// Groups without a good replica that is up, each with the newest complete one that is.
fn plan(map: &ClusterMap, logs: &[ReplicaReport]) -> Vec<Rescue> {
    let is_up = |member: &Member| {
        let node = map.nodes.iter().any(|node| node.id == member.node && node.state == NodeState::Live);
        node && map.disks.iter().any(|disk| disk.id == member.disk && disk.state == DiskState::Active)
    };
    let name =
        |id: NodeId| map.nodes.iter().find(|node| node.id == id).map_or_else(|| id.to_string(), |n| n.name.clone());
    let newest = |record: &PgRecord| {
        let stale = record.members.iter().filter(|member| member.state == MemberState::Out && is_up(member)).copied();
        let log_end = |member: &Member| {
            let of_it = |log: &&ReplicaReport| (log.pg, log.disk) == (record.pg, member.disk);
            logs.iter().find(of_it).map(|log| log.log_end)
        };
        stale.max_by_key(log_end)
    };
    let lost = map.pgs.iter().filter(|record| !record.in_sync().any(is_up));
    lost.map(|record| {
        let from = newest(record);
        Rescue {
            group: record.pg,
            volume: map.volumes.iter().find(|v| v.id == record.pg.volume).map(|v| v.name.clone()).unwrap_or_default(),
            given_up: record.in_sync().map(|member| format!("{} on {}", member.disk, name(member.node))).collect(),
            from: from.map(|member| member.disk),
            node: from.map(|member| name(member.node)).unwrap_or_default(),
            loss_generation: record.loss_generation,
        }
    })
    .collect()
}

fn describe(rescues: &[Rescue]) -> String {
    let mut listing =
        Listing::new(&["group", "volume", "good replicas, all down", "recovers from", "on node"], "no groups");
    for rescue in rescues {
        let from = rescue.from.map_or_else(|| "no complete replica is up".to_owned(), |disk| disk.to_string());
        let row =
            [rescue.group.to_string(), rescue.volume.clone(), rescue.given_up.join(", "), from, rescue.node.clone()];
        listing.row(row);
    }
    listing.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::map::{DiskRecord, NodeRecord};
    use weft_types::{Epoch, Incarnation, LogPosition, MapVersion, Sequence, SetVersion, VolumeId};

    const IN_SYNC: MemberState = MemberState::InSync { lossy: false, behind: false };
    const PG: PgId = PgId { volume: VolumeId(1), index: 0 };

    /// One group on disks 1 to 4 of nodes 1 to 4, of which those in `up` live.
    fn map(states: [MemberState; 4], up: &[u64]) -> ClusterMap {
        let address = ([10, 0, 0, 1], 1).into();
        let node = |id| NodeRecord {
            id: NodeId(id),
            name: format!("n{id}"),
            incarnation: Incarnation(1),
            state: if up.contains(&id) { NodeState::Live } else { NodeState::Down },
            control_address: address,
            data_address: address,
            failure_domain: Vec::new(),
            voter: true,
        };
        let disk =
            |id| DiskRecord { id: DiskId(id), node: NodeId(id as u64), capacity_bytes: 1, state: DiskState::Active };
        let member = |(id, state): (u64, MemberState)| Member {
            disk: DiskId(id.into()),
            node: NodeId(id),
            incarnation: Incarnation(1),
            state,
        };
        ClusterMap {
            cluster: weft_types::ClusterId(1),
            version: MapVersion(1),
            nodes: (1..=4).map(node).collect(),
            disks: (1..=4).map(disk).collect(),
            volumes: Vec::new(),
            pgs: vec![PgRecord {
                pg: PG,
                epoch: Epoch(1),
                epoch_since: MapVersion(1),
                primary: None,
                levelled_epoch: Epoch(1),
                set_version: SetVersion(1),
                members: (1..=4).zip(states).map(member).collect(),
                loss_generation: LossGeneration(3),
                min_in_sync: 2,
                replicas: 3,
                pending_move: None,
            }],
            live_sessions: Vec::new(),
            forced: Vec::new(),
            recoveries: Vec::new(),
            listed: Vec::new(),
            authorities: Vec::new(),
        }
    }

    #[test]
    fn the_newest_complete_replica_is_chosen_where_no_good_one_is_up() {
        let log = |disk, sequence| ReplicaReport {
            pg: PG,
            disk: DiskId(disk),
            log_end: LogPosition { epoch: Epoch(1), sequence: Sequence(sequence) },
        };
        let logs = [log(1, 99), log(2, 7), log(3, 8), log(4, 50)];
        let states = [IN_SYNC, MemberState::Out, MemberState::Out, MemberState::Incomplete];
        assert_eq!(plan(&map(states, &[1, 2, 3, 4]), &logs), [], "a good one is up");
        let rescues = plan(&map(states, &[2, 3, 4]), &logs);
        assert_eq!((rescues[0].from, rescues[0].loss_generation), (Some(DiskId(3)), LossGeneration(3)));
        assert_eq!(plan(&map(states, &[2, 4]), &logs)[0].from, Some(DiskId(2)));
        assert_eq!(plan(&map(states, &[4]), &logs)[0].from, None, "a part of a copy is nothing");
    }
}
