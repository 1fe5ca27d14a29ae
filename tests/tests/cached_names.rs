//! A mount answers from its cache of names, and no program can tell (docs/SEMANTICS.md, S1.12).

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::time::Duration;
use weft_tests::cluster::Cluster;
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
