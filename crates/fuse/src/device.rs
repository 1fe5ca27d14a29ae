//! The kernel's requests, read on the client's own thread.
//!
//! What programs ask for most is decoded here and goes to the client without changing threads (see `direct`): waking a thread costs as
//! much as a good part of the network. Everything else is passed on to fuser (see `link`). The kernel sees one server.
//!
//! Guarantees: every request is answered once (one that is dropped is EIO); bytes of writes that were taken and are not
//! answered are bounded, by reading nothing further from the kernel. Must not know: what a request means to a volume.

mod away;
mod intake;
mod link;

use crate::direct::{self, Request};
use crate::negotiated::Negotiated;
use crate::server::Server;
use crate::signals;
use away::AnswersAway;
use bytes::Bytes;
use intake::Intake;
use link::Link;
use rustix::io::Errno;
use std::cell::{Cell, RefCell};
use std::io::{self, IoSlice};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::rc::Rc;
use tokio::io::Interest;
use tokio::io::unix::{AsyncFd, AsyncFdReadyGuard};
use tokio::task::JoinHandle;
use weft_client::core::Scheduler;
use weft_client::crash::CrashLog;
use weft_client::files::until_room;
use weft_types::limits::MAX_IO_BYTES;

/// A request is its data and some headers; the kernel insists on room for more than it will ever send.
const REQUEST_BYTES: usize = MAX_IO_BYTES + (64 << 10);

/// Half of a usual deep queue, so that the program works on one batch while the mount works on the next.
const BATCH_REQUESTS: usize = 16;

/// The end of a mount is told as an error of the device, and read as one.
const TO_READ: Interest = Interest::READABLE.add(Interest::ERROR);

/// `FUSE_NOTIFY_RESEND`
const RESEND: u32 = 7;

/// The descriptors of a mount, before it is served.
pub struct Descriptors {
    device: OwnedFd,
    link: OwnedFd,
}

/// Makes the way to fuser. The second value is for fuser.
///
/// # Errors
/// When the kernel gives no sockets.
pub fn split(device: OwnedFd) -> io::Result<(Descriptors, OwnedFd)> {
    let (link, fusers) = link::pair()?;
    rustix::io::ioctl_fionbio(&device, true)?;
    Ok((Descriptors { device, link }, fusers))
}

/// `fuse_out_header`
type AnswerHeader = [u8; 16];

/// The way back to the kernel.
pub struct Device {
    device: AsyncFd<OwnedFd>,
    pub log: CrashLog,
    /// While a batch of requests is taken: the answers to its reads that did not have to wait.
    batch: RefCell<Option<Vec<(AnswerHeader, Bytes)>>>,
    away: AnswersAway,
    /// Of the batch that is being taken.
    pub small_reads: Cell<usize>,
}

impl Device {
    /// Answers a request.
    pub fn answer(&self, parts: &[&[u8]]) {
        write_answer(self.device.get_ref(), parts);
    }

    /// Answers that leave together wake their program once.
    pub fn answer_with_batch(&self, server: &Rc<Server>, header: AnswerHeader, bytes: Bytes) {
        let Some(bytes) = self.away.take(server, header, bytes) else { return };
        match &mut *self.batch.borrow_mut() {
            Some(batch) => batch.push((header, bytes)),
            None => self.answer(&[&header, &bytes]),
        }
    }
}

/// The kernel takes an answer whole and at once.
pub fn write_answer(device: &OwnedFd, parts: &[&[u8]]) {
    let slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
    match rustix::io::writev(device, &slices) {
        Ok(_) => {}
        // The request was given up meanwhile, or the mount is gone.
        Err(Errno::NOENT | Errno::NODEV) => tracing::trace!("the kernel no longer waits for this answer"),
        Err(error) => tracing::warn!(%error, "the kernel did not take an answer"),
    }
}

/// Both ways of a mount that is served.
pub struct Served {
    device: Rc<Device>,
    link: Rc<Link>,
    reading: JoinHandle<()>,
}

