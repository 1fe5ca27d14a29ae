//! Drives the production data plane of a node: runs its turns, and carries out its messages, replies, jobs and timers.
//!
//! Must not know: how data is replicated.

use super::shards::{Shard, Shards, shard_at};
use super::{CHECKPOINT_US, OnData, control, process};
use crate::cluster::host::{Out, PoolState, SimReplier};
use crate::cluster::network::End;
use crate::cluster::{links, network};
use crate::failure::Oracle;
use crate::oracles::answers::moved_away;
use crate::oracles::replication;
use crate::world::{MS, US, World};
use crate::{hooks, pairs};
use bytes::Bytes;
use std::rc::Rc;
use tokio::sync::oneshot;
use weft_node::data::Speaker;
use weft_node::data::host::CallAnswer;
use weft_proto::data::{DataReply, DataRequest};
use weft_types::{DataError, NodeId, ShardIndex};

const HUNG_JOB_POLL: u64 = 50 * MS;

/// A node, the life of its process, and one of its shards.
pub type Port = (NodeId, u64, ShardIndex);

/// Lets something happen to a node's data side, now or when it is awake, if the process is still the same.
pub fn turn_at(world: &mut World, id: NodeId, life: u64, act: impl FnOnce(&mut World, &Shards) + 'static) {
    if world.cluster.life_of(id) != Some(life) {
        return;
    }
    let Some(node) = world.cluster.nodes.get(&id) else { return };
    if node.paused_until > world.now() {
        let at = node.paused_until;
        return world.at(at, "woken", move |world| turn_at(world, id, life, act));
    }
    let Some(process) = &node.process else { return };
    let turn = process.turn.clone();
    // Oracles and jobs share this thread, and their work is no part of a turn.
    weft_store::owner_thread::take_visits();
    act(world, &turn);
    if world.mix.batch_us == 0 {
        turn.settle();
        drain_outbox(world, id, life);
    } else if let Some(process) = world.cluster.process_mut(id)
        && !process.settling
    {
        process.settling = true;
        let delay = world.random.below(world.mix.batch_us * US);
        world.after(delay, "settle", move |world| settle(world, id, life));
    }
}

fn settle(world: &mut World, id: NodeId, life: u64) {
    let Some(process) = world.cluster.nodes.get_mut(&id).filter(|n| n.life == life).and_then(|n| n.process.as_mut())
    else {
        return;
    };
    process.settling = false;
    let turn = process.turn.clone();
    turn.settle();
    drain_outbox(world, id, life);
}

/// Empties a process's outbox.
pub(super) fn drain_outbox(world: &mut World, id: NodeId, life: u64) {
    loop {
        let now = world.now();
        let Some(process) = world.cluster.nodes.get(&id).filter(|n| n.life == life).and_then(|n| n.process.as_ref())
        else {
            return;
        };
        let host = process.host.clone();
        if host.0.tasks.run(now) {
            process.turn.settle();
        }
        if world.cluster.nodes.get(&id).is_some_and(|n| n.disk.is_off()) {
            world.report.say(|| format!("the power of node {id} fails within an operation"));
            return process::power_off(world, id);
        }
        let outs = std::mem::take(&mut *host.0.outbox.borrow_mut());
        if outs.is_empty() {
            break;
        }
        for out in outs {
            dispatch(world, id, life, out);
        }
    }
    if let Some(process) = world.cluster.process_mut(id) {
        process.moved_away = process.turn.all().flat_map(moved_away).collect();
        let broken = process.host.all_is_out();
        if let Some(what) = broken {
            world.report.fail(Oracle::Membership, format!("node {id}: {what}"));
        }
    }
    hooks::turn_ended(world, id);
    control::drain_reports(world, id, life);
    hooks::turn_reported(world, id);
    arm_timer(world, id, life);
}

fn dispatch(world: &mut World, id: NodeId, life: u64, out: Out) {
    match out {
        Out::Envelope { link, envelope } => {
            replication::check_commit_point(&world.cluster, &mut world.report, id, &envelope);
            links::transmit(world, link, envelope);
        }
        Out::Reply { request, result, payload } => answer_data(world, id, request, Some((result, payload))),
        Out::NoReply { request } => answer_data(world, id, request, None),
        Out::Call { link, request, payload, deadline, answer } => {
            let Some(peer) = links::other_end(&world.cluster, link) else { return };
            call_node(world, id, life, peer, (request, payload), deadline, answer);
        }
        Out::Job { pool, job } => start_job(world, id, life, pool, job),
    }
}

