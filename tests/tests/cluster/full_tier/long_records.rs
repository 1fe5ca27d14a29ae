//! How long a record may be that is appended whole whatever other hosts append (docs/SEMANTICS.md, S3.4).

use std::fs::{self, OpenOptions};
use std::io::{IoSlice, Write};
use std::path::Path;
use weft_tests::cluster::Cluster;

const PAGE: usize = 4096;
/// What the kernel hands over in one piece: from a buffer that begins at a page, and from any.
const LONGEST_ALIGNED: usize = 256 * PAGE;
const LONGEST: usize = 255 * PAGE;
const RECORDS: usize = 20;
/// A writev may have 1,024.
const PIECES: usize = 256;
const PIECE_BYTES: usize = 100;

/// Appends records of one length, from a buffer that begins so far into a page. Every byte tells the host.
fn append(path: &Path, host: u8, length: usize, into_page: usize) {
    let mut file = OpenOptions::new().create(true).append(true).open(path).unwrap();
    let buffer = vec![host; length + 2 * PAGE];
    let begin = buffer.as_ptr().align_offset(PAGE) + into_page;
    for _ in 0..RECORDS {
        assert_eq!(file.write(&buffer[begin..begin + length]).unwrap(), length);
    }
}

/// The same in as many pieces as a request has pages.
fn append_in_pieces(path: &Path, host: u8) {
    let mut file = OpenOptions::new().create(true).append(true).open(path).unwrap();
    let buffer = vec![host; PIECES * PAGE + PAGE];
    let begin = buffer.as_ptr().align_offset(PAGE);
    let pieces: Vec<IoSlice<'_>> = buffer[begin..]
        .as_chunks::<PAGE>()
        .0
        .iter()
        .take(PIECES)
        .map(|page| IoSlice::new(&page[..PIECE_BYTES]))
        .collect();
    for _ in 0..RECORDS {
        assert_eq!(file.write_vectored(&pieces).unwrap(), PIECES * PIECE_BYTES);
    }
}

/// Writes that the kernel has handed to this mount so far.
fn requests(mount: &Path) -> u64 {
    let mut value = vec![0u8; 4096];
    let length = rustix::fs::getxattr(mount, "weft.statistics", value.as_mut_slice()).unwrap();
    let text = String::from_utf8_lossy(&value[..length]).into_owned();
    let count = text.lines().find_map(|line| line.strip_prefix("mount_write_count ")).unwrap();
    count.parse().unwrap()
}

/// What the bound is made of: one request is appended whole, and a longer record is more than one.
fn the_kernel_splits_what_is_longer(mount: &Path) {
    let buffer = vec![1u8; LONGEST_ALIGNED + 2 * PAGE];
    let page = buffer.as_ptr().align_offset(PAGE);
    let mut file = OpenOptions::new().create(true).append(true).open(mount.join("split")).unwrap();
    let longest_of_any = LONGEST + 1;
    for (into_page, length, expected) in [
        (0, LONGEST_ALIGNED, 1),
        (0, LONGEST_ALIGNED + 1, 2),
        (PAGE - 1, longest_of_any, 1),
        (PAGE - 1, longest_of_any + 1, 2),
    ] {
        let (before, begin) = (requests(mount), page + into_page);
        assert_eq!(file.write(&buffer[begin..begin + length]).unwrap(), length);
        assert_eq!(requests(mount) - before, expected, "{length} bytes from byte {into_page} of a page");
    }
}

#[test]
fn records_up_to_the_bound_are_whole_when_two_hosts_append() {
    let cluster = Cluster::start();
    let other = cluster.mount().with_file_name("mnt-other");
    let _ = cluster.ok(&["dev", "mount", other.to_str().unwrap()]);
    the_kernel_splits_what_is_longer(cluster.mount());
    let hosts = [(1, cluster.mount()), (2, other.as_path())];
    for (name, length, into_page) in
        [("aligned", LONGEST_ALIGNED, 0), ("by one byte", LONGEST, 1), ("by all but one", LONGEST, PAGE - 1)]
    {
        std::thread::scope(|scope| {
            for (host, mount) in hosts {
                scope.spawn(move || append(&mount.join(name), host, length, into_page));
            }
        });
        records_are_whole(&cluster.mount().join(name), length);
    }
    std::thread::scope(|scope| {
        for (host, mount) in hosts {
            scope.spawn(move || append_in_pieces(&mount.join("pieces"), host));
        }
    });
    records_are_whole(&cluster.mount().join("pieces"), PIECES * PIECE_BYTES);
}

fn records_are_whole(path: &Path, length: usize) {
    let bytes = fs::read(path).unwrap();
    assert_eq!(bytes.len(), 2 * RECORDS * length);
    let records: Vec<&[u8]> = bytes.chunks(length).collect();
    let torn = records.iter().filter(|record| record.iter().any(|byte| *byte != record[0])).count();
    let turns = records.windows(2).filter(|pair| pair[0][0] != pair[1][0]).count();
    eprintln!("{}: {torn} of {} records torn, the hosts took turns {turns} times", path.display(), records.len());
    assert_eq!(torn, 0, "{}", path.display());
    assert!(turns > 0, "{}: the hosts did not append at the same time", path.display());
    fs::remove_file(path).unwrap();
}
