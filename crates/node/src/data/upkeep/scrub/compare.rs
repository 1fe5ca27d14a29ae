//! The primary compares the replicas of its group, page by page, and has a wrong one resynced (decision 0059).
//!
//! Guarantees: a chunk counts only if nothing changed it between the position that the primary noted and the last answer, so a write
//! under way is never taken for damage; a replica is told to withdraw only when it has saved all that the resync may overwrite
//! (design 5.13). Must not know: when a group is due.

use super::answers::{CHUNKS_PER_PAGE, is_up_to_date, sums};
use super::state::Shared;
use super::verify::FIRST_CHUNK;
use super::votes::{Trust, Verdict, Votes, Wrong, has_to_be_saved};
use crate::bridge::ToControl;
use crate::data::group_key::GroupKey;
use crate::data::groups::Machines;
use crate::data::host::{Host, Together};
use crate::data::tasks::{Access, Place, ask_there_within};
use crate::mutants::{Mutant, planted};
use std::collections::BTreeSet;
use std::time::Duration;
use weft_proto::data::{DataReply, DataRequest};
use weft_proto::scrub::{ChunkSum, ChunkSums, Obstacle, ScrubRequest, ScrubStep, SummedContents};
use weft_replication::Event;
use weft_types::limits::DEFAULT_CALL_TIMEOUT;
use weft_types::map::MemberState;
use weft_types::{ChunkId, ChunkIndex, DataError, DiskId, Epoch, EventKind, Member, PgRecord};

/// A member may have yet to receive the position.
const ASK_ATTEMPTS: u32 = 20;
const ASK_PAUSE: Duration = Duration::from_millis(25);
/// A chunk that is written during each of them waits for the next round.
const CHUNK_ATTEMPTS: u32 = 3;
/// In the background a comparison rests so many times as long as each page took.
const REST_FACTOR: u32 = 9;
const FIRST_RETRY: Duration = Duration::from_secs(1);
const LONGEST_RETRY: Duration = Duration::from_secs(600);
/// A busy hard disk reads, writes and syncs the largest chunk in this time.
const SAVE_TIMEOUT: Duration = Duration::from_secs(60);

/// The sums of a chunk in the order of the replicas; `None` if it was written while they answered.
type Compared = (ChunkId, Option<Vec<SummedContents>>);

/// Who takes part in a comparison. It ends when that changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Panel {
    key: GroupKey,
    epoch: Epoch,
    others: Vec<Place>,
    wanted_replicas: usize,
}

/// `None` unless this replica leads a group that can be compared now.
pub(super) fn panel<H: Host>(machines: &Machines<'_, H>, key: GroupKey) -> Option<Panel> {
    if !machines.map.goes_on_leading(key) {
        return None;
    }
    // A replica that is being resynced is about to vote again, and two on one node would be one vote counted twice.
    let is_settled = |record: &&PgRecord| {
        record
            .members
            .iter()
            .all(|member| member.state != MemberState::Syncing && (member.is_level() || !member.is_in_sync()))
            && record.boxes_with(Member::is_level) == record.in_sync().count()
    };
    let record = machines.map.record(key.pg).filter(is_settled)?;
    let others = record.in_sync().filter(|member| member.disk != key.disk).map(|member| (member.disk, member.node));
    let panel = Panel { key, epoch: record.epoch, others: others.collect(), wanted_replicas: record.replicas.into() };
    is_up_to_date(machines, key, record.epoch).then_some(panel)
}

pub(super) async fn group<N: Access>(node: N, state: Shared, panel: Panel) {
    let (key, host) = (panel.key, node.host());
    let asked = state.borrow_mut().replica(key).map(|replica| (replica.asked, replica.compare_now, replica.trust));
    let (asked, hurries, trust) = asked.unwrap_or_default();
    let is_wanted = || state.borrow_mut().replica(key).is_some_and(|replica| replica.asked == asked);
    let verdict = judge(&node, &panel, hurries, trust, is_wanted).await;
    let undecided = match verdict {
        Some(verdict) => carry_out(&node, &panel, verdict, hurries, trust).await,
        None => None,
    };
    let mut state = state.borrow_mut();
    (state.compares, state.has_news) = (false, true);
    let Some(replica) = state.change(key).filter(|replica| replica.asked == asked) else { return };
    let Some((undecided, obstacle)) = undecided else {
        // A repair has begun, or the comparison was cut short. Only the next one shows that the replicas are equal.
        replica.compare_now |= verdict.is_some();
        replica.compare_pause =
            (replica.compare_pause * 2).clamp(FIRST_RETRY, if hurries { 8 * FIRST_RETRY } else { LONGEST_RETRY });
        replica.compare_after = host.now() + replica.compare_pause;
        if matches!(verdict, Some(Verdict::GiveWay(_))) {
            // The next primary has it now. Here it must not outlast the repair.
            replica.trust = None;
        }
        return;
    };
    (replica.compare_now, replica.trust, replica.compare_pause) = (false, None, Duration::ZERO);
    (replica.progress.compared_at, replica.progress.undecided_chunks) = (host.wall_seconds(), undecided);
    replica.obstacle = obstacle;
}

