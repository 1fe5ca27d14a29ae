//! Device classes, failure domains, quotas, I/O limits, external journals and the replication network, as an administrator sets them up.
//!
//! The machines have no device mapper, so `--encrypted` can only be refused here. The cluster test `provisioning::encryption` runs LUKS in a guest.

use super::commands::in_maintenance;
use crate::lifetime::operator;
use crate::lifetime::report::{Check, Doing, Outcome, note};
use crate::lifetime::rig::machine::Machine;
use crate::lifetime::rig::{Cluster, Node, VOLUME};
use crate::lifetime::round::Turn;
use crate::network::Cut;
use rustix::process::Signal;
use std::path::Path;

/// Repeats a command until it is refused for this reason.
fn expect_refusal(cluster: &Cluster, words: &[&str], reason: &str) -> Outcome {
    cluster.wait_for(Check::Command, &format!("`weft {}` to be refused", words.join(" ")), || {
        let answer = cluster.run(&mut cluster.weft(words))?;
        if answer.succeeded() {
            return Err(Check::Command.violated(format!("`weft {}` was not refused", words.join(" "))));
        }
        Ok(if answer.said().contains(reason) { Ok(()) } else { Err(answer.said()) })
    })
}

/// Another step may remove a disk meanwhile.
fn label(cluster: &Cluster, class_of: impl Fn(usize) -> &'static str) -> Outcome {
    cluster.disks()?.iter().enumerate().try_for_each(|(index, disk)| {
        let words = ["disk", "set", &disk.short_id(), "--class", class_of(index), "--no-wait"];
        cluster.administer_unless(&words, |said| said.contains("there is no disk")).map(drop)
    })
}

pub fn classes(turn: &mut Turn<'_>) -> Outcome {
    let (cluster, slow) = (turn.cluster, turn.random.index(3));
    let set = |class: &'static str| ["volume", "set", VOLUME, "--class", class, "--no-wait"];
    label(cluster, |index| if index == slow { "hdd" } else { "ssd" })?;
    cluster.administer(&set("prefer-ssd"))?;
    turn.expect_progress()?;
    turn.linger(5000);
    cluster.repeat("volume set --class hdd", || {
        label(cluster, |_| "hdd")?;
        cluster.run(&mut cluster.weft(&set("hdd")))
    })?;
    turn.expect_progress()?;
    expect_refusal(cluster, &["volume", "set", VOLUME, "--encrypted"], "encrypted")?;
    cluster.administer(&set("any")).map(drop)
}

/// From four nodes on, votes and replicas move. The racks go again, because later steps add and remove nodes without regard to them.
pub fn failure_domains(turn: &mut Turn<'_>) -> Outcome {
    let (cluster, first) = (turn.cluster, turn.random.index(3));
    let set = |node: &Node, domain: &str| {
        // Another step may remove the node meanwhile.
        let words = ["node", "set", node.name.as_str(), "--failure-domain", domain];
        cluster.administer_unless(&words, |said| said.contains("was removed")).map(drop)
    };
    let nodes = cluster.nodes();
    for (index, node) in nodes.iter().enumerate() {
        set(node, &format!("rack-{}", index.saturating_sub(first) % 3))?;
    }
    turn.expect_progress()?;
    turn.linger(5000);
    nodes.iter().try_for_each(|node| set(node, ""))
}

/// From four nodes on, the lost rack has two. They do not count as impaired, for health has said that the cluster survives their loss.
pub fn lose_rack(turn: &mut Turn<'_>) -> Outcome {
    const RACKS: usize = 3;
    let (cluster, mut nodes) = (turn.cluster, turn.cluster.nodes());
    let first = turn.random.index(nodes.len());
    nodes.rotate_left(first);
    let set = |node: &Node, rack: &str| {
        cluster.administer(&["node", "set", node.name.as_str(), "--failure-domain", rack]).map(drop)
    };
    nodes.iter().enumerate().try_for_each(|(index, node)| set(node, &format!("rack-{}", index % RACKS)))?;
    cluster.wait_for(Check::Recovery, "votes and replicas to spread over the racks", || {
        Ok(cluster.health()?.and_then(|health| {
            let mut findings = health.problems.into_iter().chain(health.warnings);
            let obstacle = findings.find(|finding| !health.healthy || finding.contains("loss of failure domain"));
            obstacle.map_or(Ok(()), Err)
        }))
    })?;
    let lost = || nodes.iter().step_by(RACKS);
    lost().for_each(|node| node.machine().signal(Signal::STOP));
    lost().try_for_each(|node| node.machine().cut_power())?;
    turn.expect_progress()?;
    lost().try_for_each(|node| node.machine().switch_on())?;
    nodes.iter().try_for_each(|node| set(node, ""))
}

