//! The row of old metadata in the table of pairs: each work changes a file of its own after the metadata were saved, and the cluster
//! then goes on from that copy.
//!
//! A pair counts when a disk has shown the effect of the work, and the file was checked after the restore. It then has to have its
//! latest contents, or be named by `cluster check` and fail to open.

mod cases;
mod stored;

use super::commands::in_maintenance;
use super::restore::{self, Finding};
use crate::lifetime::report::{Check, Doing, Outcome, note};
use crate::lifetime::rig::machine::Machine;
use crate::lifetime::rig::{Node, VOLUME};
use crate::lifetime::round::Turn;
use crate::lifetime::workload::CHUNK_BYTES;
use crate::lifetime::{lock, operator};
use cases::{Act, CASES, Case};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use stored::Stored;
use weft_history::pairs::{Fault, Pair, Work};

const BLOCK_BYTES: u64 = 4096;
/// No writer's file has a chunk with this number or a higher one, so the number tells which file a stored chunk belongs to.
const FIRST_CHUNK: u64 = 1 << 20;

/// The file of one case.
struct Subject {
    case: &'static Case,
    /// Of the file, in the root of the volume.
    name: String,
    chunk: u64,
    /// What the chunk has to hold. Each snapshot has a copy of it.
    model: PathBuf,
    /// The node whose disk is watched, with the objects that the file had there when the metadata were saved.
    watched: Option<(Arc<Node>, Vec<u64>)>,
}

