//! The checks of a life that are not the workload's: panics, the truth of `cluster health`, equal replicas, revoked identities.

use super::life::{History, Life};
use super::lock;
use super::report::{Check, Doing, Outcome, note};
use super::rig::{Cluster, Health, Node, VOLUME};
use super::round::Symptom;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use weft_tests::random::Random;

/// Reads what is added to the logs of a life.
#[derive(Default)]
pub struct LogWatch {
    read_to: BTreeMap<PathBuf, u64>,
}

impl LogWatch {
    pub fn no_panic(&mut self, logs: &Path) -> Outcome {
        for entry in fs::read_dir(logs).doing("list the logs")?.flatten() {
            let (offset, mut added) = (self.read_to.entry(entry.path()).or_default(), Vec::new());
            let mut file = File::open(entry.path()).doing("open a log")?;
            file.seek(SeekFrom::Start(*offset)).and_then(|_| file.read_to_end(&mut added)).doing("read a log")?;
            // A line that is still being written is read again.
            *offset += added.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at as u64 + 1);
            let added = String::from_utf8_lossy(&added);
            let panic: Vec<&str> = added.lines().skip_while(|line| !line.contains("panicked")).take(2).collect();
            if !panic.is_empty() {
                return Err(Check::Panic.violated(format!("{}: {}", entry.file_name().display(), panic.join(" "))));
            }
        }
        Ok(())
    }
}

pub fn names(sentence: &str, node: &str) -> bool {
    sentence.split(|c: char| !c.is_alphanumeric() && c != '/').any(|word| word == node)
}

fn shows(health: &Health, node: &str, symptom: Symptom<'_>) -> bool {
    let fits = |problem: &String| match symptom {
        Symptom::Down => problem.contains("down") && !health.may_reboot.iter().any(|name| name == node),
        Symptom::Disk(words) | Symptom::Sick(words) => problem.contains(words),
        Symptom::None | Symptom::Problem => true,
    };
    let tells = |sentences: &[String]| sentences.iter().any(|sentence| names(sentence, node) && fits(sentence));
    !health.healthy && tells(&health.problems) || matches!(symptom, Symptom::Sick(_)) && tells(&health.warnings)
}

/// Waits until `cluster health` reports an accident, unless the cluster is `excused` first. Whether it did.
pub fn health_reports(
    cluster: &Cluster,
    node: &Node,
    symptom: Symptom<'_>,
    excused: impl Fn() -> bool,
) -> Outcome<bool> {
    if matches!(symptom, Symptom::None) {
        return Ok(false);
    }
    cluster.wait_for(Check::Health, &format!("`cluster health` to report what happened to {}", node.name), || {
        Ok(match cluster.health()? {
            Ok(health) if shows(&health, &node.name, symptom) => {
                cluster.tally.event("accidents that `cluster health` had to report", 1);
                Ok(true)
            }
            _ if excused() => Ok(false),
            said => Err(format!("it says {said:?}")),
        })
    })
}

/// If `cluster health` names nodes that may be rebooted now, shuts one of them down: the writers have to go on. Whether it named any.
pub fn follow_reboot_advice(life: &Life, random: &mut Random) -> Outcome<bool> {
    let cluster = &life.cluster;
    let Ok(health) = cluster.health()? else { return Ok(false) };
    let Some(name) = health.may_reboot.get(random.index(health.may_reboot.len().max(1))) else { return Ok(false) };
    let node = cluster.nodes().into_iter().find(|node| node.name == *name);
    let node = node.ok_or_else(|| Check::Health.violated(format!("{name} is no member, but {health:?}")))?;
    note(format_args!("{name} is rebooted on the advice of {health:?}"));
    node.machine().shut_down()?;
    life.workload.expect_progress(
        Check::Health,
        &format!("while {name} rebooted on the advice of {health:?}"),
        || false,
    )?;
    node.machine().switch_on()?;
    let when = if health.healthy { "healthy" } else { "degraded" };
    cluster.tally.event(&format!("reboots on the advice of a {when} cluster"), 1);
    Ok(true)
}

/// `Ok` if `cluster health` says healthy, and every member has a registered worker. Otherwise why not.
pub fn is_healthy(cluster: &Cluster) -> Outcome<Result<(), String>> {
    let health = cluster.health()?;
    let absent = cluster.nodes().into_iter().find(|node| node.machine().worker().is_none());
    Ok(match (health, absent) {
        (Ok(health), None) if health.healthy => Ok(()),
        (health, None) => Err(format!("{health:?}")),
        (health, Some(node)) => {
            Err(format!("{health:?}; {} does not serve: {}", node.name, node.machine().last_words()))
        }
    })
}

/// `Ok` if all replicas are there and identical. The writers have to be paused.
pub fn are_replicas_identical(cluster: &Cluster) -> Outcome<Result<(), String>> {
    let answer = cluster.run(&mut cluster.weft(&["volume", "digest", VOLUME]))?;
    Ok(if answer.succeeded() { Ok(()) } else { Err(answer.said()) })
}

/// `cluster check` finds nothing, also under load, unless a restore has left findings.
pub fn metadata_match_the_disks(life: &Life) -> Outcome {
    let History { was_restored, runs_earlier_release, .. } = *lock(&life.history);
    if was_restored || runs_earlier_release {
        return Ok(());
    }
    life.cluster.wait_for(Check::Data, "`cluster check` to find nothing", || {
        let answer = life.cluster.run(&mut life.cluster.weft(&["cluster", "check"]))?;
        Ok(if answer.succeeded() { Ok(()) } else { Err(answer.said()) })
    })
}

/// The cluster has to be healthy: it is then the identity that is refused.
pub fn revoked_identities_are_refused(life: &Life) -> Outcome {
    let revoked = lock(&life.history).revoked.clone();
    for identity in revoked {
        if life.cluster.run(&mut life.cluster.weft_as(&identity, &["image", "list", VOLUME]))?.succeeded() {
            return Err(Check::Access.violated(format!("{} was revoked, and lists images", identity.display())));
        }
    }
    Ok(())
}
