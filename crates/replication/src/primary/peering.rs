//! How a new primary gets ready to serve (design 5.5): it collects promises, settles on the best log, brings the members onto
//! it, and has that committed.
//!
//! Owns: which of these steps it is at. Guarantees: nothing that was acknowledged is missing in the log that it settles on, unless
//! every member that had it may have lost writes, and the metadata group has committed that loss (design 5.4).
//! Must not know: clients.

use super::gate::Phase;
use super::log::Log;
use super::members::{Link, Members, Peer};
use super::set_changes::SetChanges;
use crate::actions::{Action, Report};
use crate::core::Context;
use crate::entries::verifies;
use crate::history::last_common;
use crate::mutants::{Mutant, planted};
use crate::tuning::{LEVEL_WAIT, PREPARE_RETRY, PROMISE_PATIENCE};
use crate::withdrawal::{gives_way, successor};
use bytes::Bytes;
use std::sync::Arc;
use weft_proto::control::SetChange;
use weft_proto::replication::{Message, Promised};
use weft_types::{BootTime, DiskId, Effect, Entry, LogPosition};

pub(crate) struct Peering {
    began: BootTime,
    step: Step,
}

#[derive(Clone, Copy)]
enum Step {
    /// Waits for promises, or for somebody with a log that may be believed.
    Promising,
    /// Takes what is missing from the member with the best log.
    Fetching { from: DiskId, end: LogPosition, asked: BootTime },
    /// The log is settled; members are brought onto it.
    BringingUpToDate { since: BootTime },
}

/// What peering needs of the other parts.
pub(crate) struct Needs<'a> {
    pub log: &'a mut Log,
    pub members: &'a mut Members,
    pub set_changes: &'a mut SetChanges,
}

impl Peering {
    pub const fn new(now: BootTime) -> Self {
        Self { began: now, step: Step::Promising }
    }

    /// For people.
    pub fn describe(&self, members: &Members) -> String {
        match self.step {
            Step::Promising => {
                let missing = members.peers.iter().filter(|p| must_promise(p)).count();
                if missing > 0 {
                    format!("waits for an answer from {missing} members")
                } else {
                    "every reachable replica may have lost writes".to_owned()
                }
            }
            Step::Fetching { from, .. } => format!("takes entries from {from}"),
            Step::BringingUpToDate { .. } => "reconciling the replicas".to_owned(),
        }
    }

    /// One step further, if what is known allows it.
    pub fn go_on(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>) {
        if !cx.core.state_is_durable() {
            return;
        }
        let now = cx.clock.now;
        match self.step {
            Step::Promising => {
                let patient = now.since(self.began) < PROMISE_PATIENCE;
                let all = planted(Mutant::SyncingAsSource);
                let silent = |p: &Peer| must_promise(p) || (all && p.live && matches!(p.link, Link::Preparing { .. }));
                if !(patient && needs.members.peers.iter().any(silent)) {
                    self.choose(cx, needs);
                }
            }
            Step::Fetching { from, end, asked } => {
                let gone = needs.members.peers.iter().all(|p| p.disk != from || !p.live || promised(p).is_none());
                if gone {
                    self.step = Step::Promising;
                } else if now.since(asked) >= PREPARE_RETRY {
                    self.fetch(cx, needs, from, end);
                }
            }
            Step::BringingUpToDate { since } => {
                needs.members.join(cx, needs.log);
                commit_up_to_date(cx, needs, since);
            }
        }
    }

    /// The longest log of those that may be believed becomes the log (design 5.4, 5.5).
    fn choose(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>) {
        if hand_over(cx, Phase::Peering, needs.members, needs.set_changes) {
            return;
        }
        let Some(map) = cx.core.map.as_ref() else { return };
        let (me, generation) = (cx.core.config.disk, map.record.loss_generation);
        let own_is_up_to_date = map.record.member(me).is_some_and(weft_types::Member::is_level);
        let anybody = planted(Mutant::LossyAsSource);
        let mut may_be_believed = anybody;
        let mut best: Option<(LogPosition, DiskId)> = None;
        let mut offer = |end: LogPosition, disk: DiskId| {
            if best.is_none_or(|(best_end, _)| end > best_end) {
                best = Some((end, disk));
            }
        };
        if own_is_up_to_date || anybody {
            may_be_believed = true;
            offer(cx.core.log_end, me);
        }
        let syncing = planted(Mutant::SyncingAsSource);
        let peers = &needs.members.peers;
        for peer in
            peers.iter().filter(|p| p.is_up_to_date() || (anybody && p.is_in_sync()) || (syncing && !p.counts()))
        {
            if let Some(promised) = promised(peer) {
                may_be_believed = true;
                offer(promised.end, peer.disk);
            }
        }
        if !may_be_believed {
            if peers.iter().any(|p| p.is_up_to_date() && p.live) {
                return;
            }
            // Only logs are left that may have lost writes, or were not brought up to date. The leader let us lead after the wait
            // of rule 5.4.
            offer(cx.core.log_end, me);
            for peer in peers.iter().filter(|p| p.is_in_sync()) {
                if let Some(promised) = promised(peer) {
                    offer(promised.end, peer.disk);
                }
            }
        }
        let Some((end, from)) = best else { return };
        let have_it = from == me || end == cx.core.log_end;
        match (may_be_believed, have_it) {
            (true, true) => self.lead(cx, needs),
            (_, false) => self.adopt(cx, needs, from, end),
            // Ours is the longest of them, or has become it. Once the loss is committed we are up to date, and lead.
            (false, true) => needs.set_changes.ask(cx, SetChange::AcceptLoss { from: generation }),
        }
    }

