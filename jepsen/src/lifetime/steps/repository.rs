//! Backups to a repository, and layers that a truncation has cut: what snapshots are used for over the years.

use crate::lifetime::lock;
use crate::lifetime::report::{Check, Doing, Outcome};
use crate::lifetime::rig::VOLUME;
use crate::lifetime::round::Turn;
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::Command;

/// The first writer's.
const IMAGE: &str = "image0";

/// Only a difference is final. A read may fail while another step has nodes down.
pub(super) fn compare(turn: &Turn<'_>, expected: &Path, found: &Path) -> Outcome {
    let mut cmp = Command::new("cmp");
    cmp.arg(expected).arg(found);
    turn.cluster.wait_for(Check::Command, "two files to be compared", || {
        let answer = turn.cluster.run(&mut cmp)?;
        match answer.code {
            Some(0) => Ok(Ok(())),
            Some(1) => Err(Check::Data.violated(answer.said())),
            _ => Ok(Err(answer.said())),
        }
    })
}

/// A full and an incremental backup while the writers work. The second has to restore what its snapshot holds.
pub fn back_up(turn: &mut Turn<'_>) -> Outcome {
    let cluster = turn.cluster;
    let [settings, bucket, passphrase, restored] =
        ["repositories", "bucket", "passphrase", "restored"].map(|name| cluster.root.join(name).display().to_string());
    let backup = |words: &[&str]| cluster.administer(&[&["backup", "--repositories", &settings], words].concat());
    fs::write(&passphrase, "correct horse").doing("write a passphrase")?;
    backup(&["init", "offsite", &bucket, "--passphrase-file", &passphrase])?;
    let image = format!("{VOLUME}/{IMAGE}");
    backup(&["run", "offsite", &image])?;
    turn.expect_progress()?;
    let made = backup(&["run", "offsite", &image, "--json"])?.stdout;
    let made: Vec<Value> = serde_json::from_str(&made).doing("read what was backed up")?;
    let name = made.last().and_then(|last| last["snapshot"].as_str()).unwrap_or_default();
    let snapshot = lock(&turn.life.hosts)[0].mount_point.join(".snapshots").join(name);
    let id = made.last().and_then(|last| last["id"].as_str()).unwrap_or_default();
    backup(&["protect", "offsite", id])?;
    backup(&["passphrase", "offsite", "--passphrase-file", &passphrase])?;
    backup(&["files", "offsite", "--backup", id])?;
    backup(&["unprotect", "offsite", id])?;
    backup(&["prune", "offsite", "--keep", "1", "--yes"])?;
    backup(&["verify", "offsite"])?;
    backup(&["restore", "offsite", &image, "--output", &restored])?;
    compare(turn, &snapshot.join(IMAGE), restored.as_ref())?;
    fs::remove_file(&restored).doing("delete a restored image")?;
    remove(turn)
}

/// Deletes the snapshot that is kept for the next backup.
pub fn remove(turn: &Turn<'_>) -> Outcome {
    let (settings, image) = (turn.cluster.root.join("repositories").display().to_string(), format!("{VOLUME}/{IMAGE}"));
    let words = ["backup", "--repositories", &settings, "remove", "offsite", &image, "--yes"];
    turn.cluster.administer_unless(&words, |said| said.contains("has no backups")).map(drop)
}

/// A file is cut and grows again between snapshots, each of which is deleted after the next.
pub fn shrink(turn: &mut Turn<'_>) -> Outcome {
    const ROUNDS: usize = 4;
    let (cluster, name) = (turn.cluster, format!("shrinking{}", turn.cluster.next_number()));
    let (file, model) = (lock(&turn.life.hosts)[0].mount_point.join(&name), cluster.root.join(&name));
    let shell = |script: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-ec", script, "sh"]).arg(&model).arg(&file);
        cluster.repeat("a change of the shrinking file", || cluster.run(&mut shell)).map(drop)
    };
    let delete = |round: usize| {
        let words = ["snapshot", "delete", VOLUME, &format!("{name}-{round}"), "--yes"];
        cluster.administer_unless(&words, |said| said.contains("no snapshot")).map(drop)
    };
    shell(r#"head -c 6M /dev/urandom > "$1"; dd if="$1" of="$2" bs=1M conv=fsync"#)?;
    for round in 0..ROUNDS {
        let cut = (4 << 20) + turn.random.index(1 << 20);
        shell(&format!(
            r#"for file; do truncate -s {cut} "$file"; echo {round} | dd of="$file" bs=1M seek=6 conv=notrunc,fsync; done"#
        ))?;
        let words = ["snapshot", "create", &format!("{VOLUME}/{name}"), &format!("{name}-{round}")];
        cluster.administer_unless(&words, |said| said.contains("already"))?;
        round.checked_sub(1).map_or(Ok(()), delete)?;
        turn.linger(1000);
        compare(turn, &model, &file)?;
    }
    delete(ROUNDS - 1)?;
    shell(r#"rm -f "$2" "$1""#)
}

pub fn flatten(turn: &mut Turn<'_>) -> Outcome {
    super::commands::take_snapshot(turn)?;
    turn.cluster.administer(&["image", "flatten", &format!("{VOLUME}/{IMAGE}")])?;
    turn.expect_progress().map(drop)
}
