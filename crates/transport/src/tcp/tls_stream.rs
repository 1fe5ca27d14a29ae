//! A TCP connection with TLS 1.3: rustls makes the handshake, and `records` carries the data.
//!
//! One task may read while another writes. Guarantees: an idle stream holds no buffer. Must not know: lanes, frames.

#[cfg(test)]
mod tests;

use super::records::{HEADER_BYTES, KeySchedule, MOST_DATA_BYTES, MOST_RECORD_BYTES, Records, record_bytes};
use crate::ca::key_of;
use bytes::{Buf, BytesMut};
use rustls::client::UnbufferedClientConnection;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, UnbufferedStatus};
use rustls::{ClientConfig, CommonState, ServerConfig};
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use weft_types::KeyId;

/// Of one system call.
pub(super) const TRANSFER_BYTES: usize = 128 << 10;
/// Far more than two certificates with all their former keys.
const MOST_HANDSHAKE_BYTES: usize = 128 << 10;

thread_local! {
    /// The streams of a thread take turns with it, so it stays in the processor's cache.
    static SPARE: Cell<BytesMut> = Cell::default();
}

fn spare_buffer() -> BytesMut {
    let mut buffer = SPARE.take();
    buffer.reserve(TRANSFER_BYTES + MOST_RECORD_BYTES);
    buffer
}

pub(super) struct TlsStream {
    pub socket: RefCell<TcpStream>,
    pub peer_key: Option<KeyId>,
    records: RefCell<Records>,
    /// Not decrypted yet.
    received: RefCell<BytesMut>,
}

/// Reads record by record, so that rustls takes nothing that follows the handshake.
async fn shake_hands<C, Data>(
    socket: &mut TcpStream,
    connection: &mut C,
    process: impl for<'c, 'i> Fn(&'c mut C, &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Data>,
    common: impl Fn(&C) -> &CommonState,
) -> io::Result<Option<KeyId>> {
    let (mut incoming, mut outgoing, mut received_bytes) = (Vec::new(), Vec::new(), 0);
    while received_bytes < MOST_HANDSHAKE_BYTES {
        let UnbufferedStatus { discard, state } = process(connection, &mut incoming);
        let mut waits = false;
        match state.map_err(io::Error::other)? {
            ConnectionState::EncodeTlsData(mut data) => {
                let mut record = vec![0; MOST_RECORD_BYTES];
                let length = data.encode(&mut record).map_err(io::Error::other)?;
                outgoing.extend_from_slice(&record[..length]);
            }
            ConnectionState::TransmitTlsData(data) => {
                socket.write_all(&std::mem::take(&mut outgoing)).await?;
                data.done();
            }
            ConnectionState::BlockedHandshake | ConnectionState::WriteTraffic(_) => waits = true,
            _ => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
        incoming.drain(..discard);
        if waits && !common(connection).is_handshaking() {
            return Ok(common(connection).peer_certificates().and_then(|chain| key_of(chain.first()?).ok()));
        } else if waits {
            let mut record = vec![0; HEADER_BYTES];
            socket.read_exact(&mut record).await?;
            record.resize(record_bytes(&record)?.unwrap_or(HEADER_BYTES), 0);
            socket.read_exact(&mut record[HEADER_BYTES..]).await?;
            received_bytes += record.len();
            incoming.extend(record);
        }
    }
    Err(io::Error::other("the TLS handshake is too long"))
}

impl TlsStream {
    pub async fn connect(mut socket: TcpStream, tls: Arc<ClientConfig>) -> io::Result<Self> {
        // The name goes unused: the caller compares the key.
        let mut client =
            UnbufferedClientConnection::new(tls, socket.peer_addr()?.ip().into()).map_err(io::Error::other)?;
        let peer_key =
            shake_hands(&mut socket, &mut client, |client, bytes| client.process_tls_records(bytes), |client| client)
                .await?;
        let (secrets, schedule) = client.dangerous_into_kernel_connection().map_err(io::Error::other)?;
        let records = Records::new(secrets, KeySchedule::Client(schedule))?.into();
        Ok(Self { socket: socket.into(), peer_key, records, received: RefCell::default() })
    }

    pub async fn accept(mut socket: TcpStream, tls: Arc<ServerConfig>) -> io::Result<Self> {
        let mut server = UnbufferedServerConnection::new(tls).map_err(io::Error::other)?;
        let peer_key =
            shake_hands(&mut socket, &mut server, |server, bytes| server.process_tls_records(bytes), |server| server)
                .await?;
        let (secrets, schedule) = server.dangerous_into_kernel_connection().map_err(io::Error::other)?;
        let records = Records::new(secrets, KeySchedule::Server(schedule))?.into();
        Ok(Self { socket: socket.into(), peer_key, records, received: RefCell::default() })
    }

    /// Waits for a whole record. Returns how much has been received.
    pub async fn receive(&self) -> io::Result<usize> {
        poll_fn(|context| {
            let (mut socket, mut received) = (self.socket.borrow_mut(), self.received.borrow_mut());
            while record_bytes(&received)?.is_none_or(|length| received.len() < length) {
                if received.capacity() == 0 {
                    *received = spare_buffer();
                }
                // A record's beginning moves to the front of the buffer, unless more than the record fits behind it.
                if !received.try_reclaim(TRANSFER_BYTES) {
                    received.reserve(MOST_RECORD_BYTES);
                }
                let read = pin!(socket.read_buf(&mut *received)).poll(context)?;
                match read {
                    Poll::Ready(0) => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                    Poll::Ready(_) => continue,
                    Poll::Pending if received.is_empty() => SPARE.set(std::mem::take(&mut received)),
                    Poll::Pending => {}
                }
                return Poll::Pending;
            }
            Poll::Ready(Ok(received.len()))
        })
        .await
    }

    /// Appends the data of the next record, if that has been received. Returns how much it was.
    pub fn decrypt_into(&self, out: &mut BytesMut) -> io::Result<Option<usize>> {
        let (mut received, before) = (self.received.borrow_mut(), out.len());
        let Some(length) = record_bytes(&received)?.filter(|length| *length <= received.len()) else { return Ok(None) };
        self.records.borrow_mut().open(&received[..length], out)?;
        received.advance(length);
        Ok(Some(out.len() - before))
    }

    /// Reads what the peer has written and flushed by itself, so that it ends with a record.
    pub async fn read_message(&self, length: usize) -> io::Result<BytesMut> {
        let mut message = BytesMut::new();
        while message.len() < length {
            self.receive().await?;
            self.decrypt_into(&mut message)?;
        }
        if message.len() == length { Ok(message) } else { Err(io::Error::other("a greeting is too long")) }
    }

    /// `on_write` is called with each attempt, because the kernel may take a part now and the rest much later.
    pub async fn write_all(&self, pieces: &[impl AsRef<[u8]>], on_write: impl Fn()) -> io::Result<()> {
        let mut parts = pieces.iter().flat_map(|piece| piece.as_ref().chunks(MOST_DATA_BYTES)).peekable();
        while parts.peek().is_some() {
            let mut sealed = spare_buffer();
            while let Some(part) = parts.next_if(|_| sealed.len() < TRANSFER_BYTES) {
                self.records.borrow_mut().seal(part, &mut sealed)?;
            }
            while !sealed.is_empty() {
                let write = poll_fn(|context| {
                    on_write();
                    Pin::new(&mut *self.socket.borrow_mut()).poll_write(context, &sealed)
                });
                match write.await? {
                    0 => return Err(io::ErrorKind::WriteZero.into()),
                    written => sealed.advance(written),
                }
            }
            SPARE.set(sealed);
        }
        Ok(())
    }
}
