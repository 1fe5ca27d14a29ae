//! Carrying out what a machine decides.
//!
//! Responsible for: actions, in order. Guarantees: when an action that touches the store fails, the rest of its list is
//! dropped and the disk is given up (so an acknowledgement never leaves without its append). Must not know: why a machine
//! does what it does.

use super::Machines;
use super::view::{dedupe_table, replica_state};
use super::withheld::tells_what_is_here;
use crate::bridge::ToControl;
use crate::data::damage_events::Topic;
use crate::data::group_key::GroupKey;
use crate::data::host::Host;
use crate::data::jobs::{BlockRead, Reader};
use crate::data::rights::run::Stage;
use crate::mutants::{Mutant, planted};
use std::sync::Arc;
use std::time::Instant;
use weft_proto::replication::{Envelope, Message as PeerMessage};
use weft_replication::{Action, Event, Report};
use weft_store::{Repaired, StoreError};
use weft_types::error::NotServing;
use weft_types::io_route::IoRoute;
use weft_types::{DataError, Entry, EventKind};

impl<H: Host> Machines<'_, H> {
    pub(crate) fn carry_out(&mut self, key: GroupKey, actions: &mut Vec<Action>) {
        let mut rest = actions.drain(..);
        while let Some(action) = rest.next() {
            let outcome = match self.can_take(key, &action) {
                Ok(true) => self.carry_out_one(key, action),
                Ok(false) => return self.suspend(key, std::iter::once(action).chain(rest).collect()),
                Err(error) => Err(error),
            };
            if let Err(error) = outcome {
                // The rest of the list is dropped with the drain.
                return self.give_up(key, &error);
            }
        }
    }

    fn carry_out_one(&mut self, key: GroupKey, action: Action) -> Result<(), StoreError> {
        let written = || self.disks.written_mark(key.disk).unwrap_or_default();
        let Some(action) = self.groups.withheld.pass(key, action, written) else { return Ok(()) };
        if tells_what_is_here(&action)
            && !planted(Mutant::AnswerStaged)
            && let Some(disk) = self.disks.get_mut(key.disk).filter(|disk| !disk.store.is_deferring())
        {
            disk.store.write_staged()?;
        }
        self.act(key, action)
    }

    /// Lets out what waited for writes that are made by now. Of a disk that has failed, only that is told.
    pub(crate) fn release_withheld(&mut self) {
        for key in self.groups.withheld.keys() {
            let written = self.disks.written_mark(key.disk);
            while let Some(action) = self.groups.withheld.next(key, written) {
                let has_failed = written.is_none() && !planted(Mutant::AnswerForFailedDisk);
                let action = match action {
                    Action::Reply { token, .. } if has_failed => {
                        Action::Reply { token, result: Err(DataError::DiskFailed) }
                    }
                    Action::Reply { token, result } => {
                        Action::Reply { token, result: self.may_still_answer(key).and(result) }
                    }
                    _ if has_failed => continue,
                    action => action,
                };
                if let Err(error) = self.act(key, action) {
                    self.give_up(key, &error);
                }
            }
        }
    }

    /// The right to answer may have ended while an answer waited (design 4.3, 5.6). The client asks again then.
    pub(super) fn may_still_answer(&self, key: GroupKey) -> Result<(), DataError> {
        if planted(Mutant::WithheldKeepsRight) {
            return Ok(());
        }
        if !self.map.goes_on_leading(key) {
            return Err(DataError::NotPrimary { known: self.map.version() });
        }
        let has_lease = self.run.lease.is_held(self.host.now());
        if has_lease { Ok(()) } else { Err(DataError::NotServing { reason: NotServing::NoLease }) }
    }

    fn act(&mut self, key: GroupKey, action: Action) -> Result<(), StoreError> {
        match action {
            Action::Append(entries) => self.append(key, &entries)?,
            Action::SetCommitted(position) => self.disks.store(key)?.set_committed(key.pg, position)?,
            Action::CutTail { after } => {
                self.disks.store(key)?.cut_tail(key.pg, after)?;
                self.disks.note_dirty(key);
            }
            Action::ResetLog { at, history } => {
                self.disks.store(key)?.reset_log(key.pg, at, history)?;
                self.disks.note_dirty(key);
            }
            Action::ReplaceDedupe(records) => {
                self.disks.store(key)?.replace_dedupe_table(key.pg, dedupe_table(records))?;
                self.disks.note_dirty(key);
            }
            Action::SaveState { state, ticket } => {
                let mark = self.disks.store(key)?.save_replica_state(key.pg, &replica_state(state))?;
                if let Some(disk) = self.disks.get_mut(key.disk) {
                    disk.await_save(mark, key.pg, ticket);
                }
            }
            Action::RequestSync => {
                if let Some(disk) = self.disks.get_mut(key.disk) {
                    disk.want_sync(key.pg);
                }
            }
            Action::ReadBlocks { ticket, chunk, range, lineage, reuse } => {
                let route = match (self.disks.get_mut(key.disk), self.groups.groups.get(&key)) {
                    (Some(disk), Some(group)) => disk.route_of((key.pg, group.chunk_size), chunk, range, reuse),
                    _ => IoRoute::PageCache,
                };
                let read = BlockRead { key, reader: Reader::Machine(ticket), chunk, range, lineage, route };
                if let Some(outcome) = self.disks.read(read, self.counters) {
                    self.groups.news.push_back((key, Event::BlocksRead { ticket, outcome }));
                }
            }
            Action::ReadTable { ticket, chunk, lineage } => self.read_table(key, ticket, chunk, &lineage)?,
            Action::ReadPresence { ticket, chunk } => self.read_presence(key, ticket, chunk)?,
            Action::ReadObject { ticket, object, lineage } => self.read_object(key, ticket, object, &lineage)?,
            Action::RepairBlock { chunk, block, bytes, .. } => {
                if self.disks.of_group(key)?.repair(key.pg, chunk, block, &bytes)? == Repaired::Done {
                    self.counters.count_repair((key, chunk, block));
                }
            }
            Action::Send(envelope) => self.send(envelope),
            Action::Placed { token, standing } => self.answers.placed(token, standing),
            Action::Reply { token, result } => self.reply(token, result),
            Action::RequestChange(request) => self.tell_control(ToControl::ChangeSet(request)),
            Action::SaveDiverged(divergence) => {
                self.groups.diverged.insert(key, divergence);
            }
            Action::Report(report) => self.note(key, &report),
        }
        Ok(())
    }

    fn append(&mut self, key: GroupKey, entries: &[Arc<Entry>]) -> Result<(), StoreError> {
        if self.run.stage == Stage::Stopped {
            // The disks are marked as closed or are about to be: an append now would make the mark a lie.
            return Err(StoreError::Poisoned { reason: "the node has stopped".to_owned() });
        }
        let began = Instant::now();
        let readers = self.map.readers(key);
        if let Some(disk) = self.disks.get_mut(key.disk) {
            disk.choose_writer(entries, self.host.now())?;
        }
        let mut result = self.disks.store(key)?.stage(key.pg, entries, readers);
        if matches!(result, Err(StoreError::JournalFull { .. })) {
            // What is sequenced is never refused (design 5.10): wait for the checkpoint, here, with everything else.
            self.counters.checkpoint_waits += 1;
            self.disks.checkpoint_now(key.disk, self.host, &mut self.groups.news)?;
            result = self.disks.store(key)?.stage(key.pg, entries, readers);
        }
        // A checkpoint applies only a part of an external journal.
        let mut backlog_bytes = u64::MAX;
        while matches!(result, Err(StoreError::JournalFull { .. })) {
            let store = self.disks.store(key)?;
            let before_bytes = std::mem::replace(&mut backlog_bytes, store.journal_backlog_bytes());
            if !store.checkpoints_in_steps() || backlog_bytes >= before_bytes {
                break;
            }
            self.disks.checkpoint_now(key.disk, self.host, &mut self.groups.news)?;
            result = self.disks.store(key)?.stage(key.pg, entries, readers);
        }
        result?;
        let store = self.disks.store(key)?;
        if store.is_deferring() || self.groups.withheld.has(key) {
            let first = entries.first().map(|entry| entry.header.position);
            self.groups.withheld.note_staged(key, first, store.staged_mark());
        }
        self.disks.note_dirty(key);
        self.counters.appended_entries += entries.len() as u64;
        self.counters.appended_bytes += entries.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
        self.counters.journal_append.took(began.elapsed());
        Ok(())
    }

    /// To another member: on this node, or over the connection to its own.
    pub(crate) fn send(&mut self, envelope: Envelope) {
        let Some(node) = self.map.homes.get(&envelope.to).copied() else {
            self.counters.peer_messages_unsent += 1;
            return;
        };
        if self.is_here(node, envelope.to) {
            if planted(Mutant::UnboundedLocalMessages) {
                return self
                    .groups
                    .news
                    .push_back((GroupKey { pg: envelope.pg, disk: envelope.to }, Event::Peer(envelope)));
            }
            self.groups.within_box.send(envelope, &mut self.groups.news);
            return;
        }
        if !self.peers.send(node, &envelope) {
            self.counters.peer_messages_unsent += 1;
            if matches!(envelope.message, PeerMessage::Append(_)) && !planted(Mutant::SilentOverflow) {
                // The queue is full. The machine takes the stream for reliable while the connection holds: it has to
                // know that entries are missing, or it would wait for ever for what was never sent.
                let key = GroupKey { pg: envelope.pg, disk: envelope.from };
                self.groups.news.push_back((key, Event::PeerDown(envelope.to)));
            }
        }
    }

    fn note(&mut self, key: GroupKey, report: &Report) {
        let text = || format!("group {} on disk {}: {report}", key.pg, key.disk);
        match *report {
            Report::Unrepairable { chunk, block } => {
                let is_news = self.counters.damage.unrepairable((key, chunk, block));
                self.note_damage(key.disk, Topic::UnrepairableOnRead, is_news.into(), text());
            }
            Report::Repaired { .. } => self.note_damage(key.disk, Topic::RepairedOnRead, 1, text()),
            Report::Rewritten { disk, .. } => self.note_damage(disk, Topic::Rewritten, 1, text()),
            Report::DamagedOnTheWay { .. } | Report::LossAccepted { .. } => {
                tracing::warn!(pg = %key.pg, disk = %key.disk, "{report}");
            }
            _ => tracing::info!(pg = %key.pg, disk = %key.disk, "{report}"),
        }
        if let Some(kind) = event_kind(report) {
            self.tell_control(ToControl::Event(kind, text()));
        }
    }

    /// An action could not be carried out. A failed disk is given up, and the cluster is told. A store that merely
    /// refused (a full journal, an entry out of order) costs this replica its place until the process starts anew: the
    /// disk is not called failed for it, because that is for ever (design 4.6).
    pub(super) fn give_up(&mut self, key: GroupKey, error: &StoreError) {
        if self.run.stage == Stage::Stopped {
            return;
        }
        let disk = self.disks.get(key.disk);
        let broken = disk.is_some_and(|disk| {
            disk.failure().filter(|_| !planted(Mutant::AbandonOnFailedDisk)).or(disk.store.failure()).is_some()
        }) || matches!(
            error,
            StoreError::Io { .. }
                | StoreError::Corrupt { .. }
                | StoreError::JournalCorrupt { .. }
                | StoreError::JournalUnreadable { .. }
        );
        if broken {
            let why = self.disks.get_mut(key.disk).map(|disk| disk.reason_for(error)).unwrap_or_default();
            return self.fail_disk(key.disk, &why);
        }
        tracing::error!(pg = %key.pg, disk = %key.disk, %error, "a replica is out of service until the node restarts");
        let text = format!("group {} on disk {}: out of service until the node restarts: {error}", key.pg, key.disk);
        self.tell_control(ToControl::Event(EventKind::ReplicaAbandoned, text));
        self.groups.news.push_back((key, Event::DiskFailed));
    }
}

/// `None` for a report that goes only to the node's log, or is told with others of its burst.
const fn event_kind(report: &Report) -> Option<EventKind> {
    Some(match report {
        Report::PeeringBegan { .. } | Report::Serving { .. } => return None,
        Report::RemovalRequested { .. } => EventKind::ReplicaStalled,
        Report::ResyncBegan { .. } => EventKind::ResyncBegan,
        Report::ResyncComplete { .. } => EventKind::ResyncCompleted,
        Report::LossAccepted { .. } => EventKind::UncleanLogAccepted,
        Report::Repaired { .. } | Report::Rewritten { .. } | Report::Unrepairable { .. } => return None,
        Report::SessionsLate { .. } => EventKind::ReplayTimedOut,
        Report::DamagedOnTheWay { .. } => EventKind::DataDamagedInTransit,
    })
}