pub fn meet_every_work(turn: &mut Turn<'_>) -> Outcome {
    let (cluster, number) = (turn.cluster, turn.cluster.next_number());
    // Twenty days are ten seconds here.
    cluster.administer(&["volume", "set", VOLUME, "--trash", "20d", "--yes"])?;
    let first_chunk = FIRST_CHUNK + u64::from(number) * CASES.len() as u64;
    let mut subjects = Vec::new();
    for (case, chunk) in CASES.iter().zip(first_chunk..) {
        let name = format!("old{number}-{:?}", case.work);
        let subject = Subject { case, model: cluster.root.join(&name), name, chunk, watched: None };
        fs::write(&subject.model, vec![0; CHUNK_BYTES]).doing("write a model")?;
        case.before.0.iter().try_for_each(|act| subject.carry_out(turn, *act))?;
        subjects.push(subject);
    }
    subjects.iter_mut().try_for_each(|subject| subject.find_replica(turn))?;
    restore::backup(turn)?;
    let (quiet, disturbing) = subjects.split_at(CASES.iter().take_while(|case| case.work != Work::Resync).count());
    for together in std::iter::once(quiet).chain(disturbing.chunks(1)) {
        for subject in together {
            subject.case.after.0.iter().try_for_each(|act| subject.carry_out(turn, *act))?;
        }
        together.iter().try_for_each(|subject| subject.await_effect(turn))?;
    }
    let first = turn.victim()?;
    let findings = restore::recover(turn, &first)?;
    for subject in &subjects {
        subject.check(turn, &findings)?;
        cluster.tally.event(&Pair(Fault::OldMetadata, subject.case.work).to_string(), 1);
    }
    subjects.iter().try_for_each(|subject| subject.shell(turn, r#"rm -f "$1" "$1".* "$2""#))?;
    restore::resume(turn, findings)
}

fn mount_point(turn: &Turn<'_>) -> PathBuf {
    lock(&turn.life.hosts)[0].mount_point.clone()
}

impl Subject {
    const fn start_bytes(&self) -> u64 {
        self.chunk * CHUNK_BYTES as u64
    }

    fn snapshot(&self, which: &str) -> String {
        format!("{}-{which}", self.name)
    }

    /// The script gets the model and the file.
    fn shell(&self, turn: &Turn<'_>, script: &str) -> Outcome {
        let mut shell = Command::new("sh");
        shell.args(["-ec", script, "sh"]).arg(&self.model).arg(mount_point(turn).join(&self.name));
        turn.cluster.repeat(script, || turn.cluster.run(&mut shell)).map(drop)
    }

    fn carry_out(&self, turn: &mut Turn<'_>, act: Act) -> Outcome {
        let (cluster, path, start) = (turn.cluster, format!("{VOLUME}/{}", self.name), self.start_bytes());
        let administer =
            |words: &[&str], done: &str| cluster.administer_unless(words, |said| said.contains(done)).map(drop);
        match act {
            Act::Write(first, end) => self.write(turn, first, end),
            Act::Discard(first, end) => {
                let (offset, length) = (first * BLOCK_BYTES, (end - first) * BLOCK_BYTES);
                let punch = |offset, file| format!(r#"fallocate -p -o {offset} -l {length} "{file}""#);
                self.shell(turn, &format!(r#"{}; {}; sync "$2""#, punch(offset, "$1"), punch(start + offset, "$2")))
            }
            Act::Snapshot(which) => {
                administer(&["snapshot", "create", &path, &self.snapshot(which)], "already")?;
                self.shell(turn, &format!(r#"cp "$1" "$1.{which}""#))
            }
            Act::DeleteSnapshot(which) => {
                administer(&["snapshot", "delete", VOLUME, &self.snapshot(which), "--yes"], "no snapshot")
            }
            Act::RollBack(which) => {
                cluster.administer(&["snapshot", "roll-back", VOLUME, &self.snapshot(which), "--discard", "--yes"])?;
                self.shell(turn, &format!(r#"cp "$1.{which}" "$1""#))
            }
            Act::Flatten => cluster.administer(&["image", "flatten", &path]).map(drop),
            Act::Delete => {
                administer(&["image", "delete", &path, "--yes"], "there is no")?;
                let deleted = cluster.administer(&["image", "list", VOLUME, "--deleted"])?.stdout;
                let what = format!("{path} is not in the trash: {deleted}");
                if deleted.contains(&self.name) { Ok(()) } else { Err(Check::Data.violated(what)) }
            }
            Act::WriteWhileDown(first, end) => self.write_while_down(turn, first, end),
            Act::ReplaceDisk => operator::replace_disk(cluster, self.node()?, &mut turn.random),
            Act::DamageAndScrub => {
                self.stored(turn, self.node()?)?
                    .iter()
                    .try_for_each(|stored| stored.damage_first_block(self.node()?))?;
                if self.stored(turn, self.node()?)?.iter().all(Stored::is_whole) {
                    return Err(Check::Rig.violated(format!("the damage of {path} does not show")));
                }
                cluster.administer(&["volume", "scrub", VOLUME, "--wait"]).map(drop)
            }
        }
    }

    fn write(&self, turn: &Turn<'_>, first: u64, end: u64) -> Outcome {
        let (count, seek) = (end - first, self.start_bytes() / BLOCK_BYTES + first);
        let script = format!(
            r#"dd if=/dev/urandom of="$1" bs=4k seek={first} count={count} conv=notrunc
            truncate -s '>{}' "$2"
            dd if="$1" of="$2" bs=4k skip={first} seek={seek} count={count} conv=notrunc,fsync"#,
            self.start_bytes() + CHUNK_BYTES as u64
        );
        self.shell(turn, &script)
    }

    fn write_while_down(&self, turn: &Turn<'_>, first: u64, end: u64) -> Outcome {
        let (cluster, node) = (turn.cluster, self.node()?);
        let group = self.stored(turn, node)?.first().map(Stored::group).unwrap_or_default();
        let is_resync = |line: &&str| line.contains("resync of") && line.contains(&format!(" pg={group} "));
        let resyncs = || -> Outcome<usize> {
            let log = |node: &Arc<Node>| fs::read(cluster.logs.join(format!("{}.log", node.name))).doing("read a log");
            let count = |log: Vec<u8>| String::from_utf8_lossy(&log).lines().filter(is_resync).count();
            cluster.nodes().iter().map(|node| log(node).map(count)).sum()
        };
        let before = resyncs()?;
        let miss_write = |machine: &mut Machine| machine.stop().and_then(|()| self.write(turn, first, end));
        in_maintenance(turn, node, miss_write, Machine::start)?;
        cluster.wait(Check::Recovery, &format!("a resync of group {group}"), || Ok(resyncs()? > before))?;
        operator::wait_until_healthy(cluster)
    }

    fn node(&self) -> Outcome<&Node> {
        let watched = self.watched.as_ref().map(|(node, _)| &**node);
        watched.ok_or_else(|| Check::Rig.violated(format!("no replica of {} is watched", self.name)))
    }

    fn stored(&self, turn: &Turn<'_>, node: &Node) -> Outcome<Vec<Stored>> {
        let mut all = stored::on(turn.cluster, node)?;
        all.retain(|stored| stored.chunk.index == self.chunk && stored.blocks() > 0);
        Ok(all)
    }

    /// Waits until a checkpoint of some node has stored all that was written.
    fn find_replica(&mut self, turn: &Turn<'_>) -> Outcome {
        let found = turn.cluster.wait_for(Check::Rig, &format!("a disk to store {}", self.name), || {
            let mut seen = Vec::new();
            for node in turn.cluster.nodes() {
                let stored = self.stored(turn, &node)?;
                let blocks: Vec<u32> = stored.iter().map(Stored::blocks).collect();
                if blocks == self.case.before.1 {
                    return Ok(Ok((node, stored.iter().map(|stored| stored.chunk.object).collect())));
                }
                seen.push(blocks);
            }
            Ok(Err(format!("the nodes have objects of {seen:?} blocks")))
        })?;
        self.watched = Some(found);
        Ok(())
    }

    fn await_effect(&self, turn: &Turn<'_>) -> Outcome {
        let (node, old) = (self.node()?, self.watched.as_ref().map_or(&[][..], |(_, objects)| objects));
        turn.cluster.wait_for(Check::Data, &format!("{} to show the work on {}", node.name, self.name), || {
            let stored = self.stored(turn, node)?;
            let of = |object: &u64| stored.iter().find(|it| it.chunk.object == *object).map_or(0, Stored::blocks);
            let new = stored.iter().filter(|it| !old.contains(&it.chunk.object));
            let blocks: Vec<u32> = old.iter().map(of).chain(new.map(Stored::blocks)).collect();
            Ok(match stored.first() {
                _ if blocks != self.case.after.1 => Err(format!("its objects have {blocks:?} blocks")),
                _ if !stored.iter().all(Stored::is_whole) => Err("it has a bad block".to_owned()),
                Some(first) if self.case.work == Work::Trim && !first.begins_with_hole(node)? => {
                    Err("its discarded blocks still take space".to_owned())
                }
                _ => Ok(()),
            })
        })
    }

    /// The file, and each snapshot of it that the saved metadata have.
    fn check(&self, turn: &Turn<'_>, findings: &[Finding]) -> Outcome {
        self.check_file(turn, findings, &format!("/{}", self.name), &self.model)?;
        self.case.before.0.iter().try_for_each(|act| {
            let Act::Snapshot(which) = act else { return Ok(()) };
            let path = format!("/.snapshots/{}/{}", self.snapshot(which), self.name);
            self.check_file(turn, findings, &path, &self.model.with_extension(which))
        })
    }

    fn check_file(&self, turn: &Turn<'_>, findings: &[Finding], path: &str, model: &Path) -> Outcome {
        let mut cmp = Command::new("cmp");
        cmp.arg(format!("--ignore-initial=0:{}", self.start_bytes()))
            .arg(model)
            .arg(mount_point(turn).join(&path[1..]));
        let (answer, finding) = (turn.cluster.run(&mut cmp)?, findings.iter().find(|finding| finding.path == path));
        let said = format!("after a restore of old metadata, {path} has {finding:?}: {}", answer.said());
        note(&said);
        let is_blocked = answer.code == Some(2) && finding.is_some_and(|finding| finding.state != "repaired");
        if answer.succeeded() || is_blocked && self.case.changes_metadata() {
            Ok(())
        } else {
            Err(Check::Data.violated(said))
        }
    }
}
