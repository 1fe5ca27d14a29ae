//! `weft volume scrub`, on replicas that were damaged behind the nodes' backs.

use crate::stored_chunks::{StoredChunk, chunks_of_node};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use weft_store::RealDisk;
use weft_store::fault::forge_block;
use weft_store::scrub::Progress;
use weft_tests::cluster::{Cluster, pattern, wait_until};
use weft_tests::program::{output, said};
use weft_types::{BlockIndex, ChunkId, ChunkIndex, ChunkSize};

pub(super) const CHUNKS: usize = 3;
const PATIENCE: Duration = Duration::from_secs(180);

fn disk(cluster: &Cluster, node: u64) -> PathBuf {
    cluster.data().join(format!("node-{node}/disks/0"))
}

fn files_below(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut files: Vec<_> =
        paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect();
    files.sort();
    files
}

/// A cluster whose one file is checkpointed, and the contents of that.
pub(super) fn with_a_file() -> (Cluster, Vec<u8>) {
    let cluster = Cluster::start();
    let good = pattern(7, 0, CHUNKS << 22);
    fs::write(cluster.mount().join("file"), &good).unwrap();
    File::open(cluster.mount().join("file")).unwrap().sync_all().unwrap();
    let is_applied = |node| {
        let files = chunks_of_node(&cluster, node);
        let is_whole =
            |chunk: &StoredChunk| chunk.read(0, 1 << 22) == good[(chunk.id.index.0 as usize) << 22..][..1 << 22];
        files.len() == CHUNKS && files.iter().all(is_whole)
    };
    wait_until("the checkpoints", PATIENCE, || (1..=3).all(is_applied));
    (cluster, good)
}

pub(super) fn while_stopped(cluster: &mut Cluster, act: impl FnOnce(&Cluster)) {
    cluster.stop();
    act(cluster);
    cluster.run_dev();
    cluster.wait_healthy();
}

pub(super) fn forge(cluster: &Cluster, node: u64, file: usize, byte: u8) {
    let StoredChunk { pg, id, .. } = chunks_of_node(cluster, node)[file];
    let chunk = (pg, id, ChunkSize::DEFAULT);
    forge_block(&RealDisk::new(disk(cluster, node)).unwrap(), chunk, BlockIndex(5), byte).unwrap();
}

fn assert_whole(cluster: &Cluster, good: &[u8]) {
    cluster.wait_healthy();
    cluster.assert_replicas_identical();
    assert!(fs::read(cluster.mount().join("file")).unwrap() == good, "the reader got bad data");
}

#[test]
fn a_majority_repairs_a_block_that_was_changed_with_its_hash_and_an_administrator_decides_a_tie() {
    let (mut cluster, good) = with_a_file();
    // On each node in turn, so the primary is wrong at least once whoever it is.
    for node in 1..=3 {
        while_stopped(&mut cluster, |cluster| forge(cluster, node, 0, 0xee));
        let scrubbed = cluster.json(&["volume", "scrub", "vms", "--wait"]);
        assert_eq!(scrubbed["replicas_not_scrubbed"], 0, "{scrubbed}");
        assert_whole(&cluster, &good);
        let saved = files_below(&disk(&cluster, node).join("outvoted"));
        assert!(
            saved.iter().any(|file| fs::read(file).unwrap()[5 << 12..6 << 12] == [0xee; 4096]),
            "node {node}: {saved:?}"
        );
        // The repair has to reach the chunk before that is forged again.
        let repaired = || chunks_of_node(&cluster, node)[0].read(5 << 12, 4096) != [0xee; 4096];
        wait_until("the checkpoint of the repair", PATIENCE, repaired);
    }
    assert!(cluster.ok(&["events"]).contains("differs from the others in 1 chunks"));

    while_stopped(&mut cluster, |cluster| (1..=2).for_each(|node| forge(cluster, node, 1, node as u8)));
    let before = chunks_of_node(&cluster, 1)[1].read(0, 1 << 22);
    let tie = output(&mut cluster.weft(&["volume", "scrub", "vms", "--wait"]));
    assert!(tie.status.code() == Some(1) && said(&tie).contains("--trust DISK"), "{}", said(&tie));
    assert!(said(&output(&mut cluster.weft(&["cluster", "health"]))).contains("no majority decides"));
    assert!(chunks_of_node(&cluster, 1)[1].read(0, 1 << 22) == before, "a replica was changed without a majority");
    let disks = cluster.json(&["disk", "list"]);
    let right = disks.as_array().unwrap().iter().find(|disk| disk["node"] == "node-3").unwrap();
    eprint!("{}", cluster.ok(&["volume", "scrub", "vms", "--wait", "--trust", right["id"].as_str().unwrap()]));
    assert_whole(&cluster, &good);
}