/// The quota stays for the rest of the life.
pub fn quota(turn: &mut Turn<'_>) -> Outcome {
    turn.cluster.administer(&["volume", "set", VOLUME, "--quota", "1TiB"])?;
    let image = format!("{VOLUME}/too-large-{}", turn.cluster.next_number());
    expect_refusal(turn.cluster, &["image", "create", &image, "--size", "2TiB"], "no space")?;
    turn.expect_progress().map(drop)
}

pub fn limits(turn: &mut Turn<'_>) -> Outcome {
    turn.cluster.administer(&["image", "limit", VOLUME, "--iops", "20", "--bandwidth", "1MiB"])?;
    turn.linger(6000);
    turn.expect_progress()?;
    turn.cluster.administer(&["image", "limit", VOLUME, "--iops", "default", "--bandwidth", "default"]).map(drop)
}

/// The journal returns in the end: other accidents count on the data disk being one file system.
pub fn move_journal(turn: &mut Turn<'_>) -> Outcome {
    let node = turn.victim()?;
    let (directory, disk) = {
        let machine = node.machine();
        (machine.directory(), machine.data_path())
    };
    let apart = Path::new(&directory).with_file_name("journals").display().to_string();
    for to in [&apart, &disk] {
        turn.cluster.administer(&["node", "maintenance", "on", &node.name])?;
        turn.impair(&node);
        node.machine().stop()?;
        note(format_args!("weft disk move-journal {disk} --to {to}"));
        turn.cluster.repeat("disk move-journal", || {
            turn.cluster.on(&node, |machine| {
                std::fs::create_dir_all(&apart).doing("create the journals' directory")?;
                turn.cluster.run(&mut machine.weft(&[
                    "disk",
                    "move-journal",
                    &disk,
                    "--to",
                    to,
                    "--dir",
                    &directory,
                ])?)
            })
        })?;
        node.machine().start()?;
        // It is no longer impaired, and stays this step's.
        turn.release(&node);
        turn.claim(&node)?;
        turn.cluster.administer(&["node", "maintenance", "off", &node.name])?;
        operator::wait_until_healthy(turn.cluster)?;
        turn.cluster.wait(Check::Command, "`node info` to show where the journal is", || {
            let info = turn.cluster.run(&mut turn.cluster.weft(&["node", "info", &node.name]))?;
            Ok(info.succeeded() && info.stdout.contains(&apart) == (*to == apart))
        })?;
        turn.expect_progress()?;
    }
    Ok(())
}

fn replication_address(node: &Node) -> String {
    let number: u32 = node.name.trim_start_matches("box").parse().unwrap_or_default();
    format!("127.250.{}.{}", number / 250, number % 250 + 1)
}

/// The nodes keep their addresses. Those that join later have none.
pub fn second_network(turn: &mut Turn<'_>) -> Outcome {
    let cluster = turn.cluster;
    let is_member = |node: &Node| cluster.nodes().iter().any(|member| member.name == node.name);
    for node in cluster.nodes() {
        turn.claim(&node)?;
        if is_member(&node) {
            let address = replication_address(&node);
            let change =
                |machine: &mut Machine| machine.set("replication_listen", &address).and_then(|()| machine.stop());
            in_maintenance(turn, &node, change, Machine::start)?;
            operator::wait_until_healthy(cluster)?;
        }
    }
    let addresses: Vec<String> = cluster.nodes().iter().map(|node| replication_address(node)).collect();
    note("the replication network fails");
    let cuts: Vec<Cut> = addresses.iter().map(|address| Cut::from(address)).collect();
    turn.expect_progress()?;
    cluster.wait(Check::Health, "`cluster health` to report the replication network", || {
        Ok(cluster.run(&mut cluster.weft(&["cluster", "health"]))?.stdout.contains("the replication network failed"))
    })?;
    drop(cuts);
    Ok(())
}
