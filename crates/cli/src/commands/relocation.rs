//! Replicas on their way to other disks: what is to move, and staying until it has.
//!
//! Guarantees: what is under way goes on when this command is ended. Must not know: who wanted it.

use super::Context;
use super::forecast::{Force, Scenario};
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use weft_admin::Admin;
use weft_command::{Failure, Outcome, units};
use weft_node::data::stopped_resyncs_counter;
use weft_proto::admin::{AdminReply, AdminRequest, ClusterStatus, PlacementReport};
use weft_types::devices::{DeviceClass, DiskTraits};
use weft_types::limits::MAX_REPLICAS;
use weft_types::map::{ClusterMap, DiskRecord, DiskState, NodeRecord, NodeState, VolumeRecord};
use weft_types::{DiskId, VolumeId};

const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// The only disk that can take the replicas may be away for a moment.
const TARGET_PATIENCE: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Args)]
pub struct Patience {
    /// Return at once instead of waiting until all replicas have moved
    #[arg(long)]
    pub no_wait: bool,
}

/// How to drain what a person named.
#[derive(Clone, Copy, Args)]
pub struct Drain {
    /// Cancel the drain and accept replicas again
    #[arg(long)]
    pub off: bool,
    /// Show which replicas would move, and change nothing
    #[arg(long, conflicts_with = "off")]
    pub dry_run: bool,
    #[command(flatten)]
    pub force: Force,
    #[command(flatten)]
    pub patience: Patience,
}

/// What has to be empty, or quiet, before a command is done.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Goal {
    Empty(BTreeSet<DiskId>),
    AtRest,
}

/// What came of it.
#[derive(Serialize)]
pub struct Moved {
    pub replicas: usize,
    pub seconds: u64,
}

/// In words: how many replicas go to which nodes.
#[must_use]
pub fn describe(report: &PlacementReport, map: &ClusterMap) -> String {
    if report.ahead.is_empty() {
        return "nothing would move".to_owned();
    }
    let node_of = |disk: DiskId| map.disks.iter().find(|known| known.id == disk).map(|known| known.node);
    let mut to: Vec<(String, usize)> = Vec::new();
    for node in &map.nodes {
        let count = report.ahead.iter().filter(|next| next.to.and_then(node_of) == Some(node.id)).count();
        if count > 0 {
            to.push((node.name.clone(), count));
        }
    }
    let gone = report.ahead.iter().filter(|next| next.to.is_none()).count();
    let mut parts: Vec<String> = to.iter().map(|(node, count)| format!("{count} to {node}")).collect();
    if gone > 0 {
        parts.push(format!("{gone} are deleted"));
    }
    format!("{} replicas would move: {}", report.ahead.len(), parts.join(", "))
}

/// What another disk would get.
#[derive(Serialize)]
struct Share {
    assumed_bytes: u64,
    replicas: usize,
}

/// # Errors
/// When the cluster has no active disk to compare it with.
pub fn foresee_disk(
    context: Context<'_>,
    admin: &Admin,
    (node, path): (&NodeRecord, &str),
    class: Option<DeviceClass>,
) -> Outcome {
    let mut scenario = Scenario::read(admin)?;
    let active = scenario.map.disks.iter().filter(|disk| disk.state == DiskState::Active);
    let like = active.max_by_key(|disk| (disk.node == node.id, disk.capacity_bytes)).cloned();
    let like = like.ok_or_else(|| Failure::failed("no disk of the cluster is active: see `weft disk list`"))?;
    let capacity_bytes = match admin.ask_node(node, AdminRequest::MeasureDisk { path: path.to_owned() }) {
        Ok(AdminReply::DiskSize { bytes }) => bytes,
        // A node of the last release cannot tell.
        _ => like.capacity_bytes,
    };
    // Real ids are drawn at random from 128 bits.
    let new = DiskRecord { id: DiskId(0), node: node.id, capacity_bytes, ..like.clone() };
    if let Some(traits) = scenario.wishes.policies.disks.get(&like.id).copied() {
        let traits = DiskTraits { label: class.or(traits.label), ..traits };
        super::disk_class::assume(&scenario.map, &mut scenario.wishes.policies, new.id, traits);
    }
    scenario.map.disks.push(new.clone());
    let replicas = scenario.report().ahead.iter().filter(|next| next.to == Some(new.id)).count();
    context.audience.show(&Share { assumed_bytes: capacity_bytes, replicas }, |share| {
        let size = units::bytes(share.assumed_bytes);
        format!("{replicas} replicas would move to a new disk of {size} on {}; nothing was changed", node.name)
    })
}

