//! Opening a disk: state file, index and journal replay. A disk of an earlier format is migrated first.
//!
//! Responsible for: arriving at the memory the store had, up to what was durable and as much more as survived.
//! Guarantees: nothing is cut away that a sync mark covers; nothing that was cut comes back; everything recovered is
//! synced before the first answer. Must not know: replication's rules.

use super::slot_replay::IncomingSlots;
use crate::ballast::Ballast;
use crate::config::StoreConfig;
use crate::cuts::Cuts;
use crate::disk::Disk;
use crate::error::{IoContext, Result};
use crate::journal::{Journal, Tail};
use crate::journal_home::JournalHome;
use crate::migrate::{Migration, StoredState};
use crate::mutants::{Mutant, planted};
use crate::removal_archive::RemovalArchive;
use crate::repaired_blocks::RepairedBlocks;
use crate::replay::{self, Replayed};
use crate::replicas::Replicas;
use crate::shared_syncs::SharedDisk;
use crate::slots::Slots;
use crate::space::SpaceLedger;
use crate::state::{DiskState, JournalPosition};
use crate::store::{CheckpointState, ChunkStorage, Store};
use crate::superblock::{self, Expected};
use serde::Serialize;
use std::cell::RefCell;
use std::sync::Arc;
use weft_types::{ChunkId, PgId};

/// What opening a disk found.
#[derive(Clone, PartialEq, Eq, Serialize, Debug, Default)]
pub struct RecoveryReport {
    pub records: u64,
    pub entries: u64,
    /// Journalled blocks that were synced and no longer verify. Reads report them; repair fetches them.
    pub corrupt_blocks: u64,
    /// Replay went on behind an unreadable sector at this place, and dropped the entries before it. All of them were applied.
    pub resumed_at: Option<JournalPosition>,
    /// Chunks whose hashes are lost, or their data file: those blocks count as bad until they are rewritten.
    pub damaged_chunks: Vec<(PgId, ChunkId)>,
    /// Whether the journal is what a process left that died while its machine went on.
    pub tail: Tail,
    /// Why the filesystem is a doubtful choice.
    pub warning: Option<String>,
}

impl<D: Disk> Store<D> {
    /// Opens a disk. That takes hours for a large one of an earlier format, whose chunks it has to move.
    ///
    /// # Errors
    /// When the disk is not the expected one, is in use, failed, is corrupt where it was synced, or is too full for its migration.
    pub fn open(disk: D, expected: Expected, mut config: StoreConfig) -> Result<(Self, RecoveryReport)> {
        let superblock = superblock::read_superblock(&disk)?;
        let lock = superblock::take_lock(&disk)?;
        superblock::check(&disk, &superblock, expected)?;
        config.segment_bytes = superblock.segment_bytes;
        config.segments = superblock.segments;
        config.retained_segments = config.retained_segments.min(superblock.segments / 2);
        // What is read below may be in the page cache only, left there by a process that died. Nothing may be built on
        // it before it is on the disk.
        disk.sync_all().during("syncing the disk before recovery")?;
        let home = JournalHome::find(&disk, superblock.identity.disk)?;
        let journal_lock = home.lock()?;
        home.sync_external()?;
        let (disk, damage) = (SharedDisk::new(disk), Arc::default());
        let migration =
            Migration { disk: &disk, home: &home, superblock: &superblock, config: &config, damage: &damage };
        let StoredState { state, slots: slot_state, index, mut chunks } = migration.load_as_format_5()?;
        // From here on every record carries a life that no record of an earlier opening has.
        let state = DiskState { life: state.life + 1, ..state };
        let mut journal =
            Journal::open(&home, &superblock, state.life, state.first_live)?.in_pages_of(config.page_bytes);
        let mut groups = Replicas::restored(&state, config.cuts_above_chunks)?;
        groups.add_archive(RemovalArchive::load(&disk, &state.groups));
        for group in groups.values_mut() {
            group.set_chunks(chunks.remove(&group.pg).unwrap_or_default());
            let cuts = state.cuts.get(&group.pg).cloned().unwrap_or_default();
            group.cuts = Cuts::restored(cuts, group.applied, &group.chunks);
        }
        let slots = Slots::open(&disk, (slot_state, index), &groups.catalog(), damage, &config)?;
        slots.find_data_files(&groups.volumes().collect(), &groups.catalog())?;

        let (mut home, mut ballast) = (home, Ballast::find(&disk, &config)?);
        // A full disk whose ballast a release before disk format 2 has used up opens only after space is freed.
        ballast.lend_to(&disk, &config, || superblock::write_state(&disk, &state, slot_state))?;
        home.stamp(&disk, superblock.identity.disk, &mut ballast, &config)?;
        home.remove_unused(disk.plain());
        let lacking = super::reserves::restore_preallocation(disk.plain(), (&home, &superblock), slot_state)?;
        superblock::repair_copies(&disk, &superblock)?;

        let mut incoming = IncomingSlots::new(&slots);
        let mut replayed = replay::run(&mut journal, (groups, state.as_of), &mut incoming)?;
        let incoming = incoming.give_to_entries(&mut replayed)?;
        let Replayed { groups, removals, records, entries, corrupt_blocks, resumed_at, tail, .. } = replayed;
        removals.replicas.iter().for_each(|replica| slots.files.damage.forget_group(replica.pg));
        let warning = disk.filesystem().during("asking for the filesystem")?.warning();
        let damaged_chunks = slots.files.damage.all_lost();
        let mut store = Self {
            ledger: SpaceLedger::new(&disk)?,
            disk,
            config,
            superblock,
            journal,
            home,
            incoming,
            chunks: ChunkStorage::new(slots),
            checkpoints: CheckpointState::default(),
            groups,
            removals,
            ballast,
            lacking,
            repaired: RepairedBlocks::default(),
            failure: None,
            loads: RefCell::default(),
            scratch: Vec::new(),
            _locks: (lock, journal_lock),
        };
        let pgs: Vec<PgId> = store.pgs().collect();
        for pg in pgs {
            store.rebuild_overlay(pg)?;
        }
        store.ledger.count_unapplied(&store.groups);
        if store.ballast.is_missing() && !planted(Mutant::ForgetBallast) {
            store.ballast.restore(&store.disk, &store.config);
        }
        store.refresh_space()?;
        Ok((store, RecoveryReport { records, entries, corrupt_blocks, resumed_at, damaged_chunks, tail, warning }))
    }
}
