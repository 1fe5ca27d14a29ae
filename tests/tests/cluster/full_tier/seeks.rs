//! On a hard disk, a file that was written in sequence is read in sequence, also after a month of churn.

use crate::medium::Medium;
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use weft_store::{Expected, Identity, Readers, RealDisk, Store, StoreConfig, TrimWork};
use weft_tests::isolation::Isolation;
use weft_tests::program::run;
use weft_tests::random::Random;
use weft_types::checksum::block_hashes;
use weft_types::{
    BlockIndex, BlockRange, ChunkId, ChunkIndex, ChunkSize, ClusterId, DiskId, Effect, Entry, EntryHeader, Epoch,
    LogPosition, NodeId, ObjectId, PgId, Sequence, TruncateGeneration, VolumeId,
};

const VOLUME: VolumeId = VolumeId(1);
const GROUPS: u16 = 8;
const DAYS: u64 = 30;
/// Of each image that is read.
const CHUNKS: u32 = 32;
const MIB_BLOCKS: u16 = 256;
const SEEK_TIME: Duration = Duration::from_millis(8);
/// Written before the churn and overwritten during it; written after it; the same through the journal, as with a journal on flash.
const IMAGES: [u64; 3] = [1, 2, 3];

struct Disk(Store<RealDisk>);

fn config() -> StoreConfig {
    StoreConfig { segment_bytes: 8 << 20, ballast_bytes: 32 << 20, reserve_bytes: 64 << 20, ..StoreConfig::default() }
}

fn place(object: u64, index: u32) -> (PgId, ChunkId) {
    (
        PgId { volume: VOLUME, index: index as u16 % GROUPS },
        ChunkId { object: ObjectId(object), index: ChunkIndex(index) },
    )
}

/// Chunk and first block of each mebibyte.
fn pieces(chunks: u32) -> impl Iterator<Item = (u32, u16)> {
    (0..chunks).flat_map(|index| (0..4).map(move |piece| (index, piece * MIB_BLOCKS)))
}

impl Disk {
    fn open(root: &Path) -> Self {
        Self(
            Store::open(
                RealDisk::new(root).unwrap(),
                Expected { cluster: ClusterId(1), disk: None, node: None },
                config(),
            )
            .unwrap()
            .0,
        )
    }

    fn commit(&mut self, pg: PgId, effect: Effect, data: Vec<u8>, readers: Readers) {
        let previous = self.0.log_end(pg).unwrap();
        let position = LogPosition::new(Epoch(1), Sequence(previous.sequence.0 + 1));
        let header = EntryHeader { position, previous, origin: None, only_for: None, effect };
        self.0.stage(pg, &[Entry { header, data: data.into() }], readers).unwrap();
        self.0.set_committed(pg, position).unwrap();
        if self.0.journal_pressure().fraction() >= 0.3 {
            self.checkpoint();
        }
    }

    fn checkpoint(&mut self) {
        self.0.checkpoint_now().and_then(|()| self.0.trim_now(TrimWork::Queued)).unwrap();
    }

    fn write(&mut self, object: u64, (index, first): (u32, u16), count: u16, readers: Readers) {
        let ((pg, chunk), range) = (place(object, index), BlockRange::new(BlockIndex(first), count));
        let data = vec![object as u8; range.byte_len()];
        let (hashes, end_bytes) = (block_hashes(VOLUME, chunk, range, &data), range.byte_range().end as u32);
        self.commit(
            pg,
            Effect::Write { chunk, range, hashes, end_bytes, generation: TruncateGeneration(0) },
            data,
            readers,
        );
    }

