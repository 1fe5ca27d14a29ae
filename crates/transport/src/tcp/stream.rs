//! One TCP connection with TLS as a stream of a lane.
//!
//! Guarantees: it ends with its QUIC connection, and gives that one's reason. What was not sent by then is never sent.

use super::records::{MOST_DATA_BYTES, MOST_RECORD_BYTES};
use super::tls_stream::{TRANSFER_BYTES, TlsStream};
use crate::error::CloseReason;
use crate::lane::{Sink, Source};
use crate::quic::close_reason;
use bytes::{Bytes, BytesMut};
use std::cell::{Cell, RefCell};
use std::io;
use std::rc::{Rc, Weak};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::Notify;

/// So many full records in a row are of a large frame, whose rest is decrypted into its own buffer.
const RECORDS_OF_LARGE_FRAME: usize = 3;
/// The peer's reason for a close travels apart from the end of its streams.
const REASON_PATIENCE: Duration = Duration::from_millis(50);
/// Ends a stream that the peer does not read, so it is longer than any deadline of a request. `stall` finds a broken path much sooner.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// QUIC's keep-alives are UDP, so a firewall or NAT would forget an idle stream.
const KEEPALIVE: socket2::TcpKeepalive =
    socket2::TcpKeepalive::new().with_time(Duration::from_secs(10)).with_interval(Duration::from_secs(2));

/// Makes a socket ready for TLS.
pub(super) fn tuned(socket: TcpStream) -> io::Result<TcpStream> {
    let options = socket2::SockRef::from(&socket);
    options.set_tcp_nodelay(true)?;
    options.set_linger(Some(Duration::ZERO))?;
    options.set_tcp_user_timeout(Some(STALL_TIMEOUT))?;
    options.set_tcp_keepalive(&KEEPALIVE)?;
    Ok(socket)
}

/// What the streams of one lane share.
pub(super) struct Life {
    pub(super) quic: quinn::Connection,
    /// How often something has arrived.
    pub(super) arrivals: Cell<u64>,
    /// Those in use. A socket is closed when its two halves are dropped.
    pub(super) streams: RefCell<Vec<Weak<TlsStream>>>,
    /// Bytes went to a socket.
    pub(super) wrote: Notify,
}

impl Life {
    pub(super) fn new(quic: quinn::Connection) -> Self {
        Self { quic, arrivals: Cell::new(0), streams: RefCell::default(), wrote: Notify::new() }
    }

    async fn during<T>(&self, transfer: impl Future<Output = io::Result<T>>) -> Result<T, CloseReason> {
        let result = tokio::select! {
            biased;
            error = self.quic.closed() => return Err(close_reason(error)),
            result = transfer => result,
        };
        match result {
            Ok(done) => Ok(done),
            Err(error) => Err(self.reason_for(&error).await),
        }
    }

    async fn reason_for(&self, error: &io::Error) -> CloseReason {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        match tokio::time::timeout(REASON_PATIENCE, self.quic.closed()).await {
            Ok(told) => close_reason(told),
            Err(_) if matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof) => CloseReason::Reset,
            Err(_) => CloseReason::Lane(format!("TCP: {error}")),
        }
    }
}

pub(crate) struct TcpSink {
    stream: Rc<TlsStream>,
    life: Rc<Life>,
}

pub(crate) struct TcpSource {
    stream: Rc<TlsStream>,
    life: Rc<Life>,
    /// Since the other streams last had their turn.
    decrypted_bytes: usize,
}

pub(super) fn halves(stream: TlsStream, life: &Rc<Life>) -> (TcpSink, TcpSource) {
    let stream = Rc::new(stream);
    life.streams.borrow_mut().push(Rc::downgrade(&stream));
    let source = TcpSource { stream: Rc::clone(&stream), life: Rc::clone(life), decrypted_bytes: 0 };
    (TcpSink { stream, life: Rc::clone(life) }, source)
}

impl TcpSource {
    /// Waits for a record, and decrypts those that are there until `has_enough` says so. That is given `out` and the length of the last one.
    async fn decrypt(
        &mut self,
        out: &mut BytesMut,
        mut has_enough: impl FnMut(&BytesMut, usize) -> bool,
    ) -> Result<(), CloseReason> {
        if self.decrypted_bytes >= TRANSFER_BYTES {
            self.decrypted_bytes = 0;
            tokio::task::yield_now().await;
        }
        let decrypting = async {
            let received_bytes = self.stream.receive().await?;
            self.life.arrivals.update(|arrivals| arrivals + 1);
            if out.capacity() == 0 {
                out.reserve(received_bytes);
            }
            while let Some(bytes) = self.stream.decrypt_into(out)? {
                self.decrypted_bytes += bytes;
                if has_enough(out, bytes) {
                    break;
                }
            }
            Ok(())
        };
        self.life.during(decrypting).await
    }
}

impl Source for TcpSource {
    async fn read(&mut self, pieces: &mut [Bytes]) -> Result<usize, CloseReason> {
        let (mut batch, mut full_records) = (BytesMut::new(), 0);
        let is_large_frame = |_: &BytesMut, bytes| {
            full_records = if bytes == MOST_DATA_BYTES { full_records + 1 } else { 0 };
            full_records == RECORDS_OF_LARGE_FRAME
        };
        self.decrypt(&mut batch, is_large_frame).await?;
        pieces[0] = batch.freeze();
        Ok(1)
    }

    async fn read_into(&mut self, body: &mut BytesMut, most_bytes: usize) -> Result<(), CloseReason> {
        let end = body.len() + most_bytes;
        let is_full = |body: &BytesMut| end - body.len() < MOST_RECORD_BYTES;
        while !is_full(body) {
            self.decrypt(body, |body, _| is_full(body)).await?;
        }
        Ok(())
    }
}

impl Sink for TcpSink {
    async fn write_all(&mut self, pieces: &mut [Bytes]) -> Result<(), CloseReason> {
        self.life.during(self.stream.write_all(pieces, || self.life.wrote.notify_one())).await
    }

    /// Each stream has a queue of its own in the kernel.
    fn set_priority(&self, _priority: i32) {}
}
