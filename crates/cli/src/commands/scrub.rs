//! `weft volume scrub`: has every replica of a volume verified and compared now, and says what came of it.

use super::{Context, disk};
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};
use weft_admin::{Admin, Silence, single_thread_runtime};
use weft_command::{Failure, Outcome, While};
use weft_proto::admin::{AdminReply, AdminRequest, ClusterStatus};
use weft_proto::scrub::{Obstacle, ReplicaScrub, ScrubAction};
use weft_types::map::{NodeRecord, NodeState, PgRecord, VolumeRecord};
use weft_types::{DiskId, ErrorKind, Incarnation, NodeId, PgId};

const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// Longer than a failover, and than an outvoted replica takes to leave the in-sync set and begin its resync.
const ABSENCE_PATIENCE: Duration = Duration::from_secs(30);

#[derive(Args)]
pub struct ScrubArguments {
    /// Name of the volume
    name: String,
    /// Wait until it has ended, and fail if damage remains
    #[arg(long)]
    wait: bool,
    /// Where replicas differ, take the one on this disk for right, and overwrite the others; refused where a majority disagrees with it
    #[arg(long, value_name = "DISK")]
    trust: Option<String>,
    /// Overwrite the others even where they are a majority that agrees
    #[arg(long, requires = "trust")]
    against_majority: bool,
}

#[derive(Serialize)]
struct Started {
    volume: String,
    replicas: usize,
}

#[derive(Serialize, Default, PartialEq, Eq, Debug)]
struct Scrubbed {
    volume: String,
    replicas: usize,
    /// On nodes that are down, or on failed disks.
    replicas_not_scrubbed: usize,
    repaired_blocks: u64,
    outvoted_chunks: u64,
    unrepairable_blocks: u64,
    undecided_chunks: u64,
}

/// # Errors
/// When the scrub cannot begin; with `--wait`, also when damage remains or a replica could not be scrubbed.
pub fn run(context: Context<'_>, arguments: &ScrubArguments) -> Outcome {
    let admin = context.connect()?;
    admin.require_administrator(&format!("scrub volume `{}`", arguments.name))?;
    let (volume, status) = (admin.volume(&arguments.name)?.record, admin.status()?);
    let trust =
        arguments.trust.as_deref().map(|text| disk::meant(&status.map, text).map(|disk| disk.id)).transpose()?;
    if let Some(disk) = trust.filter(|disk| !groups(&status, &volume).any(|group| group.member(*disk).is_some())) {
        return Err(Failure::input(format!(
            "disk {disk} has no replica of volume {}: `weft volume status {0}` lists them",
            volume.name
        )));
    }
    let start = match trust {
        Some(trust) if arguments.against_majority => ScrubAction::StartAgainstMajority { trust },
        _ => ScrubAction::Start { trust },
    };
    let mut scrub = Scrub {
        admin: &admin,
        volume: &volume,
        start,
        started: BTreeMap::new(),
        seen: BTreeMap::new(),
        silent: Vec::new(),
    };
    let replicas = scrub.look(&status).len();
    if !arguments.wait {
        for silence in &scrub.silent {
            eprintln!("weft: warning: {silence}, so its replicas are not scrubbed");
        }
        return context.audience.show(&Started { volume: volume.name.clone(), replicas }, |started| {
            format!("volume {}: the scrub of {} replicas has begun; `weft node status` shows its progress, and `weft events` what it finds", started.volume, started.replicas)
        });
    }
    let scrubbed = scrub.wait()?;
    context.audience.show(&scrubbed, describe)?;
    let refusal = if scrubbed.undecided_chunks > 0 { scrub.refusal()? } else { None };
    refusal.or_else(|| failure(&scrubbed, &scrub.silent)).map_or(Ok(()), |why| Err(Failure::failed(why)))
}

fn groups<'s>(status: &'s ClusterStatus, volume: &VolumeRecord) -> impl Iterator<Item = &'s PgRecord> + use<'s> {
    let id = volume.id;
    status.map.pgs.iter().filter(move |group| group.pg.volume == id)
}