    /// Each day brings an image and a sparse layer, overwrites and discards. Of the earlier days, about a week's are kept.
    fn churn(&mut self) {
        let (mut random, mut kept) = (Random::new(83), Vec::new());
        for (image, layer) in (0..DAYS).map(|day| (100 + day, 200 + day)) {
            for piece in pieces(8) {
                self.write(image, piece, MIB_BLOCKS, Readers::Clients);
                for (object, chunks) in [(layer, 200), (IMAGES[0], CHUNKS as usize)].repeat(10) {
                    self.write(object, (random.index(chunks) as u32, random.index(1024) as u16), 1, Readers::Clients);
                }
            }
            kept.extend([image, layer]);
            for object in kept.clone() {
                let ((pg, chunk), range) =
                    (place(object, random.index(8) as u32), BlockRange::new(BlockIndex(random.index(900) as u16), 100));
                self.commit(
                    pg,
                    Effect::Discard { chunk, range, generation: TruncateGeneration(0) },
                    Vec::new(),
                    Readers::Clients,
                );
            }
            while kept.len() > 14 {
                let object = ObjectId(kept.swap_remove(random.index(kept.len())));
                (0..GROUPS).for_each(|index| {
                    self.commit(
                        PgId { volume: VOLUME, index },
                        Effect::DeleteObject { object },
                        Vec::new(),
                        Readers::Clients,
                    )
                });
            }
            self.checkpoint();
        }
    }
}

fn live_a_month(root: &Path) {
    Store::format(
        &RealDisk::new(root).unwrap(),
        Identity { cluster: ClusterId(1), disk: DiskId(1), node: NodeId(1) },
        &config(),
    )
    .unwrap();
    let mut disk = Disk::open(root);
    disk.0.register_volume(VOLUME, ChunkSize::DEFAULT).unwrap();
    (0..GROUPS).try_for_each(|index| disk.0.create_pg(PgId { volume: VOLUME, index }).map(drop)).unwrap();
    for (image, readers) in IMAGES.into_iter().zip([Readers::Clients, Readers::Clients, Readers::ClientsAndLaggard]) {
        pieces(CHUNKS).for_each(|piece| disk.write(image, piece, MIB_BLOCKS, readers));
        disk.checkpoint();
        if image == IMAGES[0] {
            disk.churn();
        }
    }
}

/// Of a cold read of each image.
fn count_seeks(files: &Path, file_system: &str) -> [u64; 3] {
    let (image, root) = (files.join(format!("{file_system}.img")), files.join(format!("{file_system}-root")));
    fs::create_dir(&root).unwrap();
    File::create_new(&image).unwrap().set_len(1400 << 20).unwrap();
    let _ = run(Command::new(format!("mkfs.{file_system}")).arg("-q").arg(&image));
    let _ = run(Command::new("mount").args(["-o", "loop"]).args([&image, &root]));
    live_a_month(&root);
    // The mount namespace of another test may keep this mount, and its UUID, beyond the unmount.
    let _ = run(Command::new("mount").args(["-o", "remount,ro"]).arg(&root));
    let options = if file_system == "xfs" { "loop,nouuid" } else { "loop" };
    let _ = run(Command::new("umount").arg(&root));

    let (medium, disk) = (Medium::hard_disk(&image, options, SEEK_TIME, &root), Disk::open(&root));
    let seeks = IMAGES.map(|object| {
        let (before, began) = (medium.seeks(), Instant::now());
        for ((pg, chunk), first) in pieces(CHUNKS).map(|(index, first)| (place(object, index), first)) {
            let (bytes, bad) = disk.0.read_now(pg, chunk, BlockRange::new(BlockIndex(first), MIB_BLOCKS)).unwrap();
            assert!(bad.is_empty() && bytes == vec![object as u8; 1 << 20]);
        }
        eprintln!(
            "{file_system}, image {object}: {} seeks for {CHUNKS} chunks, in {:.1?}",
            medium.seeks() - before,
            began.elapsed()
        );
        medium.seeks() - before
    });
    drop(disk);
    let _ = run(Command::new("umount").arg(&root));
    seeks
}

#[test]
fn a_stream_is_read_with_few_seeks_after_a_month_of_churn() {
    let isolation = Isolation::enter();
    for kind in ["ext4", "xfs"] {
        let seeks = count_seeks(isolation.files(), kind);
        // ext4 scatters the blocks of sparse layers until no free extent has 2 MiB, so a later image cannot be contiguous there.
        let contiguous = if kind == "ext4" { &seeks[..1] } else { &seeks[..] };
        // A hard disk takes as long for three seeks as for reading a chunk.
        assert!(contiguous.iter().all(|seeks| *seeks <= 2 * u64::from(CHUNKS)), "{kind}: {seeks:?}");
    }
}
