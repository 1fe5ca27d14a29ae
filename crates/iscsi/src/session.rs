//! A connection after its login: takes commands, collects their data, and manages tasks.
//!
//! Guarantees: an abort or a reset is answered when each affected write has ended, or will never be sent (design 11.4). The reader never
//! waits for memory, because the data that would free it may come next.

use crate::keys::Keys;
use crate::login::{Established, Purpose};
use crate::lun::{Lun, LunNumber, Task};
use crate::mutants::{Mutant, planted};
use crate::pdu::{FINAL, Field, NO_TAG, Pdu, opcode};
use crate::replies::{Addressee, Replies, WINDOW, is_before};
use crate::target::{Target, read_pdu, sense_without_image};
use bytes::{Bytes, BytesMut};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::spawn_local;
use weft_client::LimitDelay;
use weft_export::{Budget, CLIENT_PATIENCE, Input, Permit, Queued, Socket, violation};
use weft_scsi::command::Question;
use weft_scsi::{Arrival, Command, Nexus, Refusal, Sense};

const PROTOCOL_ERROR: u8 = 4;
const NOT_SUPPORTED: u8 = 5;
/// Task management requests that wait for their answer. They take no memory, because they come when stalled writes have it all.
const MAX_MANAGING: usize = 2 * WINDOW as usize;
/// More than a session can have tasks.
const ALL_TURNS: u32 = 1 << 16;

/// When a task may begin by its attribute: an ORDERED one after the session's earlier tasks on its LUN, and before the later ones.
enum Turn {
    Now(OwnedSemaphorePermit),
    Later(Pin<Box<dyn Future<Output = Option<OwnedSemaphorePermit>>>>),
}

impl Turn {
    /// Takes its place in line before it returns.
    fn take(line: Arc<Semaphore>, is_ordered: bool) -> Self {
        let share = if is_ordered { ALL_TURNS } else { 1 };
        if let Ok(turn) = Arc::clone(&line).try_acquire_many_owned(share) {
            return Self::Now(turn);
        }
        let mut waiting =
            Box::pin(tokio::task::unconstrained(async move { line.acquire_many_owned(share).await.ok() }));
        match waiting.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(turn) => Self::Later(Box::pin(std::future::ready(turn))),
            Poll::Pending => Self::Later(waiting),
        }
    }
}

/// The Data-Out of one command, while it comes.
struct Transfer {
    to: Addressee,
    data: BytesMut,
    needed_bytes: usize,
    /// Of the R2T that is outstanding.
    number: u32,
    burst_end: usize,
    next_data_sn: u32,
    done: oneshot::Sender<Bytes>,
}

struct Entry {
    lun: Option<LunNumber>,
    /// The task sends nothing more, and does not start.
    is_aborted: Rc<Cell<bool>>,
    transfer: Option<Transfer>,
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.is_aborted.set(true);
    }
}

/// A command for a unit, from its arrival to its reply.
struct Job {
    to: Addressee,
    lun: Rc<Lun>,
    command: Command,
    /// By the descriptor block, however much the initiator offers.
    data_out_bytes: usize,
    is_ordered: bool,
    arrival: Arrival,
    is_aborted: Rc<Cell<bool>>,
    permit: Permit,
}

struct Session {
    target: Rc<Target>,
    nexus: Nexus,
    purpose: Purpose,
    replies: Replies,
    /// By task tag.
    tasks: RefCell<BTreeMap<u32, Entry>>,
    /// How many of them wait for an I/O limit. They take no place in the window, which all LUNs share.
    delayed: Cell<usize>,
    managing: Cell<usize>,
    lines: RefCell<BTreeMap<Option<LunNumber>, Arc<Semaphore>>>,
    arrivals: Budget,
    transfers: Budget,
    /// The initiator owes data for too long.
    stalled: Notify,
}

/// However the connection ends, its waiting tasks end too.
struct Ending(Rc<Session>);

impl Drop for Ending {
    fn drop(&mut self) {
        self.0.tasks.take();
    }
}

#[derive(PartialEq, Eq)]
enum Next {
    Read,
    Close,
}

