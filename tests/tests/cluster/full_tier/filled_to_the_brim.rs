//! Disks without space: an honest ENOSPC, nothing acknowledged lost, guests that pause and go on, and a way back.

use rustix::fs::{FallocateFlags, fallocate};
use serde_json::{Value, json};
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use weft_tests::cluster::{Cluster, pattern, wait_until};
use weft_tests::guest::{Aio, Blueprint, Console, Vm, image, prepare_memory};
use weft_tests::isolation::Isolation;
use weft_tests::loop_device::{self, Format};
use weft_tests::program::{output, run, said};

/// Three disks share this file system: journals, ballast and reserve of each leave room for little data.
const FILESYSTEM_BYTES: u64 = 3 << 30;
const PIECE: usize = 1 << 20;
const RESERVED_BYTES: u64 = 48 << 20;
const ZEROED_BYTES: u64 = 16 << 20;
const ENOSPC: i32 = 28;
const CHUNK_BYTES: u64 = 4 << 20;
/// For all three disks, including the reserve of a sixteenth of the file system, which they share. A disk counts as having
/// free space again only when more than a fifth of it is free.
const ROOM_FOR_DATA: u64 = (672 << 20) + FILESYSTEM_BYTES / 16;
/// What a guest writes, and what there is room for before somebody makes more.
const GUEST_MIB: u64 = 144;
const ROOM_FOR_GUEST: u64 = 80 << 20;
/// Three nodes share the disk, each of which takes what is written.
const COPIES_ON_ONE_DISK: u64 = 3;
/// A guest without KVM on a machine that does other things too.
const PATIENCE: Duration = Duration::from_secs(300);

/// Somebody else's file takes what the cluster is not to have: filling it byte by byte would take minutes.
fn leave(small: &Path, bytes: u64) {
    let stat = rustix::fs::statvfs(small).unwrap();
    let taken = (stat.f_bavail * stat.f_frsize).checked_sub(bytes).expect("the cluster left less than that");
    let file = File::create(small.join("of-somebody-else")).unwrap();
    fallocate(&file, FallocateFlags::empty(), 0, taken).unwrap();
    eprintln!("{} MiB of the disk are taken, {} are left", taken >> 20, bytes >> 20);
}

/// An ext4 of its own, so that it is really full and nothing else is. It goes with the files of the test.
fn mount_small_filesystem(image: &Path, mount_point: &Path) {
    loop_device::create(image, FILESYSTEM_BYTES, Format::Ext4, mount_point).unwrap();
}

#[test]
fn the_trash_of_one_volume_never_takes_the_space_of_another() {
    const IMAGE_BYTES: usize = 400 << 20;
    let isolation = Isolation::enter();
    mount_small_filesystem(&isolation.files().join("small.img"), &isolation.files().join("small"));
    let cluster = Cluster::start_in(isolation, "small/data");
    let (weft, other) = (weft_tests::snapshots::Typist::when_ready(cluster.data()), cluster.files().join("other"));
    weft.ok("volume set vms --trash 1d");
    weft.ok("volume create other");
    weft.mount("other", &other);
    let write = |path: &Path, piece: &[u8]| {
        let mut file = File::create(path).unwrap();
        (0..IMAGE_BYTES / PIECE).try_for_each(|_| file.write_all(piece)).and_then(|()| file.sync_all()).unwrap();
    };
    let piece = pattern(1, 0, PIECE);
    write(&cluster.mount().join("old"), &piece);
    fs::remove_file(cluster.mount().join("old")).unwrap();
    assert_eq!(weft.json("volume info vms")["trash"]["size_bytes"], IMAGE_BYTES);
    leave(&cluster.files().join("small"), FILESYSTEM_BYTES / 6);
    write(&other.join("new"), &piece);
    assert!(
        fs::read(other.join("new")).unwrap().chunks(PIECE).filter(|read| *read == piece).count() == IMAGE_BYTES / PIECE
    );
    assert_eq!((weft.json("image list vms --deleted"), weft.events("before their time")), (json!([]), 1));
    weft.ok(&format!("unmount {}", other.display()));
}