struct Scrub<'a> {
    admin: &'a Admin,
    volume: &'a VolumeRecord,
    start: ScrubAction,
    /// A node that restarts forgets the request, and is asked again.
    started: BTreeMap<NodeId, Incarnation>,
    seen: BTreeMap<(PgId, DiskId), ReplicaScrub>,
    /// At the last look, of the nodes that have replicas of the volume.
    silent: Vec<Silence>,
}

impl Scrub<'_> {
    /// What the nodes say now.
    fn look(&mut self, status: &ClusterStatus) -> Vec<ReplicaScrub> {
        let has_replicas = |node: &&NodeRecord| {
            groups(status, self.volume).flat_map(|group| &group.members).any(|m| m.node == node.id)
        };
        let (live, down): (Vec<_>, Vec<_>) =
            status.map.nodes.iter().filter(has_replicas).partition(|node| node.state == NodeState::Live);
        let (started, new): (Vec<&NodeRecord>, Vec<_>) =
            live.into_iter().partition(|node| self.started.get(&node.id) == Some(&node.incarnation));
        self.silent = down.iter().map(|node| Silence::new(&status.map, node.id, &"it is down")).collect();
        let mut all = Vec::new();
        for (nodes, action) in [(started, ScrubAction::Status), (new, self.start)] {
            let request = AdminRequest::Scrub { volume: self.volume.id, action };
            let answers = self.admin.ask_those(status, |node| nodes.iter().any(|it| it.id == node.id), &request);
            self.silent.extend(Silence::among(&status.map, &answers));
            for (node, answer) in nodes.iter().zip(answers) {
                if let Ok(AdminReply::Scrub(replicas)) = answer.reply {
                    self.started.insert(node.id, node.incarnation);
                    all.extend(replicas);
                }
            }
        }
        self.seen.extend(all.iter().map(|replica| ((replica.pg, replica.disk), *replica)));
        all
    }

    /// Why a repair was refused, if one was.
    fn refusal(&self) -> Outcome<Option<String>> {
        for obstacle in [Obstacle::MajorityAgainstTrust, Obstacle::NotSaved] {
            let request = AdminRequest::Scrub { volume: self.volume.id, action: ScrubAction::StoppedBy(obstacle) };
            let chunks_of = |(_, reply): (NodeId, Result<AdminReply, ErrorKind>)| match reply {
                Ok(AdminReply::Scrub(replicas)) => replicas.iter().map(|replica| replica.undecided_chunks).sum::<u64>(),
                _ => 0,
            };
            let chunks: u64 = self.admin.ask_live_nodes(&request)?.into_iter().map(chunks_of).sum();
            if chunks > 0 {
                return Ok(Some(refused(obstacle, &self.volume.name, chunks)));
            }
        }
        Ok(None)
    }

    fn cancel(&self) -> Failure {
        let request = AdminRequest::Scrub { volume: self.volume.id, action: ScrubAction::Cancel };
        let is_cancelled =
            self.admin.ask_live_nodes(&request).is_ok_and(|replies| replies.iter().all(|(_, reply)| reply.is_ok()));
        let sentence = if is_cancelled {
            "interrupted: the scrub is cancelled; without --wait it runs in the background"
        } else {
            "interrupted: some nodes continue the scrub; `weft node status` shows which"
        };
        Failure::with_code(sentence, 130)
    }

    /// A scrub that another command has cancelled looks like one that has ended.
    fn require_not_cancelled(&self) -> Outcome {
        let request = AdminRequest::Scrub { volume: self.volume.id, action: ScrubAction::Cancelled };
        if self
            .admin
            .ask_live_nodes(&request)?
            .iter()
            .any(|(_, reply)| matches!(reply, Ok(AdminReply::Scrub(replicas)) if !replicas.is_empty()))
        {
            return Err(Failure::failed(
                "another `weft volume scrub --wait` was interrupted, which cancelled the scrub: run this again",
            ));
        }
        Ok(())
    }

    fn wait(&mut self) -> Outcome<Scrubbed> {
        // Only Ctrl-C cancels. A lost terminal must not cost a scrub of days.
        let runtime = single_thread_runtime()?;
        let mut interrupt = runtime.block_on(async { signal(SignalKind::interrupt()) }).doing("listen for signals")?;
        let bar = ProgressBar::new(0);
        if let Ok(style) = ProgressStyle::with_template("{bar:30} {pos}/{len} replicas") {
            bar.set_style(style);
        }
        let mut last_work = Instant::now();
        loop {
            let status = self.admin.status()?;
            let now = self.look(&status);
            let is_pending = |replica: &&ReplicaScrub| replica.verifies || (replica.is_primary && replica.compares);
            let pending = now.iter().filter(is_pending).count();
            let replicas: usize = groups(&status, self.volume).map(|group| usize::from(group.replicas)).sum();
            let has_primary = |group: &PgRecord| now.iter().any(|replica| replica.pg == group.pg && replica.is_primary);
            let is_whole = now.len() >= replicas && groups(&status, self.volume).all(has_primary);
            if pending > 0 {
                last_work = Instant::now();
            } else if is_whole || last_work.elapsed() >= ABSENCE_PATIENCE {
                bar.finish_and_clear();
                self.require_not_cancelled()?;
                let of_all = |part: fn(&ReplicaScrub) -> u64| self.seen.values().map(part).sum();
                return Ok(Scrubbed {
                    volume: self.volume.name.clone(),
                    replicas,
                    replicas_not_scrubbed: replicas.saturating_sub(now.len()),
                    repaired_blocks: of_all(|replica| replica.repaired_blocks),
                    outvoted_chunks: of_all(|replica| replica.outvoted_chunks),
                    unrepairable_blocks: now.iter().map(|replica| replica.unrepairable_blocks).sum(),
                    undecided_chunks: now
                        .iter()
                        .filter(|it| it.is_primary)
                        .map(|replica| replica.undecided_chunks)
                        .sum(),
                });
            }
            bar.set_length(replicas as u64);
            bar.set_position((now.len() - pending) as u64);
            if runtime.block_on(async { tokio::time::timeout(LOOK_INTERVAL, interrupt.recv()).await.is_ok() }) {
                bar.finish_and_clear();
                return Err(self.cancel());
            }
        }
    }
}

