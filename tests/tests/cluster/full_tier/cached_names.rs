//! A mount and its kernel answer from what they have kept, and never with what another host has changed (docs/SEMANTICS.md, S1.12 and S3.1).

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::time::Duration;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, run_on, wait_until};
use weft_tests::host::Host;

/// More than the leader remembers for one mount.
const MANY_CHANGES: usize = 1100;
/// An answer from the cache would have come by then.
const A_WHILE: Duration = Duration::from_millis(500);

/// Size, permissions, links, and whether it has the extended attribute.
fn seen(path: &Path) -> Option<(u64, u32, u64, bool)> {
    let found = path.try_exists().unwrap().then(|| fs::metadata(path).unwrap())?;
    Some((
        found.len(),
        found.mode() & 0o700,
        found.nlink(),
        rustix::fs::getxattr(path, "user.a", &mut [0u8; 8][..]).is_ok(),
    ))
}

/// Each look fills the caches that the next change has to reach.
fn every_change_is_seen_at_once(here: &Path, there: &Path) {
    let (file, twin) = (here.join("file"), here.join("twin"));
    let both_see = |expected| assert_eq!([seen(&there.join("file")), seen(&file)], [expected; 2]);
    both_see(None);
    fs::write(&file, "one").unwrap();
    both_see(Some((3, 0o600, 1, false)));
    fs::set_permissions(&file, Permissions::from_mode(0o700)).unwrap();
    both_see(Some((3, 0o700, 1, false)));
    fs::hard_link(&file, &twin).unwrap();
    both_see(Some((3, 0o700, 2, false)));
    fs::write(&twin, "three").unwrap();
    both_see(Some((5, 0o700, 2, false)));
    rustix::fs::setxattr(&twin, "user.a", b"b", rustix::fs::XattrFlags::empty()).unwrap();
    both_see(Some((5, 0o700, 2, true)));
    fs::remove_file(&twin).unwrap();
    both_see(Some((5, 0o700, 1, true)));
    File::create(&twin).and_then(|_| fs::rename(&twin, &file)).unwrap();
    both_see(Some((0, 0o600, 1, false)));
    fs::remove_file(&file).unwrap();
}

#[test]
fn no_host_answers_with_what_another_has_changed() {
    let cluster = Cluster::start();
    cluster.wait_healthy();
    let other = Host::another(&cluster, "mnt-other");
    let (here, there) = (cluster.mount().join("room"), other.mount().join("room"));
    fs::create_dir(&here).unwrap();
    for _ in 0..20 {
        every_change_is_seen_at_once(&here, &there);
        every_change_is_seen_at_once(&there, &here);
    }

    assert_eq!(seen(&there.join("0")), None);
    (0..MANY_CHANGES).for_each(|number| symlink(".", here.join(number.to_string())).unwrap());
    assert!(
        (0..MANY_CHANGES).all(|number| there.join(number.to_string()).exists()),
        "a host that was idle misses names"
    );

    assert_eq!(seen(&there.join("late")), None);
    other.cut_off();
    fs::write(here.join("late"), "").unwrap();
    std::thread::scope(|scope| {
        let look = scope.spawn(|| seen(&there.join("late")));
        std::thread::sleep(A_WHILE);
        other.reconnect();
        assert!(look.join().unwrap().is_some(), "a host that was cut off has answered from its cache");
    });

    assert_eq!(seen(&there.join("file")), None);
    cluster.kill_node(cluster.leader());
    every_change_is_seen_at_once(&here, &there);
}

type Change = fn(&Path);

/// How often this thread has waited for something, such as an answer of a mount.
fn waits() -> u64 {
    let status = fs::read_to_string("/proc/thread-self/status").unwrap();
    status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")).unwrap().trim().parse().unwrap()
}

/// Returns at a moment when the kernel has just answered a look at each of these by itself.
fn lend(paths: &[&Path]) {
    wait_until("the kernel to answer without the mount", HEAL_PATIENCE, || {
        let look = || paths.iter().for_each(|path| assert!(path.exists()));
        look();
        let before = waits();
        look();
        waits() == before
    });
}