#[test]
fn a_full_volume_says_so_loses_nothing_and_works_again_after_deletion() {
    let isolation = Isolation::enter();
    mount_small_filesystem(&isolation.files().join("small.img"), &isolation.files().join("small"));
    let image = isolation.files().join("image.raw");
    fs::write(&image, pattern(3, 0, 64 << 20)).unwrap();
    let cluster = Cluster::start_in(isolation, "small/data");
    leave(&cluster.files().join("small"), ROOM_FOR_DATA);
    let kept = cluster.mount().join("kept");
    let before = pattern(1, 0, 16 << 20);
    fs::write(&kept, &before).unwrap();
    File::open(&kept).unwrap().sync_all().unwrap();

    let filling = cluster.mount().join("filling");
    let mut written = fill(&filling, 0);
    eprintln!("full after {} MiB", written / PIECE);
    assert!(written >= 16 * PIECE, "full before anything fitted");
    let said_full = |word: &str| {
        let events = cluster.json(&["events"]);
        let said = |event: &Value| event["what"].as_str().is_some_and(|what| what.contains(word));
        events.as_array().unwrap().iter().any(said)
    };
    wait_until("the cluster to speak of its full disks", Duration::from_secs(60), || said_full("error: disk "));
    let health = output(&mut cluster.weft(&["cluster", "health"]));
    assert!(!health.status.success() && said(&health).contains("free up space now"), "{}", said(&health));
    // A checkpoint may have given some room back since. What df shows can be written, until it shows none.
    wait_until("df to show no room that cannot be written", Duration::from_secs(60), || {
        written = fill(&filling, written);
        free_bytes(cluster.mount()) < 16 << 20
    });
    // Everything that was acknowledged is there.
    assert!(fs::read(&kept).unwrap() == before);
    let read_back = fs::read(&filling).unwrap();
    assert!(read_back.len() >= written);
    assert!(read_back[..written] == pattern(2, 0, written), "acknowledged data changed in a full volume");
    // What is there can be overwritten; what is not there finds no room.
    overwrite(&kept, &pattern(5, 0, before.len()));
    assert!(fs::read(&kept).unwrap() == pattern(5, 0, before.len()));
    overwrite(&kept, &before);
    // A full target: refused in a sentence, and nothing is left of it.
    let imported = output(&mut cluster.weft(&["image", "import", image.to_str().unwrap(), "vms/no.raw"]));
    assert!(!imported.status.success() && said(&imported).contains("the volume lacks"), "{}", said(&imported));
    let names: Vec<_> = fs::read_dir(cluster.mount()).unwrap().map(|e| e.unwrap().file_name()).collect();
    assert_eq!(names.len(), 2, "something was left of the refused import: {names:?}");

    fs::remove_file(&filling).unwrap();
    let again = cluster.mount().join("again");
    wait_until("space after deletion", Duration::from_secs(90), || write_some(&again).is_ok());
    assert!(fs::read(&again).unwrap() == pattern(4, 0, 8 * PIECE));
    assert!(fs::read(&kept).unwrap() == before);
    wait_until("the cluster to say that there is room", Duration::from_secs(60), || {
        said_full("there is enough free space again")
    });
    cluster.wait_healthy();
    let is_well = || output(&mut cluster.weft(&["cluster", "health"])).status.success();
    wait_until("the cluster to call itself healthy", Duration::from_secs(60), is_well);
    cluster.assert_replicas_identical();
    cluster.check_memory();
}

