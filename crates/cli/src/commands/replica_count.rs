//! `weft volume set`: asks before copies are deleted, and has the nodes verify the copies that may stay.
//!
//! The metadata leader chooses which replicas to delete only later, so every in-sync replica is verified.

use super::relocation::{self, Goal, Patience};
use super::volume_policy::{self, PolicyArguments};
use super::{Consent, Context, dry_run, volume_trash};
use crate::locate;
use clap::{ArgGroup, Args};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use std::collections::{BTreeMap, BTreeSet};

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use weft_admin::{Admin, unexpected};
use weft_command::{Failure, Outcome};
use weft_proto::admin::{AdminReply, AdminRequest, DamagedBlock, DryRun, VerifyReplica};
use weft_types::map::{ClusterMap, DiskState, NodeRecord, NodeState, VolumeRecord};
use weft_types::{ChunkId, DiskId, PgId};

/// Each has a thread and a connection here.
const DISKS_AT_ONCE: usize = 16;
/// Replicas move, come back or fail to answer while others are verified. Each round takes those that are left.
const MAX_ROUNDS: usize = 5;

#[derive(Args)]
#[command(group = ArgGroup::new("change").args(["replica", "class", "encrypted", "quota", "trash"]).required(true).multiple(true))]
pub struct SetArguments {
    /// Name of the volume
    name: String,
    /// Copies of every chunk, each on another node
    #[arg(long)]
    replica: Option<u8>,
    #[command(flatten)]
    policy: PolicyArguments,
    /// How long deleted and replaced files can be undeleted, for example 1d; `off` also empties the trash
    #[arg(long, value_name = "DURATION", value_parser = super::volume_trash::parse)]
    trash: Option<u64>,
    /// Delete copies without reading the others first; this can delete the last good copy of a block
    #[arg(long)]
    no_verify: bool,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    patience: Patience,
}

/// # Errors
/// When the volume cannot have that many replicas, the administrator declines, or a copy that may stay is damaged.
pub fn set(context: Context<'_>, arguments: &SetArguments) -> Outcome {
    let admin = context.connect()?;
    admin.require_administrator(&format!("change volume `{}`", arguments.name))?;
    let (volume, change) =
        (admin.volume(&arguments.name)?.record, arguments.policy.change(&arguments.name, arguments.replica)?);
    let (replicas, only_count) = (change.replicas.unwrap_or(volume.replicas), arguments.policy.is_empty());
    let (name, doing) = (&volume.name, format!("change volume `{}`", volume.name));
    let (lowers, Consent { dry_run: is_dry_run, .. }) = (replicas < volume.replicas, arguments.consent);
    let changes_disks = !only_count || arguments.replica.is_some();
    let trash = arguments.trash.map(|seconds| (seconds, volume_trash::of(&admin, &volume).map(|it| it.keep_seconds)));
    let changes_policy = !only_count && volume_policy::differs(&admin, &volume, &change)?;
    if !only_count {
        volume_policy::check(&admin, &change)?;
    } else if changes_disks && (replicas != volume.replicas || is_dry_run) {
        if lowers || is_dry_run {
            relocation::check_replicas(&admin.leader_status()?.map, &volume, replicas)?;
        }
        dry_run::check(&admin, DryRun::SetReplicas { name: name.clone(), replicas }, &doing)?;
    }
    let needs_space =
        replicas > volume.replicas || changes_policy && (change.classes.is_some() || change.encrypted.is_some());
    let foreseen = (needs_space || is_dry_run && !only_count)
        .then(|| volume_policy::foresee(context, &admin, &volume, &change))
        .transpose()?;
    let mut losses = Vec::from_iter(lowers.then(|| loss_of_copies(&volume, replicas)));
    if let Some(seconds) = arguments.trash {
        losses.extend(volume_trash::loss(context, &admin, &volume, seconds)?);
    }
    if !losses.is_empty() {
        arguments.consent.decide_beside_report(context, &format!("deletes {}", losses.join(", and ")))?;
    }
    if lowers && !arguments.no_verify && !is_dry_run {
        verify(&admin, context.cluster, &volume)?;
    }
    if !is_dry_run {
        context.note_change(
            replicas != volume.replicas || changes_policy || trash.is_some_and(|(new, old)| Some(new) != old),
        );
    }
    if let Some(seconds) = arguments.trash {
        volume_trash::set((!changes_disks).then_some(context), &admin, &volume, seconds, is_dry_run)?;
    }
    match (only_count, foreseen.filter(|_| is_dry_run)) {
        _ if !changes_disks => return Ok(()),
        (true, _) if is_dry_run => return relocation::foresee_replicas(context, &volume, replicas),
        (false, Some((report, map))) => return relocation::show_foreseen(context, &report, &map),
        (false, None) => return volume_policy::apply(context, &admin, &change, arguments.patience),
        (true, _) => {}
    }
    let changed = match admin.ask(AdminRequest::SetReplicas { name: name.clone(), replicas }, &doing)? {
        AdminReply::Volume(changed) => changed,
        other => return Err(unexpected(&other)),
    };
    if arguments.patience.no_wait {
        return context.audience.show(&changed, |v| format!("volume {} is to have {} replicas", v.name, v.replicas));
    }
    let moved = relocation::wait(&admin, &Goal::AtRest)?;
    relocation::show(context, &moved, &format!("volume {name} has {replicas} replicas"))
}

fn loss_of_copies(volume: &VolumeRecord, replicas: u8) -> String {
    let risk = if replicas == 1 { ", after which the failure of any one disk loses data" } else { "" };
    format!("{} of the {} copies of volume {}{risk}", volume.replicas - replicas, volume.replicas, volume.name)
}

