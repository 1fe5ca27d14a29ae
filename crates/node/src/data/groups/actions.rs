//! Carrying out what a machine decides.
//!
//! Responsible for: actions, in order. Guarantees: when an action that touches the store fails, the rest of its list is
//! dropped and the disk is given up (so an acknowledgement never leaves without its append). Must not know: why a machine
//! does what it does.

use super::Machines;
use super::view::{dedupe_table, replica_state};
use crate::bridge::ToControl;
use crate::data::disks::reading::presence;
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
use weft_types::{BLOCK_SIZE, Entry, ObjectId};

/// Whoever hears of it counts on this node's entries, also after its process has died (design 5.4).
fn tells_what_is_here(action: &Action) -> bool {
    match action {
        Action::Send(envelope) => !matches!(envelope.message, PeerMessage::Append(_)),
        Action::Reply { result, .. } => result.is_ok(),
        Action::RequestChange(_) => true,
        _ => false,
    }
}

impl<H: Host> Machines<'_, H> {
    pub(crate) fn carry_out(&mut self, key: GroupKey, actions: &mut Vec<Action>) {
        for action in actions.drain(..) {
            if let Err(error) = self.carry_out_one(key, action) {
                // The rest of the list is dropped with the drain.
                self.give_up(key, &error);
                break;
            }
        }
        actions.clear();
    }

    fn carry_out_one(&mut self, key: GroupKey, action: Action) -> Result<(), StoreError> {
        if tells_what_is_here(&action)
            && !planted(Mutant::AnswerStaged)
            && let Some(disk) = self.disks.get_mut(key.disk)
        {
            disk.store.write_staged()?;
        }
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
            Action::ReadBlocks { ticket, chunk, range, lineage } => {
                let read = BlockRead { key, reader: Reader::Machine(ticket), chunk, range, lineage };
                if let Some(outcome) = self.disks.read(read, self.counters) {
                    self.groups.news.push_back((key, Event::BlocksRead { ticket, outcome }));
                }
            }
            Action::ReadPresence { ticket, chunk } => {
                let runs = presence(self.disks.store(key)?, key.pg, chunk)?;
                self.groups.news.push_back((key, Event::PresenceRead { ticket, runs }));
            }
            Action::ReadObject { ticket, object, lineage } => {
                let (mut end_bytes, mut allocated_bytes) = self.object_extent(key, object)?;
                for below in &lineage.0 {
                    let (end, allocated) = self.object_extent(key, object.in_layer(below.layer))?;
                    end_bytes = end_bytes.max(below.reach.of(end));
                    allocated_bytes += allocated;
                }
                let generation = self.disks.store(key)?.object_generation(key.pg, object);
                self.groups.news.push_back((key, Event::ObjectRead { ticket, generation, end_bytes, allocated_bytes }));
            }
            Action::RepairBlock { chunk, block, bytes, .. } => {
                // The store compares the bytes with the hash that it holds, and takes no others.
                if self.disks.store(key)?.repair_block(key.pg, chunk, block, &bytes)? == Repaired::Done {
                    self.counters.blocks_repaired += 1;
                }
            }
            Action::Send(envelope) => self.send(envelope),
            Action::Placed { token, standing } => self.answers.placed(token, standing),
            Action::Reply { token, result } => self.reply(token, result),
            Action::RequestChange(request) => self.tell_control(ToControl::ChangeSet(request)),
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
        let mut result = self.disks.store(key)?.stage(key.pg, entries, readers);
        if matches!(result, Err(StoreError::JournalFull { .. })) {
            // What is sequenced is never refused (design 5.10): wait for the checkpoint, here, with everything else.
            self.counters.checkpoint_waits += 1;
            self.disks.checkpoint_now(key.disk, self.host, &mut self.groups.news)?;
            result = self.disks.store(key)?.stage(key.pg, entries, readers);
        }
        result?;
        self.disks.note_dirty(key);
        self.counters.appended_entries += entries.len() as u64;
        self.counters.appended_bytes += entries.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
        self.counters.journal_append.took(began.elapsed());
        Ok(())
    }

    fn object_extent(&mut self, key: GroupKey, object: ObjectId) -> Result<(u64, u64), StoreError> {
        let chunk_bytes = self.groups.groups.get(&key).map_or(0, |group| u64::from(group.chunk_size.bytes()));
        let store = self.disks.store(key)?;
        let end = store.object_end(key.pg, object);
        let end_bytes = end.map_or(0, |end| u64::from(end.chunk.0) * chunk_bytes + u64::from(end.end_bytes));
        Ok((end_bytes, store.allocated_blocks(key.pg, object)? * BLOCK_SIZE as u64))
    }

    /// To another member: on this node, or over the connection to its own.
    pub(crate) fn send(&mut self, envelope: Envelope) {
        let Some(node) = self.map.homes.get(&envelope.to).copied() else {
            self.counters.peer_messages_unsent += 1;
            return;
        };
        if node == self.settings.node {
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
        match report {
            Report::Unrepairable { .. } => {
                self.counters.blocks_unrepairable += 1;
                tracing::error!(pg = %key.pg, disk = %key.disk, "{report}");
            }
            Report::Repaired { .. } | Report::DamagedOnTheWay { .. } | Report::LossAccepted { .. } => {
                tracing::warn!(pg = %key.pg, disk = %key.disk, "{report}");
            }
            Report::PeeringBegan { .. } | Report::Serving { .. } => {
                tracing::info!(pg = %key.pg, disk = %key.disk, "{report}");
                return;
            }
            _ => tracing::info!(pg = %key.pg, disk = %key.disk, "{report}"),
        }
        self.tell_control(ToControl::Event(format!("group {} on disk {}: {report}", key.pg, key.disk)));
    }

    /// An action could not be carried out. A failed disk is given up, and the cluster is told. A store that merely
    /// refused (a full journal, an entry out of order) costs this replica its place until the process starts anew: the
    /// disk is not called failed for it, because that is for ever (design 4.6).
    fn give_up(&mut self, key: GroupKey, error: &StoreError) {
        if self.run.stage == Stage::Stopped {
            return;
        }
        let disk = self.disks.get(key.disk);
        let broken = disk.is_some_and(|disk| disk.failure().or(disk.store.failure()).is_some())
            || matches!(error, StoreError::Io { .. } | StoreError::Corrupt { .. } | StoreError::JournalCorrupt { .. });
        if broken {
            return self.fail_disk(key.disk, &error.to_string());
        }
        tracing::error!(pg = %key.pg, disk = %key.disk, %error, "a replica is given up until the node restarts");
        let text = format!("group {} on disk {}: given up until the node restarts: {error}", key.pg, key.disk);
        self.tell_control(ToControl::Event(text));
        self.groups.news.push_back((key, Event::DiskFailed));
    }
}
