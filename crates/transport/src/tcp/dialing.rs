//! Makes the TCP streams of a QUIC connection that was dialed.
//!
//! Guarantees: a firewall that drops TCP, or a switch that drops large frames, costs one short wait, and none in the minutes after it.

use super::stall::unless_stalled;
use super::stream::tuned;
use super::tls_stream::TlsStream;
use super::{CHOSEN, GREETING_BYTES, SETUP_TIMEOUT, STREAMS, TcpLane, Ticket};
use crate::mutants::{Mutant, planted};
use crate::quic::{QuicLane, warn_of_lost_frames};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, timeout};

/// Beyond the round trips. The peer's kernel answers, however busy its process is.
const ANSWER_PATIENCE: Duration = Duration::from_millis(100);
/// After a try that got no answer.
const PAUSE: Duration = Duration::from_secs(120);

pub(crate) struct Dialing {
    from: IpAddr,
    /// The largest packet that QUIC tries on a network.
    max_packet_bytes: u16,
    paused_until: RefCell<BTreeMap<SocketAddr, Instant>>,
}

impl Dialing {
    pub(crate) const fn new(from: IpAddr, max_packet_bytes: u16) -> Self {
        Self { from, max_packet_bytes, paused_until: RefCell::new(BTreeMap::new()) }
    }

    pub(crate) fn would_try(&self, peer: SocketAddr) -> bool {
        let mut paused_until = self.paused_until.borrow_mut();
        paused_until.retain(|_, until| Instant::now() < *until);
        !paused_until.contains_key(&peer)
    }

    /// Gives the QUIC lane back when TCP cannot be had.
    pub(crate) async fn lane(&self, quic: QuicLane, tls: &Arc<rustls::ClientConfig>) -> Result<TcpLane, Box<QuicLane>> {
        let peer = quic.connection.remote_address();
        let connected = Cell::new(false);
        let setup = timeout(SETUP_TIMEOUT, self.streams(&quic, tls, &connected));
        match setup.await.unwrap_or_else(|late| Err(late.into())) {
            Ok(streams) => Ok(TcpLane::new(quic, streams, None)),
            Err(error) => {
                tracing::info!(%peer, %error, "TCP does not reach this port, so QUIC carries the data");
                if error.kind() == io::ErrorKind::TimedOut {
                    self.paused_until.borrow_mut().insert(peer, Instant::now() + PAUSE);
                    // The small segments of TCP's handshake got through, and the greeting did not.
                    if connected.get() {
                        crate::spawn_local(warn_of_lost_frames(quic.connection.clone(), self.max_packet_bytes));
                    }
                }
                Err(Box::new(quic))
            }
        }
    }

    async fn streams(
        &self,
        quic: &QuicLane,
        tls: &Arc<rustls::ClientConfig>,
        connected: &Cell<bool>,
    ) -> io::Result<Vec<TlsStream>> {
        let stream = async |number| {
            let socket = self.connect(quic).await?;
            connected.set(true);
            let watched = socket.as_fd().try_clone_to_owned()?;
            unless_stalled(watched.as_fd(), quic.connection.rtt(), greet(socket, quic, tls, number)).await
        };
        let streams: [TlsStream; STREAMS] = tokio::try_join!(stream(0), stream(1), stream(2))?.into();
        streams[0].write_all(&[[CHOSEN]], || ()).await?;
        Ok(streams.into())
    }

    pub(crate) async fn is_reached(&self, peer: SocketAddr) -> bool {
        self.would_try(peer) && self.connect_within(peer, SETUP_TIMEOUT).await.is_ok()
    }

    async fn connect(&self, quic: &QuicLane) -> io::Result<TcpStream> {
        self.connect_within(quic.connection.remote_address(), ANSWER_PATIENCE + 2 * quic.connection.rtt()).await
    }

    async fn connect_within(&self, peer: SocketAddr, patience: Duration) -> io::Result<TcpStream> {
        let socket = if peer.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        if !self.from.is_unspecified() {
            socket.bind(SocketAddr::new(self.from, 0))?;
        }
        timeout(patience, socket.connect(peer)).await?
    }
}

async fn greet(
    socket: TcpStream,
    quic: &QuicLane,
    tls: &Arc<rustls::ClientConfig>,
    number: u8,
) -> io::Result<TlsStream> {
    let stream = TlsStream::connect(tuned(socket)?, Arc::clone(tls)).await?;
    if stream.peer_key != Some(quic.key) && !planted(Mutant::AnyListener) {
        return Err(io::Error::other("another process listens there"));
    }
    stream.write_all(&[Ticket::of(quic)?.greeting(number)], || ()).await?;
    stream.read_message(GREETING_BYTES).await?;
    Ok(stream)
}
