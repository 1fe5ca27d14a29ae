//! What happens to nodes without anybody wanting it.

use crate::lifetime::lock;
use crate::lifetime::operator;
use crate::lifetime::report::{Doing, Outcome, note};
use crate::lifetime::rig::Node;
use crate::lifetime::rig::machine::{Damage, Machine};
use crate::lifetime::round::{Symptom, Turn};
use crate::lifetime::workload::Request;
use crate::network::Cut;
use rustix::process::{Signal, kill_process};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;
use weft_tests::random::Random;

pub fn crash(turn: &mut Turn<'_>) -> Outcome {
    let node = turn.victim()?;
    turn.impair(&node);
    let worker = node.machine().worker();
    match worker.filter(|_| turn.coin()) {
        Some(worker) => drop(kill_process(worker, Signal::KILL)),
        None => node.machine().kill()?,
    }
    turn.endure(&[node], Symptom::None)
}

/// The second kill may hit the recovery from the first.
pub fn crash_mount(turn: &mut Turn<'_>) -> Outcome {
    for _ in 0..3 {
        let which = turn.random.index(2);
        for signal in [if turn.random.index(6) == 0 { Signal::STOP } else { Signal::KILL }, Signal::KILL]
            .into_iter()
            .take(1 + usize::from(turn.coin()))
        {
            let worker = lock(&turn.life.hosts)[which].worker();
            // It may be gone already.
            let _ = worker.map(|worker| kill_process(worker, signal));
            turn.linger(300);
        }
        turn.expect_progress()?;
    }
    Ok(())
}

fn switch_off_one(turn: &mut Turn<'_>, switch_off: fn(&mut Machine) -> Outcome) -> Outcome {
    let node = turn.victim()?;
    turn.impair(&node);
    switch_off(&mut node.machine())?;
    turn.endure(std::slice::from_ref(&node), Symptom::Down)?;
    node.machine().switch_on()
}

pub fn reboot(turn: &mut Turn<'_>) -> Outcome {
    switch_off_one(turn, Machine::shut_down)
}

pub fn power_cut(turn: &mut Turn<'_>) -> Outcome {
    switch_off_one(turn, Machine::cut_power)
}

/// First `signal` reaches all nodes at once. They boot one after the other, in a drawn order.
fn switch_off_all(turn: &mut Turn<'_>, signal: Option<Signal>, switch_off: fn(&mut Machine) -> Outcome) -> Outcome {
    let mut nodes = turn.cluster.nodes();
    nodes.iter().for_each(|node| turn.impair(node));
    if let Some(signal) = signal {
        nodes.iter().for_each(|node| node.machine().signal(signal));
    }
    std::thread::scope(|scope| {
        for node in &nodes {
            scope.spawn(|| turn.cluster.record(switch_off(&mut node.machine())));
        }
    });
    turn.endure(&nodes, Symptom::None)?;
    while !nodes.is_empty() {
        nodes.swap_remove(turn.random.index(nodes.len())).machine().switch_on()?;
        turn.linger(1000);
    }
    Ok(())
}

pub fn reboot_all(turn: &mut Turn<'_>) -> Outcome {
    switch_off_all(turn, None, Machine::shut_down)
}

pub fn power_cut_all(turn: &mut Turn<'_>) -> Outcome {
    switch_off_all(turn, Some(Signal::STOP), Machine::cut_power)
}

pub fn pause(turn: &mut Turn<'_>) -> Outcome {
    let node = turn.victim()?;
    turn.impair(&node);
    node.machine().signal(Signal::STOP);
    turn.endure(std::slice::from_ref(&node), Symptom::Down)?;
    node.machine().signal(Signal::CONT);
    Ok(())
}

/// The node is stopped and continued in turn, which takes no processor time from anybody else. Some gaps are longer than its lease.
pub fn starve(turn: &mut Turn<'_>) -> Outcome {
    let node = turn.victim()?;
    turn.impair(&node);
    let (is_over, mut random) = (AtomicBool::new(false), Random::new(turn.random.next_u64()));
    let longest_gap_ms = [300, 1000, 3000][random.index(3)];
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                node.machine().signal(Signal::STOP);
                sleep(Duration::from_millis(random.index(longest_gap_ms) as u64));
                node.machine().signal(Signal::CONT);
                sleep(Duration::from_millis(longest_gap_ms as u64 / 5));
            }
        });
        let endured = turn.endure(std::slice::from_ref(&node), Symptom::None);
        is_over.store(true, Ordering::Relaxed);
        endured
    })
}

pub fn partition(turn: &mut Turn<'_>) -> Outcome {
    let node = turn.victim()?;
    turn.impair(&node);
    let address = node.machine().address.clone();
    let others = turn.cluster.nodes().into_iter().filter(|other| other.name != node.name);
    let others: Vec<String> = others.map(|other| other.machine().address.clone()).collect();
    let link = |other: &String| [Cut::between(&address, other), Cut::between(other, &address)];
    let (how, cuts, symptom) = match turn.random.index(5) {
        0 => ("from everybody", vec![Cut::from(&address), Cut::to(&address)], Symptom::Down),
        1 => ("for what it sends", vec![Cut::from(&address)], Symptom::Down),
        2 => ("for what it receives", vec![Cut::to(&address)], Symptom::None),
        // A node that joins meanwhile is not cut off from it.
        3 => ("from the nodes, but not from the hosts", others.iter().flat_map(link).collect(), Symptom::None),
        _ => ("from one node", link(&others[turn.random.index(others.len())]).into(), Symptom::None),
    };
    note(format_args!("{} is cut off {how}", node.name));
    turn.endure(&[node], symptom)?;
    drop(cuts);
    Ok(())
}

