//! When a disk's journal is checkpointed, and where.
//!
//! Guarantees: one checkpoint at a time per disk, on its own thread; begun when the journal is filling up, and now and
//! then when there is anything to apply; one that finds no room is tried again, and the disk serves on. Trim jobs
//! run on the same thread in between, each so short that a checkpoint that becomes due hardly waits. Must not know: how a checkpoint works.

use super::room;
use crate::data::host::{Host, Pool};
use crate::data::jobs::Completion;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};
use weft_store::{CheckpointOutcome, Disk, Store, StoreError, Streams, TrimJob, TrimOutcome, TrimWork};
use weft_types::devices::PoolPressure;
use weft_types::{BootTime, DiskId};

/// Share of the journal in use from which it is checkpointed without pause.
const CHECKPOINT_FROM: f64 = 0.3;
/// The same of what it has for clients.
const CHECKPOINT_FROM_SHARE: f64 = 0.5;
/// Otherwise this often, so that a restart has little to replay.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);

/// A trim job begins no further call after this time.
const TRIM_SLICE: Duration = Duration::from_millis(40);
/// Between two trim jobs on a hard disk, which then needs about a second for the metadata that 30 s of them have dirtied.
const SLOW_TRIM_PAUSE: Duration = Duration::from_millis(400);
/// Between two jobs of the sweep, which reads the disk beside the guests.
const SWEEP_PAUSE: Duration = Duration::from_millis(200);

/// A job that takes longer than this while the whole thread waits for it: the disk is given up.
pub(crate) const BLOCKING_WAIT: Duration = Duration::from_secs(30);

enum Outcome {
    Checkpoint(CheckpointOutcome),
    Trim(TrimOutcome),
}

pub(crate) struct Checkpointing<P> {
    pool: P,
    outcome: SyncSender<Outcome>,
    outcomes: Receiver<Outcome>,
    running: bool,
    /// The last job that was begun is a trim job.
    trimmed_last: bool,
    trim_ended: BootTime,
    trim_needs_pause: bool,
    ended: BootTime,
    /// The last one found no room on the disk. However full the journal is, the next one does not follow at once.
    no_room: bool,
    /// A replica is suspended until the journal has room.
    pub(super) is_awaited: bool,
}

impl<P: Pool> Checkpointing<P> {
    pub(crate) fn new<H: Host<Pool = P>>(host: &H) -> std::io::Result<Self> {
        Ok(Self::on(host.pool("weft-checkpoint", 1, 1)?, host.now()))
    }

    fn on(pool: P, now: BootTime) -> Self {
        let (outcome, outcomes) = sync_channel(1);
        Self {
            pool,
            outcome,
            outcomes,
            running: false,
            trimmed_last: false,
            trim_ended: now,
            trim_needs_pause: false,
            ended: now,
            no_room: false,
            is_awaited: false,
        }
    }

    pub(crate) const fn is_trimming(&self) -> bool {
        self.running && self.trimmed_last
    }

    pub(crate) const fn is_running(&self) -> bool {
        self.running
    }