/// Shows the report of a dry run.
///
/// # Errors
/// When standard output is gone.
pub fn show_foreseen(context: Context<'_>, report: &PlacementReport, map: &ClusterMap) -> Outcome {
    context.audience.show(report, |report| format!("{}; nothing was changed", describe(report, map)))
}

/// What another number of replicas would come to.
#[derive(Serialize)]
struct Foreseen {
    made: usize,
    deleted: usize,
}

/// # Errors
/// When the volume cannot have so many replicas.
pub fn check_replicas(map: &ClusterMap, volume: &VolumeRecord, replicas: u8) -> Outcome {
    let has_disk = |node| map.disks.iter().any(|disk| disk.node == node && disk.state == DiskState::Active);
    let usable = map.nodes.iter().filter(|node| node.state == NodeState::Live && has_disk(node.id)).count();
    let (has, wants) = (usize::from(volume.replicas), usize::from(replicas));
    let most = usable.max(has).min(usize::from(MAX_REPLICAS));
    if !(1..=most).contains(&wants) {
        return Err(Failure::input(format!(
            "volume {} can have 1 to {most} replicas on these nodes, not {wants}",
            volume.name
        )));
    }
    Ok(())
}

/// # Errors
/// When the output is closed.
pub fn foresee_replicas(context: Context<'_>, volume: &VolumeRecord, replicas: u8) -> Outcome {
    let (has, wants) = (usize::from(volume.replicas), usize::from(replicas));
    let groups = usize::from(volume.pg_count);
    let foreseen = Foreseen { made: wants.saturating_sub(has) * groups, deleted: has.saturating_sub(wants) * groups };
    context.audience.show(&foreseen, |Foreseen { made, deleted }| {
        format!("{made} replicas of placement groups would be made, and {deleted} deleted; nothing was changed")
    })
}

/// What cannot be done, if there is anything.
///
/// # Errors
/// When replicas have nowhere to go.
pub fn check_places(report: &PlacementReport) -> Outcome {
    match report.without_place.len() {
        0 => Ok(()),
        count => Err(Failure::failed(format!(
            "replicas of {count} placement groups have nowhere to go: every other node has one, is drained, or has no disk that suits \
 the volume and has the free space; add a node or a disk, or give the volume fewer replicas"
        ))),
    }
}

/// Stays until it is done, with a bar for people.
///
/// # Errors
/// When replicas have nowhere to go, their moves have stopped for lack of space, or the cluster does not answer.
pub fn wait(admin: &Admin, goal: &Goal) -> Outcome<Moved> {
    let bar = ProgressBar::new(0);
    if let Ok(style) = ProgressStyle::with_template("{bar:30} {pos}/{len} replicas  {msg}") {
        bar.set_style(style);
    }
    let (began, mut most, mut had_moves) = (Instant::now(), 0, None);
    loop {
        let status = admin.leader_status()?;
        let (map, report) = (&status.map, admin.placement(Vec::new())?);
        let left = left(goal, &report, map);
        most = most.max(left);
        if left == 0 {
            bar.finish_and_clear();
            return Ok(Moved { replicas: most, seconds: began.elapsed().as_secs() });
        }
        let lacks_space =
            !report.under_way.is_empty() && stopped_resyncs(admin, &status) >= report.under_way.len() as u64;
        let is_stuck = lacks_space || matches!(goal, Goal::Empty(_)) && left <= report.without_place.len();
        if !is_stuck && (!report.ahead.is_empty() || !report.under_way.is_empty()) {
            had_moves = Some(Instant::now());
        } else if had_moves.is_none_or(|at| at.elapsed() >= TARGET_PATIENCE) {
            bar.finish_and_clear();
            if lacks_space {
                return Err(Failure::failed(
                    "the moves have stopped, because a tenth of each disk stays free for guests: delete something or add a disk, and they continue by themselves",
                ));
            }
            check_places(&report)?;
        }
        bar.set_length(most as u64);
        bar.set_position((most - left) as u64);
        bar.set_message(message(admin, &report, map, began.elapsed(), (most, left)));
        std::thread::sleep(LOOK_INTERVAL);
    }
}

