//! The local disks and what runs on them: syncs, checkpoints, reads.
//!
//! | file | subject |
//! |---|---|
//! | `opening`, `proof` | opening disks, what can be proven of their last run |
//! | `left_out` | configured disks that could not be opened |
//! | `local_disk` | one disk: its store, and one sync at a time that answers everybody who waits |
//! | `checkpoint`, `room` | when a journal is checkpointed; its room for what clients write |
//! | `writing` | when writes are left to the disk's writer thread |
//! | `latency` | what a disk owes, and how long its syncs take |
//! | `reading`, `readers` | reads of a store, from memory or on other threads |
//!
//! Guarantees: what may block runs on other threads, but for what [`Disks::checkpoint_now`] and the end of a run say; a disk
//! that failed is not used again (design 4.6). Must not know: how a machine decides, who told the node to do something.

pub(crate) mod checkpoint;
pub(crate) mod latency;
pub(crate) mod left_out;
pub(crate) mod local_disk;
pub(crate) mod opening;
pub(crate) mod pacing;
pub(crate) mod pool_pressures;
pub(crate) mod proof;
mod readers;
pub(crate) mod reading;
pub(crate) mod room;
mod writing;

use super::counters::Counters;
use super::group_key::{GroupKey, News};
use super::host::Host;
use crate::data::jobs::ReadAge;
use crate::disk_faults::working_on;
use local_disk::LocalDisk;
use opening::OpenedDisk;
use pool_pressures::PoolPressures;
use reading::RingRead;
use std::collections::BTreeMap;
use std::path::PathBuf;
use weft_replication::Event;
use weft_store::owner_thread::ReadRule;
use weft_store::{JournalMark, LoadOutcome, ReadRing, Store, StoreError};
use weft_types::{BootTime, DiskId, FeatureLevel, Incarnation};

/// Disks that failed just now, and why. They have yet to be given up.
pub(crate) type Failures = Vec<(DiskId, String)>;

pub(crate) struct Disks<H: Host> {
    disks: BTreeMap<DiskId, LocalDisk<H>>,
    ring: Option<ReadRing<H::Disk, RingRead<H::Disk>>>,
    ring_polls: u64,
    /// Closing one would wait for its device.
    hung_and_removed: Vec<LocalDisk<H>>,
    /// Disks on which a read could not open a file. The next tick gives them up.
    failed_reads: BTreeMap<DiskId, String>,
    /// What the cluster uses.
    pub(crate) features: FeatureLevel,
    /// Of the disks of any node to which this shard's primaries write.
    pub(crate) pacing: pacing::Pacing,
    pub(crate) pools: PoolPressures,
}

impl<H: Host> Disks<H> {
    /// # Errors
    /// When a thread cannot be started.
    pub(crate) fn new(opened: Vec<OpenedDisk<H::Disk>>, host: &H) -> std::io::Result<Self> {
        let mut disks = BTreeMap::new();
        for disk in opened {
            disks.insert(disk.id, LocalDisk::new(disk, host)?);
        }
        Ok(Self {
            hung_and_removed: Vec::new(),
            disks,
            ring: host.read_ring(),
            ring_polls: 0,
            failed_reads: BTreeMap::new(),
            features: FeatureLevel::default(),
            pacing: pacing::Pacing::default(),
            pools: PoolPressures::default(),
        })
    }

    /// Takes up another one, on which this run appends from now on. Blocks for a moment.
    pub(crate) fn add(
        &mut self,
        opened: OpenedDisk<H::Disk>,
        host: &H,
        incarnation: Incarnation,
    ) -> Result<(), String> {
        let (id, path) = (opened.id, opened.path.clone());
        if let Some(twin) = self.disks.get(&id) {
            return Err(format!("{} and {} hold the same disk {id}", twin.path.display(), path.display()));
        }
        let mut disk = LocalDisk::new(opened, host).map_err(|error| error.to_string())?;
        disk.mark_running(incarnation).map_err(|error| error.to_string())?;
        self.disks.insert(id, disk);
        tracing::info!(disk = %id, path = %path.display(), "a disk is added");
        Ok(())
    }

    /// Where it was.
    pub(crate) fn let_go_of(&mut self, id: DiskId, now: BootTime) -> Option<PathBuf> {
        let mut disk = self.disks.remove(&id)?;
        if disk.stalled_for(now) >= latency::HUNG_AFTER {
            let path = disk.path.clone();
            tracing::warn!(disk = %id, path = %path.display(), "a removed disk hangs: it stays open until the node stops");
            self.hung_and_removed.push(disk);
            return Some(path);
        }
        disk.finish_jobs();
        tracing::info!(disk = %id, path = %disk.path.display(), "a disk is released");
        Some(disk.path)
    }