struct Replica<'m> {
    pg: PgId,
    disk: DiskId,
    node: &'m NodeRecord,
}

enum Finding {
    Good { repairable_blocks: u64 },
    Unrepairable(DamagedBlock),
    Unread(String),
}

fn verify(admin: &Admin, cluster: Option<&Path>, volume: &VolumeRecord) -> Outcome {
    let refusal = |why: String| {
        Failure::failed(format!(
            "volume {} keeps its {} replicas, because {why}, or add --no-verify to risk the last good copy of a block",
            volume.name, volume.replicas
        ))
    };
    let (mut verified, mut repairable, mut unread) = (BTreeSet::new(), 0, "replicas keep moving".to_owned());
    for round in 0..=MAX_ROUNDS {
        let map = admin.leader_status()?.map;
        let mut left = may_stay(&map, volume).map_err(|pg| {
            refusal(format!("no in-sync replica of placement group {pg} is up: start a node that has one"))
        })?;
        left.retain(|replica| !verified.contains(&(replica.pg, replica.disk)));
        if left.is_empty() {
            eprintln!("weft: verified {} replicas; {repairable} damaged blocks were repaired", verified.len());
            return Ok(());
        }
        if round == MAX_ROUNDS {
            break;
        }
        for (Replica { pg, disk, node }, finding) in verify_all(cluster, &left)? {
            match finding {
                Finding::Good { repairable_blocks } => {
                    verified.insert((*pg, *disk));
                    repairable += repairable_blocks;
                }
                Finding::Unrepairable(DamagedBlock { chunk, block }) => {
                    return Err(refusal(format!(
                        "block {block} of chunk {chunk} is damaged on disk {disk} of {} and could not be repaired: start \
                         the nodes that are down, restore the file that fails with EIO",
                        node.name
                    )));
                }
                Finding::Unread(why) => unread = format!("{}: {why}", node.name),
            }
        }
    }
    Err(refusal(format!(
        "not all of them could be verified ({unread}): try again when the cluster is healthy and every node runs this release"
    )))
}

/// The in-sync replicas that are up; the cluster deletes the others first. The error is a group that has none.
fn may_stay<'m>(map: &'m ClusterMap, volume: &VolumeRecord) -> Result<Vec<Replica<'m>>, PgId> {
    let mut replicas = Vec::new();
    for group in map.pgs.iter().filter(|group| group.pg.volume == volume.id) {
        let before = replicas.len();
        replicas.extend(group.members.iter().filter(|member| member.is_in_sync()).filter_map(|member| {
            map.disks.iter().find(|disk| disk.id == member.disk && disk.state == DiskState::Active)?;
            let node = map.nodes.iter().find(|node| node.id == member.node && node.state == NodeState::Live)?;
            Some(Replica { pg: group.pg, disk: member.disk, node })
        }));
        if replicas.len() == before {
            return Err(group.pg);
        }
    }
    Ok(replicas)
}

/// Each disk reads one replica at a time. A thread stops at its first failure, and all stop at a block that cannot be repaired.
fn verify_all<'r, 'm>(cluster: Option<&Path>, replicas: &'r [Replica<'m>]) -> Outcome<Vec<(&'r Replica<'m>, Finding)>> {
    let (mut lanes, mut lane_of_disk) = (BTreeMap::<usize, Vec<&Replica<'_>>>::new(), BTreeMap::new());
    for replica in replicas {
        let next = lane_of_disk.len() % DISKS_AT_ONCE;
        lanes.entry(*lane_of_disk.entry(replica.disk).or_insert(next)).or_default().push(replica);
    }
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len} replicas verified, about {eta} left");
    let bar = ProgressBar::new(replicas.len() as u64).with_finish(ProgressFinish::AndClear);
    bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
    bar.tick();
    let is_hopeless = AtomicBool::new(false);
    let verify_lane = |lane: Vec<&'r Replica<'m>>| -> Outcome<Vec<_>> {
        let (admin, mut findings) = (locate::connect(cluster)?, Vec::new());
        for replica in lane.into_iter().take_while(|_| !is_hopeless.load(Ordering::Relaxed)) {
            let finding = verify_one(&admin, replica)?;
            is_hopeless.fetch_or(matches!(finding, Finding::Unrepairable(_)), Ordering::Relaxed);
            let is_good = matches!(finding, Finding::Good { .. });
            findings.push((replica, finding));
            if !is_good {
                break;
            }
            bar.inc(1);
        }
        Ok(findings)
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = lanes.into_values().map(|lane| scope.spawn(|| verify_lane(lane))).collect();
        let mut findings = Vec::new();
        for thread in threads {
            findings.extend(thread.join().map_err(|_| Failure::failed("a thread that verifies replicas panicked"))??);
        }
        Ok(findings)
    })
}

fn verify_one(admin: &Admin, replica: &Replica<'_>) -> Outcome<Finding> {
    let (mut next, mut repairable_blocks) = (Some(ChunkId::default()), 0);
    while let Some(from) = next {
        let request = VerifyReplica { pg: replica.pg, disk: replica.disk, from, repair: true };
        let page = match admin.ask_node(replica.node, AdminRequest::VerifyReplica(request)) {
            Ok(AdminReply::Verified(page)) => page,
            Ok(other) => return Err(unexpected(&other)),
            Err(why) => return Ok(Finding::Unread(why.to_string())),
        };
        if let Some(block) = page.unrepairable {
            return Ok(Finding::Unrepairable(block));
        }
        repairable_blocks += page.repairable_blocks;
        next = page.next;
    }
    Ok(Finding::Good { repairable_blocks })
}
