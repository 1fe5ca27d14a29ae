//! What an administrator does on purpose.

use crate::lifetime::report::{Check, Outcome, note};
use crate::lifetime::rig::host::Host;
use crate::lifetime::rig::machine::Machine;
use crate::lifetime::rig::{Node, VOLUME};
use crate::lifetime::round::Turn;
use crate::lifetime::workload::Request;
use crate::lifetime::{lock, operator};
use serde_json::Value;
use std::process::Command;
use std::sync::atomic::Ordering;

const MOST_SNAPSHOTS: usize = 2;

pub fn join(turn: &mut Turn<'_>) -> Outcome {
    operator::join_node(turn.cluster, &mut turn.random).map(drop)
}

pub fn drain(turn: &mut Turn<'_>) -> Outcome {
    let node = turn.victim()?;
    turn.cluster.administer(&["node", "drain", &node.name])?;
    turn.impair(&node);
    node.machine().shut_down()?;
    let cluster = turn.cluster;
    let is_stopped = |other: &Node| {
        let machine = other.machine();
        !machine.is_on() || machine.has_refused()
    };
    let attempt = || {
        let answer = cluster.run(&mut cluster.weft(&["node", "remove", &node.name, "--yes"]))?;
        // A drained leader votes until it stops. If another voter stops at that moment, the majority needs the drained node again.
        let is_another_stopped = cluster.nodes().iter().any(|other| other.name != node.name && is_stopped(other));
        if is_another_stopped && answer.said().contains("no metadata leader") {
            cluster.tally.event("drained nodes that were started again for their vote", 1);
            node.machine().switch_on()?;
            operator::wait_until_healthy(cluster)?;
            node.machine().shut_down()?;
        }
        Ok(answer)
    };
    operator::remove_node_by(cluster, &node, attempt)
}

pub fn replace_disk(turn: &mut Turn<'_>) -> Outcome {
    let node = turn.victim()?;
    operator::replace_disk(turn.cluster, &node, &mut turn.random)
}

pub fn replica_count(turn: &mut Turn<'_>) -> Outcome {
    let replicas = {
        let mut history = lock(&turn.life.history);
        history.replicas = if history.replicas == 3 { 2 } else { 3 };
        history.replicas
    };
    turn.cluster.administer(&["volume", "set", VOLUME, "--replica", &replicas.to_string(), "--yes"]).map(drop)
}

pub fn in_maintenance(
    turn: &Turn<'_>,
    node: &Node,
    begin: impl FnOnce(&mut Machine) -> Outcome,
    end: fn(&mut Machine) -> Outcome,
) -> Outcome {
    turn.cluster.administer(&["node", "maintenance", "on", &node.name])?;
    turn.impair(node);
    begin(&mut node.machine())?;
    turn.expect_progress()?;
    end(&mut node.machine())?;
    turn.release(node);
    turn.cluster.administer(&["node", "maintenance", "off", &node.name]).map(drop)
}

pub fn maintenance(turn: &mut Turn<'_>) -> Outcome {
    let node = turn.victim()?;
    in_maintenance(turn, &node, Machine::shut_down, Machine::switch_on)
}

/// No step damages data on a disk, so whatever the scrub finds is a false alarm or a lost write.
pub fn scrub(turn: &mut Turn<'_>) -> Outcome {
    let cluster = turn.cluster;
    cluster.administer(&["volume", "scrub", VOLUME, "--wait"])?;
    let events = cluster.administer(&["events"])?.stdout;
    match events.lines().find(|line| line.contains("scrub: ")) {
        Some(line) => Err(Check::Data.violated(line.to_owned())),
        None => Ok(()),
    }
}

pub fn data_threads(turn: &mut Turn<'_>) -> Outcome {
    let (node, threads) = (turn.victim()?, if turn.coin() { 2 } else { 3 });
    let change = |machine: &mut Machine| machine.set("data_threads", threads).and_then(|()| machine.stop());
    in_maintenance(turn, &node, change, Machine::start)
}

/// No step damages data on a disk, so a warning means that the salvage misreads what a long life has left there.
pub fn salvage(turn: &mut Turn<'_>) -> Outcome {
    let node = turn.victim()?;
    let read_disk = |machine: &mut Machine| {
        machine.stop()?;
        let said = turn.cluster.run(&mut machine.weft(&["salvage", "list", "--disk", &machine.data_path()])?)?.said();
        if said.contains("weft: ") || !said.contains(VOLUME) { Err(Check::Data.violated(said)) } else { Ok(()) }
    };
    in_maintenance(turn, &node, read_disk, Machine::start)
}

/// As docs/UPGRADE.md has it. A node that joins meanwhile gets the new release.
pub fn upgrade(turn: &mut Turn<'_>) -> Outcome {
    let (cluster, weft) = (turn.cluster, &turn.life.weft);
    lock(&cluster.program).clone_from(weft);
    while let Some(node) = cluster.nodes().into_iter().find(|node| node.machine().program != *weft) {
        turn.claim(&node)?;
        let install = |machine: &mut Machine| {
            machine.program.clone_from(weft);
            machine.stop()
        };
        in_maintenance(turn, &node, install, Machine::start)?;
        operator::wait_until_healthy(cluster)?;
    }
    let names_old_mount =
        || Ok(cluster.run(&mut cluster.weft(&["cluster", "health"]))?.stdout.contains("old program in the mount"));
    cluster.wait(Check::Health, "`cluster health` to name the old mounts", names_old_mount)?;
    lock(&turn.life.hosts).iter_mut().try_for_each(|host| host.take_over(cluster))?;
    cluster.wait(Check::Health, "`cluster health` to name no old mount", || Ok(!names_old_mount()?))?;
    cluster.wait_for(Check::Recovery, "the feature level to rise", || {
        let features = cluster.query::<Value>(&["cluster", "status"])?["features"].take();
        Ok(if features["used"].is_u64() && features["used"] == features["known"] {
            Ok(())
        } else {
            Err(features.to_string())
        })
    })?;
    lock(&turn.life.history).runs_earlier_release = false;
    Ok(())
}

