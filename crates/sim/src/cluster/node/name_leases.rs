//! Namespace replies that the leader holds back until clients have returned their cached names.
//!
//! Drives the production `NameLeases` on simulated time. Must not know: which client caches what.

use super::{OnReply, watches};
use crate::failure::Oracle;
use crate::world::{MS, World};
use weft_meta::namespace::cached::Subject;
use weft_node::control::name_leases::{Asker, Barrier};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::names::Tenant;
use weft_types::NodeId;

/// Between two looks at the leader's clock, while an answer waits.
const LOOK_AGAIN: u64 = 10 * MS;

pub struct HeldAnswer {
    barrier: Barrier,
    reply: ControlReply,
    answer: OnReply,
}

/// The way back for a request that came to a leader in this term.
pub fn after_recalls(
    (at, term): (NodeId, u64),
    request: &ControlRequest,
    tenant: Option<Tenant>,
    answer: OnReply,
) -> OnReply {
    let (volume, subject) = match request {
        ControlRequest::Query { volume, query } => (*volume, Subject::of(query)),
        ControlRequest::Mutate { volume, .. } => (*volume, None),
        _ => return answer,
    };
    let asker = Asker { volume, tenant, subject };
    Box::new(move |world, reply| match reply {
        Some(reply) if world.mix.name_leases => hold_answer(world, (at, term), &asker, reply, answer),
        reply => answer(world, reply),
    })
}

fn hold_answer(world: &mut World, (at, term): (NodeId, u64), asker: &Asker, reply: ControlReply, answer: OnReply) {
    let Some(process) = world.cluster.nodes.get_mut(&at).and_then(|node| node.process.as_mut()) else { return };
    if process.term != Some(term) {
        return answer(world, Some(ControlReply::NotLeader { leader: None }));
    }
    let now = process.host.0.clock.read();
    match process.name_leases.answer(&world.cluster.metadata.view, asker, reply, now) {
        Ok((reply, barrier)) if process.name_leases.waits_until(&barrier, now).is_none() => answer(world, Some(reply)),
        Ok((reply, barrier)) => {
            process.held_answers.push(HeldAnswer { barrier, reply, answer });
            if process.held_answers.len() == 1 {
                watch_held_answers(world, at);
            }
            watches::answer_watches(world, at);
        }
        Err(error) => world.report.fail(Oracle::Integrity, format!("the metadata state cannot be read: {error}")),
    }
}

fn watch_held_answers(world: &mut World, at: NodeId) {
    world.after(LOOK_AGAIN, "held answers", move |world| {
        if release_answers(world, at) {
            watch_held_answers(world, at);
        }
    });
}

/// Whether some have to wait longer.
pub(super) fn release_answers(world: &mut World, at: NodeId) -> bool {
    let is_awake = world.cluster.is_awake(at);
    let Some(process) = world.cluster.process_mut(at) else { return false };
    let now = process.host.0.clock.read();
    let may_go = |held: &mut HeldAnswer| is_awake && process.name_leases.waits_until(&held.barrier, now).is_none();
    let going: Vec<HeldAnswer> = process.held_answers.extract_if(.., may_go).collect();
    let some_wait = !process.held_answers.is_empty();
    for held in going {
        (held.answer)(world, Some(held.reply));
    }
    some_wait
}