pub async fn run(
    target: &Rc<Target>,
    established: Established,
    mut input: Input,
    mut socket: Socket,
    arrivals: Budget,
) -> io::Result<()> {
    let Ending(session) = &Ending(Rc::new(Session {
        target: Rc::clone(target),
        replies: Replies::new(&established),
        nexus: established.nexus,
        purpose: established.purpose,
        tasks: RefCell::default(),
        delayed: Cell::new(0),
        managing: Cell::new(0),
        lines: RefCell::default(),
        arrivals,
        transfers: target.transfers.for_connection(),
        stalled: Notify::new(),
    }));
    let Replies { output, parameters, .. } = &session.replies;
    let reading = async {
        loop {
            output.until_short().await;
            if session.take(read_pdu(&mut input, parameters.framing).await?).await? == Next::Close {
                return Ok(());
            }
        }
    };
    tokio::select! {
        biased;
        outcome = output.send_while(&mut socket, &target.client, reading) => outcome,
        () = session.stalled.notified() => Err(violation("the initiator does not send the data of a command")),
    }
}

impl Session {
    async fn take(self: &Rc<Self>, pdu: Pdu) -> io::Result<Next> {
        if pdu.opcode() == opcode::DATA_OUT {
            return self.take_data(&pdu).map(|()| Next::Read);
        }
        if pdu.opcode() <= opcode::LOGOUT && !pdu.is_immediate() && !self.replies.accept(pdu.get(Field::COMMAND_SN)) {
            return Ok(Next::Read);
        }
        if pdu.opcode() == opcode::COMMAND && self.purpose == Purpose::Normal {
            return self.take_command(pdu).map(|()| Next::Read);
        }
        self.open_window();
        let response = |opcode| Pdu::new(opcode, FINAL, pdu.get(Field::TASK_TAG));
        match pdu.opcode() {
            opcode::NOP_OUT if pdu.get(Field::TASK_TAG) == NO_TAG => {}
            opcode::NOP_OUT => {
                // A copy, so that a small reply does not keep a large input buffer.
                let echo = pdu.data[..pdu.data.len().min(self.replies.parameters.segment_bytes).min(8192)].to_vec();
                self.replies.send(
                    response(opcode::NOP_IN)
                        .with_bytes(8, &pdu.lun())
                        .with(Field::TRANSFER_TAG, NO_TAG)
                        .with_data(echo),
                );
            }
            opcode::TEXT => match self.text(&pdu) {
                Some(text) => {
                    self.replies.send(response(opcode::TEXT_RESPONSE).with(Field::TRANSFER_TAG, NO_TAG).with_data(text))
                }
                None => self.replies.reject(&pdu, PROTOCOL_ERROR),
            },
            opcode::MANAGEMENT if self.purpose == Purpose::Normal => return Ok(self.manage(&pdu).await),
            opcode::LOGOUT if pdu.flags() & 0x7f == 2 => {
                self.replies.send(response(opcode::LOGOUT_RESPONSE).with_bytes(2, &[2]))
            }
            opcode::LOGOUT => {
                self.tasks.take();
                self.arrivals.until_connection_is_idle().await;
                if self.purpose == Purpose::Normal {
                    self.target.luns().for_each(|lun| lun.unit.borrow_mut().release(&self.nexus));
                }
                self.replies.send(response(opcode::LOGOUT_RESPONSE));
                return Ok(Next::Close);
            }
            _ => self.replies.reject(&pdu, NOT_SUPPORTED),
        }
        Ok(Next::Read)
    }

    fn tasks_in_window(&self) -> usize {
        self.tasks.borrow().len().saturating_sub(self.delayed.get())
    }

    fn open_window(&self) {
        self.replies.open_window(self.tasks_in_window());
    }

    async fn wait_out(&self, delay: LimitDelay, permit: Permit) -> Permit {
        self.delayed.set(self.delayed.get() + 1);
        self.open_window();
        self.replies.announce_window();
        let permit = self.arrivals.wait_out(delay.wait(), permit, 0).await;
        self.delayed.set(self.delayed.get() - 1);
        permit
    }

    fn text(&self, request: &Pdu) -> Option<Vec<u8>> {
        let (keys, mut reply) = (Keys::decode(&request.data).filter(|_| request.flags() == FINAL)?, Keys::default());
        let name = &self.target.policy.target;
        for (key, value) in keys.pairs() {
            if key != "SendTargets" {
                reply.add(key, "NotUnderstood");
            } else if value.is_empty() || value == "All" || value.eq_ignore_ascii_case(name) {
                reply.add("TargetName", name);
                self.target
                    .portals
                    .iter()
                    .for_each(|portal| reply.add("TargetAddress", format!("{},{}", portal.address, portal.group)));
            }
        }
        Some(reply.encode()).filter(|text| text.len() <= self.replies.parameters.segment_bytes.min(8192))
    }

