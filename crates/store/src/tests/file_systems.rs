//! The store on real ext4 and XFS file systems, on loop devices. Needs root, `mkfs.ext4` and `mkfs.xfs`.

use super::any_disk::AnyDisk;
use super::model::{VOLUME, World, chunk, expected, identity, pg, verify, write};
use super::trim::{commit, discard, trim_all};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::fault::{Names, RecordingDisk};
use crate::inspect::StoredChunks;
use crate::{RealDisk, Store, StoreConfig};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;
use weft_types::{BLOCK_SIZE, BlockIndex, BlockRange, ChunkSize};

const KINDS: [&str; 2] = ["ext4", "xfs"];
const CHUNKS: u32 = 4;
const PIECE_BLOCKS: u16 = 128;

struct Mounted {
    root: PathBuf,
    _directory: tempfile::TempDir,
}

fn run(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

impl Mounted {
    /// `None` when the test is skipped.
    fn new(kind: &str) -> Option<Self> {
        let mkfs = Command::new(format!("mkfs.{kind}")).arg("-V").output();
        if !rustix::process::geteuid().is_root() || !std::path::Path::new("/dev/loop-control").exists() || mkfs.is_err()
        {
            weft_types::test_notes::skipped(&format!("a file system needs root, loop devices and mkfs.{kind}"));
            return None;
        }
        let directory = tempfile::tempdir().unwrap();
        let (image, root) = (directory.path().join("image"), directory.path().join("root"));
        std::fs::File::create(&image).unwrap().set_len(512 << 20).unwrap();
        std::fs::create_dir(&root).unwrap();
        run(Command::new(format!("mkfs.{kind}"))
            .args(["-q", "-b", if kind == "xfs" { "size=4096" } else { "4096" }])
            .arg(&image));
        run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(&root));
        Some(Self { root, _directory: directory })
    }

    /// It has no `fallocate` at all. `None` when the test is skipped.
    fn ramfs() -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            weft_types::test_notes::skipped("a file system needs root");
            return None;
        }
        let directory = tempfile::tempdir().unwrap();
        run(Command::new("mount").args(["-t", "ramfs", "ramfs"]).arg(directory.path()));
        Some(Self { root: directory.path().to_owned(), _directory: directory })
    }

    fn disk(&self, name: &str) -> AnyDisk {
        std::fs::create_dir(self.root.join(name)).unwrap();
        AnyDisk::new(RealDisk::new(self.root.join(name)).unwrap())
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.root).output();
    }
}

fn config() -> StoreConfig {
    StoreConfig {
        segment_bytes: 4 << 20,
        swept_chunks: 3,
        geometry: StoreConfig::default().geometry,
        ..StoreConfig::small()
    }
}

/// Streams so many blocks into each chunk, past the journal.
fn streamed(disk: &AnyDisk, blocks: u16) -> Store<AnyDisk> {
    Store::format(disk, identity(), &config()).unwrap();
    let (mut store, _) = Store::open(disk.clone(), expected(), config()).unwrap();
    store.register_volume(VOLUME, ChunkSize::DEFAULT).unwrap();
    store.create_pg(pg(0)).unwrap();
    let mut store = super::model::as_in_a_node(store);
    for index in 0..CHUNKS {
        for first in (0..blocks).step_by(PIECE_BLOCKS.into()) {
            let entry = write(store.log_end(pg(0)).unwrap(), 1, chunk(1, index), first, PIECE_BLOCKS, 7);
            store.append(pg(0), &[&entry]).unwrap();
            store.set_committed(pg(0), entry.header.position).unwrap();
        }
        assert!(store.incoming().bytes() > 0, "the stream went to the journal");
        store.sync_now().unwrap();
    }
    store.checkpoint_now().unwrap();
    store
}

/// What the data files take, in percent of so many blocks each.
fn allocated_percent(disk: &AnyDisk, blocks: u16) -> u64 {
    disk.sync_all().unwrap();
    let files = StoredChunks::of(disk).unwrap();
    let paths: BTreeSet<String> =
        (0..CHUNKS).map(|index| files.locate(pg(0), chunk(1, index)).unwrap().blocks.path).collect();
    let bytes: u64 =
        paths.iter().map(|path| disk.open(path, OpenMode::ReadOnly).unwrap().allocated_bytes().unwrap().unwrap()).sum();
    bytes * 100 / (u64::from(CHUNKS) * u64::from(blocks) * BLOCK_SIZE as u64)
}

