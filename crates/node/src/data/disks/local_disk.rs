//! One disk of this node, and its group-committed syncs.
//!
//! Responsible for: one sync at a time, on its own thread, that answers everybody who waits; the background sync at
//! `JOURNAL_SYNC_INTERVAL`; the end of a disk whose sync failed. Guarantees: a machine hears `Durable` and `StateSaved` only
//! of what a finished sync covers; a failed sync is never tried again (design 4.6). Must not know: what the records mean.

use super::checkpoint::{BLOCKING_WAIT, Checkpointing};
use super::latency::{HUNG_AFTER, Latency};
use super::opening::OpenedDisk;
use super::proof::{self, CacheLife, MarkError};
use super::readers::Readers;
use super::room;
use super::writing::Writing;
use crate::data::group_key::GroupKey;
use crate::data::host::{Host, Pool};
use crate::data::jobs::Completion;
use crate::devices::watch::StackWatch;
use crate::disk_faults::working_on;
use crate::mutants::{Mutant, planted};
use std::collections::{BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;
use weft_replication::{Action, Event, SaveTicket, TICK_INTERVAL};
use weft_store::scrub::Progress;
use weft_store::{CheckpointsFree, JournalMark, Repaired, Store, StoreError, SyncOutcome};
use weft_types::io_route::{IoRoute, RecentReads, Reuse};
use weft_types::limits::JOURNAL_SYNC_INTERVAL;
use weft_types::limits::{MAX_QUEUED_READS, READ_THREADS};
use weft_types::{BlockIndex, BlockRange, BootTime, ChunkId, ChunkSize, DiskId, Entry, Incarnation, PgId};

/// How often free space is asked for.
const SPACE_INTERVAL: Duration = Duration::from_secs(1);

/// The data thread keeps off a disk that has owed something for this long, for it might wait as long.
const STALLED_AFTER: Duration = Duration::from_millis(300);

/// A disk of this node, and what runs on it.
pub(crate) struct LocalDisk<H: Host> {
    pub(crate) path: PathBuf,
    pub(crate) disk: H::Disk,
    pub(crate) store: Store<H::Disk>,
    pub(crate) checkpointing: Checkpointing<H::Pool>,
    pub(crate) readers: Readers<H::Pool>,
    /// Mounts hold the read end, and close their files of this disk when the write end is closed (design 15.3).
    pub(crate) release_pipe: Option<(Arc<std::io::PipeReader>, std::io::PipeWriter)>,
    pub(super) ring_reads: usize,
    pub(crate) latency: Latency,
    /// As the disk had it when it was opened. The scrub takes it over.
    pub(crate) scrub_progress: Option<Progress>,
    pub(crate) stack: StackWatch,
    id: DiskId,
    cache_life: CacheLife,
    is_hard_disk: bool,
    recent_reads: RecentReads,
    /// As of the last tick, so that a read costs no look at the clock.
    was_stalled: bool,
    failed: Option<String>,
    /// That is why it is given up, although the store itself has not failed.
    lacks_space: bool,
    sync: Syncing<H::Pool>,
    writing: Writing<H::Pool>,
    space_asked: BootTime,
    entries_share: f64,
}

struct Syncing<P> {
    pool: P,
    outcome: SyncSender<SyncOutcome>,
    outcomes: Receiver<SyncOutcome>,
    running: bool,
    /// Somebody waits for what was appended since the running sync began.
    wanted: bool,
    /// A replica has requested the next sync for a client. The periodic sync does not set this.
    is_requested: bool,
    began: BootTime,
    /// Groups with something not covered by the running sync.
    dirty: BTreeSet<PgId>,
    /// Groups that the running sync answers.
    covered: BTreeSet<PgId>,
    saves: VecDeque<(JournalMark, PgId, SaveTicket)>,
}

impl<H: Host> LocalDisk<H> {
    pub(crate) fn new(opened: OpenedDisk<H::Disk>, host: &H) -> std::io::Result<Self> {
        let OpenedDisk { path, id, disk, store, cache_life, is_hard_disk, stack, .. } = opened;
        // Its threads take this over.
        let _on = working_on(id);
        let (outcome, outcomes) = sync_channel(1);
        let now = host.now();
        let sync = Syncing {
            pool: host.pool("weft-sync", 1, 1)?,
            outcome,
            outcomes,
            running: false,
            wanted: false,
            is_requested: false,
            began: now,
            dirty: BTreeSet::new(),
            covered: BTreeSet::new(),
            saves: VecDeque::new(),
        };
        let checkpointing = Checkpointing::new(host)?;
        let failed = None;
        let mut disk = Self {
            readers: Readers::new(host.pool("weft-read", READ_THREADS, MAX_QUEUED_READS)?),
            ring_reads: 0,
            release_pipe: None,
            latency: Latency::new(now),
            scrub_progress: Some(Progress::load(&disk)),
            path,
            disk,
            store,
            checkpointing,
            id,
            cache_life,
            is_hard_disk,
            stack,
            recent_reads: RecentReads::default(),
            was_stalled: false,
            failed,
            lacks_space: false,
            sync,
            writing: Writing::new(host)?,
            space_asked: now,
            entries_share: 0.0,
        };
        disk.measure_journal();
        Ok(disk)
    }

    /// Why it is not used any more.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.failed.as_deref()
    }

    /// Whether this is news.
    pub(crate) fn fail(&mut self, why: &str) -> bool {
        let news = self.failed.is_none();
        self.failed.get_or_insert_with(|| why.to_owned());
        news
    }

    /// Of an error for which the disk is about to be given up.
    pub(crate) fn reason_for(&mut self, error: &StoreError) -> String {
        self.lacks_space |= error.is_no_space();
        error.to_string()
    }

    /// After a failure: whether it was only a lack of space, and the next worker may open the disk. That one proves nothing of this run.
    pub(crate) fn leave_to_next_worker(&self) -> bool {
        if self.stack.pool.as_ref().is_some_and(|pool| pool.explains_errors()) {
            // A file system that has shut down has to be mounted again, and no proof outlives its mount.
            return proof::renounce(&self.disk).err().is_none_or(|error| weft_store::is_device_failure(&error));
        }
        (self.lacks_space || self.store.has_failed_for_space())
            && (planted(Mutant::ProveAfterNoSpace) || proof::renounce(&self.disk).is_ok())
    }

    /// Notes who appends from now on (design 5.4). Blocks.
    pub(crate) fn mark_running(&mut self, incarnation: Incarnation) -> Result<(), MarkError> {
        let _on = working_on(self.id);
        proof::begin_run(&mut self.store, incarnation, &self.cache_life)
            .inspect_err(|error| self.lacks_space = error.is_no_space())
    }

    /// Notes that everything is durable and nothing more is appended. Blocks.
    pub(crate) fn mark_stopped(&mut self, incarnation: Incarnation) -> Result<(), MarkError> {
        proof::end_run(&mut self.store, incarnation, &self.cache_life)
    }

    /// Every `TICK_INTERVAL`: the background sync, a checkpoint, free space.
    pub(crate) fn tick(&mut self, now: BootTime) -> Result<(), StoreError> {
        if self.failed.is_some() {
            return Ok(());
        }
        self.latency.tick(now, self.stalled_for(now));
        self.readers.tick(now);
        // One tick early, because the next one comes too late.
        let due = now.since(self.sync.began) + TICK_INTERVAL >= JOURNAL_SYNC_INTERVAL;
        self.sync.wanted |= due && !self.sync.dirty.is_empty();
        self.was_stalled = self.is_stalled(now);
        if self.was_stalled {
            return Ok(());
        }
        self.probe(now)?;
        if now.since(self.space_asked) >= SPACE_INTERVAL {
            self.space_asked = now;
            self.store.probe()?;
            self.store.refresh_space()?;
            self.store.drop_unwanted_loads();
            if let Some(job) = self.store.begin_reserving() {
                self.readers.run(Box::new(move || {
                    job.run();
                    Completion::ForTask
                }));
            }
        }
        self.measure_journal();
        self.checkpointing.start_if_due(self.id, &mut self.store, now)
    }

    /// Gives the disk work that shows whether it answers, where it has none that would.
    fn probe(&mut self, now: BootTime) -> Result<(), StoreError> {
        let is_probed = self.latency.is_probed;
        // No sync reaches the data device of an external journal, and a checkpoint may take long on a healthy one.
        let reads_device = self.store.has_external_journal() && (is_probed || self.checkpointing.is_running());
        if !(is_probed || reads_device) || !self.latency.is_probe_due(now) {
            return Ok(());
        }
        if reads_device {
            let (disk, ended) = (self.disk.clone(), self.latency.device_probe_begins());
            let read = move || {
                // Only the time counts. A device that fails is noticed by the store.
                drop((weft_store::read_from_device(&disk), ended));
                Completion::ForTask
            };
            // A full queue has reads that measure the device.
            if !self.readers.is_full() {
                self.readers.run(Box::new(read));
            }
        }
        if is_probed {
            self.store.defer_writes(true)?;
            self.store.want_probing_sync()?;
            self.sync.wanted = true;
        }
        Ok(())
    }

    /// For how long the disk has owed its oldest sync, write or read.
    pub(crate) fn stalled_for(&self, now: BootTime) -> Duration {
        let jobs = self.sync_began().into_iter().chain(self.writing.running_since());
        jobs.map(|began| now.since(began)).fold(self.latency.reads_stalled_for(now), Duration::max)
    }

    pub(crate) fn is_stalled(&self, now: BootTime) -> bool {
        self.stalled_for(now) >= STALLED_AFTER && !planted(Mutant::TouchStalledDisk)
    }

    /// Whether the data thread must not even begin a read. One that asks not to wait still waits for the file's extents, and for a punch.
    pub(super) fn reads_only_on_threads(&self) -> bool {
        self.was_stalled || self.latency.is_probed || self.store.may_be_punching() || self.seeks_slowly()
    }

    fn seeks_slowly(&self) -> bool {
        self.store.has_slow_seeks() || self.is_hard_disk && !self.store.has_fast_seeks()
    }

    /// A hard disk keeps the page cache for all reads, because read-ahead saves it seeks between streams.
    pub(crate) fn route_of(
        &mut self,
        (pg, size): (PgId, ChunkSize),
        chunk: ChunkId,
        range: BlockRange,
        reuse: Reuse,
    ) -> IoRoute {
        let route = match reuse {
            Reuse::Never => IoRoute::Direct,
            Reuse::Possible => self.recent_reads.route(pg.volume, chunk, range, size.blocks()),
        };
        if route == IoRoute::Direct && self.seeks_slowly() { IoRoute::PageCache } else { route }
    }

    /// The leader has found it sick, and it still does not answer. Waiting for it would hold up the other disks.
    pub(crate) fn hangs_in_quarantine(&self, now: BootTime) -> bool {
        self.latency.is_probed && self.stalled_for(now) >= HUNG_AFTER
    }

    /// Whether the data thread can carry out the action without waiting for a stalled device. May wait a moment for the writer.
    pub(crate) fn can_take(
        &mut self,
        pg: PgId,
        action: &Action,
        now: impl Fn() -> BootTime,
    ) -> Result<bool, StoreError> {
        match action {
            _ if self.failed.is_some() => Ok(true),
            Action::Append(entries) => {
                let now = now();
                if self.is_stalled(now) && self.store.journal_takes(entries, CheckpointsFree::Nothing) < entries.len() {
                    return Ok(false);
                }
                if self.store.awaits_checkpoint(entries) {
                    // If the running one finds the disk full, no other may follow at once.
                    self.checkpointing.is_awaited |= !self.checkpointing.is_running();
                    self.checkpointing.start_if_due(self.id, &mut self.store, now)?;
                    return Ok(false);
                }
                Ok(!self.store.is_backlog_full())
            }
            Action::RepairBlock { chunk, .. } if !self.store.has_hashes(pg, &[*chunk]) => Ok(false),
            Action::SaveState { .. }
            | Action::CutTail { .. }
            | Action::ResetLog { .. }
            | Action::ReplaceDedupe(_)
            | Action::RepairBlock { .. } => self.can_write_here(now()),
            Action::ReadBlocks { .. }
            | Action::ReadTable { .. }
            | Action::ReadPresence { .. }
            | Action::ReadObject { .. } => Ok(!self.readers.is_full()
                && (self.latency.reads_under_way() < MAX_QUEUED_READS / 2 || !self.is_stalled(now()))),
            _ => Ok(true),
        }
    }

    /// The store takes the bytes only if they have the hash that it holds. Another thread syncs them.
    pub(crate) fn repair(
        &mut self,
        pg: PgId,
        chunk: ChunkId,
        block: BlockIndex,
        bytes: &[u8],
    ) -> Result<Repaired, StoreError> {
        if !self.store.owner_never_waits() {
            return self.store.repair_block(pg, chunk, block, bytes);
        }
        let (id, (repaired, sync)) = (self.id, self.store.begin_repair(pg, chunk, block, bytes)?);
        if let Some(sync) = sync {
            self.readers.run(Box::new(move || Completion::RepairSynced(id, sync.run())));
        }
        Ok(repaired)
    }

    /// The end of a turn: lets go of what was loaded for it, and begins the loads that it has asked for.
    pub(crate) fn begin_loads(&mut self) {
        let _on = working_on(self.id);
        self.store.release_loaded();
        self.readers.hand_over();
        while let Some(job) = self.store.begin_load() {
            let (id, age) = (self.id, self.latency.read_begins());
            self.readers.run(Box::new(move || Completion::Loaded(id, age, Box::new(job.run()))));
        }
    }

    /// Whether the data thread may write a record that is never deferred.
    pub(crate) fn can_write_here(&mut self, now: BootTime) -> Result<bool, StoreError> {
        Ok(self.failed.is_some() || !self.is_stalled(now) && self.drain(now)?)
    }

    /// Has the writer empty the backlog. False when it takes too long.
    pub(crate) fn drain(&mut self, now: BootTime) -> Result<bool, StoreError> {
        self.writing.drain(self.id, &mut self.store, now)
    }

    /// Takes the outcome of a checkpoint, and begins the next one if that is due.
    pub(crate) fn finish_checkpoint(&mut self, now: BootTime) -> Result<(), StoreError> {
        self.checkpointing.finish(&mut self.store, now)?;
        self.measure_journal();
        if self.is_stalled(now) {
            return Ok(());
        }
        self.checkpointing.start_if_due(self.id, &mut self.store, now)
    }

    /// Decides who writes these entries, before they are staged.
    pub(crate) fn choose_writer(&mut self, entries: &[Arc<Entry>], now: BootTime) -> Result<(), StoreError> {
        self.writing.note(&self.store, entries, now);
        self.latency.work.appended_bytes += entries.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
        if self.is_busy(now) { self.store.defer_writes(true) } else { Ok(()) }
    }

    /// The file system may hold pages that a write needs.
    fn is_busy(&self, now: BootTime) -> bool {
        let shares_device = !self.store.has_external_journal();
        self.sync.running
            || shares_device && (self.checkpointing.is_running() || self.store.has_slow_seeks())
            || self.writing.has_stream(now)
            || self.latency.is_probed
            || self.is_stalled(now)
    }

    /// The end of a turn.
    pub(crate) fn write_staged(&mut self, now: BootTime) -> Result<(), StoreError> {
        self.store.write_staged()?;
        self.store.defer_writes(self.is_busy(now))?;
        self.writing.start(self.id, &mut self.store, now)
    }

    pub(crate) fn finish_write(&mut self) -> Result<(), StoreError> {
        self.writing.finish(&mut self.store)
    }

    /// When the running sync began.
    pub(crate) fn sync_began(&self) -> Option<BootTime> {
        self.sync.running.then_some(self.sync.began)
    }

    /// Share in use of what the journal has for clients.
    pub(crate) fn journal_share(&self) -> f64 {
        let share = room::share_in_use(&self.store).max(self.entries_share);
        // Until the journal of a slow disk is full, its writers are paced instead.
        if self.store.checkpoints_in_steps() && share < 1.0 { 0.0 } else { share }
    }

    /// The store walks its groups for the number of entries, so that is measured a few times per second and not per write.
    pub(crate) fn measure_journal(&mut self) {
        self.entries_share = self.store.journal_pressure().entries_fraction();
    }

    /// Waits for jobs on other threads that still touch the disk. The end of the thread.
    pub(crate) fn finish_jobs(&mut self) {
        if self.sync.running {
            self.sync.pool.hurry();
            // How it ended is of no use to anybody any more.
            let _ = self.sync.outcomes.recv_timeout(BLOCKING_WAIT);
            self.sync.running = false;
        }
        self.checkpointing.wait();
    }

    pub(crate) fn note_dirty(&mut self, pg: PgId) {
        self.sync.dirty.insert(pg);
    }

    pub(crate) fn want_sync(&mut self, pg: PgId) {
        self.sync.dirty.insert(pg);
        self.sync.is_requested = true;
        if !std::mem::replace(&mut self.sync.wanted, true) && !self.sync.running && self.store.has_staged_records() {
            // The sync stages what is missing, and meets the same error.
            let _ = self.store.stage_commit_points();
        }
    }

    pub(crate) fn await_save(&mut self, mark: JournalMark, pg: PgId, ticket: SaveTicket) {
        self.sync.saves.push_back((mark, pg, ticket));
        self.sync.dirty.insert(pg);
        self.sync.wanted = true;
    }

    /// What machines learn from the syncs finished so far.
    fn news(&mut self, groups: BTreeSet<PgId>) -> Vec<(GroupKey, Event)> {
        let disk = self.id;
        let mut news = Vec::with_capacity(groups.len());
        for pg in groups {
            // A group that was removed since has nothing to hear.
            if let Ok(durable) = self.store.durable(pg) {
                news.push((GroupKey { pg, disk }, Event::Durable(durable)));
            }
        }
        let synced = self.store.synced_mark();
        let mut waiting = VecDeque::new();
        for (mark, pg, ticket) in self.sync.saves.drain(..) {
            if mark <= synced {
                news.push((GroupKey { pg, disk }, Event::StateSaved(ticket)));
            } else {
                waiting.push_back((mark, pg, ticket));
            }
        }
        self.sync.saves = waiting;
        news
    }

    /// Begins a sync if one is wanted and none runs. Answers at once what needs no sync.
    pub(crate) fn begin_sync(&mut self, now: BootTime) -> Result<Vec<(GroupKey, Event)>, StoreError> {
        if !self.sync.wanted || self.sync.running || self.failed.is_some() {
            return Ok(Vec::new());
        }
        self.sync.wanted = false;
        self.sync.began = now;
        if std::mem::take(&mut self.sync.is_requested) {
            self.store.note_awaited_sync();
        }
        let groups = std::mem::take(&mut self.sync.dirty);
        let Some(job) = self.store.begin_sync()? else { return Ok(self.news(groups)) };
        self.sync.covered = groups;
        self.sync.running = true;
        let (disk, outcome) = (self.id, self.sync.outcome.clone());
        let work = Box::new(move || {
            // At most one sync runs, so there is room; the receiver is gone only when the thread has ended.
            let _ = outcome.send(job.run());
            Completion::Sync(disk)
        });
        if let Err(no_room) = self.sync.pool.submit(work) {
            // The worker has just sent its outcome and not yet come back for the next job: this one runs here.
            (no_room.0)();
            return self.finish_sync(now);
        }
        Ok(Vec::new())
    }

    /// Takes the outcome of the running sync, if it is there.
    pub(crate) fn finish_sync(&mut self, now: BootTime) -> Result<Vec<(GroupKey, Event)>, StoreError> {
        let Ok(outcome) = self.sync.outcomes.try_recv() else { return Ok(Vec::new()) };
        self.latency.sync_took(now.since(self.sync.began));
        // Its mark alone is not worth waking the writer.
        self.sync.running = false;
        self.store.defer_writes(self.is_busy(now))?;
        self.accept(outcome)
    }

    fn accept(&mut self, outcome: SyncOutcome) -> Result<Vec<(GroupKey, Event)>, StoreError> {
        self.sync.running = false;
        let covered = std::mem::take(&mut self.sync.covered);
        self.store.finish_sync(outcome)?;
        Ok(self.news(covered))
    }

    /// Waits for the running sync, then syncs what is left, here.
    pub(crate) fn sync_blocking(&mut self) -> Result<Vec<(GroupKey, Event)>, StoreError> {
        let mut news = Vec::new();
        if self.sync.running {
            self.sync.pool.hurry();
            let outcome = self.sync.outcomes.recv_timeout(BLOCKING_WAIT).map_err(|_| StoreError::Poisoned {
                reason: format!("a sync has not finished within {} s", BLOCKING_WAIT.as_secs()),
            })?;
            news = self.accept(outcome)?;
        }
        self.store.sync_now()?;
        self.sync.wanted = false;
        let dirty = std::mem::take(&mut self.sync.dirty);
        news.extend(self.news(dirty));
        Ok(news)
    }
}