/// A file is reserved, everything else is filled up, nodes die, and then it is written.
#[test]
fn what_was_reserved_can_be_written_on_a_full_volume() {
    let isolation = Isolation::enter();
    mount_small_filesystem(&isolation.files().join("small.img"), &isolation.files().join("small"));
    let cluster = Cluster::start_in(isolation, "small/data");
    leave(&cluster.files().join("small"), ROOM_FOR_DATA);
    let reserved = cluster.mount().join("reserved");
    let size = RESERVED_BYTES as usize;
    let file = OpenOptions::new().create(true).truncate(true).read(true).write(true).open(&reserved).unwrap();
    let began = Instant::now();
    fallocate(&file, FallocateFlags::empty(), 0, RESERVED_BYTES).unwrap();
    eprintln!("reserved {} MiB in {:?}", size / PIECE, began.elapsed());
    assert_eq!(fs::metadata(&reserved).unwrap().len(), RESERVED_BYTES);
    file.sync_all().unwrap();
    assert_eq!(fs::metadata(&reserved).unwrap().blocks() * 512, RESERVED_BYTES);
    assert!(fs::read(&reserved).unwrap().iter().all(|byte| *byte == 0));
    // More than there is: refused, and nothing is taken for it.
    let more = File::create(cluster.mount().join("more")).unwrap();
    let refused = fallocate(&more, FallocateFlags::empty(), 0, FILESYSTEM_BYTES).unwrap_err();
    assert_eq!(refused, rustix::io::Errno::NOSPC);

    let zeroed = cluster.mount().join("zeroed");
    reserve_write_and_zero(&zeroed);

    let filling = cluster.mount().join("filling");
    let written = fill(&filling, 0);
    eprintln!("full after {} MiB beside what is reserved", written / PIECE);
    zeros_kept_their_room(&zeroed);
    let half = size / 2;
    file.write_all_at(&pattern(6, 0, half), 0).unwrap();
    file.sync_all().unwrap();
    // Reserved again, which takes nothing; and it holds while a node is away.
    fallocate(&file, FallocateFlags::empty(), 0, RESERVED_BYTES).unwrap();
    cluster.kill_node(2);
    file.write_all_at(&pattern(6, half as u64, size - half), half as u64).unwrap();
    file.sync_all().unwrap();
    assert!(fs::read(&reserved).unwrap() == pattern(6, 0, size));
    assert_eq!(fs::metadata(&reserved).unwrap().blocks() * 512, RESERVED_BYTES);
    let still_full = write_some(&cluster.mount().join("beside")).unwrap_err();
    assert_eq!(still_full.raw_os_error(), Some(ENOSPC), "the volume was not full: {still_full}");
    // A member that comes back needs room for what it missed.
    fs::remove_file(&filling).unwrap();
    cluster.start_node(2);
    cluster.wait_healthy();
    assert!(fs::read(&reserved).unwrap() == pattern(6, 0, size));
    assert!(fs::read(&zeroed).unwrap() == pattern(8, 0, ZEROED_BYTES as usize));
    cluster.assert_replicas_identical();
    cluster.check_memory();
}

/// A guest on a growing image meets the end of the volume: it stands still, goes on when somebody has made room, and finds all
/// that it wrote.
#[test]
fn a_guest_pauses_on_a_full_volume_and_goes_on_when_there_is_room() {
    let isolation = Isolation::enter();
    mount_small_filesystem(&isolation.files().join("small.img"), &isolation.files().join("small"));
    let cluster = Cluster::start_in(isolation, "small/data");
    let (raw, disk) = (cluster.files().join("base.img"), cluster.mount().join("guest.qcow2"));
    image::build(&raw);
    let _ = run(Command::new("qemu-img").args(["convert", "-O", "qcow2"]).arg(&raw).arg(&disk));
    let filling = cluster.mount().join("filling");
    let room = free_bytes(cluster.mount()) / COPIES_ON_ONE_DISK;
    write_bytes(&filling, room - ROOM_FOR_GUEST);

    prepare_memory(cluster.files());
    let directory = cluster.files().to_owned();
    let guest = Blueprint {
        directory,
        format: "qcow2",
        mode: "write",
        rounds: GUEST_MIB,
        seed: 9,
        aio: Aio::Native,
        locking: "on",
    };
    let console = Console::default();
    let mut vm = guest.boot(&disk, &console);
    let has_stopped = |vm: &mut Vm| vm.ask("query-status", json!({}))["status"] == "io-error";
    wait_until("the guest to find no room", PATIENCE, || has_stopped(&mut vm));
    let why = |vm: &mut Vm| vm.ask("query-block", json!({}))[0]["io-status"].clone();
    assert_eq!(why(&mut vm), "nospace");
    console.assert_no_trouble();
    // In vain, and no worse than before.
    let _ = vm.ask("cont", json!({}));
    wait_until("the guest to find no room again", PATIENCE, || has_stopped(&mut vm));
    assert_eq!(why(&mut vm), "nospace");

    fs::remove_file(&filling).unwrap();
    let enough = (GUEST_MIB << 20) * COPIES_ON_ONE_DISK;
    wait_until("room after deletion", Duration::from_secs(90), || free_bytes(cluster.mount()) > enough);
    let _ = vm.ask("cont", json!({}));
    eprintln!("guest: {}", vm.finish(&console, PATIENCE));
    eprint!("{}", run(Command::new("qemu-img").arg("check").arg(&disk)));
    let again = Console::default();
    let verified = Blueprint { mode: "verify", ..guest }.boot(&disk, &again).finish(&again, PATIENCE);
    eprintln!("guest: {verified}");
    cluster.wait_healthy();
    cluster.assert_replicas_identical();
}

