//! Sends the replies of one connection, several with each system call.
//!
//! Guarantees: nothing is sent while the session's lease has lapsed, and nothing at all once it is fenced, so a client never sees the
//! errors or the outdated state of a former owner (design 11.1).

use crate::CLIENT_PATIENCE;
use crate::budget::Permit;
use crate::mutants::{Mutant, planted};
use bytes::{Buf, Bytes};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;
use weft_client::Client;

const PARTS_PER_WRITE: usize = 128;
/// Replies without a permit are bounded by this: their reader waits for [`Output::until_short`].
const SHORT_BYTES: usize = 64 << 20;
const SHORT_PARTS: usize = 4096;
const LOOK_AT_LEASE: Duration = Duration::from_millis(10);

#[derive(Default)]
struct Queue {
    /// A reply's permit goes with its last part.
    parts: RefCell<VecDeque<(Bytes, Vec<Permit>)>>,
    bytes: Cell<usize>,
    is_closed: Cell<bool>,
    grown: Notify,
    shrunk: Notify,
}

/// Clones feed the same connection.
#[derive(Clone, Default)]
pub struct Output(Rc<Queue>);

impl Output {
    /// Queues one reply, and frees its permits when it is sent. After the connection's end it is dropped.
    pub fn send(&self, parts: impl IntoIterator<Item = Bytes>, permits: impl IntoIterator<Item = Permit>) {
        if self.0.is_closed.get() {
            return;
        }
        let mut queue = self.0.parts.borrow_mut();
        for part in parts.into_iter().filter(|part| !part.is_empty()) {
            self.0.bytes.set(self.0.bytes.get() + part.len());
            queue.push_back((part, Vec::new()));
        }
        if let Some((_, held)) = queue.back_mut() {
            held.extend(permits);
        }
        self.0.grown.notify_one();
    }

    /// Ends when the client has taken enough of its replies.
    pub async fn until_short(&self) {
        while self.0.bytes.get() > SHORT_BYTES || self.0.parts.borrow().len() > SHORT_PARTS {
            self.0.shrunk.notified().await;
        }
    }

    /// Sends replies while `reading` runs, and then those that are queued.
    ///
    /// # Errors
    /// Those of `reading` and of the connection; also when the session is fenced.
    pub async fn send_while<T>(
        &self,
        writer: &mut (dyn AsyncWrite + Unpin),
        client: &Client,
        reading: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let read_and_drain = async {
            let outcome = reading.await?;
            let drain = async {
                while self.0.bytes.get() > 0 {
                    self.0.shrunk.notified().await;
                }
            };
            tokio::time::timeout(CLIENT_PATIENCE, drain).await?;
            Ok(outcome)
        };
        let _closing = Closing(self);
        let outcome: io::Result<T> = tokio::select! {
            biased;
            outcome = read_and_drain => outcome,
            error = self.pump(writer, client) => Err(error),
        };
        let outcome = outcome?;
        tokio::time::timeout(CLIENT_PATIENCE, writer.flush()).await??;
        Ok(outcome)
    }

    async fn pump(&self, writer: &mut (dyn AsyncWrite + Unpin), client: &Client) -> io::Error {
        loop {
            if self.0.bytes.get() == 0 {
                if let Err(error) = writer.flush().await {
                    return error;
                }
                self.0.grown.notified().await;
                continue;
            }
            while !client.is_live() && !planted(Mutant::AnswerWithoutLease) {
                if client.is_fenced() {
                    return io::Error::other("this gateway was fenced");
                }
                tokio::time::sleep(LOOK_AT_LEASE).await;
            }
            let write = std::future::poll_fn(|context| {
                // The lease may end while the socket is full.
                if client.is_live() || planted(Mutant::AnswerWithoutLease) {
                    self.poll_write(writer, context)
                } else {
                    Poll::Ready(Ok(()))
                }
            });
            if let Err(error) = write.await {
                return error;
            }
        }
    }

    fn poll_write(&self, writer: &mut (dyn AsyncWrite + Unpin), context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut queue = self.0.parts.borrow_mut();
        let parts: Vec<IoSlice<'_>> = queue.iter().take(PARTS_PER_WRITE).map(|(part, _)| IoSlice::new(part)).collect();
        let mut written = ready!(Pin::new(writer).poll_write_vectored(context, &parts))?;
        if written == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        self.0.bytes.set(self.0.bytes.get() - written);
        while let Some((part, _)) = queue.front_mut().filter(|_| written > 0) {
            let taken = written.min(part.len());
            part.advance(taken);
            written -= taken;
            if part.is_empty() {
                queue.pop_front();
            }
        }
        self.0.shrunk.notify_waiters();
        Poll::Ready(Ok(()))
    }
}

/// Frees the permits of a connection however it ends.
struct Closing<'a>(&'a Output);

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        let queue = &self.0.0;
        queue.is_closed.set(true);
        queue.parts.take();
        queue.bytes.set(0);
    }
}
