//! A file that programs replace as they do, by a new one that is renamed over it, is there at every moment, on every host
//! (docs/SEMANTICS.md, S1).

use std::ffi::CString;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use weft_tests::cluster::Cluster;

const BYTES: usize = 8000;
const REPLACEMENTS: usize = 200;
/// Of each reader while the file is being replaced: on a slow machine the replacing goes on until all had so many.
const LOOKS: u32 = 20;

/// What a reader does with the path, again and again. An error is one that a program would have seen.
type Look = fn(&Path) -> io::Result<()>;

fn reads_it(path: &Path) -> io::Result<()> {
    let data = fs::read(path)?;
    let whole = data.len() == BYTES && data.iter().all(|byte| *byte == data[0]);
    if whole { Ok(()) } else { Err(io::Error::other("neither the old nor the new file")) }
}

/// stat, chmod, truncate and getxattr find the inode by its path and work on it by its number.
fn asks_for_it(path: &Path) -> io::Result<()> {
    if fs::metadata(path)?.len() != BYTES as u64 {
        return Err(io::Error::other("neither size"));
    }
    fs::set_permissions(path, fs::Permissions::from_mode(0o640))?;
    let name = CString::new(path.as_os_str().as_bytes())?;
    // SAFETY: a path that lives through the call.
    if unsafe { libc::truncate(name.as_ptr(), BYTES as i64) } != 0 {
        return Err(io::Error::last_os_error());
    }
    match rustix::fs::getxattr(path, "user.none", &mut [0u8; 8][..]) {
        Err(rustix::io::Errno::NODATA) => Ok(()),
        other => Err(io::Error::other(format!("an attribute that is not there: {other:?}"))),
    }
}

/// Releases are switched so.
fn follows_the_link(path: &Path) -> io::Result<()> {
    let target = fs::read_link(path.with_file_name("current"))?;
    if target.starts_with("release") { Ok(()) } else { Err(io::Error::other("neither link")) }
}

fn replace(room: &Path, round: usize) {
    let (new, link) = (room.join("new"), room.join("link"));
    fs::write(&new, vec![b'a' + (round % 26) as u8; BYTES]).unwrap();
    fs::rename(&new, room.join("target")).unwrap();
    symlink(format!("release/{round}"), &link).unwrap();
    fs::rename(&link, room.join("current")).unwrap();
}

#[test]
fn who_looks_at_a_file_while_it_is_replaced_finds_the_old_or_the_new_one_on_every_host() {
    let cluster = Cluster::start();
    let other = cluster.mount().with_file_name("mnt-other");
    let _ = cluster.ok(&["dev", "mount", other.to_str().unwrap()]);
    replace(cluster.mount(), 0);
    let looks: [(&str, Look); 3] =
        [("reads", reads_it), ("asks for", asks_for_it), ("follows the link to", follows_the_link)];
    let replaced = AtomicBool::new(false);
    let (replaced, have_looked) = (&replaced, &AtomicUsize::new(0));
    let failures: Vec<String> = std::thread::scope(|scope| {
        let mut lookers = Vec::new();
        for (host, mount) in [("this host", cluster.mount()), ("the other host", other.as_path())] {
            for (what, look) in looks {
                let path = mount.join("target");
                lookers.push(scope.spawn(move || {
                    let (mut rounds, mut failures) = (0u32, Vec::new());
                    while !replaced.load(Ordering::Relaxed) {
                        rounds += 1;
                        have_looked.fetch_add(usize::from(rounds == LOOKS + 1), Ordering::Relaxed);
                        if let Err(error) = look(&path) {
                            failures.push(format!("who {what} it on {host}: {error}"));
                        }
                    }
                    eprintln!("{host} {what} it {rounds} times, {} of them in vain", failures.len());
                    failures
                }));
            }
        }
        let goes_on = |round: &usize| *round < REPLACEMENTS || have_looked.load(Ordering::Relaxed) < lookers.len();
        for round in (0..).take_while(goes_on) {
            replace(if round < REPLACEMENTS / 2 { cluster.mount() } else { &other }, round);
        }
        replaced.store(true, Ordering::Relaxed);
        lookers.into_iter().flat_map(|looker| looker.join().unwrap()).collect()
    });
    assert!(failures.is_empty(), "{} times, first {:?}", failures.len(), failures.iter().take(5).collect::<Vec<_>>());
}
