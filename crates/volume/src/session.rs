//! The thread of a session, and the way to it.
//!
//! The client lives on one thread; programs ask it from any. Responsible for: starting that thread, bringing requests there and
//! answers back, and the open files that requests name by number. Guarantees: data under way is bounded; every request is answered or told
//! that the session has ended; when nobody can ask any more, the session is closed. Must not know: what a request does.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use weft_client::{Client, ConnectError, FileHandle, LocalRuntime, MemoryLimit};
use weft_types::ErrorKind;

/// What one request may carry or ask for. Even the least [`MemoryLimit`] has room for it.
pub const MAX_REQUEST_BYTES: usize = 16 << 20;

/// Room is given in pieces of this size. Every request takes one at least, so that their number is bounded, too.
const ROOM_BYTES: usize = 4096;

/// An open file of a session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FileNumber(u64);

/// What requests work with, on the session's thread.
pub struct Session {
    pub client: Client,
    files: RefCell<BTreeMap<FileNumber, FileHandle>>,
    files_opened: Cell<u64>,
}

impl Session {
    pub fn keep(&self, file: FileHandle) -> FileNumber {
        let number = FileNumber(self.files_opened.get());
        self.files_opened.set(number.0 + 1);
        self.files.borrow_mut().insert(number, file);
        number
    }

    /// # Errors
    /// `Stale` when it was closed.
    pub fn file(&self, number: FileNumber) -> Result<FileHandle, ErrorKind> {
        self.files.borrow().get(&number).cloned().ok_or(ErrorKind::Stale)
    }

    pub fn take(&self, number: FileNumber) -> Option<FileHandle> {
        self.files.borrow_mut().remove(&number)
    }
}

type Work = Box<dyn FnOnce(&Rc<Session>) + Send>;

enum Order {
    Do(Work),
    /// Nobody has this file any more.
    Forget(FileNumber),
    End(oneshot::Sender<Result<(), ErrorKind>>),
}

/// Asks the session, from any thread. The session ends when this is dropped.
pub struct Asker {
    /// Bounded by `room`, but for files that are forgotten: at most as many as there are open ones.
    orders: UnboundedSender<Order>,
    room: Arc<Semaphore>,
}

impl Asker {
    /// Starts the thread and connects there.
    ///
    /// # Errors
    /// As `connect`, or when there is no thread to be had.
    pub async fn start<C>(
        memory: MemoryLimit,
        connect: impl FnOnce() -> C + Send + 'static,
    ) -> Result<Self, ConnectError>
    where
        C: Future<Output = Result<Client, ConnectError>>,
    {
        let (started, starting) = oneshot::channel();
        let (orders, to_do) = unbounded_channel();
        let no_thread =
            |why: &dyn std::fmt::Display| ConnectError::Protocol(format!("could not start a thread: {why}"));
        let run = move || match LocalRuntime::new() {
            Ok(runtime) => runtime.block_on(serve(connect(), started, to_do)),
            Err(error) => {
                drop(started.send(Err(ConnectError::Protocol(format!("could not start an event loop: {error}")))))
            }
        };
        std::thread::Builder::new().name("weft-volume".to_owned()).spawn(run).map_err(|error| no_thread(&error))?;
        starting.await.map_err(|_| no_thread(&"it panicked"))??;
        Ok(Self { orders, room: Arc::new(Semaphore::new(memory.bytes_in_flight() / ROOM_BYTES)) })
    }

    /// Has something done on the session's thread. It is done to its end, also when nobody waits for the answer any more.
    ///
    /// # Errors
    /// As the work; `Unavailable` when the session has ended.
    pub async fn ask<T, A>(
        &self,
        data_bytes: usize,
        work: impl FnOnce(Rc<Session>) -> A + Send + 'static,
    ) -> Result<T, ErrorKind>
    where
        T: Send + 'static,
        A: Future<Output = Result<T, ErrorKind>> + 'static,
    {
        let room = self.room_for(data_bytes).await?;
        let (answer, answered) = oneshot::channel();
        let work: Work = Box::new(move |session| {
            let work = work(Rc::clone(session));
            weft_client::spawn_local(async move {
                // Whoever asked may have given up.
                let _ = answer.send(work.await);
                drop(room);
            });
        });
        self.orders.send(Order::Do(work)).map_err(|_| ended())?;
        answered.await.map_err(|_| ended())?
    }

    async fn room_for(&self, data_bytes: usize) -> Result<OwnedSemaphorePermit, ErrorKind> {
        if data_bytes > MAX_REQUEST_BYTES {
            return Err(ErrorKind::Invalid(format!(
                "a request has {data_bytes} bytes, and may have {MAX_REQUEST_BYTES}: divide it"
            )));
        }
        let pieces = u32::try_from(data_bytes.div_ceil(ROOM_BYTES).max(1)).unwrap_or(u32::MAX);
        Arc::clone(&self.room).acquire_many_owned(pieces).await.map_err(|_| ended())
    }

    #[cfg(test)]
    pub fn free_room_bytes(&self) -> usize {
        self.room.available_permits() * ROOM_BYTES
    }

    pub fn forget(&self, file: FileNumber) {
        // A session that has ended has no open files.
        let _ = self.orders.send(Order::Forget(file));
    }

    /// Ends the session for everybody who shares it.
    ///
    /// # Errors
    /// When something could not be made durable or told to the cluster in time.
    pub async fn end(&self) -> Result<(), ErrorKind> {
        let (answer, answered) = oneshot::channel();
        self.orders.send(Order::End(answer)).map_err(|_| ended())?;
        answered.await.map_err(|_| ended())?
    }
}

fn ended() -> ErrorKind {
    ErrorKind::Unavailable("the volume was closed".to_owned())
}

async fn serve(
    connecting: impl Future<Output = Result<Client, ConnectError>>,
    started: oneshot::Sender<Result<(), ConnectError>>,
    mut orders: UnboundedReceiver<Order>,
) {
    let client = match connecting.await {
        Ok(client) => client,
        Err(error) => return drop(started.send(Err(error))),
    };
    let session = Rc::new(Session { client, files: RefCell::default(), files_opened: Cell::new(0) });
    // Whoever connects may have given up: then the next order never comes.
    let _ = started.send(Ok(()));
    let asker = loop {
        match orders.recv().await {
            Some(Order::Do(work)) => work(&session),
            Some(Order::Forget(file)) => drop(session.take(file)),
            Some(Order::End(asker)) => break Some(asker),
            None => break None,
        }
    };
    // Later orders are refused, those that are under way are answered while the session closes.
    drop(orders);
    let client = session.client.clone();
    // With a request under way, a file may still be opened.
    let is_unused = session.files_opened.get() == 0 && Rc::strong_count(&session) == 1;
    let closed = if is_unused { client.close_unused().await } else { client.close().await };
    match (asker, closed) {
        (Some(asker), closed) => drop(asker.send(closed)),
        (None, Err(error)) => tracing::warn!(%error, "the session of a volume that was dropped was not closed"),
        (None, Ok(())) => {}
    }
}