    fn take_command(self: &Rc<Self>, pdu: Pdu) -> io::Result<()> {
        const READS: u8 = 0x40;
        const WRITES: u8 = 0x20;
        const ORDERED: u8 = 2;
        let (task_tag, transfer_bytes) = (pdu.get(Field::TASK_TAG), pdu.get(Field::EXPECTED_BYTES) as usize);
        let to = Addressee { task_tag, lun: pdu.lun(), transfer_bytes, takes_data: pdu.flags() & READS != 0 };
        let offered_bytes = if pdu.flags() & WRITES != 0 { transfer_bytes } else { 0 };
        if self.tasks.borrow().contains_key(&task_tag) || pdu.data.len() > offered_bytes {
            return Err(violation("a command has the tag of another, or more data than it announces"));
        }
        let number = LunNumber::decode(to.lun);
        let offer = number.and_then(|number| self.target.offer_to(&self.nexus, number));
        let lun = offer.and_then(|offer| offer.lun.as_ref());
        let asked = Command::decode(&pdu.bytes(32), lun.map_or(0, |lun| lun.blocks()));
        let start = || -> Result<Option<Bytes>, Refusal> {
            let asked = asked.map_err(|sense| if lun.is_some() { sense } else { sense_without_image(offer) })?;
            let Some(lun) = lun.filter(|_| !matches!(asked, Command::Ask { question: Question::Luns { .. }, .. }))
            else {
                return Ok(Some(within_allocation(&asked, self.target.answer(&asked, &self.nexus, offer)?.into())));
            };
            if asked.data_out_bytes() > 0 && offered_bytes != transfer_bytes {
                return Err(Sense::INVALID_FIELD_IN_UNIT.into());
            }
            let command = asked.with_data_out(offered_bytes)?;
            // Immediate commands come on top of the window.
            let has_place = self.tasks_in_window() < 2 * WINDOW as usize;
            let permit = self.arrivals.try_take(pdu.data.len()).filter(|_| has_place).ok_or(Refusal::TaskSetFull)?;
            let is_aborted = Rc::<Cell<bool>>::default();
            self.tasks
                .borrow_mut()
                .insert(task_tag, Entry { lun: number, is_aborted: Rc::clone(&is_aborted), transfer: None });
            let (arrival, data_out_bytes, is_ordered) =
                (lun.unit.borrow().arrival(), asked.data_out_bytes(), pdu.flags() & 7 == ORDERED);
            let job = Job { to, lun: Rc::clone(lun), command, data_out_bytes, is_ordered, arrival, is_aborted, permit };
            let immediate = pdu.data.slice(..pdu.data.len().min(command.data_out_bytes()));
            let new_line = || Arc::new(Semaphore::new(ALL_TURNS as usize));
            let turn =
                Turn::take(Arc::clone(self.lines.borrow_mut().entry(number).or_insert_with(new_line)), is_ordered);
            let is_complete = matches!(turn, Turn::Now(_)) && job.transfer_bytes(&immediate) == 0;
            let queued = is_complete.then(|| job.queue(&immediate));
            spawn_local(Rc::clone(self).run_job(job, turn, immediate, queued));
            Ok(None)
        };
        let outcome = start();
        self.open_window();
        match outcome {
            Ok(None) => {}
            Ok(Some(data)) => self.replies.complete(to, data, 0, None),
            Err(refusal) => self.replies.refuse(to, refusal, asked.map_or(0, |asked| asked.data_out_bytes())),
        }
        Ok(())
    }