    pub(crate) fn start_if_due<D: Disk>(
        &mut self,
        disk: DiskId,
        store: &mut Store<D>,
        now: BootTime,
    ) -> Result<(), StoreError> {
        // The smaller a journal, the larger the part of it that clients may not have: they would wait before 0.3 of it is used.
        let short = || room::share_in_use(store) >= CHECKPOINT_FROM_SHARE;
        let pressed = !self.no_room
            && (store.journal_pressure().fraction() >= CHECKPOINT_FROM
                || short()
                || store.has_checkpoint_backlog()
                || store.pool_pressure() == Some(PoolPressure::Zeroing));
        if self.running {
            return Ok(());
        }
        let streams = if pressed && !short() { Streams::Spare } else { Streams::Apply };
        let is_due = pressed
            || self.is_awaited
            || !self.no_room && (store.is_removal_due() || store.has_unwritten_repairs())
            || store.is_checkpoint_unfinished()
            || now.since(self.ended) >= CHECKPOINT_INTERVAL;
        // While checkpoints follow each other without pause, the two take turns. Otherwise trimming leaves the disk alone half of the time.
        let may_trim = !self.trimmed_last || !is_due && now.since(self.trim_ended) >= TRIM_SLICE;
        let is_resting = self.trim_needs_pause && now.since(self.trim_ended) < SLOW_TRIM_PAUSE;
        if may_trim
            && !is_resting
            && let Some(job) = self.begin_trim(store, now)?
        {
            self.trimmed_last = true;
            let slice = self.pool.time_slice(TRIM_SLICE);
            return self.submit(disk, store, now, move || {
                let began = Instant::now();
                Outcome::Trim(job.run(&mut || began.elapsed() < slice))
            });
        }
        if !is_due {
            return Ok(());
        }
        (self.trimmed_last, self.is_awaited) = (false, false);
        let Some(job) = store.begin_checkpoint_beside(streams)? else {
            self.ended = now;
            return Ok(());
        };
        self.submit(disk, store, now, move || Outcome::Checkpoint(job.run()))
    }

    fn begin_trim<D: Disk>(&self, store: &mut Store<D>, now: BootTime) -> Result<Option<TrimJob<D>>, StoreError> {
        match store.begin_trim(TrimWork::Queued)? {
            None if now.since(self.trim_ended) >= SWEEP_PAUSE => store.begin_trim(TrimWork::Sweep),
            job => Ok(job),
        }
    }

    fn submit<D: Disk>(
        &mut self,
        disk: DiskId,
        store: &mut Store<D>,
        now: BootTime,
        job: impl FnOnce() -> Outcome + Send + 'static,
    ) -> Result<(), StoreError> {
        self.running = true;
        let outcome = self.outcome.clone();
        let work = Box::new(move || {
            // At most one runs, so there is room.
            let _ = outcome.send(job());
            Completion::Checkpoint(disk)
        });
        if let Err(no_room) = self.pool.submit(work) {
            // The worker has not come back from the last one yet, which is a matter of microseconds.
            (no_room.0)();
            self.finish(store, now)?;
        }
        Ok(())
    }

    /// Takes the outcome of the running checkpoint, if it is there.
    pub(crate) fn finish<D: Disk>(&mut self, store: &mut Store<D>, now: BootTime) -> Result<(), StoreError> {
        let Ok(outcome) = self.outcomes.try_recv() else { return Ok(()) };
        self.accept(outcome, store, now)
    }

    fn accept<D: Disk>(&mut self, outcome: Outcome, store: &mut Store<D>, now: BootTime) -> Result<(), StoreError> {
        self.running = false;
        let outcome = match outcome {
            Outcome::Checkpoint(outcome) => outcome,
            Outcome::Trim(outcome) => {
                self.trim_ended = now;
                store.finish_trim(outcome)?;
                self.trim_needs_pause = store.trim_needs_pause();
                return Ok(());
            }
        };
        self.ended = now;
        let result = store.finish_checkpoint(outcome);
        self.no_room = matches!(&result, Err(error) if error.is_no_space()) && store.failure().is_none();
        if self.no_room {
            // Nothing is lost: the entries stay in the journal, credits keep writers out, and files may be deleted.
            tracing::warn!(
                retry_seconds = CHECKPOINT_INTERVAL.as_secs(),
                "a checkpoint found no free space on the disk"
            );
            return Ok(());
        }
        result
    }

    /// Waits for the running checkpoint; how it ended is of no use to anybody any more.
    pub(crate) fn wait(&mut self) {
        if self.running {
            self.pool.hurry();
            let _ = self.outcomes.recv_timeout(BLOCKING_WAIT);
            self.running = false;
        }
    }

