//! What a newer map changes of the machines of this node.
//!
//! Guarantees: the data of a group that is no longer placed here are kept, only its machine goes; the data of a volume that
//! is no more are deleted. Must not know: who decided the map, or why.

use super::view::GroupView;
use super::{Group, Machines};
use crate::data::disks::pool_pressures::PoolPressures;
use crate::data::group_key::GroupKey;
use crate::data::host::Host;
use crate::disk_faults::working_on;
use crate::mutants::{Mutant, planted};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use weft_replication::{Event, GroupMap, Replica, ReplicaConfig, VolumeFacts};
use weft_store::StoreError;
use weft_types::map::{ClusterMap, VolumeRecord};
use weft_types::{DiskId, NodeId, PgId, VolumeId};

/// Why a group cannot be had here.
enum OpenGroupError {
    DiskFailed,
    DiskStalled,
    Store(StoreError),
}

impl From<StoreError> for OpenGroupError {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl<H: Host> Machines<'_, H> {
    /// Has every machine take the map in, which `AppliedMap` is of already; makes those that are new here, and ends those
    /// that have gone.
    pub(crate) fn take_in(&mut self, map: &ClusterMap) {
        let volumes: HashMap<VolumeId, &VolumeRecord> = map.volumes.iter().map(|volume| (volume.id, volume)).collect();
        let mut placed: BTreeSet<GroupKey> = BTreeSet::new();
        for record in &map.pgs {
            let Some(volume) = volumes.get(&record.pg.volume) else { continue };
            let facts = VolumeFacts { chunk_size: volume.chunk_size };
            for member in &record.members {
                if !self.disks.has(member.disk) {
                    continue;
                }
                let key = GroupKey { pg: record.pg, disk: member.disk };
                let cluster = Arc::clone(&self.map.facts);
                placed.insert(key);
                self.take_in_group(key, volume, GroupMap { record: record.clone(), volume: facts, cluster });
            }
        }
        self.drop_groups(&placed);
        self.delete_groups_of_gone_volumes(&volumes);
        self.forget_sessions();
    }

    /// Every `TICK_INTERVAL`: takes the applied map in again once a disk that missed it has stopped stalling.
    pub(crate) fn take_in_missed(&mut self) {
        let (map, now) = (self.map, self.host.now());
        let is_back = |id: &DiskId| self.disks.get(*id).is_none_or(|disk| !disk.is_stalled(now));
        if let Some(map) = map.map.as_ref().filter(|_| self.groups.owes_map.iter().any(is_back)) {
            self.groups.owes_map.clear();
            self.take_in(map);
        }
    }

    fn take_in_group(&mut self, key: GroupKey, volume: &VolumeRecord, map: GroupMap) {
        let _on = working_on(key.disk);
        match self.groups.groups.get_mut(&key) {
            Some(group) => group.others = others(&map, key.disk),
            None => match self.open_group(key, volume, &map) {
                Ok(()) => tracing::info!(pg = %key.pg, disk = %key.disk, "group placed here"),
                Err(OpenGroupError::DiskFailed) => return,
                Err(OpenGroupError::DiskStalled) => {
                    self.groups.owes_map.insert(key.disk);
                    return;
                }
                Err(OpenGroupError::Store(error)) => {
                    self.fail_disk(key.disk, &format!("cannot open group {}: {error}", key.pg));
                    return;
                }
            },
        }
        self.step(key, Event::Map(map));
    }

    /// Makes the machine of a group that the map places on a local disk. Its data, if there are any, are kept from
    /// before.
    fn open_group(&mut self, key: GroupKey, volume: &VolumeRecord, map: &GroupMap) -> Result<(), OpenGroupError> {
        let disk = self.disks.get_mut(key.disk).ok_or(OpenGroupError::DiskFailed)?;
        if disk.failure().is_some() {
            return Err(OpenGroupError::DiskFailed);
        }
        if !disk.can_write_here(self.host.now())? {
            return Err(OpenGroupError::DiskStalled);
        }
        disk.store.register_volume(volume.id, volume.chunk_size)?;
        disk.store.create_pg(key.pg)?;
        let config = ReplicaConfig {
            pg: key.pg,
            disk: key.disk,
            node: self.settings.node,
            incarnation: self.run.incarnation,
            rejoin_patience: self.settings.rejoin_patience,
            last_ticket: if planted(Mutant::TicketsAnew) { 0 } else { self.groups.last_ticket },
        };
        let view = GroupView { store: &disk.store, pg: key.pg, pools: &PoolPressures::default() };
        let replica = Replica::new(config, view.saved_state(), &view);
        let others = others(map, key.disk);
        self.groups.groups.insert(key, Group { replica, chunk_size: volume.chunk_size, others });
        Ok(())
    }

    /// Ends the machines of groups that are no longer placed here. What waits in them is refused.
    fn drop_groups(&mut self, placed: &BTreeSet<GroupKey>) {
        let gone: Vec<GroupKey> = self.groups.groups.keys().filter(|key| !placed.contains(key)).copied().collect();
        for key in gone {
            self.step(key, Event::Stop);
            self.end_batch(key);
            if let Some(group) = self.groups.groups.remove(&key) {
                self.groups.last_ticket = self.groups.last_ticket.max(group.replica.last_ticket());
            }
            self.groups.touched.remove(&key);
            tracing::info!(pg = %key.pg, disk = %key.disk, "group is no longer placed here; its data are kept");
        }
    }

    /// A volume's id is never used again and the map names every volume that exists, so a group of a volume that it does
    /// not name can never be asked for. (A group of a living volume that is placed elsewhere is another matter: its
    /// data here may be the last good copy, and only an operator may discard it.)
    fn delete_groups_of_gone_volumes(&mut self, volumes: &HashMap<VolumeId, &VolumeRecord>) {
        let mut failed: Vec<(DiskId, String)> = Vec::new();
        for (id, disk) in self.disks.healthy_mut() {
            let _on = working_on(id);
            let gone: Vec<PgId> = disk.store.pgs().filter(|pg| !volumes.contains_key(&pg.volume)).collect();
            if !gone.is_empty() && matches!(disk.can_write_here(self.host.now()), Ok(false)) {
                self.groups.owes_map.insert(id);
                continue;
            }
            for pg in gone {
                match disk.store.remove_pg(pg) {
                    Ok(_) => {
                        disk.want_sync(pg);
                        tracing::info!(%pg, disk = %id, "its volume was deleted; so are its data");
                    }
                    Err(error) => failed.push((id, format!("cannot delete group {pg}: {error}"))),
                }
            }
        }
        self.give_up_disks(failed);
    }

    /// Dedupe records of sessions that have ended are of no use. Ids count up: one above every live session may be of a
    /// session that a newer map knows and whose entries came here first.
    fn forget_sessions(&mut self) {
        let live = &self.map.facts.live_sessions;
        let Some(newest) = live.last().copied() else { return };
        for (_, disk) in self.disks.healthy_mut() {
            disk.store.retain_sessions(|session| session > newest || live.contains(&session));
        }
    }
}

fn others(map: &GroupMap, own: DiskId) -> Vec<(DiskId, NodeId)> {
    map.record.members.iter().filter(|member| member.disk != own).map(|member| (member.disk, member.node)).collect()
}