/// How many chunks stay different and why, if the comparison ends with this.
async fn carry_out<N: Access>(
    node: &N,
    panel: &Panel,
    verdict: Verdict,
    hurries: bool,
    trust: Option<Trust>,
) -> Option<(u64, Option<Obstacle>)> {
    let key = panel.key;
    let (chunks, obstacle, why) = match verdict {
        Verdict::Equal => (0, None, String::new()),
        Verdict::Undecided { chunks } => (chunks, None, String::new()),
        Verdict::MajorityAgainstTrust { chunks } => {
            let why = ": a majority disagrees with the trusted disk; run `weft volume scrub VOLUME` without --trust, or add \
                       --against-majority";
            (chunks, Some(Obstacle::MajorityAgainstTrust), why.to_owned())
        }
        Verdict::Outvoted(disk, wrong) => {
            let remedy = repair(node, panel, disk, wrong, hurries).await?.err()?;
            let why = format!(
                ": disk {disk} is outvoted and cannot save its copies; {remedy}, and run `weft volume scrub VOLUME`"
            );
            (wrong.chunks, Some(Obstacle::NotSaved), why)
        }
        Verdict::GiveWay(disk) => {
            let step = match trust {
                Some(trust) if trust.against_majority => ScrubStep::CompareAgainstMajority { trust: trust.disk },
                _ => ScrubStep::Compare { trust: trust.map(|trust| trust.disk) },
            };
            let place = panel.others.iter().copied().find(|place| place.0 == disk)?;
            ask(node, panel, place, step).await?.ok()?;
            node.act(|rooms| {
                is_unchanged(&rooms.machines, panel).then(|| rooms.machines.step(key, Event::GiveWay(disk)))
            });
            node.settle();
            return None;
        }
    };
    node.act(|rooms| {
        rooms.machines.counters.scrub_comparisons += 1;
        if chunks > 0 {
            let disks: Vec<String> =
                panel.others.iter().map(|place| place.0).chain([key.disk]).map(|disk| disk.to_string()).collect();
            let text = format!(
                "scrub: the replicas of group {} on disks {} differ in {chunks} chunks, and nothing was changed{why}",
                key.pg,
                disks.join(", ")
            );
            tracing::error!("{text}");
            rooms.machines.tell_control(ToControl::Event(EventKind::ReplicasDiffer, text));
        }
    });
    Some((chunks, obstacle))
}

/// Has a replica save what a resync may overwrite, and withdraw. The error says what the administrator can do if it cannot save that;
/// `None` when the repair was cut short.
///
/// The chunks are found by comparing the group again, because a list from the first comparison would have no bound.
async fn repair<N: Access>(
    node: &N,
    panel: &Panel,
    disk: DiskId,
    wrong: Wrong,
    hurries: bool,
) -> Option<Result<(), &'static str>> {
    let (place, at) = panel.others.iter().copied().zip(1..).find(|(place, _)| place.0 == disk)?;
    let (host, mut next, mut chunks_left) = (node.host(), Some(FIRST_CHUNK), wrong.to_save);
    while let Some(from) = next {
        let began = host.now();
        let compared;
        (compared, next) = page_with_retries(node, panel, from).await?;
        for (chunk, sums) in compared {
            if !has_to_be_saved(sums.as_deref(), at) {
                continue;
            }
            if let Err(remedy) = ask_to_save(node, panel, place, ScrubStep::Save { chunk, chunks_left }).await? {
                return Some(Err(remedy));
            }
            chunks_left = chunks_left.saturating_sub(1);
        }
        if !hurries && next.is_some() {
            host.sleep(host.now().since(began) * REST_FACTOR).await;
        }
    }
    node.act(|rooms| is_unchanged(&rooms.machines, panel)).then_some(())?;
    ask_to_save(node, panel, place, ScrubStep::Withdraw { chunks: wrong.chunks }).await
}

/// The result is that of [`repair`].
async fn ask_to_save<N: Access>(
    node: &N,
    panel: &Panel,
    place: Place,
    step: ScrubStep,
) -> Option<Result<(), &'static str>> {
    match ask(node, panel, place, step).await? {
        Ok(_) => Some(Ok(())),
        Err(DataError::NoSpace) => Some(Err("free space on that disk or see the log of its node")),
        Err(_) => None,
    }
}

fn is_unchanged<H: Host>(machines: &Machines<'_, H>, before: &Panel) -> bool {
    panel(machines, before.key).as_ref() == Some(before)
}

async fn judge<N: Access>(
    node: &N,
    panel: &Panel,
    hurries: bool,
    trust: Option<Trust>,
    is_wanted: impl Fn() -> bool,
) -> Option<Verdict> {
    let host = node.host();
    let replicas = [panel.key.disk].into_iter().chain(panel.others.iter().map(|place| place.0));
    let mut votes = Votes::new(replicas.collect(), panel.wanted_replicas, trust);
    let mut next = (!panel.others.is_empty()).then_some(FIRST_CHUNK);
    while let Some(from) = next {
        let began = host.now();
        let compared;
        (compared, next) = page_with_retries(node, panel, from).await.filter(|_| is_wanted())?;
        compared.into_iter().filter_map(|(_, sums)| sums).for_each(|sums| votes.count(&sums));
        if !hurries && next.is_some() {
            host.sleep(host.now().since(began) * REST_FACTOR).await;
        }
    }
    Some(votes.verdict())
}

