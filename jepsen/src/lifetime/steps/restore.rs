//! Backup of the metadata, and the restore after all nodes have lost theirs.

use super::commands::{delete_snapshot, snapshot};
use crate::lifetime::report::{Check, Doing, Outcome, note};
use crate::lifetime::rig::{Node, VOLUME};
use crate::lifetime::round::Turn;
use crate::lifetime::workload::Request;
use crate::lifetime::{lock, operator};
use serde::Deserialize;
use serde_json::Value;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};
use weft_tests::program::show;

/// A node's copy has the state of a moment before it was written. One without the writers' files would leave them no names.
const COPY_DELAY: Duration = Duration::from_secs(10);

pub fn backup(turn: &mut Turn<'_>) -> Outcome {
    let file = turn.cluster.root.join("metadata.backup").display().to_string();
    turn.cluster.administer(&["cluster", "backup", &file])?;
    lock(&turn.life.history).backup = Some(file);
    Ok(())
}

/// The writers are paused and have their files closed when this returns.
fn while_unmounted(turn: &Turn<'_>, procedure: impl FnOnce() -> Outcome) -> Outcome {
    let (life, cluster) = (turn.life, turn.cluster);
    life.workload.ask(&Request::Pause)?;
    life.workload.ask(&Request::Close)?;
    lock(&life.hosts).iter_mut().try_for_each(|host| host.unmount(cluster))?;
    procedure()?;
    lock(&life.hosts).iter_mut().try_for_each(|host| host.mount(cluster))
}

/// `weft cluster check --json`
#[derive(Deserialize)]
struct Checked {
    findings: Vec<Finding>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Finding {
    pub path: String,
    inode: Option<u64>,
    kind: String,
    pub state: String,
}

/// Gets blocked images back as docs/RECOVERY.md says. They then have to hold every acknowledged write.
fn unblock_images(turn: &Turn<'_>, findings: &[Finding]) -> Outcome {
    let (cluster, mount) = (turn.cluster, lock(&turn.life.hosts)[0].mount_point.clone());
    let accept = |path: &str| {
        let words = ["cluster", "check", "--accept", &format!("{VOLUME}{path}"), "--yes"];
        cluster.wait_for(Check::Command, &format!("`{}`", words.join(" ")), || {
            // It ends with 1 as long as other findings are left.
            let said = cluster.run(&mut cluster.weft(&words))?.said();
            Ok(if said.contains("files unblocked: ") { Ok(()) } else { Err(said) })
        })
    };
    let tool = |command: &mut Command| cluster.repeat(&show(command), || cluster.run(command)).map(drop);
    for finding in findings.iter().filter(|finding| finding.state == "blocked" && finding.path.contains("/image")) {
        note(format_args!("{finding:?}"));
        cluster.tally.event("images that a restore blocked", 1);
        accept(&finding.path)?;
        if let Some(inode) =
            finding.inode.filter(|_| finding.kind == "layers_unknown" && finding.path.starts_with("/image"))
        {
            let newer = format!("/lost+found/inode-{inode}-with-newer-layers");
            accept(&newer)?;
            tool(Command::new("mv").arg(mount.join(&newer[1..])).arg(mount.join(&finding.path[1..])))?;
        }
    }
    tool(Command::new("rm").arg("-rf").arg(mount.join("lost+found")))
}

fn is_newer_than(file: &str, time: SystemTime) -> bool {
    std::fs::metadata(file).and_then(|file| file.modified()).is_ok_and(|modified| modified > time + COPY_DELAY)
}

pub fn restore(turn: &mut Turn<'_>) -> Outcome {
    let (life, cluster, first) = (turn.life, turn.cluster, turn.victim()?);
    let automatic = format!("{}/metadata.backup", first.machine().data_path());
    if lock(&life.history).backup.is_some() {
        cluster.tally.event("restores of a backup from an earlier round", 1);
    } else if turn.coin() && is_newer_than(&automatic, life.files_made) {
        cluster.tally.event("restores of a node's own copy", 1);
        lock(&life.history).backup = Some(automatic);
    } else {
        backup(turn)?;
    }
    // Files grow, names change, and snapshots come and go after the backup.
    if turn.coin() {
        snapshot(turn)?;
    }
    turn.expect_progress()?;
    let findings = recover(turn, &first)?;
    resume(turn, findings)
}

/// Goes on from the last backup, beginning on the node `first`. The writers stay paused.
pub(super) fn recover(turn: &Turn<'_>, first: &Node) -> Outcome<Vec<Finding>> {
    let (life, cluster) = (turn.life, turn.cluster);
    let file = lock(&life.history).backup.take().unwrap_or_default();
    let nodes = cluster.nodes();
    while_unmounted(turn, || {
        for node in &nodes {
            let mut machine = node.machine();
            machine.stop()?;
            std::fs::remove_dir_all(Path::new(&machine.directory()).join("raft")).doing("delete the metadata")?;
        }
        let directory = first.machine().directory();
        let mut recover =
            first.machine().weft(&["cluster", "recover", "--dir", &directory, "--backup", &file, "--yes"])?;
        note(cluster.repeat("cluster recover --backup", || cluster.run(&mut recover))?.said());
        first.machine().start()?;
        for node in nodes.iter().filter(|node| node.name != first.name) {
            cluster
                .wait_for(Check::Recovery, "`cluster recover --dir`", || operator::recover_metadata(cluster, node))?;
        }
        operator::wait_until_healthy(cluster)?;
        // It is kept until the operator has seen that all is well.
        let _ = std::fs::remove_dir_all(Path::new(&directory).join("raft.former"));
        Ok(())
    })?;
    lock(&life.history).was_restored = true;
    cluster.query(&["cluster", "check"]).map(|Checked { findings }| findings)
}

/// Handles the findings of a recovery, verifies the writers' files, and lets the writers go on.
pub(super) fn resume(turn: &Turn<'_>, findings: Vec<Finding>) -> Outcome {
    let (life, cluster) = (turn.life, turn.cluster);
    unblock_images(turn, &findings)?;
    let unreadable = findings.into_iter().filter(|finding| finding.state != "repaired").map(|finding| finding.path);
    life.workload.ask(&Request::Restored { unreadable: unreadable.collect() })?;
    // Snapshots that were taken after the backup are gone, and those that were deleted after it are back.
    let listed: Vec<Value> = cluster.query(&["snapshot", "list", VOLUME])?;
    let listed: Vec<&str> = listed.iter().filter_map(|snapshot| snapshot["name"].as_str()).collect();
    let known = lock(&life.history).snapshots.clone();
    for name in known.iter().filter(|name| !listed.contains(&name.as_str())) {
        lock(&life.history).snapshots.retain(|kept| kept != name);
        life.workload.ask(&Request::ForgetSnapshot(name.clone()))?;
    }
    life.workload.ask(&Request::Audit)?;
    super::repository::remove(turn)?;
    super::gateway::remove(turn)?;
    for name in listed.into_iter().filter(|name| !known.iter().any(|known| known == name)) {
        delete_snapshot(turn, name)?;
    }
    life.workload.ask(&Request::Resume)
}