    /// Cuts what only we have and fetches the rest from the member with the best log.
    fn adopt(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>, from: DiskId, end: LogPosition) {
        let Some(theirs) = needs.members.find(from).and_then(promised) else { return };
        let common = last_common(&cx.view.history(), &theirs.history);
        if common < theirs.start || (common < cx.core.log_end && common < cx.view.committed()) {
            // Of a primary that is up to date nothing has to be cut that is committed. But the log of a member that a resync has
            // brought in begins where that began, and we may have been away since before, kept in the set by the minimum.
            needs.set_changes.ask(cx, SetChange::Yield { to: from });
            return;
        }
        if common < cx.core.log_end {
            cx.cut_log(common);
            needs.log.appended = common;
        }
        self.fetch(cx, needs, from, end);
    }

    fn fetch(&mut self, cx: &mut Context<'_>, needs: &Needs<'_>, from: DiskId, end: LogPosition) {
        let Some(peer) = needs.members.find(from) else { return };
        let (epoch, after) = (needs.log.epoch, cx.core.log_end);
        cx.send(peer.disk, peer.incarnation, Message::Fetch { epoch, after });
        self.step = Step::Fetching { from, end, asked: cx.clock.now };
    }

    pub fn on_fetched(
        &mut self,
        cx: &mut Context<'_>,
        needs: &mut Needs<'_>,
        sender: DiskId,
        after: LogPosition,
        entries: &[Arc<Entry>],
    ) {
        let Step::Fetching { from, end, .. } = self.step else { return };
        if from != sender || after != cx.core.log_end {
            return;
        }
        let mut accepted = Vec::with_capacity(entries.len());
        for entry in entries {
            if entry.header.previous != cx.core.log_end || !verifies(cx.core.config.pg.volume, entry) {
                cx.report(Report::DamagedOnTheWay { from });
                break;
            }
            cx.core.log_end = entry.header.position;
            accepted.push(Arc::clone(entry));
        }
        if !accepted.is_empty() {
            needs.log.appended = cx.core.log_end;
            cx.act(Action::Append(accepted));
        }
        if cx.core.log_end < end {
            self.fetch(cx, needs, from, end);
            return;
        }
        self.step = Step::Promising;
        self.choose(cx, needs);
    }

    /// The log before this epoch is settled: the epoch's first entry closes it.
    fn lead(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>) {
        needs.log.first = needs.log.sequence(cx, Effect::Nothing, Bytes::new(), None, None);
        self.step = Step::BringingUpToDate { since: cx.clock.now };
        needs.members.join(cx, needs.log);
    }
}

fn must_promise(peer: &Peer) -> bool {
    peer.is_in_sync() && peer.live && !peer.withdrawn && matches!(peer.link, Link::Preparing { .. })
}

fn promised(peer: &Peer) -> Option<&Promised> {
    match &peer.link {
        Link::Promised(promised) => Some(promised),
        _ => None,
    }
}

/// A primary that gives way asks for an up-to-date replica to lead, if there is one.
pub(super) fn hand_over(cx: &mut Context<'_>, phase: Phase, members: &Members, set_changes: &mut SetChanges) -> bool {
    if !gives_way(cx) {
        return false;
    }
    let serves = phase == Phase::Serving;
    let able = |p: &&Peer| p.is_up_to_date() && p.live && (p.is_joined() || (!serves && promised(p).is_some()));
    let wanted = successor(cx);
    let mut peers = members.peers.iter().filter(|peer| wanted.is_none_or(|disk| disk == peer.disk));
    let Some(to) = peers.find(able).map(|peer| peer.disk) else { return false };
    set_changes.ask(cx, SetChange::Yield { to });
    true
}

/// Commits who was brought up to date; the rest is behind from then on.
fn commit_up_to_date(cx: &mut Context<'_>, needs: &mut Needs<'_>, since: BootTime) {
    let first = needs.log.first;
    if needs.log.appended < first {
        return;
    }
    let peers = &needs.members.peers;
    let takes_part = |p: &Peer| p.is_in_sync() && p.live && !p.withdrawn && p.link != Link::Apart;
    let waiting = peers.iter().any(|p| takes_part(p) && p.acked < first);
    if waiting && cx.clock.now.since(since) < LEVEL_WAIT && !planted(Mutant::SkipPeering) {
        return;
    }
    let mut disks = vec![cx.core.config.disk];
    let skip = planted(Mutant::SkipPeering);
    disks.extend(peers.iter().filter(|p| p.is_in_sync() && p.live && (skip || p.acked >= first)).map(|p| p.disk));
    needs.set_changes.ask(cx, SetChange::Levelled { disks });
}