fn assert_readable(store: &Store<AnyDisk>, blocks: u16) {
    for index in 0..CHUNKS {
        let (bytes, bad) = store.read_now(pg(0), chunk(1, index), BlockRange::new(BlockIndex(0), blocks)).unwrap();
        assert!(bad.is_empty() && bytes.chunks(BLOCK_SIZE).all(|block| block[0] != 0), "chunk {index}");
    }
}

#[test]
fn streamed_chunks_take_the_space_of_their_data_and_discards_give_it_back() {
    for kind in KINDS {
        let Some(mounted) = Mounted::new(kind) else { return };
        let disk = mounted.disk("whole");
        let mut store = streamed(&disk, 1024);
        assert!((100..105).contains(&allocated_percent(&disk, 1024)), "{kind}: {} %", allocated_percent(&disk, 1024));
        (0..CHUNKS).for_each(|index| commit(&mut store, discard(chunk(1, index), 256, 768)));
        store.checkpoint_now().unwrap();
        trim_all(&mut store);
        assert!((100..105).contains(&allocated_percent(&disk, 256)), "{kind}: {} %", allocated_percent(&disk, 256));
        assert_readable(&store, 256);

        let disk = mounted.disk("part");
        drop(streamed(&disk, 640));
        assert!((100..105).contains(&allocated_percent(&disk, 640)), "{kind}: {} %", allocated_percent(&disk, 640));
    }
}

#[test]
fn random_histories_read_back_on_both_file_systems() {
    for kind in KINDS {
        let Some(mounted) = Mounted::new(kind) else { return };
        for seed in 0..3 {
            let disk = RecordingDisk::new(mounted.disk(&seed.to_string()), Names::default(), 1);
            let config = StoreConfig { swept_chunks: 3, ..StoreConfig::small() };
            let mut world = World::on(AnyDisk::new(disk.clone()), config.clone(), seed);
            for _ in 0..100 {
                assert_eq!(world.step(), Ok(true));
                trim_all(world.store());
            }
            world.checkpoint_whole().unwrap();
            world.sync_whole().unwrap();
            assert_eq!(world.verify(), Ok(()), "{kind}, seed {seed}");
            world.store = None;
            let (store, _) = Store::open(disk, expected(), config).unwrap();
            assert_eq!(verify(world.now(), &store), Ok(()), "{kind}, seed {seed}");
        }
    }
}

#[test]
fn a_disk_that_was_unmounted_leaves_its_mountpoint_empty() {
    let Some(mounted) = Mounted::new("ext4") else { return };
    let disk = RealDisk::new(&mounted.root).unwrap();
    run(Command::new("umount").arg("-l").arg(&mounted.root));
    disk.make_dirs("data/below").unwrap();
    assert_eq!(disk.list("data").unwrap().len(), 1);
    assert_eq!(std::fs::read_dir(&mounted.root).unwrap().count(), 0);
}

#[test]
fn without_fallocate_a_sparse_copy_keeps_its_data_and_a_deletion_returns_the_space() {
    let Some(mounted) = Mounted::ramfs() else { return };
    let mut store = super::model::fresh(&mounted.disk("disk"), &config());
    for index in 0..CHUNKS {
        let entry = write(store.log_end(pg(0)).unwrap(), 1, chunk(1, index), 0, 16, 7);
        store.append(pg(0), &[&entry]).unwrap();
        store.set_committed(pg(0), entry.header.position).unwrap();
    }
    store.checkpoint_now().unwrap();
    run(Command::new("cp").args(["-r", "--sparse=always", "disk", "copy"]).current_dir(&mounted.root));
    let copy = AnyDisk::new(RealDisk::new(mounted.root.join("copy")).unwrap());
    let (mut store, _) = Store::open(copy.clone(), expected(), config()).unwrap();
    assert_readable(&store, 16);
    let data_bytes = || -> u64 {
        let files = copy.list("data").unwrap().into_iter().map(|entry| format!("data/{}", entry.name));
        files.map(|path| copy.open(&path, OpenMode::ReadOnly).unwrap().allocated_bytes().unwrap().unwrap()).sum()
    };
    assert!(data_bytes() > 0);
    commit(&mut store, weft_types::Effect::DeleteObject { object: weft_types::ObjectId(1) });
    store.checkpoint_now().unwrap();
    assert_eq!(data_bytes(), 0);
}