fn describe(scrubbed: &Scrubbed) -> String {
    let Scrubbed { volume, replicas, replicas_not_scrubbed, repaired_blocks, outvoted_chunks, .. } = scrubbed;
    format!(
        "volume {volume}: {} of {replicas} replicas scrubbed; {repaired_blocks} damaged blocks and {outvoted_chunks} outvoted chunks repaired",
        replicas - replicas_not_scrubbed
    )
}

fn refused(obstacle: Obstacle, volume: &str, chunks: u64) -> String {
    match obstacle {
        Obstacle::MajorityAgainstTrust => format!(
            "a majority of the replicas disagrees with the trusted disk in {chunks} chunks, and was not overwritten: run \
             `weft volume scrub {volume} --wait` to repair that disk from the majority, or add --against-majority to overwrite the majority"
        ),
        Obstacle::NotSaved => format!(
            "{chunks} outvoted chunks were not repaired, because they could not be saved first: `weft events` names the disk and \
             the remedy; then run `weft volume scrub {volume} --wait` again"
        ),
    }
}

fn failure(scrubbed: &Scrubbed, silent: &[Silence]) -> Option<String> {
    let Scrubbed { volume, replicas_not_scrubbed, unrepairable_blocks, undecided_chunks, .. } = scrubbed;
    if *undecided_chunks > 0 {
        return Some(format!(
            "the replicas differ in {undecided_chunks} chunks, and no majority decides: `weft events` names their disks; \
             run `weft volume scrub {volume} --wait --trust DISK` with the one that is right"
        ));
    }
    if *unrepairable_blocks > 0 {
        return Some(format!(
            "{unrepairable_blocks} damaged blocks have no good copy on a replica that is up: `weft events` names them"
        ));
    }
    (*replicas_not_scrubbed > 0).then(|| {
        let nodes: String = silent.iter().map(|silence| format!("{silence}; ")).collect();
        format!(
            "{replicas_not_scrubbed} replicas are not available, so it is not known whether they are intact: {nodes}run this again when `weft cluster health` is clear"
        )
    })
}
