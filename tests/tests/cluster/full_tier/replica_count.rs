//! Lowering the number of replicas asks on a terminal and never deletes the last good copy of a block. Dry runs are refused where
//! real runs are.

use crate::stored_chunks::{StoredChunk, chunks_of_node};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::fd::FromRawFd;
use std::ptr::{null, null_mut};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::program::{output, said};
use weft_tests::snapshots::Typist;

const CHUNK_BYTES: usize = 4 << 20;
/// More than a node verifies for one request.
const CHUNKS: usize = 18;

#[test]
fn fewer_replicas_keep_a_good_copy_of_every_block_and_dry_runs_are_honest() {
    let cluster = Cluster::start();
    let weft = Typist::when_ready(cluster.data());
    weft.ok("volume create few --groups 1");
    let mount = cluster.files().join("few");
    weft.mount("few", &mount);
    let good = pattern(7, 0, CHUNKS * CHUNK_BYTES);
    fs::write(mount.join("disk.raw"), &good).unwrap();
    File::open(mount.join("disk.raw")).unwrap().sync_all().unwrap();
    dry_runs(&cluster, &weft);

    let replicas = || weft.json("volume info few")["record"]["replicas"].as_u64().unwrap();
    let (code, shown) = on_a_terminal(&weft, "volume set few --replica 1", "\n");
    assert!(code == Some(2) && shown.contains("deletes 2 of the 3 copies"), "{shown}");

    let block = |chunk: usize| &good[chunk * CHUNK_BYTES..][..4096];
    // The first scrub of a new replica would repair the damage before the command finds it.
    (1..=3).for_each(|node| drop(checkpointed(&cluster, node, block(CHUNKS - 1))));
    weft.ok("volume scrub few --wait");
    let flip = |node: u64, chunk: usize| flip_a_byte(&cluster, node, block(chunk));
    // Each node has the only good copy of one block, so whichever stays needs the other two.
    let scatter = || {
        for (chunk, nodes) in [(0, [2, 3]), (1, [1, 3]), (CHUNKS - 1, [1, 2])] {
            nodes.into_iter().for_each(|node| flip(node, chunk));
        }
    };
    scatter();
    let dry = output(&mut weft.command("volume set few --replica 1 --dry-run"));
    assert!(dry.status.success() && said(&dry).contains("deletes 2 of the 3 copies"), "{}", said(&dry));
    assert_eq!(replicas(), 3);
    assert_eq!(cluster.counters("blocks_repaired"), [0, 0, 0], "the dry run has changed something");
    weft.ok("volume scrub few --wait");
    wait_until("the repair", HEAL_PATIENCE, || {
        let is_whole = |node, chunk| checkpointed(&cluster, node, block(chunk)).read(0, 4096) == block(chunk);
        (1..=3).all(|node| [0, 1, CHUNKS - 1].into_iter().all(|chunk| is_whole(node, chunk)))
    });
    assert_eq!(cluster.counters("blocks_repaired"), [2, 2, 2]);

    (1..=3).for_each(|node| flip(node, 2));
    weft.fails("volume set few --replica 1 --yes", "could not be repaired");
    assert_eq!(replicas(), 3);
    flip(3, 2);
    scatter();

    let (code, shown) = on_a_terminal(&weft, "volume set few --replica 1", "y\n");
    assert!(code == Some(0) && shown.contains("volume few has 1 replicas"), "{shown}");
    assert_eq!(weft.json("volume status few")["groups"][0]["members"].as_array().unwrap().len(), 1);
    assert!(fs::read(mount.join("disk.raw")).unwrap() == good, "a block was lost");

    weft.refused("volume set vms --replica 2 --no-wait", "--yes");
    weft.ok("volume set vms --replica 2 --no-wait --yes");
    let holder = weft.json("volume status few")["groups"][0]["members"][0]["node"].as_u64().unwrap();
    rustix::mount::unmount(&mount, rustix::mount::UnmountFlags::DETACH).unwrap();
    cluster.kill_node(holder);
    wait_until("the node to be down", HEAL_PATIENCE, || {
        !said(&output(&mut weft.command(&format!("node remove node-{holder}")))).contains("is live")
    });
    refused_alike(&weft, &format!("node remove node-{holder}"), " --yes", "the only good copy");
}

