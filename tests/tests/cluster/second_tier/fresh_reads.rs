//! What one host wrote and had acknowledged, another that opened the file before reads at once, in every way that Linux has to read a file.
//! (docs/SEMANTICS.md, S3.1 and S3.2; decision 0035.)
//!
//! A kernel ends some reads at the size that it has in mind, without asking the file system: each short read here would be zeros for a guest.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use weft_tests::cluster::{Cluster, pattern, wait_until};
use weft_tests::transfers::{Transfers, Way};
use weft_types::time_limits;

const PIECE: usize = 64 << 10;
/// Appends in each way of reading.
const ROUNDS: u64 = 20;
/// Overwrites are seen by sendfile and mappings of a file that stays open when its writer's host has told of them, which it does once
/// a second; more on a busy machine.
const PAGES_PATIENCE: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mode {
    Direct,
    Buffered,
}

const MODES: [Mode; 2] = [Mode::Direct, Mode::Buffered];

/// The same directory on both hosts.
struct Hosts {
    a: PathBuf,
    b: PathBuf,
    _cluster: Cluster,
}

impl Hosts {
    fn start() -> Self {
        let cluster = Cluster::start();
        let b = cluster.mount().with_file_name("mnt-b");
        let _ = cluster.ok(&["dev", "mount", b.to_str().unwrap()]);
        Self { a: cluster.mount().to_owned(), b, _cluster: cluster }
    }

    fn transfers(&self, host: &Path, name: &str) -> Transfers {
        Transfers::new(PIECE, open(&host.join(format!("{name}.copy")), Mode::Buffered)).unwrap()
    }
}

fn open(path: &Path, mode: Mode) -> File {
    let flags = if mode == Mode::Direct { libc::O_DIRECT } else { 0 };
    OpenOptions::new().create(true).truncate(false).read(true).write(true).custom_flags(flags).open(path).unwrap()
}

fn piece(seed: u64) -> Vec<u8> {
    pattern(seed, 0, PIECE)
}

#[test]
fn what_another_host_appended_is_read_at_once_in_every_way() {
    let hosts = Hosts::start();
    let (here, there) = (hosts.transfers(&hosts.a, "here"), hosts.transfers(&hosts.b, "there"));
    let mut wrong = Vec::new();
    for (number, (way, mode)) in Way::ALL.into_iter().flat_map(|way| MODES.map(|mode| (way, mode))).enumerate() {
        let name = format!("appended-{number}");
        let writer = open(&hosts.a.join(&name), mode);
        here.write(way, &writer, &piece(0), 0).unwrap();
        let reader = open(&hosts.b.join(&name), mode);
        let (began, mut short, mut stale) = (Instant::now(), 0, 0);
        for round in 1..=ROUNDS {
            let (at, bytes) = (round * PIECE as u64, piece(round));
            assert_eq!(here.write(way, &writer, &bytes, at).unwrap(), PIECE);
            let read = there.read(way, &reader, PIECE, at).unwrap();
            short += u64::from(read.len() < PIECE);
            stale += u64::from(read.len() == PIECE && read != bytes);
        }
        eprintln!("{way:?}, {mode:?}: {short} short and {stale} stale of {ROUNDS}, {} ms", began.elapsed().as_millis());
        if short + stale > 0 {
            wrong.push((way, mode, short, stale));
        }
    }
    assert!(wrong.is_empty(), "(way, mode, short, stale): {wrong:?}");
}

#[test]
fn what_another_host_overwrote_is_read_at_once_where_no_page_is_kept() {
    let hosts = Hosts::start();
    let (here, there) = (hosts.transfers(&hosts.a, "here"), hosts.transfers(&hosts.b, "there"));
    let path = |host: &Path| host.join("overwritten");
    let writer = open(&path(&hosts.a), Mode::Direct);
    here.write(Way::Pread, &writer, &piece(0), 0).unwrap();
    for (way, mode) in Way::ALL.into_iter().flat_map(|way| MODES.map(|mode| (way, mode))) {
        // These leave pages in the kernel, which the next one finds there.
        let keeps_pages = way == Way::Map || mode == Mode::Buffered && matches!(way, Way::Splice | Way::SendFile);
        let mut reader = open(&path(&hosts.b), mode);
        for round in 1..=ROUNDS {
            let bytes = piece(round);
            here.write(way, &writer, &bytes, 0).unwrap();
            if keeps_pages {
                // Opening drops them.
                reader = open(&path(&hosts.b), mode);
            }
            assert!(there.read(way, &reader, PIECE, 0).unwrap() == bytes, "{way:?}, {mode:?}: stale in round {round}");
        }
        if keeps_pages {
            let bytes = piece(ROUNDS + 1);
            here.write(way, &writer, &bytes, 0).unwrap();
            let began = Instant::now();
            let fresh = || there.read(way, &reader, PIECE, 0).unwrap() == bytes;
            wait_until("pages of an open file to follow another host", time_limits::patience(PAGES_PATIENCE), fresh);
            eprintln!("{way:?}, {mode:?}: an open file's pages followed after {} ms", began.elapsed().as_millis());
        }
    }
}

#[test]
fn a_file_that_another_host_makes_longer_without_data_reads_as_zeros_at_once() {
    let hosts = Hosts::start();
    let there = hosts.transfers(&hosts.b, "there");
    for mode in MODES {
        let name = format!("truncated-{mode:?}");
        let writer = open(&hosts.a.join(&name), Mode::Buffered);
        writer.write_all_at(&piece(1), 0).unwrap();
        let reader = open(&hosts.b.join(&name), mode);
        for round in 1..=ROUNDS {
            let at = round * PIECE as u64;
            match round % 3 {
                0 => writer.set_len(at + PIECE as u64).unwrap(),
                // By its name, from a host that has it open or not.
                1 => File::options().write(true).open(hosts.a.join(&name)).unwrap().set_len(at + PIECE as u64).unwrap(),
                _ => rustix::fs::fallocate(&writer, rustix::fs::FallocateFlags::empty(), at, PIECE as u64).unwrap(),
            }
            for way in [Way::Aio, Way::IoUring] {
                let read = there.read(way, &reader, PIECE, at).unwrap();
                assert!(read == vec![0; PIECE], "{way:?}, {mode:?}: {} bytes in round {round}", read.len());
            }
        }
        assert_eq!(fs::metadata(hosts.b.join(&name)).unwrap().len(), (ROUNDS + 1) * PIECE as u64);
    }
}

#[test]
fn hosts_that_make_a_file_longer_in_turn_read_each_others_part_at_once() {
    let hosts = Hosts::start();
    let transfers = [hosts.transfers(&hosts.a, "here"), hosts.transfers(&hosts.b, "there")];
    for way in [Way::Aio, Way::IoUring] {
        let name = format!("in-turn-{way:?}");
        let files = [&hosts.a, &hosts.b].map(|host| open(&host.join(&name), Mode::Direct));
        for round in 0..ROUNDS {
            let (writes, reads) = ((round % 2) as usize, 1 - (round % 2) as usize);
            let (at, bytes) = (round * PIECE as u64, piece(round));
            assert_eq!(transfers[writes].write(way, &files[writes], &bytes, at).unwrap(), PIECE);
            let read = transfers[reads].read(way, &files[reads], PIECE, at).unwrap();
            assert!(read == bytes, "{way:?}: {} bytes in round {round}", read.len());
        }
    }
}