/// As [`page`], and asks again for each chunk that was written meanwhile.
async fn page_with_retries<N: Access>(
    node: &N,
    panel: &Panel,
    from: ChunkId,
) -> Option<(Vec<Compared>, Option<ChunkId>)> {
    let (mut compared, next) = page(node, panel, from, None).await?;
    for (chunk, sums) in &mut compared {
        let until = chunk.index.0.checked_add(1).map(|index| ChunkId { index: ChunkIndex(index), ..*chunk });
        for _ in 1..CHUNK_ATTEMPTS {
            if sums.is_some() || until.is_none() {
                break;
            }
            let (mut again, _) = page(node, panel, *chunk, until).await?;
            *sums = match again.pop() {
                Some((_, sums)) => sums,
                None => Some(vec![SummedContents::Empty; panel.others.len() + 1]),
            };
        }
    }
    Some((compared, next))
}

/// Compares some chunks from `from` on. Also returns where the next page begins.
async fn page<N: Access>(
    node: &N,
    panel: &Panel,
    from: ChunkId,
    until: Option<ChunkId>,
) -> Option<(Vec<Compared>, Option<ChunkId>)> {
    let key = panel.key;
    // `sums` lists the chunks before it first waits, so they are those of this position.
    let at_least = node.act(|rooms| rooms.machines.disks.store(key).ok()?.log_end(key.pg).ok())?;
    let own =
        node.act(|rooms| rooms.machines.disks.store(key).ok()?.chunks_from(key.pg, from, CHUNKS_PER_PAGE + 1).ok())?;
    let until = until.into_iter().chain(own.get(CHUNKS_PER_PAGE).map(|(chunk, _)| *chunk)).min();
    let mut asked = Together::default();
    let here = node.clone();
    asked.add(async move { (0, sums(&here, key, from, until, at_least).await) });
    for (place, at) in panel.others.iter().copied().zip(1..) {
        let (node, panel) = (node.clone(), panel.clone());
        asked.add(async move { (at, sums_of(&node, &panel, place, ScrubStep::Sums { from, until, at_least }).await) });
    }
    let mut answers = vec![ChunkSums { chunks: Vec::new(), next: None }; panel.others.len() + 1];
    while let Some((at, answer)) = asked.next().await {
        answers[at] = answer?;
    }
    let next = answers.iter().filter_map(|answer| answer.next).chain(until).min();
    let listed = answers.iter().flat_map(|answer| &answer.chunks).map(|sum| sum.chunk);
    let chunks: BTreeSet<ChunkId> = listed.filter(|chunk| next.is_none_or(|next| *chunk < next)).collect();
    node.act(|rooms| {
        is_unchanged(&rooms.machines, panel).then_some(())?;
        let store = rooms.machines.disks.store(key).ok()?;
        let mut compared: Vec<Compared> = Vec::new();
        for chunk in chunks {
            let of_each: Vec<Option<&ChunkSum>> =
                answers.iter().map(|answer| answer.chunks.iter().find(|sum| sum.chunk == chunk)).collect();
            let is_touched = store.chunk_info(key.pg, chunk).map(|now| now.version)
                != of_each[0].map(|then| then.version)
                || of_each.iter().flatten().any(|sum| sum.version > at_least);
            if is_touched && !planted(Mutant::CompareTouched) {
                compared.push((chunk, None));
            } else {
                let contents = of_each.iter().map(|sum| sum.map_or(SummedContents::Empty, |sum| sum.contents));
                compared.push((chunk, Some(contents.collect())));
            }
        }
        Some((compared, next))
    })
}

async fn sums_of<N: Access>(node: &N, panel: &Panel, place: Place, step: ScrubStep) -> Option<ChunkSums> {
    for _ in 0..ASK_ATTEMPTS {
        if let Ok(DataReply::ChunkSums(sums)) = ask(node, panel, place, step.clone()).await? {
            return Some(sums);
        }
        node.host().sleep(ASK_PAUSE).await;
    }
    None
}

async fn ask<N: Access>(
    node: &N,
    panel: &Panel,
    place: Place,
    step: ScrubStep,
) -> Option<Result<DataReply, DataError>> {
    let map_version = node.act(|rooms| rooms.machines.map.version());
    let saves = matches!(step, ScrubStep::Save { .. });
    let deadline = if saves { SAVE_TIMEOUT } else { DEFAULT_CALL_TIMEOUT };
    let request = ScrubRequest { pg: panel.key.pg, map_version, epoch: panel.epoch, disk: place.0, step };
    ask_there_within(node, place, &DataRequest::Scrub(request), deadline).await.map(|(result, _)| result)
}