impl Served {
    /// Whether the kernel waits for no answer but those that are left to another process.
    pub fn is_idle(&self, server: &Server) -> bool {
        Rc::strong_count(&server.unanswered.running) == 1 && self.link.unanswered() == server.unanswered.left.get()
    }

    pub fn negotiated(&self) -> &Negotiated {
        self.link.negotiated()
    }

    /// What the kernel's requests are read from.
    pub fn device(&self) -> BorrowedFd<'_> {
        self.device.device.get_ref().as_fd()
    }

    /// So many requests that were not answered will be read again.
    pub fn forget(&self, requests: u64) {
        self.link.forget(requests);
    }

    /// What was read and not answered is to be read again.
    pub fn ask_again(&self) {
        // A header without a request, whose error is the kind of notice.
        self.device.answer(&[&16u32.to_ne_bytes(), &RESEND.to_ne_bytes(), &[0; 8]]);
    }

    /// Another process reads on. fuser is told that the mount is gone.
    pub async fn leave(&self) {
        self.reading.abort();
        end_fuser(&self.link).await;
    }
}

async fn end_fuser(link: &Link) {
    if let Err(error) = link.pass_on(&mut direct::destroy()).await {
        tracing::debug!(%error, "fuser has ended before");
    }
    link.end();
}

/// Starts serving: a task, and a thread for fuser's answers, which end with the mount. `init`: what kernel and mount have agreed on
/// already, when another process has begun.
///
/// # Errors
/// When the descriptors cannot be watched.
pub fn start(server: &Rc<Server>, descriptors: Descriptors, init: Option<Vec<u8>>) -> io::Result<Served> {
    let Descriptors { device, link } = descriptors;
    let link = Rc::new(Link::start(link, device.try_clone()?, server.log.clone())?);
    let away = AnswersAway::new(device.try_clone()?);
    // SAFETY: it owns the descriptor, which nothing closes or replaces before it is dropped.
    let device = unsafe { AsyncFd::register_with_interest(device, TO_READ)? };
    let device =
        Rc::new(Device { device, log: server.log.clone(), batch: RefCell::default(), away, small_reads: Cell::new(0) });
    let reading = (Rc::clone(server), Rc::clone(&device), Rc::clone(&link));
    let reading = weft_client::spawn_local(async move {
        let (server, device, link) = reading;
        let begun = match init {
            Some(mut init) => link.pass_on(&mut init).await,
            None => Ok(()),
        };
        let taken = match begun {
            Ok(()) => take_requests(&server, &device, &link).await,
            Err(error) => Err(error),
        };
        if let Err(error) = taken {
            tracing::error!(%error, "the kernel's requests cannot be read any more");
        }
        // fuser ends when it is told that the mount is gone, as the kernel itself would tell it by an error.
        end_fuser(&link).await;
    });
    Ok(Served { device, link, reading })
}

/// Not zeros, whose pages would be missing: the kernel fails a request if a killed reader has to fault a page in.
fn new_buffer() -> Vec<u8> {
    vec![1; REQUEST_BYTES]
}

/// Until the mount is gone.
async fn take_requests(server: &Rc<Server>, device: &Rc<Device>, link: &Link) -> io::Result<()> {
    let (mut buffer, mut intake) = (new_buffer(), Intake::new(server, device.device.get_ref().try_clone()?));
    loop {
        until_room(server.client.scheduler(), Scheduler::may_take).await;
        let mut ready = device.device.ready(TO_READ).await?;
        if intake.is_on() {
            match take_round(server, device, link, &mut ready, &mut intake).await? {
                BatchEnd::Unmounted => return Ok(()),
                _ => continue,
            }
        }
        device.batch.replace(Some(Vec::new()));
        let end = take_batch(server, device, &mut ready, &mut buffer, &mut intake);
        let small_reads = device.small_reads.take();
        server.client.copy_threads().into_iter().for_each(|threads| threads.note_backlog(small_reads));
        let answers = device.batch.take().unwrap_or_default();
        answers.iter().for_each(|(header, bytes)| device.answer(&[header, bytes]));
        match end? {
            BatchEnd::Paused => {}
            BatchEnd::ForFuser { length } => link.pass_on(&mut buffer[..length]).await?,
            BatchEnd::Unmounted => return Ok(()),
        }
        // A program that is answered at once may keep the device readable for ever.
        // And the copy threads get a batch only when this task yields.
        if !answers.is_empty() || small_reads == BATCH_REQUESTS && server.client.copy_threads().is_some() {
            tokio::task::yield_now().await;
        }
    }
}