/// A write that begins in a chunk that has its room and ends in one that has none: asynchronous and direct, as QEMU makes it,
/// where the kernel makes an I/O error of a short answer; and by write(2), which would make the file longer.
#[test]
fn a_write_across_two_chunks_finds_room_for_all_of_it_or_says_that_there_is_none() {
    const LENGTH: usize = PIECE / 2;
    const TRIES: usize = 8;
    const START: u64 = CHUNK_BYTES - 4096;
    let isolation = Isolation::enter();
    mount_small_filesystem(&isolation.files().join("small.img"), &isolation.files().join("small"));
    let cluster = Cluster::start_in(isolation, "small/data");
    leave(&cluster.files().join("small"), ROOM_FOR_DATA);
    let before = pattern(3, 0, PIECE);
    // A checkpoint may give back just the room that the write needs: then it is tried with another file.
    let some = |name: &str, size: u64| -> Vec<PathBuf> {
        let paths = (0..TRIES).map(|number| cluster.mount().join(format!("{name}-{number}.raw")));
        paths
            .inspect(|path| {
                let file = File::create(path).unwrap();
                file.set_len(size).unwrap();
                file.write_all_at(&before, CHUNK_BYTES - PIECE as u64).unwrap();
                file.sync_all().unwrap();
            })
            .collect()
    };
    let (inside, growing) = (some("inside", 2 * CHUNK_BYTES), some("growing", CHUNK_BYTES));
    let filling = cluster.mount().join("filling");
    let _ = fill(&filling, 0);

    let by_qemu = |path: &Path| {
        let write = format!("write -P 0x5a {START} {LENGTH}");
        said(&output(Command::new("qemu-io").args(["-f", "raw", "-n", "-k", "-c", &write]).arg(path)))
    };
    let by_write = |path: &Path| OpenOptions::new().write(true).open(path)?.write_at(&[0x5a; LENGTH], START);
    let finds_none = |files: Vec<PathBuf>, write: &dyn Fn(&Path) -> bool| {
        let refused = |path: &PathBuf| {
            fill_the_rest(&filling);
            !write(path)
        };
        files.into_iter().find(refused).expect("there is room each time")
    };
    let inside = finds_none(inside, &|path| {
        let said = by_qemu(path);
        assert!(said.contains("wrote ") || said.contains("No space left on device"), "{said}");
        said.contains("wrote ")
    });
    let growing = finds_none(growing, &|path| match by_write(path) {
        Ok(written) => {
            assert_eq!(written, LENGTH, "a part of it");
            true
        }
        Err(refused) => {
            assert_eq!(refused.raw_os_error(), Some(ENOSPC), "{refused}");
            false
        }
    });
    for (path, size) in [(&inside, 2 * CHUNK_BYTES), (&growing, CHUNK_BYTES)] {
        let now = fs::read(path).unwrap();
        assert_eq!(now.len() as u64, size, "a failed write changed the size of {}", path.display());
        let kept = &now[(CHUNK_BYTES as usize - PIECE)..START as usize];
        assert!(kept == &before[..kept.len()], "a failed write changed what lies beside it");
    }

    fs::remove_file(&filling).unwrap();
    let patience = Duration::from_secs(90);
    wait_until("the same write to find room", patience, || by_write(&growing).is_ok_and(|written| written == LENGTH));
    wait_until("the same write of QEMU to find room", patience, || by_qemu(&inside).contains("wrote "));
    for path in [&inside, &growing] {
        let now = fs::read(path).unwrap();
        assert!(now[START as usize..][..LENGTH].iter().all(|byte| *byte == 0x5a), "{}", path.display());
    }
}

