//! The procedures of docs/OPERATIONS.md, as an operator types them.
//!
//! Guarantees: a repair is typed only for a machine that an accident has damaged in that way. A healthy node is never restarted to help the
//! cluster along.

use super::report::{Check, Outcome, note};
use super::rig::machine::{Damage, RECOVER};
use super::rig::process::Answer;
use super::rig::{Cluster, Node, draw_format};
use super::{checks, lock};
use std::sync::Arc;
use weft_tests::random::Random;

pub fn join_node(cluster: &Cluster, random: &mut Random) -> Outcome<Arc<Node>> {
    let node = cluster.new_node(random)?;
    cluster.repeat(&format!("join {}", node.name), || {
        let token = cluster.token("node", &node.name)?;
        let machine = node.machine();
        cluster.run(&mut machine.weft(&["node", "join", &token, "--dir", &machine.directory()])?)
    })?;
    node.machine().start()?;
    lock(&cluster.members).push(Arc::clone(&node));
    Ok(node)
}

/// The node's machine has to be off.
pub fn remove_node(cluster: &Cluster, node: &Node) -> Outcome {
    remove_node_by(cluster, node, || cluster.run(&mut cluster.weft(&["node", "remove", &node.name, "--yes"])))
}

/// `attempt` types `node remove` once.
pub fn remove_node_by(cluster: &Cluster, node: &Node, attempt: impl FnMut() -> Outcome<Answer>) -> Outcome {
    note(format_args!("weft node remove {} --yes", node.name));
    cluster
        .repeat_unless(&format!("node remove {} --yes", node.name), attempt, |said| said.contains("removed already"))?;
    lock(&cluster.members).retain(|member| member.name != node.name);
    node.machine().scrap()
}

pub fn wait_until_healthy(cluster: &Cluster) -> Outcome {
    cluster.wait_for(Check::Recovery, "the cluster to be healthy", || checks::is_healthy(cluster))
}

/// The accidents are over, so the nodes that health remembers for them count as repaired. Otherwise their waits would grow without end.
pub fn readmit_repaired(cluster: &Cluster) -> Outcome {
    let warnings = cluster.health()?.map(|health| health.warnings).unwrap_or_default();
    for node in cluster.nodes() {
        if warnings.iter().any(|warning| warning.contains("within an hour") && checks::names(warning, &node.name)) {
            cluster.administer(&["node", "readmit", &node.name])?;
            cluster.tally.event("nodes readmitted", 1);
        }
    }
    Ok(())
}

/// Plugs a new disk into a node and puts it in the place of the one that the node has.
pub fn replace_disk(cluster: &Cluster, node: &Node, random: &mut Random) -> Outcome {
    let old = cluster.disks()?.into_iter().find(|disk| disk.node == node.name);
    let old = old.ok_or_else(|| Check::Recovery.violated(format!("`disk list` shows no disk of {}", node.name)))?;
    node.machine().add_disk(draw_format(random))?;
    let (id, path) = (old.short_id(), node.machine().data_path());
    note(format_args!("weft disk replace {id} --with {path}"));
    let attempt = || {
        // An attempt that was interrupted may have added the new disk.
        let is_added = cluster.disks()?.iter().any(|disk| disk.node == node.name && disk.id != old.id);
        let words: &[&str] = if is_added { &["remove", &id] } else { &["replace", &id, "--with", &path] };
        cluster.run(cluster.weft(&["disk"]).args(words).arg("--yes"))
    };
    cluster.repeat_unless("disk replace", attempt, |said| said.contains("there is no disk"))?;
    node.machine().discard_old_disks()
}

/// `weft cluster recover --dir` on a node that is stopped, then starts it. Otherwise what the command said.
pub fn recover_metadata(cluster: &Cluster, node: &Node) -> Outcome<Result<(), String>> {
    cluster.on(node, |machine| {
        let answer =
            cluster.run(&mut machine.weft(&["cluster", "recover", "--dir", &machine.directory(), "--yes"])?)?;
        note(format_args!("weft cluster recover --dir on {}: {}", node.name, answer.said()));
        if answer.succeeded() { machine.start().map(Ok) } else { Ok(Err(answer.said())) }
    })
}

/// Does what the manual says for a damaged machine, if anything is to be done now. To be called again and again.
pub fn attend(cluster: &Cluster, node: &Node, random: &mut Random) -> Outcome {
    let (damage, refusal) = {
        let machine = node.machine();
        let Some(damage) = machine.damage.filter(|_| machine.is_on()) else { return Ok(()) };
        (damage, machine.has_refused().then(|| machine.last_words()))
    };
    match (damage, refusal) {
        (Damage::Metadata, Some(said)) if said.contains(RECOVER) => {
            cluster
                .tally
                .event("repairs by `cluster recover --dir`", recover_metadata(cluster, node)?.map_or(0, |()| 1));
            Ok(())
        }
        // Its certificate or its key is too old.
        (Damage::Metadata, Some(said)) if said.contains("weft node remove") => {
            cluster.tally.event("repairs by `node remove` and a new node", 1);
            node.machine().shut_down()?;
            remove_node(cluster, node)?;
            join_node(cluster, random).map(drop)
        }
        (Damage::Metadata, Some(said)) => {
            Err(Check::Recovery.violated(format!("{} refuses to start, and names no remedy: {said}", node.name)))
        }
        (_, Some(_)) => node.machine().start(),
        (Damage::Disk, None) => {
            let is_dead = node.machine().filesystems.iter().any(|filesystem| filesystem.is_dead);
            let is_lost = |state: &str| state == "FAILED" || is_dead && state == "MISSING";
            if cluster.disks()?.iter().any(|disk| disk.node == node.name && is_lost(&disk.state)) {
                replace_disk(cluster, node, random)?;
                cluster.tally.event("repairs by `disk replace`", 1);
            }
            Ok(())
        }
        (_, None) => Ok(()),
    }
}