#[test]
fn trust_overwrites_a_majority_only_when_the_administrator_insists() {
    let (mut cluster, good) = with_a_file();
    // The background scrub would repair the one right replica first.
    while_stopped(&mut cluster, |cluster| {
        for node in 1..=3 {
            let settings = cluster.data().join(format!("node-{node}/node.toml"));
            let text = fs::read_to_string(&settings).unwrap();
            fs::write(&settings, text.replace("scrub_mib_per_second = 8", "scrub_mib_per_second = 0")).unwrap();
        }
        (1..=2).for_each(|node| forge(cluster, node, 0, 0xee));
    });
    let disks = cluster.json(&["disk", "list"]);
    let right = disks.as_array().unwrap().iter().find(|disk| disk["node"] == "node-3").unwrap();
    let right = right["id"].as_str().unwrap();
    let saved = |node| files_below(&disk(&cluster, node).join("outvoted")).len();

    let refused = output(&mut cluster.weft(&["volume", "scrub", "vms", "--wait", "--trust", right]));
    assert!(
        refused.status.code() == Some(1) && said(&refused).contains("add --against-majority"),
        "{}",
        said(&refused)
    );
    assert!(said(&output(&mut cluster.weft(&["cluster", "health"]))).contains("their repair was refused"));
    assert_eq!([1, 2, 3].map(saved), [0; 3]);

    eprint!("{}", cluster.ok(&["volume", "scrub", "vms", "--wait", "--trust", right, "--against-majority"]));
    assert_eq!([1, 2, 3].map(saved), [1, 1, 0]);
    assert_whole(&cluster, &good);
}

#[test]
fn the_scrub_reads_the_device_goes_on_after_a_restart_and_says_when_it_is_overdue() {
    let (mut cluster, good) = with_a_file();
    chunks_of_node(&cluster, 2).iter().for_each(|chunk| chunk.overwrite(1 << 20, b"rot"));
    let scrubbed = cluster.json(&["volume", "scrub", "vms", "--wait"]);
    assert_eq!(scrubbed["repaired_blocks"], CHUNKS, "{scrubbed}");
    let read_bytes = |cluster: &Cluster| -> u64 {
        let io = fs::read_to_string(format!("/proc/{}/io", cluster.processes_of_node(1)[1].as_raw_pid())).unwrap();
        io.lines().find_map(|line| line.strip_prefix("read_bytes: ")).unwrap().parse().unwrap()
    };
    chunks_of_node(&cluster, 1).iter().for_each(|chunk| drop(chunk.read(0, 1 << 22)));
    let before = read_bytes(&cluster);
    eprint!("{}", cluster.ok(&["volume", "scrub", "vms", "--wait"]));
    let is_on_a_device = rustix::fs::statfs(cluster.data()).unwrap().f_type != libc::TMPFS_MAGIC;
    assert!(!is_on_a_device || read_bytes(&cluster) - before >= good.len() as u64, "it read the page cache");

    // Node 1 was switched off for a month, in the middle of a chunk's group; the others have just finished their round.
    let StoredChunk { pg, id: chunk, .. } = chunks_of_node(&cluster, 1)[0];
    while_stopped(&mut cluster, |cluster| {
        let disk = RealDisk::new(disk(cluster, 1)).unwrap();
        let mut progress = Progress::load(&disk);
        assert!(progress.replicas.values().all(|replica| replica.was_verified), "{progress:?}");
        let replica = progress.replicas.get_mut(&pg).unwrap();
        (replica.verified_at, replica.resume) =
            (replica.verified_at - 30 * 24 * 3600, Some(ChunkId { index: ChunkIndex(u32::MAX), ..chunk }));
        progress.save(&disk).unwrap();
    });
    wait_until("the rest of that replica", PATIENCE, || {
        cluster.counters("scrub_overdue_replicas") == [0; 3] && cluster.counters("scrub_rounds").contains(&1)
    });
    assert_eq!(cluster.counters("scrubbed_blocks"), [0; 3], "it began again");

    // A limit that is too low for it keeps the round overdue for long enough to see that.
    cluster.stop();
    let disk = RealDisk::new(disk(&cluster, 1)).unwrap();
    let mut progress = Progress::load(&disk);
    progress.replicas.values_mut().for_each(|replica| replica.verified_at -= 15 * 24 * 3600);
    progress.save(&disk).unwrap();
    let settings = cluster.data().join("node-1/node.toml");
    fs::write(
        &settings,
        fs::read_to_string(&settings).unwrap().replace("scrub_mib_per_second = 8", "scrub_mib_per_second = 1"),
    )
    .unwrap();
    cluster.run_dev();
    let is_overdue = || {
        said(&output(&mut cluster.weft(&["cluster", "health"])))
            .contains("is overdue, the oldest was verified 15 days ago")
    };
    wait_until("the alarm", PATIENCE, is_overdue);
    eprint!("{}", cluster.ok(&["volume", "scrub", "vms", "--wait"]));
    assert!(!is_overdue());
    assert_whole(&cluster, &good);
}

