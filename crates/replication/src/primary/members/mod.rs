//! The other members of the group: what the primary knows of each, and who of them counts for what.
//!
//! Owns: one `Peer` for every member but this one. Guarantees: whoever counts is waited for, whatever became of it, until the map
//! says otherwise. Must not know: what clients ask for, and how a member's log is chosen or its contents are copied.

mod patience;
mod peer;

pub(super) use peer::{Link, Peer};

use super::gate::Phase;
use super::log::{Log, SentBatch};
use crate::core::Context;
use crate::events::GroupMap;
use crate::history::last_common;
use crate::mutants::{Mutant, planted};
use crate::tuning::OWN_STALL;
use patience::Patience;
use weft_proto::replication::{Append, Message, SyncWish};
use weft_types::map::MemberState;
use weft_types::{BootTime, DiskId, Epoch, LogPosition, SetVersion};

#[derive(Default)]
pub(crate) struct Members {
    /// By disk, in order.
    pub peers: Vec<Peer>,
    /// Above the handshakes of all that have left. One that comes back in this epoch takes a lower one for a late copy.
    first_handshake: u64,
    last_tick: Option<BootTime>,
}

impl Members {
    /// Takes over what a newer map says. A candidate stays until a later set is known, also when the map has no such member.
    pub fn update(&mut self, cx: &Context<'_>, map: &GroupMap) {
        let (now, record, facts) = (cx.clock.now, &map.record, &*map.cluster);
        let stays = |p: &Peer| record.member(p.disk).is_some() || p.candidate.is_some_and(|v| record.set_version <= v);
        for gone in self.peers.extract_if(.., |p| !stays(p)) {
            self.first_handshake = self.first_handshake.max(gone.handshake + 1);
        }
        let handshake = if planted(Mutant::HandshakesAnew) { 0 } else { self.first_handshake };
        for member in &record.members {
            if member.disk == cx.core.config.disk {
                continue;
            }
            match self.peers.iter_mut().find(|p| p.disk == member.disk) {
                Some(peer) => peer.update(member, facts, record.set_version, now),
                None => self.peers.push(Peer::new(member, facts, handshake, now)),
            }
        }
        if planted(Mutant::GoneDiskLives) {
            self.peers.iter_mut().for_each(|p| p.live = facts.live_nodes.contains(&p.node));
        }
        self.peers.sort_by_key(|p| p.disk);
        self.peers.iter_mut().for_each(|p| p.patience = Patience::with(p, map));
    }

    pub fn live_and_up_to_date(&self) -> usize {
        self.peers.iter().filter(|p| p.live && p.is_up_to_date()).count()
    }

    pub fn find(&self, disk: DiskId) -> Option<&Peer> {
        self.peers.iter().find(|p| p.disk == disk)
    }

    pub fn find_mut(&mut self, disk: DiskId) -> Option<&mut Peer> {
        self.peers.iter_mut().find(|p| p.disk == disk)
    }

    pub fn send(&self, cx: &mut Context<'_>, to: DiskId, message: Message) {
        if let Some(peer) = self.find(to) {
            cx.send(peer.disk, peer.incarnation, message);
        }
    }

    /// Asks for the promises that are missing.
    pub fn prepare(&mut self, cx: &mut Context<'_>, epoch: Epoch) {
        for peer in &mut self.peers {
            if !peer.state.is_out() {
                peer.prepare(cx, epoch);
            }
        }
    }

    /// Tells members that promised how their log joins ours.
    pub fn join(&mut self, cx: &mut Context<'_>, log: &Log) {
        if log.first == LogPosition::ZERO || cx.view.log_end() != log.appended {
            return;
        }
        let history = cx.view.history();
        let start = cx.view.log_start();
        for peer in &mut self.peers {
            let Link::Promised(theirs) = &peer.link else { continue };
            if !peer.counts() {
                continue;
            }
            let common = last_common(&history, &theirs.history).min(theirs.end);
            if common < start || (common < theirs.end && common < theirs.committed) {
                // The journal does not go back that far, or what would be cut is committed there.
                peer.link = Link::Apart;
                continue;
            }
            let message = Message::Level { epoch: log.epoch, expect_end: theirs.end, cut_after: common };
            peer.link = Link::Joined;
            peer.cursor = common;
            cx.send(peer.disk, peer.incarnation, message);
        }
    }

    /// Sends entries of the journal to those that did not keep up.
    pub fn catch_up(&mut self, cx: &mut Context<'_>, log: &Log) {
        for peer in &mut self.peers {
            if peer.is_joined() && peer.cursor < log.appended {
                peer.catch_up(cx, log.epoch, log.readable);
            }
        }
    }

    /// Sends a batch to everybody who keeps up. Returns those that lack the resync copies in it now.
    pub fn send_batch(&mut self, cx: &mut Context<'_>, log: &Log, batch: &SentBatch) -> Vec<DiskId> {
        let mut without_copies = Vec::new();
        for peer in &mut self.peers {
            let has_copies = batch.has_copies_for(peer.disk);
            let fits = peer.counts() || planted(Mutant::FillSentBlindly) || peer.takes_fills(batch.most_filled_bytes());
            if !peer.takes_live() || peer.cursor != batch.previous || !fits {
                if has_copies {
                    without_copies.push(peer.disk);
                }
                continue;
            }
            let entries = if has_copies { batch.with_copies_for(peer.disk) } else { batch.entries.clone() };
            if log.sync == SyncWish::Now {
                // For the others, the first report opens the stream's window or ends a short probation.
                let is_usual = peer.is_up_to_date() && peer.patience != Patience::Probation;
                peer.sync = if batch.is_all_durable && is_usual { SyncWish::BeforeReport } else { SyncWish::Now };
            }
            peer.append(cx, log.epoch, log.readable, entries);
        }
        without_copies
    }