/// Small pieces until there is no room for one for a while: checkpoints give a little back.
fn fill_the_rest(path: &Path) {
    let mut file = OpenOptions::new().append(true).open(path).unwrap();
    let (began, mut in_vain) = (Instant::now(), 0);
    while in_vain < 5 {
        assert!(began.elapsed() < PATIENCE, "it never gets full");
        match file.write_all(&[1; 32 << 10]).and_then(|()| file.sync_data()) {
            Ok(()) => in_vain = 0,
            Err(error) => {
                assert_eq!(error.raw_os_error(), Some(ENOSPC), "a full volume says ENOSPC, not {error}");
                in_vain += 1;
                std::thread::sleep(Duration::from_millis(500));
            }
        }
    }
}

/// What `df` calls available.
fn free_bytes(mount: &Path) -> u64 {
    let stat = rustix::fs::statvfs(mount).unwrap();
    stat.f_bavail * stat.f_frsize
}

fn write_bytes(path: &Path, bytes: u64) {
    let mut file = File::create(path).unwrap();
    for piece in 0..bytes / PIECE as u64 {
        file.write_all(&pattern(2, piece, PIECE)).unwrap();
    }
    file.sync_all().unwrap();
    eprintln!("{} MiB are taken", bytes >> 20);
}

/// A file that has its room, half of it written and all of it made zeros.
fn reserve_write_and_zero(path: &Path) {
    let file = OpenOptions::new().create(true).truncate(true).read(true).write(true).open(path).unwrap();
    fallocate(&file, FallocateFlags::empty(), 0, ZEROED_BYTES).unwrap();
    file.write_all_at(&pattern(7, 0, ZEROED_BYTES as usize / 2), 0).unwrap();
    file.sync_all().unwrap();
    zero_and_check(path, &file);
}

/// Every byte of it can be written on a full volume, made zeros once more, and written again.
fn zeros_kept_their_room(path: &Path) {
    let file = OpenOptions::new().read(true).write(true).open(path).unwrap();
    for seed in [7, 8] {
        let bytes = pattern(seed, 0, ZEROED_BYTES as usize);
        zero_and_check(path, &file);
        file.write_all_at(&bytes, 0).unwrap();
        file.sync_all().unwrap();
        assert!(fs::read(path).unwrap() == bytes);
    }
}

fn zero_and_check(path: &Path, file: &File) {
    fallocate(file, FallocateFlags::ZERO_RANGE, 0, ZEROED_BYTES).unwrap();
    file.sync_all().unwrap();
    assert!(fs::read(path).unwrap().iter().all(|byte| *byte == 0));
    assert_eq!(fs::metadata(path).unwrap().len(), ZEROED_BYTES);
    assert_eq!(fs::metadata(path).unwrap().blocks() * 512, ZEROED_BYTES, "zeros keep their room");
}

fn overwrite(path: &Path, bytes: &[u8]) {
    let file = OpenOptions::new().write(true).open(path).unwrap();
    file.write_all_at(bytes, 0).unwrap();
    file.sync_all().unwrap();
}

/// Writes on until there is no space, with an fsync a piece; bytes that were acknowledged by fsync.
fn fill(path: &Path, mut synced: usize) -> usize {
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(path).unwrap();
    loop {
        let piece = pattern(2, synced as u64, PIECE);
        match file.write_all_at(&piece, synced as u64).and_then(|()| file.sync_data()) {
            Ok(()) => synced += PIECE,
            Err(error) => {
                assert_eq!(error.raw_os_error(), Some(ENOSPC), "a full volume says ENOSPC, not {error}");
                return synced;
            }
        }
        assert!((synced as u64) < FILESYSTEM_BYTES, "it never gets full");
    }
}

fn write_some(path: &Path) -> std::io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(&pattern(4, 0, 8 * PIECE))?;
    file.sync_all()
}