/// Counts the resyncs that wait for free space. The forecast takes a volume's replicas for equally large, so a move may begin and not fit.
fn stopped_resyncs(admin: &Admin, status: &ClusterStatus) -> u64 {
    let names: BTreeSet<String> = status.map.disks.iter().map(|disk| stopped_resyncs_counter(disk.id)).collect();
    let answers = admin.ask_live_of(status, &AdminRequest::NodeReport).into_iter();
    let counters = answers.flat_map(|answer| match answer.reply {
        Ok(AdminReply::Node(report)) => report.counters,
        _ => Vec::new(),
    });
    counters.filter(|(name, _)| names.contains(name)).map(|(_, resyncs)| resyncs).sum()
}

fn left(goal: &Goal, report: &PlacementReport, map: &ClusterMap) -> usize {
    match goal {
        Goal::Empty(disks) => {
            map.pgs.iter().flat_map(|pg| &pg.members).filter(|member| disks.contains(&member.disk)).count()
        }
        Goal::AtRest => report.ahead.len() + report.under_way.len(),
    }
}

/// Who is waited for, or how long it takes at the pace so far.
fn message(
    admin: &Admin,
    report: &PlacementReport,
    map: &ClusterMap,
    passed: Duration,
    (most, left): (usize, usize),
) -> String {
    let away: Vec<&str> =
        map.nodes.iter().filter(|node| node.state == NodeState::Down).map(|node| node.name.as_str()).collect();
    if !away.is_empty() {
        return format!("waits for {}, which is down", away.join(", "));
    }
    let done = (most - left) as f64 + copied(admin, report);
    if done < 0.01 {
        return "begins".to_owned();
    }
    let seconds = passed.as_secs_f64() * (most as f64 - done).max(0.0) / done;
    format!("about {} left", units::seconds(seconds as u64))
}

/// Replicas that are being copied, each as far as it is.
fn copied(admin: &Admin, report: &PlacementReport) -> f64 {
    let volumes: BTreeSet<VolumeId> = report.under_way.iter().map(|pg| pg.volume).collect();
    let running = volumes.into_iter().flat_map(|volume| {
        // A node that does not answer just now is asked again at the next look.
        admin.ask_live_nodes(&AdminRequest::HealStatus { volume }).unwrap_or_default()
    });
    let part = |(_, reply)| match reply {
        Ok(AdminReply::Heal(progress)) => {
            let part = |p: &weft_proto::admin::HealProgress| p.chunks_done as f64 / p.chunks_total.max(1) as f64;
            progress.iter().map(part).sum()
        }
        _ => 0.0,
    };
    running.map(part).sum()
}

/// The sentence for people, after `done`.
///
/// # Errors
/// When the output is closed.
pub fn show(context: Context<'_>, moved: &Moved, done: &str) -> Outcome {
    context.audience.show(moved, |moved| match moved.replicas {
        0 => done.to_owned(),
        1 => format!("{done} (1 move in {})", units::seconds(moved.seconds)),
        moves => format!("{done} ({moves} moves in {})", units::seconds(moved.seconds)),
    })
}