fn refused_alike(weft: &Typist, line: &str, consent: &str, says: &str) {
    let [dry, real] = [" --dry-run", consent].map(|flag| output(&mut weft.command(&format!("{line}{flag}"))));
    assert!(!real.status.success() && said(&real).contains(says), "{line}: {}", said(&real));
    assert!(said(&dry).contains(says) && dry.stdout.is_empty(), "{line}: {}", said(&dry));
    assert_eq!(dry.status.code(), real.status.code(), "{line}");
}

fn dry_runs(cluster: &Cluster, weft: &Typist) {
    let used = cluster.files().join("used");
    fs::create_dir(&used).unwrap();
    fs::write(used.join("letter"), "dear").unwrap();
    let disk = weft.json("disk list")[0]["id"].as_str().unwrap().to_owned();
    let identity = &weft.json("identity list")[0];
    let member = identity["identity"].as_str().unwrap();
    let no_key = identity["key"].as_str().unwrap().replace(|c: char| c.is_ascii_hexdigit(), "1");
    for (line, consent, says) in [
        ("volume delete few".to_owned(), " --yes", "is mounted on"),
        ("volume set few --replica 0".to_owned(), "", "1 to 3 replicas"),
        ("disk add node-1 relative".to_owned(), "", "absolute path"),
        (format!("disk add node-1 {}", used.display()), "", "is not empty"),
        (format!("disk replace {disk} --with {}", used.display()), " --yes", "is not empty"),
        (format!("disk remove {disk}"), " --yes", "nowhere to go"),
        ("node drain node-1".to_owned(), "", "nowhere to go"),
        (format!("identity revoke {member} --key {no_key}"), " --yes", "has no key"),
        ("cluster check --accept few/disk.raw".to_owned(), " --yes", "has named no file"),
    ] {
        refused_alike(weft, &line, consent, says);
    }
    assert_eq!(weft.json("volume rebalance --automatic off --dry-run")["automatic"], false);
    assert_eq!(weft.json("volume rebalance --dry-run")["automatic"], true, "a dry run has changed the setting");
    weft.ok("volume create spare --groups 1");
    weft.ok("volume delete spare --dry-run");
    weft.ok("volume delete spare --yes");
}

/// The exit code, and what the terminal shows.
fn on_a_terminal(weft: &Typist, line: &str, typed: &str) -> (Option<i32>, String) {
    let (mut ours, mut theirs) = (0, 0);
    // SAFETY: the call writes two new descriptors, and each gets one owner.
    let (mut ours, theirs) = unsafe {
        assert_eq!(libc::openpty(&raw mut ours, &raw mut theirs, null_mut(), null(), null()), 0);
        (File::from_raw_fd(ours), File::from_raw_fd(theirs))
    };
    let copy = || theirs.try_clone().unwrap();
    let mut child = weft.command(line).stdin(copy()).stdout(copy()).stderr(copy()).spawn().unwrap();
    drop(theirs);
    ours.write_all(typed.as_bytes()).unwrap();
    let mut shown = Vec::new();
    // It ends with EIO when the program has exited.
    let _ = ours.read_to_end(&mut shown);
    (child.wait().unwrap().code(), String::from_utf8_lossy(&shown).into_owned())
}

/// The chunk that begins with `block`, but for its first byte.
fn checkpointed(cluster: &Cluster, node: u64, block: &[u8]) -> StoredChunk {
    let mut found = None;
    wait_until("the chunk's checkpoint", HEAL_PATIENCE, || {
        found = chunks_of_node(cluster, node).into_iter().find(|chunk| chunk.read(1, 4095) == block[1..]);
        found.is_some()
    });
    found.unwrap()
}

fn flip_a_byte(cluster: &Cluster, node: u64, block: &[u8]) {
    checkpointed(cluster, node, block).flip_first_byte();
}