enum BatchEnd {
    /// The kernel has no further request, the batch is full, or the scheduler takes no more.
    Paused,
    /// The buffer holds this request.
    ForFuser {
        length: usize,
    },
    Unmounted,
}

fn take_batch(
    server: &Rc<Server>,
    device: &Rc<Device>,
    ready: &mut AsyncFdReadyGuard<'_, OwnedFd>,
    buffer: &mut [u8],
    intake: &mut Intake,
) -> io::Result<BatchEnd> {
    for _ in (0..BATCH_REQUESTS).take_while(|_| server.client.scheduler().borrow().may_take()) {
        let read = ready.try_io(|fd| rustix::io::read(fd.get_ref(), &mut *buffer).map_err(io::Error::from));
        let Ok(read) = read else { break };
        let length = match read.map_err(|error| (Errno::from_io_error(&error), error)) {
            Ok(length) => length,
            Err((Some(Errno::NODEV), _)) => return Ok(BatchEnd::Unmounted),
            // The request was taken back before it was read.
            Err((Some(Errno::NOENT | Errno::INTR), _)) => continue,
            Err((_, error)) => return Err(error),
        };
        let request = &buffer[..length];
        if !serve_directly(server, device, request, None) {
            return Ok(BatchEnd::ForFuser { length });
        }
        intake.note_large(usize::from(length >= intake::LARGE_BYTES));
        if intake.is_on() {
            break;
        }
    }
    Ok(BatchEnd::Paused)
}

async fn take_round(
    server: &Rc<Server>,
    device: &Rc<Device>,
    link: &Link,
    ready: &mut AsyncFdReadyGuard<'_, OwnedFd>,
    intake: &mut Intake,
) -> io::Result<BatchEnd> {
    // A hand-over may have begun while this waited for the device.
    if !server.client.scheduler().borrow().may_take() {
        return Ok(BatchEnd::Paused);
    }
    // Only this look ends the readiness. A thread's EAGAIN may be older than the next request.
    let Ok(looked) = ready.try_io(|device| intake::look(device.get_ref())) else { return Ok(BatchEnd::Paused) };
    looked?;
    // One that begins from here on waits for what the threads are reading.
    let _running = Rc::clone(&server.unanswered.running);
    let round = intake.round(server).await;
    for request in &round.requests {
        if !serve_directly(server, device, request, Some(request)) {
            link.pass_on(&mut request.to_vec()).await?;
        }
    }
    for errno in round.errors {
        match errno {
            Errno::AGAIN | Errno::NOENT | Errno::INTR => {}
            Errno::NODEV => return Ok(BatchEnd::Unmounted),
            other => return Err(other.into()),
        }
    }
    Ok(BatchEnd::Paused)
}

/// False for a request that is fuser's. A write keeps its data in `owned`, if that has the request.
fn serve_directly(server: &Rc<Server>, device: &Rc<Device>, request: &[u8], owned: Option<&Bytes>) -> bool {
    match Request::decode(request) {
        Some(request) => direct::serve(server, device, request, owned),
        None => match signals::interrupted(request) {
            // It is not answered. fuser would refuse it, and the kernel would never say so again.
            Some(number) => server.interrupts.interrupt(number),
            None => return false,
        },
    }
    true
}