    async fn run_job(self: Rc<Self>, mut job: Job, turn: Turn, mut data: Bytes, queued: Option<Queued>) {
        let _turn = match turn {
            Turn::Now(turn) => Some(turn),
            Turn::Later(waiting) => waiting.await,
        };
        if let Some(delay) = job.lun.charge_read(&job.command) {
            job.permit = Box::pin(self.wait_out(delay, job.permit)).await;
        }
        let (queued, mut memory) = match queued {
            Some(queued) => (queued, None),
            None => {
                let memory = self.transfers.take(job.transfer_bytes(&data)).await;
                if data.len() < job.command.data_out_bytes() {
                    let Some(all) = self.collect(&job, &data).await else { return };
                    data = all;
                }
                (job.queue(&data), Some(memory))
            }
        };
        let task = Task {
            nexus: &self.nexus,
            target: &self.target.policy.target,
            command: job.command,
            data,
            arrival: job.arrival,
        };
        let too_early = planted(Mutant::AdmitOnArrival).then(|| job.lun.admit(&task));
        let started = queued.start().await;
        if job.is_aborted.get() {
            return;
        }
        let outcome = match too_early.unwrap_or_else(|| job.lun.admit(&task)) {
            Ok(()) => job.lun.execute(task, &started).await,
            Err(refusal) => Err(refusal),
        };
        if let Some(delay) = started.end() {
            memory = None;
            job.permit = Box::pin(self.wait_out(delay, job.permit)).await;
        }
        if job.is_aborted.get() {
            return;
        }
        self.tasks.borrow_mut().remove(&job.to.task_tag);
        self.open_window();
        match outcome {
            Ok(data) => self.replies.complete(
                job.to,
                within_allocation(&job.command, data),
                job.data_out_bytes,
                memory.into_iter().chain([job.permit]),
            ),
            Err(refusal) => self.replies.refuse(job.to, refusal, job.data_out_bytes),
        }
    }

    /// Asks for the rest of a command's data. `None` when the command is aborted.
    async fn collect(&self, job: &Job, immediate: &[u8]) -> Option<Bytes> {
        let (done, all) = oneshot::channel();
        {
            let mut tasks = self.tasks.borrow_mut();
            let entry = tasks.get_mut(&job.to.task_tag).filter(|_| !job.is_aborted.get())?;
            let needed_bytes = job.command.data_out_bytes();
            let mut data = BytesMut::with_capacity(needed_bytes);
            data.extend_from_slice(immediate);
            self.ask_for_burst(entry.transfer.insert(Transfer {
                to: job.to,
                data,
                needed_bytes,
                number: 0,
                burst_end: 0,
                next_data_sn: 0,
                done,
            }));
        }
        let mut all = std::pin::pin!(all);
        loop {
            match tokio::time::timeout(CLIENT_PATIENCE, &mut all).await {
                Ok(all) => return all.ok(),
                // An owner without its lease has not sent the R2T.
                Err(_) if !self.target.client.is_live() => {}
                Err(_) => self.stalled.notify_one(),
            }
        }
    }

    fn ask_for_burst(&self, transfer: &mut Transfer) {
        transfer.burst_end = transfer.needed_bytes.min(transfer.data.len() + self.replies.parameters.burst_bytes);
        transfer.next_data_sn = 0;
        self.replies.ask_for_data(transfer.to, transfer.number, transfer.data.len()..transfer.burst_end);
    }

    fn take_data(&self, pdu: &Pdu) -> io::Result<()> {
        let mut tasks = self.tasks.borrow_mut();
        // Its command was aborted or refused.
        let Some(entry) = tasks.get_mut(&pdu.get(Field::TASK_TAG)) else { return Ok(()) };
        if let Some(Transfer { to, .. }) =
            entry.transfer.take_if(|transfer| transfer.next_data_sn != pdu.get(Field::DATA_SN))
        {
            tasks.remove(&to.task_tag);
            self.replies.open_window(tasks.len());
            self.replies.refuse(to, Sense::DATA_LOST_IN_TRANSIT.into(), 0);
            return Ok(());
        }
        let is_expected = |transfer: &Transfer| {
            [Field::TRANSFER_TAG, Field::OFFSET].map(|field| pdu.get(field))
                == [transfer.number, transfer.data.len() as u32]
                && transfer.data.len() + pdu.data.len() <= transfer.burst_end
        };
        let mut transfer =
            entry.transfer.take().filter(is_expected).ok_or_else(|| violation("a Data-Out is out of order"))?;
        transfer.data.extend_from_slice(&pdu.data);
        transfer.next_data_sn = transfer.next_data_sn.wrapping_add(1);
        if transfer.data.len() == transfer.needed_bytes {
            // The task lives as long as its entry.
            let _ = transfer.done.send(transfer.data.freeze());
            return Ok(());
        }
        if transfer.data.len() == transfer.burst_end {
            transfer.number += 1;
            self.ask_for_burst(&mut transfer);
        }
        entry.transfer = Some(transfer);
        Ok(())
    }