#[test]
fn a_kernel_answers_by_itself_and_never_with_what_another_host_has_changed() {
    let cluster = Cluster::start();
    cluster.wait_healthy();
    let here = cluster.mount();
    let changes: [(&str, Change, Option<u64>); 4] = [
        ("grown", |room| fs::write(room.join("in/file"), "longer").unwrap(), Some(6)),
        ("moved", |room| fs::rename(room.join("in"), room.join("out")).unwrap(), None),
        ("renamed", |room| fs::rename(room.join("in/file"), room.join("in/other")).unwrap(), None),
        ("exchanged", |room| fs::rename(room.join("spare"), room.join("in/file")).unwrap(), Some(0)),
    ];
    for (name, change, size) in changes {
        // A mount that has had to wait for an old name lends none for a while.
        let other = Host::another(&cluster, &format!("mnt-{name}"));
        let (room, file) = (here.join(name), other.mount().join(name).join("in/file"));
        fs::create_dir_all(room.join("in")).unwrap();
        fs::write(room.join("spare"), "").unwrap();
        fs::write(room.join("in/first"), "old").unwrap();
        // The old file lives on, so only its name can tell.
        fs::hard_link(room.join("in/first"), room.join("twin")).unwrap();
        // The kernel moves its loan to the new name.
        lend(&[&file.with_file_name("first")]);
        fs::rename(file.with_file_name("first"), &file).unwrap();
        lend(&[&file]);
        change(&room);
        assert_eq!(seen(&file).map(|seen| seen.0), size, "{name}");
    }

    let other = Host::another(&cluster, "mnt-acl");
    let file = other.mount().join("renamed/twin");
    let has_acl = || rustix::fs::getxattr(&file, "system.posix_acl_access", &mut [0u8; 256][..]).is_ok();
    lend(&[&file]);
    // The kernel keeps the name of an open file, and that it has no ACL.
    let _open = File::open(&file).unwrap();
    for (words, is_set) in [(&["-m", "u:daemon:r"][..], true), (&["-b"], false)] {
        assert_ne!(has_acl(), is_set);
        let _ = run_on("setfacl", words, &here.join("renamed/twin"));
        assert_eq!(has_acl(), is_set);
    }

    let other = Host::another(&cluster, "mnt-stopped");
    let file = other.mount().join("grown/twin");
    lend(&[&file]);
    std::thread::scope(|scope| {
        let look = other.while_stopped(|| {
            fs::set_permissions(here.join("grown/twin"), Permissions::from_mode(0o100)).unwrap();
            let look = scope.spawn(|| fs::metadata(&file).unwrap().mode() & 0o700);
            std::thread::sleep(A_WHILE);
            look
        });
        assert_eq!(look.join().unwrap(), 0o100, "a kernel has answered after its mount's lease");
    });
}

#[test]
fn small_reads_in_a_row_are_made_ahead_and_show_every_write_of_any_host() {
    const PIECE: usize = 4096;
    const PIECES: usize = 2048;
    let cluster = Cluster::start();
    cluster.wait_healthy();
    let other = Host::another(&cluster, "mnt-other");
    let (here, there) = (cluster.mount().join("file"), other.mount().join("file"));
    let contents = pattern(1, 0, PIECES * PIECE);
    fs::write(&here, &contents).unwrap();
    let read = |file: &File, piece: usize| {
        let mut bytes = vec![0; PIECE];
        file.read_exact_at(&mut bytes, (piece * PIECE) as u64).unwrap();
        bytes
    };
    let requests = || cluster.counters("requests").iter().sum::<u64>();
    wait_until("reads that cost few requests", HEAL_PATIENCE, || {
        let (file, before) = (File::open(&here).unwrap(), requests());
        assert!((0..PIECES).flat_map(|piece| read(&file, piece)).eq(contents.iter().copied()));
        requests() - before < PIECES as u64 / 10
    });

    for (round, writer) in [&there, &here, &there, &there].into_iter().enumerate() {
        // Closes are told to the leader a moment later.
        std::thread::sleep(A_WHILE);
        let file = File::open(&here).unwrap();
        (0..100).for_each(|piece| drop(read(&file, piece)));
        let new = pattern(2 + round as u64, 0, PIECE);
        let writing = File::options().write(true).open(writer).unwrap();
        writing.write_all_at(&new, 100 * PIECE as u64).unwrap();
        if round == 3 {
            drop(writing);
            std::thread::sleep(A_WHILE);
            file.metadata().unwrap();
        }
        assert!(read(&file, 100) == new, "round {round}");
    }

    std::thread::sleep(A_WHILE);
    let file = File::open(&here).unwrap();
    (0..100).for_each(|piece| drop(read(&file, piece)));
    let path = std::ffi::CString::new(there.to_str().unwrap()).unwrap();
    // SAFETY: the path ends with a zero, and outlives the call.
    assert_eq!(unsafe { libc::truncate(path.as_ptr(), 4096) }, 0);
    assert_eq!(file.read_at(&mut [0; PIECE], 100 * PIECE as u64).unwrap(), 0, "truncate(2) opens nothing");
}