    pub(crate) fn has(&self, id: DiskId) -> bool {
        self.disks.contains_key(&id)
    }

    pub(crate) fn get(&self, id: DiskId) -> Option<&LocalDisk<H>> {
        self.disks.get(&id)
    }

    pub(crate) fn get_mut(&mut self, id: DiskId) -> Option<&mut LocalDisk<H>> {
        self.disks.get_mut(&id)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (DiskId, &LocalDisk<H>)> {
        self.disks.iter().map(|(id, disk)| (*id, disk))
    }

    /// Those that have not failed.
    pub(crate) fn healthy(&self) -> impl Iterator<Item = (DiskId, &LocalDisk<H>)> {
        self.all().filter(|(_, disk)| disk.failure().is_none())
    }

    pub(crate) fn healthy_mut(&mut self) -> impl Iterator<Item = (DiskId, &mut LocalDisk<H>)> {
        self.disks.iter_mut().map(|(id, disk)| (*id, disk)).filter(|(_, disk)| disk.failure().is_none())
    }

    /// The store of a group, unless its disk has failed.
    pub(crate) fn store(&mut self, key: GroupKey) -> Result<&mut Store<H::Disk>, StoreError> {
        self.of_group(key).map(|disk| &mut disk.store)
    }

    pub(crate) fn of_group(&mut self, key: GroupKey) -> Result<&mut LocalDisk<H>, StoreError> {
        let disk = self.disks.get_mut(&key.disk).ok_or(StoreError::UnknownGroup { pg: key.pg })?;
        match disk.failure() {
            Some(reason) => Err(StoreError::Poisoned { reason: reason.to_owned() }),
            None => Ok(disk),
        }
    }

    /// Notes that a group has something that no sync covers yet.
    pub(crate) fn note_dirty(&mut self, key: GroupKey) {
        if let Some(disk) = self.disks.get_mut(&key.disk) {
            disk.note_dirty(key.pg);
        }
    }

    /// Begins a sync on every disk where somebody waits for one.
    pub(crate) fn start_syncs(&mut self, now: BootTime, news: &mut News) -> Failures {
        self.on_each(news, |disk| disk.begin_sync(now))
    }

    pub(crate) fn sync_done(
        &mut self,
        id: DiskId,
        now: BootTime,
        counters: &mut Counters,
        news: &mut News,
    ) -> Failures {
        if let Some(began) = self.disks.get(&id).and_then(LocalDisk::sync_began) {
            counters.syncs += 1;
            counters.journal_sync.took(now.since(began));
        }
        self.on_one(id, news, |disk| disk.finish_sync(now))
    }

    pub(crate) fn checkpoint_done(&mut self, id: DiskId, now: BootTime, counters: &mut Counters) -> Failures {
        if self.disks.get(&id).is_some_and(|disk| disk.checkpointing.is_trimming()) {
            counters.trim_jobs += 1;
        } else {
            counters.checkpoints += 1;
        }
        self.on_one(id, &mut News::new(), |disk| disk.finish_checkpoint(now).map(|()| Vec::new()))
    }

    pub(crate) fn load_done(&mut self, id: DiskId, age: ReadAge, outcome: LoadOutcome, news: &mut News) -> Failures {
        let Some(disk) = self.disks.get_mut(&id) else { return Failures::new() };
        let _on = working_on(id);
        disk.latency.read_ended(age);
        let loaded =
            disk.store.finish_load(outcome).map(|pg| news.push_back((GroupKey { pg, disk: id }, Event::Loaded)));
        loaded.err().map(|error| (id, error.to_string())).into_iter().collect()
    }

    pub(crate) fn repair_synced(&mut self, id: DiskId, synced: std::io::Result<()>) -> Failures {
        let error = self.disks.get_mut(&id).and_then(|disk| disk.store.finish_repair(synced).err());
        error.map(|error| (id, error.to_string())).into_iter().collect()
    }

    /// With debug assertions, a blocking read on this thread panics while the result lives.
    pub(crate) fn read_rule(&self) -> Option<ReadRule> {
        (cfg!(debug_assertions) && self.disks.values().all(|disk| disk.store.owner_never_waits()))
            .then(ReadRule::no_blocking_reads)
    }

    /// Frees room in the journal, while everything else waits.
    pub(crate) fn checkpoint_now(&mut self, id: DiskId, host: &H, news: &mut News) -> Result<(), StoreError> {
        let Some(disk) = self.disks.get_mut(&id) else { return Ok(()) };
        let _on = working_on(id);
        let _last_resort = ReadRule::blocking_reads();
        news.extend(disk.sync_blocking()?);
        disk.checkpointing.run_blocking(&mut disk.store, host.now())
    }

    /// Every `TICK_INTERVAL`: background syncs, checkpoints and free space.
    pub(crate) fn tick(&mut self, now: BootTime) -> Failures {
        let mut failures = self.on_each(&mut News::new(), |disk| disk.tick(now).map(|()| Vec::new()));
        failures.extend(std::mem::take(&mut self.failed_reads));
        failures
    }

    /// One write of each journal for all that a turn has appended, here or by its writer.
    pub(crate) fn write_staged(&mut self, now: BootTime) -> Failures {
        self.on_healthy(|disk| disk.write_staged(now))
    }

    /// Waits for the writers of all disks that are not stalled.
    pub(crate) fn drain(&mut self, now: BootTime) -> Failures {
        self.on_healthy(|disk| disk.drain(now).map(drop))
    }

    pub(crate) fn write_done(&mut self, id: DiskId) -> Failures {
        self.on_one(id, &mut News::new(), |disk| disk.finish_write().map(|()| Vec::new()))
    }

    /// `None` when the disk has failed or is gone.
    pub(crate) fn written_mark(&self, id: DiskId) -> Option<JournalMark> {
        let disk = self.disks.get(&id).filter(|disk| disk.failure().or(disk.store.failure()).is_none())?;
        Some(disk.store.written_mark())
    }

    /// Notes on every disk who appends from now on (design 5.4).
    pub(crate) fn mark_running(&mut self, incarnation: Incarnation) -> Failures {
        let mark = |(id, disk): (&DiskId, &mut LocalDisk<H>)| {
            let error = disk.mark_running(incarnation).err()?;
            Some((*id, format!("cannot note the new run: {error}")))
        };
        self.disks.iter_mut().filter_map(mark).collect()
    }

    /// The end of a clean stop: nothing is appended any more; sync, then mark. Blocks, as nothing else is left to do.
    pub(crate) fn sync_and_mark(&mut self, incarnation: Incarnation, now: BootTime) {
        for (id, disk) in self.healthy_mut() {
            if disk.hangs_in_quarantine(now) {
                tracing::error!(disk = %id, path = %disk.path.display(), "the disk hangs: it is not marked as cleanly stopped");
                continue;
            }
            if let Err(error) = disk.sync_blocking() {
                tracing::error!(disk = %id, %error, "the last sync failed: the disk is not marked as cleanly stopped");
                disk.leave_to_next_worker();
                continue;
            }
            // A node that never registered has appended nothing and has no incarnation to close.
            if incarnation.0 != 0
                && let Err(error) = disk.mark_stopped(incarnation)
            {
                tracing::warn!(disk = %id, %error, "the disk could not be marked as cleanly stopped");
                disk.leave_to_next_worker();
            }
        }
    }

    /// Lets go of all disks, so that nothing of this run touches one afterwards and its lock is free.
    pub(crate) fn let_go(&mut self) {
        for disk in self.disks.values_mut().chain(&mut self.hung_and_removed) {
            disk.finish_jobs();
        }
        self.ring = None;
        self.hung_and_removed.clear();
        self.disks.clear();
    }

    fn on_healthy(&mut self, act: impl Fn(&mut LocalDisk<H>) -> Result<(), StoreError>) -> Failures {
        let failure = |(id, disk): (DiskId, &mut LocalDisk<H>)| {
            let _on = working_on(id);
            act(disk).err().map(|error| (id, disk.reason_for(&error)))
        };
        self.healthy_mut().filter_map(failure).collect()
    }

    fn on_each(
        &mut self,
        news: &mut News,
        act: impl Fn(&mut LocalDisk<H>) -> Result<Vec<(GroupKey, Event)>, StoreError>,
    ) -> Failures {
        let mut failures = Failures::new();
        for (id, disk) in &mut self.disks {
            let _on = working_on(*id);
            match act(disk) {
                Ok(some) => news.extend(some),
                Err(error) => failures.push((*id, disk.reason_for(&error))),
            }
        }
        failures
    }

    fn on_one(
        &mut self,
        id: DiskId,
        news: &mut News,
        act: impl Fn(&mut LocalDisk<H>) -> Result<Vec<(GroupKey, Event)>, StoreError>,
    ) -> Failures {
        let _on = working_on(id);
        let Some(disk) = self.disks.get_mut(&id) else { return Failures::new() };
        match act(disk) {
            Ok(some) => news.extend(some),
            Err(error) => return vec![(id, disk.reason_for(&error))],
        }
        Failures::new()
    }
}