/// A job that comes while the disk hangs begins when the disk answers again.
fn start_job(world: &mut World, id: NodeId, life: u64, pool: Rc<PoolState>, job: u64) {
    let hangs = world.cluster.node(id).is_some_and(|node| node.disk_hangs_until > world.now());
    pool.hold(job, hangs);
    if hangs && world.cluster.life_of(id) == Some(life) {
        return world.after(HUNG_JOB_POLL, "hung job", move |world| start_job(world, id, life, pool, job));
    }
    let slow = world.cluster.nodes.get(&id).map_or(1, |n| n.slowness);
    let is_checkpoint_thread = pool.name == "weft-checkpoint";
    if is_checkpoint_thread && world.cluster.life_of(id) == Some(life) {
        pairs::local::job_begins(world, id);
    }
    let usual = if is_checkpoint_thread { CHECKPOINT_US } else { world.mix.disk_us };
    let takes = world.between(usual * US / 4, usual * US) * slow;
    if pool.name == "weft-write" {
        world.report.count("jobs of writers");
    }
    // The work is done early or late within the time that it takes.
    let runs = if world.random.chance(50) { 0 } else { takes };
    let running = Rc::clone(&pool);
    world.after(runs, "job", move |world| {
        if world.cluster.life_of(id) == Some(life) {
            if is_checkpoint_thread {
                pairs::local::run_job(world, id, || running.run(job));
            } else {
                running.run(job);
            }
            world.oracles.space.sample_fullness(&world.mix, &mut world.cluster, id);
            if world.cluster.nodes.get(&id).is_some_and(|n| n.disk.is_off()) {
                process::power_off(world, id);
            }
        }
    });
    world.after(takes, "job done", move |world| {
        shard_at(world, id, life, pool.shard, move |world, turn| {
            if is_checkpoint_thread {
                pairs::local::job_ended(world, id);
            }
            if let Some(completion) = pool.finish(job) {
                turn.complete(completion);
            }
        });
    });
}

fn answer_data(world: &mut World, id: NodeId, request: u64, answer: Option<(Result<DataReply, DataError>, Bytes)>) {
    let Some(process) = world.cluster.process_mut(id) else { return };
    if let Some((shard, body, done)) = process.requests.remove(&request) {
        if let (Some((result, _)), Some(shard)) = (&answer, process.turn.get(shard).cloned()) {
            world.oracles.answers.check_answer(&world.mix, &world.cluster, &mut world.report, &shard, &body, result);
        }
        if let (DataRequest::Tidy(step), Some((Err(DataError::NoSpace), _))) = (&body, &answer) {
            pairs::logged::step_lacks_space(world, id, step);
        }
        done(world, answer);
    }
}

/// A request arrives at a node's data port. `done` is called at that node, at most once.
pub fn data_request(
    world: &mut World,
    to: NodeId,
    life: u64,
    body: DataRequest,
    payload: Bytes,
    from: Speaker,
    done: OnData,
) {
    shard_request(world, (to, life, ShardIndex::FIRST), body, payload, from, done);
}

/// The same at the port of any shard.
pub fn shard_request(
    world: &mut World,
    (to, life, shard): Port,
    body: DataRequest,
    payload: Bytes,
    from: Speaker,
    done: OnData,
) {
    shard_at(world, to, life, shard, move |world, turn| {
        let Some(process) = world.cluster.process_mut(to) else { return };
        process.last_ticket += 1;
        let request = process.last_ticket;
        process.requests.insert(request, (shard, body.clone(), done));
        let replier = SimReplier::new(request, process.host.clone());
        turn.request(body, payload, replier, from);
    });
}

fn call_node(
    world: &mut World,
    from: NodeId,
    life: u64,
    to: Port,
    (request, payload): (DataRequest, Bytes),
    deadline: std::time::Duration,
    answer: oneshot::Sender<CallAnswer>,
) {
    world.report.add("calls between shards", u64::from(from == to.0));
    let attempt = world.oracles.copies.read_began(world.now(), &mut world.report, from, life, &request);
    let (a, b) = (End::Node(from), End::Node(to.0));
    let slot = Rc::new(std::cell::RefCell::new(Some(answer)));
    let late = Rc::clone(&slot);
    let deadline = u64::try_from(deadline.as_nanos()).unwrap_or(0);
    world.after(deadline, "call deadline", move |world| {
        // Dropping it ends the wait.
        if late.borrow_mut().take().is_some() {
            world.oracles.copies.read_ended(attempt);
            turn_at(world, from, life, |_, _| {});
        }
    });
    network::send(world, a, b, "call", move |world| {
        let back: OnData = Box::new(move |world, result| {
            network::send(world, b, a, "call answer", move |world| {
                if let Some(answer) = slot.borrow_mut().take() {
                    world.oracles.copies.read_ended(attempt);
                    // The asker may be gone.
                    let _ = answer.send(result);
                }
                turn_at(world, from, life, |_, _| {});
            });
        });
        shard_request(world, to, request, payload, Speaker::Node, back);
    });
}

fn arm_timer(world: &mut World, id: NodeId, life: u64) {
    let now = world.now();
    let Some(process) = world.cluster.process_mut(id) else { return };
    let release = process
        .turn
        .awake()
        .filter_map(Shard::next_release_in)
        .min()
        .map(|wait| now + u64::try_from(wait.as_nanos()).unwrap_or(0) + 10 * US);
    let timer = process.host.0.tasks.next_timer();
    let Some(at) = [release, timer].into_iter().flatten().min() else { return };
    if process.timer.is_some_and(|armed| armed <= at && armed > now) {
        return;
    }
    process.timer = Some(at.max(now + 1));
    world.at(at.max(now + 1), "timer", move |world| turn_at(world, id, life, |_, _| {}));
}
