//! A client's TCP or Unix connection, which knows how much of its input the server has handled.

use crate::mutants::{Mutant, planted};
use std::cell::{Cell, RefCell};
use std::io::{self, IoSlice};
use std::os::fd::AsFd;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const LOOK_AGAIN: Duration = Duration::from_millis(2);

trait Stream: AsyncRead + AsyncWrite + AsFd + Unpin {}

impl<T: AsyncRead + AsyncWrite + AsFd + Unpin> Stream for T {}

struct Shared {
    stream: RefCell<Box<dyn Stream>>,
    read_bytes: Cell<u64>,
    /// A server asks for more input only when it has queued every whole request that it has read.
    handled_bytes: Cell<u64>,
    sent_bytes: Cell<u64>,
    client_name: RefCell<Option<String>>,
}

/// Clones are the same connection: one reads, and one writes.
#[derive(Clone)]
pub struct Socket(Rc<Shared>);

impl Socket {
    pub fn new(stream: impl AsyncRead + AsyncWrite + AsFd + Unpin + 'static) -> Self {
        let (read_bytes, handled_bytes, sent_bytes, client_name) = Default::default();
        let stream: RefCell<Box<dyn Stream>> = RefCell::new(Box::new(stream));
        Self(Rc::new(Shared { stream, read_bytes, handled_bytes, sent_bytes, client_name }))
    }

    #[must_use]
    pub fn received_bytes(&self) -> u64 {
        self.0.read_bytes.get()
    }

    #[must_use]
    pub fn sent_bytes(&self) -> u64 {
        self.0.sent_bytes.get()
    }

    /// What the client has called itself at its login.
    #[must_use]
    pub fn client_name(&self) -> Option<String> {
        self.0.client_name.borrow().clone()
    }

    pub fn set_client_name(&self, name: &str) {
        self.0.client_name.replace(Some(name.to_owned()));
    }

    fn count_sent(&self, bytes: usize) -> usize {
        self.0.sent_bytes.set(self.0.sent_bytes.get() + bytes as u64);
        bytes
    }

    /// What has arrived by now.
    #[must_use]
    pub fn backlog(&self) -> Backlog {
        let unread_bytes = rustix::io::ioctl_fionread(self.0.stream.borrow().as_fd()).unwrap_or(0);
        Backlog { of: Rc::downgrade(&self.0), end_bytes: self.0.read_bytes.get() + unread_bytes }
    }

    /// When it is dropped, the kernel still sends what is queued.
    pub fn close_in_order(&self) {
        // Otherwise the client sees a reset instead of the last reply.
        let _ = rustix::net::sockopt::set_socket_linger(self.0.stream.borrow().as_fd(), None);
    }

    /// Sends a TCP reset now, and discards what is unread and unsent.
    pub fn reset(&self) {
        // A Unix socket refuses this, and ends when it is dropped.
        let _ = rustix::net::connect_unspec(self.0.stream.borrow().as_fd());
    }
}

/// The input that a connection had received at some time. A client that reconnects must not overtake it (design 11.3).
pub struct Backlog {
    of: Weak<Shared>,
    end_bytes: u64,
}

impl Backlog {
    /// Also ends with the connection.
    pub async fn until_handled(self) {
        let is_left = || self.of.upgrade().is_some_and(|socket| socket.handled_bytes.get() < self.end_bytes);
        while is_left() && !planted(Mutant::OvertakeBacklog) {
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let (socket, before) = (&self.0, buffer.filled().len());
        socket.handled_bytes.set(socket.read_bytes.get());
        ready!(Pin::new(&mut **socket.stream.borrow_mut()).poll_read(context, buffer))?;
        socket.read_bytes.set(socket.read_bytes.get() + (buffer.filled().len() - before) as u64);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut **self.0.stream.borrow_mut()).poll_write(context, data).map_ok(|bytes| self.count_sent(bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut **self.0.stream.borrow_mut())
            .poll_write_vectored(context, parts)
            .map_ok(|bytes| self.count_sent(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut **self.0.stream.borrow_mut()).poll_shutdown(context)
    }
}
