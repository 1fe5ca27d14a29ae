//! The operations of a client's threads and tasks: submitting them, and reporting each outcome to the oracles.
//!
//! Guarantees: an operation that was not answered stays open in the history for ever.

use super::private_blocks::Step;
use super::registers::read;
use super::sim_session::{Answer, Files, Who};
use super::{
    BLOCKS, CHUNKS, FIRST_OBJECT, REGISTER_OBJECTS, churn, client, dentry_cache, directory_race, growing, images,
    locks, names, private_blocks, read_ahead, registers, shared_flushes, sim_session, small_files,
    snapshot_consistency, value_of,
};
use crate::failure::Oracle;
use crate::faults::triggers;
use crate::faults::triggers::Moment;
use crate::oracles::history::Place;
use crate::oracles::replication::Acknowledged;
use crate::oracles::{history, lone_replicas, replication, space};
use crate::world::{MS, World};
use std::collections::BTreeMap;
use std::rc::Rc;
use tokio::sync::oneshot;
use weft_client::core::{Event, Operation, Outcome, Ticket};
use weft_types::{ErrorKind, InodeNumber, ObjectId, PgId, SessionId};

pub(super) enum Op {
    Write {
        value: u64,
        places: Vec<Place>,
    },
    Read {
        object: u64,
        chunk: u32,
        block: u16,
    },
    Flush {
        covers: Vec<(Place, u64, u64)>,
        acknowledged: BTreeMap<PgId, Acknowledged>,
    },
    Churn {
        /// Object, group and generation of a truncation.
        cut: Option<(u64, PgId, u64)>,
        /// Object of a write or discard.
        changes: Option<u64>,
        what: String,
    },
    /// Of a thread that has blocks of its own.
    Private(Step),
    /// Sent at the same time as the operation that the thread waits for.
    Beside,
    /// Of a task, which is told what came of it.
    Other(&'static str),
    /// The same, of a change of a file in this group.
    FileChange(InodeNumber, PgId),
    /// The same, of a flush that has to cover this.
    FileFlush(BTreeMap<PgId, Acknowledged>),
    /// Asked by the check in the end.
    Final {
        object: u64,
        chunk: u32,
        block: u16,
    },
}

impl Op {
    pub(super) fn name(&self) -> String {
        match self {
            Self::Write { value, places } => format!("write of {value} at {places:?}"),
            Self::Read { object, chunk, block } => format!("read of {object}, {chunk}, {block}"),
            Self::Flush { .. } => "flush".to_owned(),
            Self::Churn { what, .. } => what.clone(),
            Self::Private(step) => format!("{step:?}"),
            Self::Beside => "discard beside a write".to_owned(),
            Self::Other(what) => (*what).to_owned(),
            Self::FileChange(inode, pg) => format!("change of file {inode} in group {pg}"),
            Self::FileFlush(_) => "flush of a file".to_owned(),
            Self::Final { object, chunk, block } => format!("last read of {object}, {chunk}, {block}"),
        }
    }
}

pub(super) struct Running {
    pub(super) op: Op,
    pub(super) thread: usize,
    pub(super) start: u64,
    /// When a node last refused it as overloaded.
    pub(super) refused: u64,
    /// A task that is told what came of it; others are of a thread.
    pub(super) answer: Option<oneshot::Sender<Answer>>,
}

/// Starts what this seed's clients do with files.
pub(super) fn start_file_workloads(world: &mut World, files: &Rc<Files>) {
    let subjects = world.mix.subjects;
    if subjects.lock_owners > 0 {
        locks::start(files, subjects);
    }
    if subjects.namers > 0 {
        names::start(files.session(), subjects.namers);
    }
    if subjects.writers > 0 {
        growing::start(files, subjects);
    }
    // Like a mount, a session whose files others want has to listen for recalls. The writers start that themselves.
    if subjects.writers == 0
        && (world.mix.snapshots
            || world.mix.flushers
            || world.mix.quotas
            || world.mix.io_limits
            || world.mix.shared_reads)
    {
        weft_client::files::upkeep::start(files);
    }
    if world.mix.snapshots {
        images::start(files);
        snapshot_consistency::start(files);
    }
    if world.mix.paired_fault.is_some() {
        images::prune::start(files);
    }
    if world.mix.name_leases && !world.mix.is_long() {
        directory_race::start(files.session());
        small_files::start(files);
    }
    if world.mix.kernels && !world.mix.is_long() {
        dentry_cache::start(files.session());
        read_ahead::start(files);
    }
    if world.mix.flushers {
        shared_flushes::start(files);
    }
    if world.mix.quotas {
        super::limited_files::start_filling(files);
    }
    if world.mix.io_limits {
        super::limited_files::start_limited_writes(files);
    }
    if world.mix.local_reads {
        super::local_reads::turn_on(world, files);
    }
    if world.mix.shared_reads {
        super::local_reads::start_shared_reads(files);
    }
    sim_session::run_tasks(world, files.session().who);
}

pub(super) fn next_operation(world: &mut World, index: usize, life: u64, thread: usize) {
    let think = world.mix.think_ms * MS;
    let delay = world.random.below(think + 1);
    world.after(delay, "operation", move |world| {
        client::client_at(world, index, life, move |world| begin_operation(world, index, life, thread));
    });
}

fn begin_operation(world: &mut World, index: usize, life: u64, thread: usize) {
    if world.faults.are_over() {
        return;
    }
    let Some(client) = world.workloads.clients.get(index).filter(|c| c.life == life) else { return };
    let Some(session) = &client.session else { return };
    if session.core.is_fenced() || client.threads[thread].busy {
        return;
    }
    let (id, volume) = (session.id, session.volume);
    if thread < world.mix.threads_with_private_blocks && index >= world.mix.reading_clients {
        let (first, step, operation) = world.workloads.private.choose(
            &world.mix,
            &mut world.random,
            &mut world.report,
            (index, life, thread),
            volume,
        );
        world.report.say(|| format!("client {index} thread {thread}: {step:?}"));
        if let Some(first) = first {
            submit(world, index, life, id, thread, Op::Beside, first);
        }
        return submit(world, index, life, id, thread, Op::Private(step), operation);
    }
    let (op, operation) = registers::choose(world, id, volume, index, thread);
    churn::query_object_end(world, index, &operation);
    world.report.say(|| format!("client {index} thread {thread}: {}", op.name()));
    submit(world, index, life, id, thread, op, operation);
}

pub(super) fn submit(
    world: &mut World,
    index: usize,
    life: u64,
    id: SessionId,
    thread: usize,
    op: Op,
    operation: Operation,
) {
    let start = world.now();
    let Some(session) = world.workloads.session(index, life, id) else { return };
    session.next_ticket += 1;
    let ticket = Ticket(session.next_ticket);
    session.running.insert(ticket, Running { op, thread, start, refused: 0, answer: None });
    if let Some(thread) = world.workloads.clients.get_mut(index).and_then(|c| c.threads.get_mut(thread)) {
        thread.busy = true;
    }
    client::step_client(world, index, life, id, Event::Submit { ticket, file: None, operation });
}

pub(super) fn operation_done(
    world: &mut World,
    index: usize,
    life: u64,
    id: SessionId,
    ticket: Ticket,
    result: Result<Outcome, ErrorKind>,
) {
    let now = world.now();
    world.report.note(if result.is_ok() { "answered" } else { "refused" }, ticket.0);
    let Some(session) = world.workloads.session(index, life, id) else { return };
    let Some(Running { op, thread, start, answer, .. }) = session.running.remove(&ticket) else { return };
    if matches!(op, Op::Beside) {
        return;
    }
    let told = answer.is_some().then(|| result.clone());
    world.report.say(|| {
        let outcome = result.as_ref().map_or_else(|error| format!("{error:?}"), |_| "done".to_owned());
        format!("client {index} thread {thread}: {}: {outcome}", op.name())
    });
    if let Some(thread) = world.workloads.clients.get_mut(index).and_then(|c| c.threads.get_mut(thread)) {
        thread.busy = false;
    }
    if let (Op::Final { object, .. }, Ok(Outcome::Read(bytes))) = (&op, &result)
        && *object >= locks::FIRST_CELL
    {
        check_locked_block(world, *object, bytes);
    }
    match (op, result) {
        (Op::Write { value, places }, result) => write_done(world, value, &places, start, result.map(|_| ())),
        (Op::Read { object, chunk, block }, Ok(Outcome::Read(bytes)))
        | (Op::Final { object, chunk, block }, Ok(Outcome::Read(bytes))) => {
            world.report.count("reads");
            if let Some(pg) = history::pg_of_place(&world.cluster, &(object, chunk, block, 0)) {
                world.oracles.forced_replicas.check_served(&world.cluster, &mut world.report, pg, start);
            }
            world.oracles.history.record_read(world.now(), &mut world.report, (object, chunk, block), &bytes, start);
        }
        (Op::Flush { covers, acknowledged }, Ok(Outcome::Flushed(answers))) => {
            let told = flush_done(world, index, thread, now, covers, &answers);
            check_flush_durable(world, told, &acknowledged, &answers);
        }
        (Op::FileFlush(covers), Ok(_)) => covers
            .into_iter()
            .for_each(|(pg, last)| replication::check_flush(&world.cluster, &mut world.report, pg, last)),
        (Op::Private(step), result) => private_blocks::answered(world, (index, life, thread), step, start, result),
        (Op::Read { .. } | Op::Final { .. }, Err(ErrorKind::Io(why))) => {
            lone_replicas::check_failed_read(&world.oracles.ledger, &mut world.report, start, &why);
        }
        (Op::Churn { cut: Some((object, pg, generation)), .. }, Ok(_)) => {
            world.workloads.churn.truncation_answered(object, pg, generation);
            replication::check_truncation(&world.cluster, &mut world.report, pg, ObjectId(FIRST_OBJECT + object));
            triggers::fire(world, Moment::Truncated, Some(pg), None);
        }
        (Op::Churn { changes: Some(object), .. }, Ok(_)) => {
            world.workloads.churn.change_answered(object);
        }
        (_, Err(ErrorKind::NoSpace)) => world.report.count("ENOSPC"),
        _ => {}
    }
    if let (Some(answer), Some(result)) = (answer, told) {
        // Its task may have ended.
        let _ = answer.send(result);
        return sim_session::run_tasks(world, Who { index, life, id });
    }
    next_operation(world, index, life, thread);
}

fn write_done(world: &mut World, value: u64, places: &[Place], start: u64, result: Result<(), ErrorKind>) {
    let end = match result {
        Ok(()) => {
            world.report.count("writes answered");
            let pg = places.first().and_then(|place| history::pg_of_place(&world.cluster, place));
            let began = places
                .first()
                .and_then(|place| Some(world.oracles.history.registers().get(place)?.writes.get(&value)?.start));
            if let (Some(pg), Some(began)) = (pg, began) {
                world.oracles.progress.check_answered_write(&world.cluster, &mut world.report, pg, began);
            }
            triggers::fire(world, Moment::Written, pg, None);
            weft_history::End::Answered(world.now())
        }
        Err(ErrorKind::NoSpace) => {
            world.report.count("ENOSPC");
            space::check_refusal(&world.cluster, &world.oracles.history, &mut world.report, places, start);
            return;
        }
        Err(_) => return,
    };
    world.oracles.history.end_write(places, value, end);
}

/// The last read of a block that was written under a lock, after all writers have ended.
fn check_locked_block(world: &mut World, object: u64, bytes: &[u8]) {
    let Ok(value) = value_of(bytes) else { return };
    let byte = object - locks::FIRST_CELL;
    let seen = world.oracles.ledger.open().held.sees(byte, value);
    if let Err(what) = seen {
        world.report.fail(Oracle::Locks, format!("a write under a lock came too late: in the end the block {what}"));
    }
}

/// Records an answered flush, and returns false if it reported a loss.
fn flush_done(
    world: &mut World,
    index: usize,
    thread: usize,
    now: u64,
    covers: Vec<(Place, u64, u64)>,
    answers: &[(PgId, weft_types::LossGeneration)],
) -> bool {
    let Some(client) = world.workloads.clients.get_mut(index) else { return false };
    let Some((session, pg_of)) = client.session.as_ref().map(|s| (s.id, s.core.routes().clone())) else {
        return false;
    };
    let Some(thread) = client.threads.get_mut(thread) else { return false };
    let Some(losses) = thread.losses.as_mut() else { return false };
    if losses.flushed(answers).is_err() {
        thread.told_until = now;
        world.report.count("flushes that told of a loss");
        return false;
    }
    let told_until = thread.told_until;
    let lost = answers.iter().find(|(pg, generation)| {
        // Each loss raises the generation by one.
        let losses = world.oracles.history.losses().get(pg).map(Vec::as_slice).unwrap_or_default();
        generation.0 > losses.iter().filter(|at| **at <= told_until).count() as u64
    });
    if let Some((pg, _)) = lost {
        world.report.fail(Oracle::Flushed, format!("a flush of client {index} says nothing of a loss in group {pg}"));
    }
    world.report.count("flushes");
    world.oracles.history.record_flush(session, &pg_of, now, covers, answers);
    true
}

/// Checks an answered flush against what the replicas have synced.
fn check_flush_durable(
    world: &mut World,
    told: bool,
    acknowledged: &BTreeMap<PgId, Acknowledged>,
    answers: &[(PgId, weft_types::LossGeneration)],
) {
    if !told {
        return;
    }
    for (pg, _) in answers {
        if let Some(position) = acknowledged.get(pg) {
            replication::check_flush(&world.cluster, &mut world.report, *pg, *position);
        }
    }
    triggers::fire(world, Moment::Flushed, answers.first().map(|(pg, _)| *pg), None);
}

/// Reads every register, once everything is quiet.
pub fn read_everything(world: &mut World) {
    let Some((index, life, id)) =
        world.workloads.clients.iter().find_map(|c| c.session.as_ref().map(|session| (c.index, c.life, session.id)))
    else {
        return;
    };
    let chunks = (0..REGISTER_OBJECTS).flat_map(|object| (0..CHUNKS).map(move |chunk| (object, chunk)));
    let registers = chunks.flat_map(|(object, chunk)| (0..BLOCKS).map(move |block| (object, chunk, block)));
    let cells = (0..locks::CELLS).map(|cell| (locks::FIRST_CELL + cell, 0, 0));
    let cells = cells.filter(|_| world.mix.subjects.lock_owners > 0);
    for (object, chunk, block) in registers.chain(cells).collect::<Vec<_>>() {
        let op = Op::Final { object, chunk, block };
        submit(world, index, life, id, 0, op, read(object, chunk, block));
    }
}
