//! A mount with copy threads, as on a large host, returns the right bytes under deep queues, also through take-overs and crashes.

use crate::stored_chunks::chunks_of_node;
use rustix::process::{Signal, kill_process};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::host::Host;
use weft_tests::program::children;
use weft_tests::random::Random;

const OPTIONS: &str = "copy_threads=3,io_threads=1";
const SIZE_BYTES: usize = 16 << 20;
/// The first ones read 1 MiB at a time, and the others 4 KiB.
const READERS: u64 = 24;
const LARGE_READERS: u64 = 2;
const WRITERS: u64 = 4;

/// Ends the readers, also when the test panics.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn has_copy_thread(host: &Host) -> bool {
    let tasks = children(host.supervisor())
        .into_iter()
        .flat_map(|pid| fs::read_dir(format!("/proc/{}/task", pid.as_raw_pid())));
    tasks.flatten().flatten().any(|task| fs::read(task.path().join("comm")).is_ok_and(|name| name == b"weft-copy\n"))
}

#[test]
fn copy_threads_keep_every_byte_through_take_overs_crashes_and_a_corrupt_replica() {
    let cluster = Cluster::start();
    let mut host = Host::with_options(&cluster, 1, OPTIONS);
    assert!(!has_copy_thread(&host), "an idle mount has one");
    let (path, bytes) = (host.mount().join("disk"), pattern(1, 0, SIZE_BYTES));
    fs::write(&path, &bytes).unwrap();
    let disk = File::options().read(true).custom_flags(libc::O_DIRECT).open(&path).unwrap();
    let (reads, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    let read_until_over = |reader: u64| {
        let (mut random, mut found) =
            (Random::new(reader), vec![0; if reader < LARGE_READERS { 1 << 20 } else { 4096 }]);
        while !is_over.load(Ordering::Relaxed) {
            let offset = random.index(SIZE_BYTES - found.len());
            disk.read_exact_at(&mut found, offset as u64).unwrap();
            assert!(found == bytes[offset..offset + found.len()], "{} bytes at {offset} are wrong", found.len());
            reads.fetch_add(1, Ordering::Relaxed);
        }
    };
    let (mount, rounds) = (host.mount().to_owned(), AtomicU64::new(0));
    // Names come between the large writes, so the copy threads read fuser's requests too.
    let write_until_over = |writer: u64| {
        let path = mount.join(format!("written-{writer}"));
        let file =
            File::options().read(true).write(true).create_new(true).custom_flags(libc::O_DIRECT).open(&path).unwrap();
        for round in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
            let (data, mut found) = (pattern(round * WRITERS + writer, 0, 700_000), vec![0; 700_000]);
            file.write_all_at(&data, round % 8 * 500_000).unwrap();
            fs::create_dir(path.with_extension("d")).and_then(|()| fs::remove_dir(path.with_extension("d"))).unwrap();
            file.read_exact_at(&mut found, round % 8 * 500_000).unwrap();
            assert!(found == data, "writer {writer} reads other bytes than it wrote in round {round}");
            rounds.fetch_add(1, Ordering::Relaxed);
        }
    };
    std::thread::scope(|scope| {
        let (_stop, read_until_over, write_until_over) = (Stop(&is_over), &read_until_over, &write_until_over);
        let mut readers: Vec<_> = (0..READERS).map(|reader| scope.spawn(move || read_until_over(reader))).collect();
        readers.extend((0..WRITERS).map(|writer| scope.spawn(move || write_until_over(writer))));
        let local_reads = || cluster.counters("local_reads").iter().sum::<u64>();
        let go_on = |host: &Host| {
            let (before, local_before) = (reads.load(Ordering::Relaxed), local_reads());
            let rounds_before = rounds.load(Ordering::Relaxed);
            wait_until("reads and writes on copy threads", HEAL_PATIENCE, || {
                assert!(!readers.iter().any(|reader| reader.is_finished()), "a reader or writer has failed");
                reads.load(Ordering::Relaxed) > before + 2000
                    && local_reads() > local_before + 1000
                    && rounds.load(Ordering::Relaxed) > rounds_before + 2 * WRITERS
                    && has_copy_thread(host)
            });
        };
        for _ in 0..3 {
            go_on(&host);
            host.take_over(&cluster, OPTIONS);
            go_on(&host);
            if crate::second_tier::mount_crashes::kernel_resends() {
                kill_process(children(host.supervisor())[0], Signal::KILL).unwrap();
            }
        }
        go_on(&host);
        let stored = chunks_of_node(&cluster, 1);
        assert!(!stored.is_empty());
        stored.iter().for_each(|chunk| chunk.overwrite(9 << 12, &[0x5a; 64 << 10]));
        let before = reads.load(Ordering::Relaxed);
        wait_until("reads beside the corrupt replica", HEAL_PATIENCE, || {
            reads.load(Ordering::Relaxed) > before + 5000 || readers.iter().any(|reader| reader.is_finished())
        });
    });
}
