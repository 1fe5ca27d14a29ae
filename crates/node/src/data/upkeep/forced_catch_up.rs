//! Groups that lead on from a replica that an operator forced: before they serve, they hear what it missed (decision 0033).
//!
//! Responsible for: asking the control side what is known of the files, and having the group delete and truncate accordingly.
//! Guarantees: the metadata group is told that a group has heard it all only when all of it is carried out in this epoch; whatever
//! fails begins anew, which does no harm. Must not know: what was missed (`weft_replication::missed`).

use super::background_work::{BackgroundWork, Occasion};
use super::reclaim::{Errand, Reclaim, in_one_group};
use crate::bridge::{ReclaimTo, ToControl};
use crate::data::group_key::GroupKey;
use crate::data::groups::Machines;
use crate::data::groups::view::GroupView;
use crate::data::host::{Host, Together, within};
use crate::data::rights::applied_map::AppliedMap;
use crate::data::settings::NodeSettings;
use crate::data::tasks::{Access, Rooms};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use tokio::sync::oneshot;
use weft_proto::admin::{WorkPace, WorkProgress};
use weft_proto::control::{ChangeSetRequest, SetChange};
use weft_replication::missed::{Missed, Unheard};
use weft_types::limits::{DEFAULT_CALL_TIMEOUT, MAX_RECLAIM_FAN_OUT, RECLAIM_TIMEOUT, TELL_MISSED_RETRY};
use weft_types::{BootTime, Epoch, EventKind, KnownAfter, KnownContents, ObjectId, PgId};

#[derive(Default)]
pub(crate) struct ForcedCatchUp {
    running: Rc<RefCell<BTreeSet<PgId>>>,
    begun: Option<BootTime>,
}

impl<N: Access> BackgroundWork<N> for ForcedCatchUp {
    fn name(&self) -> &'static str {
        "forced catch-up"
    }

    fn state(&self, _: &Rooms<'_, N::Host>) -> (String, Option<WorkProgress>) {
        let groups = self.running.borrow().len();
        let state =
            if groups == 0 { "none".to_owned() } else { format!("forced replicas catching up on deletions: {groups}") };
        (state, None)
    }

    fn pace(&self, _: &NodeSettings) -> WorkPace {
        WorkPace::AtATime(MAX_RECLAIM_FAN_OUT as u64)
    }

    fn step(&mut self, occasion: Occasion, rooms: &mut Rooms<'_, N::Host>, node: &N) {
        let machines = &rooms.machines;
        if occasion != Occasion::Tick || machines.map.facts.forced.is_empty() || !machines.run.is_running() {
            return;
        }
        let now = machines.host.now();
        if self.begun.is_some_and(|begun| now.since(begun) < TELL_MISSED_RETRY) {
            return;
        }
        self.begun = Some(now);
        for (key, epoch) in unheard(machines.map) {
            if self.running.borrow_mut().insert(key.pg) {
                let (node, running) = (node.clone(), Rc::clone(&self.running));
                machines.host.spawn(async move {
                    if let Err(why) = catch_up(&node, key, epoch).await {
                        tracing::info!(pg = %key.pg, disk = %key.disk, %why, "the deletions that a forced replica missed are requested again");
                    }
                    running.borrow_mut().remove(&key.pg);
                });
            }
        }
    }
}

/// Groups led here that have peered, and have yet to hear what their forced replica missed.
fn unheard(map: &AppliedMap) -> Vec<(GroupKey, Epoch)> {
    let records = map.map.iter().flat_map(|map| &map.pgs);
    let peered = records.filter(|r| map.facts.forced.contains(&r.pg) && r.levelled_epoch == r.epoch);
    peered.filter_map(|r| Some((GroupKey { pg: r.pg, disk: *map.leading.get(&r.pg)? }, r.epoch))).collect()
}

async fn catch_up<N: Access>(node: &N, key: GroupKey, epoch: Epoch) -> Result<(), String> {
    let mut unheard = node.act(|rooms| {
        let disk = rooms.machines.disks.get(key.disk).filter(|disk| disk.failure().is_none());
        disk.map(|disk| Unheard::of(&GroupView { store: &disk.store, pg: key.pg, pools: &rooms.machines.disks.pools }))
            .ok_or("its disk has failed")
    })?;
    let (mut truncated, mut deleted) = (0, 0);
    let mut after = Some(KnownAfter::START);
    while let Some(place) = after {
        let (known, next) = known_contents(node, key.pg, place).await?;
        let missed: Vec<_> = known.iter().filter_map(|known| unheard.hear(known)).collect();
        truncated += missed.len();
        carry_out(node, key.pg, missed).await?;
        after = next;
    }
    let gone: Vec<_> = unheard.deleted().collect();
    deleted += gone.len();
    carry_out(node, key.pg, gone).await?;
    tracing::info!(pg = %key.pg, disk = %key.disk, truncated, deleted, "a forced replica has caught up on deletions");
    let text = format!(
        "group {} on disk {}: the forced replica had missed deletions of files: {deleted}, truncations: {truncated}",
        key.pg, key.disk
    );
    node.act(|rooms| {
        rooms.machines.tell_control(ToControl::Event(EventKind::ForcedReplicaCaughtUp, text));
        has_heard(&mut rooms.machines, key, epoch);
    });
    Ok(())
}

/// Carries to the metadata group that all is done; refused when the group has been peered anew since.
fn has_heard<H: Host>(machines: &mut Machines<'_, H>, key: GroupKey, epoch: Epoch) {
    let Some(set_version) = machines.map.record(key.pg).map(|record| record.set_version) else { return };
    machines.tell_control(ToControl::ChangeSet(ChangeSetRequest {
        pg: key.pg,
        epoch,
        set_version,
        requester: key.disk,
        incarnation: machines.run.incarnation,
        change: SetChange::HasHeard,
    }));
}

type Page = (Vec<KnownContents>, Option<KnownAfter>);

async fn known_contents<N: Access>(node: &N, pg: PgId, after: KnownAfter) -> Result<Page, String> {
    let (reply, answered) = oneshot::channel();
    node.act(|rooms| rooms.machines.tell_control(ToControl::KnownContents { volume: pg.volume, after, reply }));
    match within(&node.host(), DEFAULT_CALL_TIMEOUT, answered).await {
        Some(Ok(page)) => Ok(page),
        Some(Err(_)) | None => Err("the metadata could not be read".to_owned()),
    }
}

async fn carry_out<N: Access>(node: &N, pg: PgId, missed: Vec<(ObjectId, Missed)>) -> Result<(), String> {
    let mut missed = missed.into_iter();
    let mut running = Together::default();
    loop {
        while running.len() < MAX_RECLAIM_FAN_OUT {
            let Some((object, missed)) = missed.next() else { break };
            let keep = match missed {
                Missed::Deletion => ReclaimTo::Nothing,
                Missed::Truncation { size_bytes, generation } => ReclaimTo::Size { size_bytes, generation },
            };
            let reclaim = Reclaim { volume: pg.volume, object, keep, errand: Errand::Missed };
            let node = node.clone();
            running.add(
                async move { within(&node.host(), RECLAIM_TIMEOUT, in_one_group(node.clone(), reclaim, pg)).await },
            );
        }
        match running.next().await {
            None => return Ok(()),
            Some(result) => result.unwrap_or_else(|| Err("the group did not answer".to_owned()))?,
        }
    }
}