pub fn rotate_ca(turn: &mut Turn<'_>) -> Outcome {
    let outdate_copies = || turn.cluster.nodes().iter().for_each(|node| node.machine().copy_lacks_rotation = true);
    outdate_copies();
    turn.cluster.administer(&["cluster", "rotate-ca", "--yes"])?;
    // Another step may have taken one meanwhile.
    outdate_copies();
    Ok(())
}

pub fn revoke(turn: &mut Turn<'_>) -> Outcome {
    let cluster = turn.cluster;
    // A host that has not mounted when the certificate authority is replaced has to join again.
    let mut host = cluster.wait_for(Check::Command, "a third host to join and mount", || {
        let mut host = Host::join(cluster)?;
        Ok(if host.try_mount(cluster)? { Ok(host) } else { Err(format!("see {}.log", host.name)) })
    })?;
    let target = format!("of={}", host.mount_point.join(&host.name).display());
    let write = || cluster.run(Command::new("dd").args(["if=/dev/zero", &target, "count=1", "conv=fsync,notrunc"]));
    cluster.repeat(&format!("a write by {}", host.name), write)?;
    cluster.repeat("image list", || cluster.run(&mut cluster.weft_as(&host.identity, &["image", "list", VOLUME])))?;
    let is_unknown = |said: &str| said.contains("knows no identity");
    cluster.administer_unless(&["identity", "revoke", &host.name, "--yes"], is_unknown)?;
    cluster.wait(Check::Access, &format!("the mount of the revoked {} to fail", host.name), || {
        Ok(write()?.code.is_some_and(|code| code != 0))
    })?;
    host.kill()?;
    lock(&turn.life.history).revoked.push(host.identity);
    Ok(())
}

pub fn take_snapshot(turn: &Turn<'_>) -> Outcome {
    let (name, workload) = (format!("snapshot{}", turn.cluster.next_number()), &turn.life.workload);
    workload.ask(&Request::SnapshotBegins)?;
    turn.cluster.administer_unless(&["snapshot", "create", VOLUME, &name], |said| said.contains("already"))?;
    workload.ask(&Request::SnapshotTaken(name.clone()))?;
    lock(&turn.life.history).snapshots.push(name);
    Ok(())
}

pub fn delete_snapshot(turn: &Turn<'_>, name: &str) -> Outcome {
    lock(&turn.life.history).snapshots.retain(|kept| kept != name);
    turn.life.workload.ask(&Request::ForgetSnapshot(name.to_owned()))?;
    turn.cluster
        .administer_unless(&["snapshot", "delete", VOLUME, name, "--yes"], |said| said.contains("no snapshot"))
        .map(drop)
}

pub fn snapshot(turn: &mut Turn<'_>) -> Outcome {
    take_snapshot(turn)?;
    let mut snapshots = lock(&turn.life.history).snapshots.clone();
    let keep = turn.random.index(MOST_SNAPSHOTS + 1);
    while snapshots.len() > keep {
        turn.expect_progress()?;
        let name = snapshots.remove(turn.random.index(snapshots.len()));
        delete_snapshot(turn, &name)?;
    }
    Ok(())
}

/// The mounts stay, and the writers wait meanwhile.
pub fn new_subnet(turn: &mut Turn<'_>) -> Outcome {
    let (cluster, nodes) = (turn.cluster, turn.cluster.nodes());
    cluster.subnet.fetch_add(1, Ordering::Relaxed);
    let addresses: Vec<String> = nodes.iter().map(|_| cluster.address(cluster.next_number())).collect();
    let moves: Vec<String> = nodes.iter().zip(&addresses).map(|(node, to)| format!("{}={to}", node.name)).collect();
    note(format_args!("weft cluster readdress {}", moves.join(" ")));
    nodes.iter().try_for_each(|node| node.machine().stop())?;
    for (node, address) in nodes.iter().zip(addresses) {
        let mut machine = node.machine();
        let mut readdress = machine.weft(&["cluster", "readdress", "--dir", &machine.directory()])?;
        readdress.args(&moves);
        cluster.repeat("cluster readdress --dir", || cluster.run(&mut readdress))?;
        machine.note_address(address);
        machine.shut_down()?;
    }
    for node in &nodes {
        let mut machine = node.machine();
        machine.start().and_then(|()| machine.switch_on())?;
    }
    let mut identities = lock(&turn.life.hosts).each_ref().map(|host| host.identity.clone()).to_vec();
    identities.push(cluster.admin());
    // The revoked ones too, so that they reach the cluster and are refused by it.
    identities.extend(lock(&turn.life.history).revoked.clone());
    identities.iter().try_for_each(|identity| {
        let readdress = || cluster.run(cluster.weft_as(identity, &["cluster", "readdress"]).args(&moves));
        cluster.repeat("cluster readdress", readdress).map(drop)
    })
}
