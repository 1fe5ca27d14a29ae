//! Accidents in which nothing fails: a disk hangs or is slow, a link loses packets or flaps, or a host reaches only some nodes.

use crate::lifetime::lock;
use crate::lifetime::report::{Outcome, note};
use crate::lifetime::rig::Node;
use crate::lifetime::round::{Symptom, Turn};
use crate::network::Cut;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The other step of a pair may have to unmount the disk before this one ends.
const LONGEST_HANG_IN_A_PAIR: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(50);

/// Runs `harm` again and again while the accident lasts. `harm` gets to know whether it is over.
fn endure_while(
    turn: &mut Turn<'_>,
    node: Arc<Node>,
    symptom: Symptom<'_>,
    harm: impl Fn(&dyn Fn() -> bool) -> Outcome + Sync,
) -> Outcome {
    let (has_ended, cluster) = (AtomicBool::new(false), turn.cluster);
    // Beside another accident the sick one may be no worse than its peers.
    let symptom = if turn.is_alone() { symptom } else { Symptom::None };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let is_over = || has_ended.load(Ordering::Relaxed) || cluster.violation.get().is_some();
            while !is_over() {
                cluster.record(harm(&is_over));
            }
        });
        let endured = turn.endure(&[node], symptom);
        has_ended.store(true, Ordering::Relaxed);
        endured
    })
}

fn wait(time: Duration, is_over: &dyn Fn() -> bool) {
    let began = Instant::now();
    while began.elapsed() < time && !is_over() {
        sleep(POLL);
    }
}

/// The device of a data disk answers nothing for `stall`, and then works for `respite`.
fn stall_disk(turn: &mut Turn<'_>, stall: Duration, respite: Duration) -> Outcome {
    let node = turn.victim_among(|node| node.machine().has_separate_disk())?;
    turn.impair(&node);
    let (path, device) =
        turn.cluster.on(&node, |machine| Ok((machine.data_path(), machine.filesystems[1].device()?)))?;
    endure_while(turn, node, Symptom::Sick(&path), |is_over| {
        let stalled = device.stall()?;
        wait(stall, is_over);
        drop(stalled);
        wait(respite, is_over);
        Ok(())
    })
}

pub fn hung_disk(turn: &mut Turn<'_>) -> Outcome {
    let stall = if turn.is_alone() { Duration::MAX } else { LONGEST_HANG_IN_A_PAIR };
    stall_disk(turn, stall, LONGEST_HANG_IN_A_PAIR)
}

pub fn slow_disk(turn: &mut Turn<'_>) -> Outcome {
    stall_disk(turn, Duration::from_millis(600), Duration::ZERO)
}

/// Health names the slow disk all the same.
pub fn no_quarantine(turn: &mut Turn<'_>) -> Outcome {
    turn.cluster.administer(&["cluster", "quarantine", "off"])?;
    let endured = slow_disk(turn);
    turn.cluster.administer(&["cluster", "quarantine", "on"])?;
    endured
}

pub fn packet_loss(turn: &mut Turn<'_>) -> Outcome {
    let node = turn.victim()?;
    turn.impair(&node);
    let address = node.machine().address.clone();
    endure_while(turn, node, Symptom::Sick("loses packets"), |is_over| {
        let _loss = Cut::lossy(&address, 20);
        wait(Duration::MAX, is_over);
        Ok(())
    })
}

pub fn flapping_link(turn: &mut Turn<'_>) -> Outcome {
    let node = turn.victim()?;
    turn.impair(&node);
    let (address, down) =
        (node.machine().address.clone(), Duration::from_millis(if turn.coin() { 1500 } else { 4000 }));
    endure_while(turn, node, Symptom::Sick("quarantine"), |is_over| {
        let cuts = [Cut::from(&address), Cut::to(&address)];
        wait(down, is_over);
        drop(cuts);
        wait(Duration::from_secs(10), is_over);
        Ok(())
    })
}

pub fn half_cut_host(turn: &mut Turn<'_>) -> Outcome {
    let (node, which, way) = (turn.victim()?, turn.random.index(2), turn.random.index(3));
    turn.impair(&node);
    let (host, address) = (lock(&turn.life.hosts)[which].address.clone(), node.machine().address.clone());
    let directions = [(&host, &address), (&address, &host)];
    let directions = directions.iter().enumerate().filter(|(at, _)| *at != way).map(|(_, direction)| direction);
    let cuts: Vec<Cut> = directions
        .inspect(|(from, to)| note(format_args!("nothing gets from {from} to {to}")))
        .map(|(from, to)| Cut::between(from, to))
        .collect();
    // A host that needs nothing of the node does not notice.
    turn.endure(&[node], Symptom::None)?;
    drop(cuts);
    Ok(())
}