    /// Who has what decides what is acknowledged and what is readable, in this order (design 5.1, 5.5).
    pub fn reach(&self, appended: LogPosition) -> (LogPosition, LogPosition) {
        let mut acked = appended;
        let mut readable = appended;
        for peer in &self.peers {
            let counts = if planted(Mutant::CandidateNotCounted) { peer.is_in_sync() } else { peer.counts() };
            if counts {
                acked = acked.min(peer.acked);
            }
            if peer.counts_for_reading() && counts {
                readable = readable.min(peer.acked);
            }
        }
        if planted(Mutant::AcknowledgeEarly) {
            let mut ends: Vec<_> = self.peers.iter().filter(|p| p.counts()).map(|p| p.acked).collect();
            ends.sort_unstable();
            acked = ends.get(1).copied().unwrap_or(appended).min(appended);
            readable = readable.max(acked);
        }
        (acked, readable)
    }

    /// Everything up to here survives the loss of power of every member that counts.
    pub fn durable_on_all(&self, cx: &Context<'_>) -> LogPosition {
        if planted(Mutant::FlushPrimaryOnly) {
            return cx.core.durable;
        }
        self.peers.iter().filter(|p| p.counts()).map(|p| p.durable).fold(cx.core.durable, LogPosition::min)
    }

    /// They sync what they have, with the next message or after it.
    pub fn wish_sync(&mut self) {
        for peer in &mut self.peers {
            peer.sync = SyncWish::Now;
        }
    }

    /// One request to every member that has something to sync for somebody. A member that got entries with this batch was told
    /// with them.
    pub fn send_syncs(&mut self, cx: &mut Context<'_>, log: &Log) {
        let target = log.appended;
        for peer in &mut self.peers {
            if peer.sync == SyncWish::Now && peer.is_joined() {
                peer.sync = SyncWish::Later;
                // A sync that is under way reports by itself.
                if peer.durable < target && peer.sync_asked < target {
                    peer.sync_asked = target;
                    cx.send(peer.disk, peer.incarnation, Message::Sync { epoch: log.epoch });
                }
            }
        }
    }

    /// Requests to sync, and the reports of it, may be lost with a connection.
    pub fn forget_syncs(&mut self) {
        self.peers.iter_mut().for_each(|peer| peer.sync_asked = LogPosition::ZERO);
    }

    /// Asks where they stand, and tells what is committed, when there is nothing else to send.
    pub fn talk_to_idle(&mut self, cx: &mut Context<'_>, log: &Log) {
        for peer in &mut self.peers {
            let behind = peer.cursor == log.appended && peer.told_committed < log.readable;
            if peer.is_joined() && (peer.is_to_be_asked(cx.clock.now) || behind || peer.is_short_of_room()) {
                // An idle member learns too what it may checkpoint, and tells what room it has. One that declined what it was
                // sent asks for it again when it has room.
                peer.told_committed = log.readable;
                let (epoch, committed, sync) = (log.epoch, log.readable, SyncWish::Later);
                let message = Message::Append(Append { epoch, entries: Vec::new(), committed, sync });
                cx.send(peer.disk, peer.incarnation, message);
            }
        }
    }

    /// At every tick. Time in which this primary stood still, or could not ask for a promise, is no silence of the others.
    pub fn discount_own_delay(&mut self, cx: &Context<'_>) {
        let now = cx.clock.now;
        let passed = now.since(self.last_tick.replace(now).unwrap_or(now));
        for peer in &mut self.peers {
            let is_unasked = matches!(peer.link, Link::Preparing { .. }) && !cx.core.state_is_durable();
            if (is_unasked || passed >= OWN_STALL) && !planted(Mutant::BlameForOwnDelay) {
                peer.progress = now.min(peer.progress + passed);
            }
        }
    }

    /// Those that have entries to store and store none: they have to leave the set (design 5.3).
    pub fn silent(&mut self, now: BootTime, phase: Phase, appended: LogPosition) -> Vec<DiskId> {
        let mut silent = Vec::new();
        for peer in &mut self.peers {
            let owes_sync = peer.patience == Patience::Probation && peer.durable < peer.sync_asked;
            let owes = match phase {
                Phase::Serving => peer.acked < appended || !peer.is_joined() || owes_sync,
                // Dead members do not hold up peering; live ones that stay silent do.
                Phase::Peering => peer.live && matches!(peer.link, Link::Preparing { .. }),
                Phase::Moved => false,
            };
            let apart = peer.link == Link::Apart || peer.withdrawn;
            if !owes && !apart {
                peer.progress = now;
            } else if (peer.is_in_sync() || peer.candidate.is_some())
                && (apart || now.since(peer.progress) >= peer.patience.timeout())
            {
                silent.push(peer.disk);
            }
        }
        silent
    }

    /// A member that was behind, or may have lost writes, and has been brought up to date (design 5.5).
    pub fn caught_up(&mut self, log: &Log, set_version: SetVersion) -> Option<DiskId> {
        let mut caught = None;
        for peer in &mut self.peers {
            let flawed = matches!(peer.state, MemberState::InSync { lossy, behind } if lossy || behind);
            if flawed && peer.is_joined() && peer.acked >= log.readable && peer.acked >= log.first {
                if !planted(Mutant::BehindAsLevel) {
                    // From now on nothing becomes readable without it.
                    peer.catching = Some(set_version);
                }
                caught = Some(peer.disk);
            }
        }
        caught
    }
}