    async fn manage(self: &Rc<Self>, request: &Pdu) -> Next {
        use management::*;
        let response = Pdu::new(opcode::MANAGEMENT_RESPONSE, FINAL, request.get(Field::TASK_TAG));
        if self.managing.get() >= MAX_MANAGING {
            self.replies.send(response.with_bytes(2, &[REJECTED]));
            return Next::Read;
        }
        self.managing.set(self.managing.get() + 1);
        let (function, number) = (request.flags() & 0x7f, LunNumber::decode(request.lun()));
        let is_affected = |lun: Option<LunNumber>| matches!(function, WARM_RESET | COLD_RESET) || lun == number;
        let offers = || self.target.offers_to(&self.nexus).filter(|(number, _)| is_affected(Some(*number)));
        let luns: Vec<&Rc<Lun>> = offers().filter_map(|(_, offer)| offer.lun.as_ref()).collect();
        let outcome = match function {
            ABORT_TASK if self.tasks.borrow_mut().remove(&request.get(Field::REFERENCED_TAG)).is_some() => COMPLETE,
            // A command that has not come yet counts as received and aborted.
            ABORT_TASK => {
                let referenced = request.get(Field::REFERENCED_COMMAND_SN);
                if is_before(referenced, request.get(Field::COMMAND_SN)) && self.replies.accept(referenced) {
                    COMPLETE
                } else {
                    NO_SUCH_TASK
                }
            }
            ABORT_TASK_SET | CLEAR_TASK_SET | UNIT_RESET if offers().next().is_none() => NO_SUCH_UNIT,
            ABORT_TASK_SET | CLEAR_TASK_SET | UNIT_RESET | WARM_RESET | COLD_RESET => {
                self.tasks.borrow_mut().retain(|_, entry| !is_affected(entry.lun));
                for mut unit in luns.iter().map(|lun| lun.unit.borrow_mut()) {
                    match function {
                        ABORT_TASK_SET => {}
                        CLEAR_TASK_SET => unit.abort_all(),
                        _ => unit.reset(),
                    }
                }
                COMPLETE
            }
            TASK_REASSIGN => NO_REASSIGNMENT,
            _ => UNSUPPORTED,
        };
        // Also for a task that is not found: an earlier abort may have taken it from the table while its write goes on.
        let places: Vec<Queued> =
            luns.iter().filter(|_| !planted(Mutant::AbortWithoutWaiting)).map(|lun| lun.queue_behind_all()).collect();
        let session = Rc::clone(self);
        let answer = async move {
            for place in places {
                drop(place.start().await);
            }
            session.open_window();
            session.replies.send(response.with_bytes(2, &[outcome]));
            session.managing.set(session.managing.get() - 1);
        };
        if function != COLD_RESET {
            spawn_local(answer);
            return Next::Read;
        }
        self.target.end_sessions_but(&self.nexus);
        answer.await;
        Next::Close
    }
}

/// Task management functions, and their responses.
mod management {
    pub const ABORT_TASK: u8 = 1;
    pub const ABORT_TASK_SET: u8 = 2;
    pub const CLEAR_TASK_SET: u8 = 4;
    pub const UNIT_RESET: u8 = 5;
    pub const WARM_RESET: u8 = 6;
    pub const COLD_RESET: u8 = 7;
    pub const TASK_REASSIGN: u8 = 8;

    pub const COMPLETE: u8 = 0;
    pub const NO_SUCH_TASK: u8 = 1;
    pub const NO_SUCH_UNIT: u8 = 2;
    pub const NO_REASSIGNMENT: u8 = 4;
    pub const UNSUPPORTED: u8 = 5;
    pub const REJECTED: u8 = 255;
}

impl Job {
    /// The memory that it needs beyond its immediate data.
    fn transfer_bytes(&self, immediate: &[u8]) -> usize {
        match self.command {
            Command::Read(blocks) | Command::Verify(blocks) => blocks.length_bytes(),
            Command::Compare(blocks) => 2 * blocks.length_bytes(),
            Command::WriteSame { .. } => weft_types::limits::MAX_IO_BYTES,
            _ if immediate.len() < self.command.data_out_bytes() => self.command.data_out_bytes(),
            _ => 0,
        }
    }

    fn queue(&self, data: &[u8]) -> Queued {
        if self.is_ordered { self.lun.queue_behind_all() } else { self.lun.queue(&self.command, data) }
    }
}

fn within_allocation(command: &Command, mut data: Bytes) -> Bytes {
    if let Command::Ask { most_bytes, .. } | Command::Allocation { most_bytes, .. } = command {
        data.truncate(*most_bytes);
    }
    data
}