    /// Waits for the running checkpoint, then runs another one, here.
    pub(crate) fn run_blocking<D: Disk>(&mut self, store: &mut Store<D>, now: BootTime) -> Result<(), StoreError> {
        if self.running {
            self.pool.hurry();
            let outcome = self.outcomes.recv_timeout(BLOCKING_WAIT).map_err(|_| StoreError::Poisoned {
                reason: format!("a checkpoint has not finished within {} s", BLOCKING_WAIT.as_secs()),
            })?;
            self.accept(outcome, store, now)?;
        }
        while let Some(job) = store.begin_checkpoint()? {
            self.accept(Outcome::Checkpoint(job.run()), store, now)?;
            if !store.is_checkpoint_unfinished() {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::host::{Job, NoRoom};
    use bytes::Bytes;
    use weft_store::fault::SimDisk;
    use weft_store::{Expected, Identity, StoreConfig};
    use weft_types::checksum::block_hashes;
    use weft_types::{
        BLOCK_SIZE, BlockIndex, BlockRange, ChunkId, ChunkIndex, ChunkSize, ClusterId, Effect, Entry, EntryHeader,
        Epoch, LogPosition, NodeId, ObjectId, PgId, Sequence, TruncateGeneration, VolumeId,
    };

    /// Runs a job where it was submitted.
    struct Inline;

    impl Pool for Inline {
        fn submit(&self, job: Job) -> Result<(), NoRoom> {
            Err(NoRoom(job))
        }

        fn hurry(&self) {}
    }

    #[test]
    fn a_checkpoint_without_room_keeps_the_disk_and_is_tried_again_after_a_while() {
        let id = DiskId(3);
        let pg = PgId { volume: VolumeId(1), index: 0 };
        let disk = SimDisk::new(64 << 20);
        let config = StoreConfig { ballast_bytes: 0, ..StoreConfig::small() };
        let identity = Identity { cluster: ClusterId(1), disk: id, node: NodeId(1) };
        Store::format(&disk, identity, &config).unwrap();
        let expected = Expected { cluster: ClusterId(1), disk: None, node: None };
        let (mut store, _) = Store::open(disk.clone(), expected, config).unwrap();
        store.register_volume(pg.volume, ChunkSize::new(64 << 10).unwrap()).unwrap();
        store.create_pg(pg).unwrap();
        let mut end = LogPosition::ZERO;
        // Enough of the journal that a checkpoint would follow without pause.
        for index in 0..6 {
            let data = Bytes::from(vec![7; 8 * BLOCK_SIZE]);
            let chunk = ChunkId { object: ObjectId(1), index: ChunkIndex(index) };
            let range = BlockRange::new(BlockIndex(0), 8);
            let header = EntryHeader {
                position: LogPosition::new(Epoch(1), Sequence(end.sequence.0 + 1)),
                previous: end,
                origin: None,
                only_for: None,
                effect: Effect::Write {
                    chunk,
                    range,
                    hashes: block_hashes(pg.volume, chunk, range, &data),
                    end_bytes: data.len() as u32,
                    generation: TruncateGeneration(0),
                },
            };
            end = header.position;
            store.append(pg, &[Entry { header, data }]).unwrap();
        }
        store.set_committed(pg, end).unwrap();
        assert!(store.journal_pressure().fraction() >= CHECKPOINT_FROM);
        store.refresh_space().unwrap();
        let usage = disk.usage().unwrap();
        disk.set_capacity(usage.total_bytes - usage.free_bytes + 4096);
        let began = BootTime::from_millis(1000);
        let mut checkpointing = Checkpointing::on(Inline, began);
        let mut lacks_room_at = |now| {
            // A second attempt follows the first at once, and trim jobs take turns with both.
            (0..4).for_each(|_| checkpointing.start_if_due(id, &mut store, now).unwrap());
            assert!(store.failure().is_none());
            checkpointing.no_room
        };

        assert!(lacks_room_at(began));
        disk.set_capacity(64 << 20);
        assert!(lacks_room_at(began + CHECKPOINT_INTERVAL / 2), "not without a pause");
        assert!(!lacks_room_at(began + CHECKPOINT_INTERVAL));
        assert_eq!(store.applied(pg).unwrap(), end);
    }
}