#[test]
fn health_returns_by_itself_when_a_resync_has_restored_a_data_file_that_the_scrub_found_missing() {
    let (cluster, good) = with_a_file();
    fs::remove_file(&chunks_of_node(&cluster, 1)[0].file).unwrap();
    let _ = cluster.ok(&["volume", "scrub", "vms"]);
    wait_until("the chunks to get new slots", PATIENCE, || {
        chunks_of_node(&cluster, 1).iter().filter(|chunk| chunk.file.exists()).count() == CHUNKS
    });
    wait_until("health to report no problem", PATIENCE, || {
        output(&mut cluster.weft(&["cluster", "health"])).status.success()
    });
    assert_whole(&cluster, &good);
}

#[test]
fn a_scrub_ends_and_fails_when_all_replicas_have_lost_the_same_hashes() {
    let (mut cluster, good) = with_a_file();
    cluster.stop();
    for node in 1..=3 {
        let chunk = chunks_of_node(&cluster, node).into_iter().find(|chunk| chunk.id.index == ChunkIndex(0)).unwrap();
        let hashes = File::options().write(true).open(disk(&cluster, node).join("hashes")).unwrap();
        hashes.write_all_at(&[0xa5; 512], chunk.page_offsets[0]).unwrap();
    }
    cluster.run_dev();
    let mut scrub = cluster.weft(&["volume", "scrub", "vms", "--wait"]).spawn().unwrap();
    wait_until("the scrub to end", PATIENCE, || scrub.try_wait().unwrap().is_some());
    assert_eq!(scrub.wait().unwrap().code(), Some(1));
    let (file, mut chunk) = (File::open(cluster.mount().join("file")).unwrap(), vec![0; 1 << 22]);
    assert!(file.read_exact_at(&mut chunk, 0).is_err(), "blocks without a hash were served");
    file.read_exact_at(&mut chunk, 1 << 22).unwrap();
    assert!(chunk == good[1 << 22..2 << 22]);
}

#[test]
fn ctrl_c_cancels_a_scrub_and_no_other_command_takes_that_for_its_end() {
    let (mut cluster, _) = with_a_file();
    while_stopped(&mut cluster, |cluster| {
        for settings in [1, 2, 3].map(|node| cluster.data().join(format!("node-{node}/node.toml"))) {
            let old = fs::read_to_string(&settings).unwrap();
            let others: Vec<_> = old.lines().filter(|line| !line.starts_with("resync_mib_per_second")).collect();
            fs::write(settings, format!("resync_mib_per_second = 1\n{}\n", others.join("\n"))).unwrap();
        }
    });
    fs::write(cluster.mount().join("long"), pattern(9, 0, 128 << 20)).unwrap();
    let scrubbed_blocks = || cluster.counters("scrubbed_blocks")[0];
    let [first, second] =
        [(); 2].map(|()| cluster.weft(&["volume", "scrub", "vms", "--wait"]).stderr(Stdio::piped()).spawn().unwrap());
    let before = scrubbed_blocks();
    wait_until("the scrub to get going", Duration::from_secs(120), || scrubbed_blocks() > before + 4096);
    kill_process(Pid::from_child(&first), Signal::INT).unwrap();
    for (command, code, words) in [(first, 130, "the scrub is cancelled"), (second, 1, "run this again")] {
        let ended = command.wait_with_output().unwrap();
        assert!(ended.status.code() == Some(code) && said(&ended).contains(words), "{}", said(&ended));
    }
}