pub fn full_disk(turn: &mut Turn<'_>) -> Outcome {
    let (node, wants_data_disk, wants_inodes) = (turn.victim()?, turn.coin(), turn.coin());
    turn.impair(&node);
    turn.life.workload.ask(&Request::AllowNoSpace(true))?;
    let (at, holds_data) = turn.cluster.on(&node, |machine| {
        machine.damage = Some(Damage::Transient);
        let at = if wants_data_disk { machine.filesystems.len() - 1 } else { 0 };
        let filesystem = &machine.filesystems[at];
        if wants_inodes && at > 0 && filesystem.has_few_inodes() {
            note(format_args!("{} runs out of inodes", filesystem.mount_point.display()));
            filesystem.use_up_inodes()?;
        } else {
            note(format_args!("{} is filled", filesystem.mount_point.display()));
            filesystem.fill()?;
        }
        Ok((at, at == machine.filesystems.len() - 1))
    })?;
    turn.endure(std::slice::from_ref(&node), if holds_data { Symptom::Problem } else { Symptom::None })?;
    turn.cluster.on(&node, |machine| machine.filesystems[at].free())
}

pub fn new_address(turn: &mut Turn<'_>) -> Outcome {
    let (node, address) = (turn.victim()?, turn.cluster.address(turn.cluster.next_number()));
    turn.impair(&node);
    note(format_args!("{} moves to {address}", node.name));
    turn.cluster.on(&node, |machine| {
        machine.stop()?;
        machine.set_address(address.clone())
    })?;
    turn.endure(std::slice::from_ref(&node), Symptom::None)?;
    node.machine().start()
}

pub fn revert(turn: &mut Turn<'_>) -> Outcome {
    let has_copy = |node: &Node| node.machine().has_copy();
    let with_old_copy = if turn.coin() { turn.victim_among(has_copy).ok() } else { None };
    let node = if let Some(node) = with_old_copy {
        turn.cluster.tally.event("reverts to a copy from an earlier round", 1);
        node
    } else {
        let node = turn.victim()?;
        // The copy stops the node for a moment.
        turn.impair(&node);
        turn.cluster.on(&node, Machine::take_copy)?;
        node
    };
    // The node acknowledges writes and commits that the copy lacks. Another accident lasts until this one has struck.
    turn.expect_progress()?;
    turn.impair(&node);
    {
        let mut machine = node.machine();
        let count = if turn.coin() { machine.filesystems.len() } else { 1 };
        note(format_args!("{count} of {} file systems of {} are reverted", machine.filesystems.len(), node.name));
        machine.cut_power()?;
        machine.damage = Some(Damage::Metadata);
        machine.put_copy_back(count)?;
        machine.switch_on()?;
    }
    turn.endure(&[node], Symptom::None)
}

pub fn wipe(turn: &mut Turn<'_>) -> Outcome {
    let node = turn.victim()?;
    turn.impair(&node);
    turn.cluster.on(&node, |machine| {
        machine.stop()?;
        machine.damage = Some(Damage::Metadata);
        std::fs::remove_dir_all(Path::new(&machine.directory()).join("raft")).doing("delete the metadata")?;
        machine.start()
    })?;
    turn.endure(&[node], Symptom::Down)
}

pub fn dead_disk(turn: &mut Turn<'_>) -> Outcome {
    let node = turn.victim_among(|node| node.machine().has_separate_disk())?;
    turn.impair(&node);
    let path = node.machine().data_path();
    {
        let mut machine = node.machine();
        machine.damage = Some(Damage::Disk);
        machine.filesystems[1].is_dead = true;
        machine.filesystems[1].shut_down()?;
    }
    turn.linger(2000);
    let mut machine = node.machine();
    match turn.random.index(3) {
        0 => note(format_args!("{} goes on running", node.name)),
        1 => {
            note(format_args!("{} is restarted with its dead disk", node.name));
            machine.stop().and_then(|()| machine.start())?;
        }
        _ => {
            note(format_args!("{} is rebooted without its disk", node.name));
            machine.shut_down().and_then(|()| machine.switch_on())?;
        }
    }
    drop(machine);
    turn.endure(&[node], Symptom::Disk(&path))
}

pub fn system_eio(turn: &mut Turn<'_>) -> Outcome {
    let node = turn.victim()?;
    turn.impair(&node);
    turn.cluster.on(&node, |machine| {
        machine.damage = Some(if machine.has_separate_disk() { Damage::Transient } else { Damage::Disk });
        machine.filesystems[0].shut_down()
    })?;
    turn.endure(std::slice::from_ref(&node), Symptom::Problem)?;
    let mut machine = node.machine();
    machine.cut_power()?;
    machine.switch_on()
}

pub fn replace_node(turn: &mut Turn<'_>) -> Outcome {
    let node = turn.victim()?;
    turn.impair(&node);
    node.machine().cut_power()?;
    turn.endure(std::slice::from_ref(&node), Symptom::Down)?;
    if turn.coin() {
        operator::remove_node(turn.cluster, &node)?;
        operator::join_node(turn.cluster, &mut turn.random).map(drop)
    } else {
        operator::join_node(turn.cluster, &mut turn.random)?;
        operator::remove_node(turn.cluster, &node)
    }
}
