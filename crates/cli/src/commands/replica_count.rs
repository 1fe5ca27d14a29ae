//! `weft volume set`: asks before copies are deleted, and has the nodes verify the copies that may stay.
//!
//! The metadata leader chooses which replicas to delete only later, so every in-sync replica is verified.

use super::relocation::{self, Goal, Patience};
use super::volume_policy::{self, PolicyArguments};
use super::{Context, dry_run};
use crate::locate;
use clap::{ArgGroup, Args};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use weft_admin::{Admin, unexpected};
use weft_command::{Failure, Outcome, While};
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
    /// Do not ask on a terminal before copies or files in the trash are deleted
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,
    /// Delete copies without reading the others first; this can delete the last good copy of a block
    #[arg(long)]
    no_verify: bool,
    /// Make all checks, show how many replicas would be created, moved or deleted, and change nothing
    #[arg(long)]
    dry_run: bool,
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
    let lowers = replicas < volume.replicas;
    if let Some(seconds) = arguments.trash.filter(|_| arguments.dry_run || !arguments.yes && is_on_terminal())
        && let Some(loss) = super::volume_trash::loss(context, &admin, &volume, seconds)?
    {
        if arguments.dry_run {
            eprintln!("weft: note: this would delete {loss}");
        } else {
            ask(&format!("This deletes {loss}."), &format!("the trash of volume {name} stays as it is"))?;
        }
    }
    let set_trash = |context, seconds| super::volume_trash::set(context, &admin, &volume, seconds, arguments.dry_run);
    if let Some(seconds) = arguments.trash.filter(|_| only_count && arguments.replica.is_none()) {
        return set_trash(Some(context), seconds);
    }
    if !only_count {
        volume_policy::check(&admin, &change)?;
    } else if lowers || arguments.dry_run {
        relocation::check_replicas(&admin.leader_status()?.map, &volume, replicas)?;
        dry_run::check(&admin, DryRun::SetReplicas { name: name.clone(), replicas }, &doing)?;
    }
    if lowers && !arguments.dry_run && !arguments.yes {
        confirm(&volume, replicas)?;
    }
    if lowers && !arguments.no_verify {
        verify(&admin, context.cluster, &volume, !arguments.dry_run)?;
    }
    arguments.trash.map_or(Ok(()), |seconds| set_trash(None, seconds))?;
    match (only_count, arguments.dry_run) {
        (true, true) => return relocation::foresee_replicas(context, &volume, replicas),
        (false, true) => return volume_policy::foresee(context, &admin, &volume, &change),
        (false, false) => return volume_policy::apply(context, &admin, &change, arguments.patience),
        (true, false) => {}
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

/// A script that captures or redirects any of the standard streams is not asked, even if it was started from a terminal.
fn is_on_terminal() -> bool {
    std::io::stdin().is_terminal() && std::io::stdout().is_terminal() && std::io::stderr().is_terminal()
}

fn confirm(volume: &VolumeRecord, replicas: u8) -> Outcome {
    if !is_on_terminal() {
        return Ok(());
    }
    let risk = if replicas == 1 { " The failure of any one disk then loses data." } else { "" };
    let (name, before) = (&volume.name, volume.replicas);
    let loss = format!("This deletes {} of the {before} copies of volume {name}.{risk}", before - replicas);
    ask(&loss, &format!("volume {name} keeps its {before} replicas"))
}

fn ask(loss: &str, otherwise: &str) -> Outcome {
    eprint!("{loss} Continue? [y/N] ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).doing("read the answer")?;
    if ["y", "yes"].iter().any(|yes| answer.trim().eq_ignore_ascii_case(yes)) {
        return Ok(());
    }
    Err(Failure::input(format!("{otherwise}: answer `y`, or add --yes")))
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

fn verify(admin: &Admin, cluster: Option<&Path>, volume: &VolumeRecord, repair: bool) -> Outcome {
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
            let fate = if repair { "were repaired" } else { "would be repaired" };
            eprintln!("weft: verified {} replicas; {repairable} damaged blocks {fate}", verified.len());
            return Ok(());
        }
        if round == MAX_ROUNDS {
            break;
        }
        for (Replica { pg, disk, node }, finding) in verify_all(cluster, &left, repair)? {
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
fn verify_all<'r, 'm>(
    cluster: Option<&Path>,
    replicas: &'r [Replica<'m>],
    repair: bool,
) -> Outcome<Vec<(&'r Replica<'m>, Finding)>> {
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
            let finding = verify_one(&admin, replica, repair)?;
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

fn verify_one(admin: &Admin, replica: &Replica<'_>, repair: bool) -> Outcome<Finding> {
    let (mut next, mut repairable_blocks) = (Some(ChunkId::default()), 0);
    while let Some(from) = next {
        let request = VerifyReplica { pg: replica.pg, disk: replica.disk, from, repair };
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
