//! A QUIC connection and its TCP streams as one lane.

use super::stall;
use super::stream::{Life, TcpSink, TcpSource, halves};
use super::tls_stream::TlsStream;
use crate::error::{CloseReason, ProtocolError};
use crate::identity::PeerIdentity;
use crate::lane::{Lane, LaneStatistics};
use crate::quic::QuicLane;
use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use weft_types::{AuthorityId, KeyId};

pub(crate) struct TcpLane {
    quic: QuicLane,
    /// Those that are not in use yet.
    streams: RefCell<std::vec::IntoIter<TlsStream>>,
    life: Rc<Life>,
    /// The listener counts these.
    _place: Option<Rc<()>>,
}

impl TcpLane {
    pub(super) fn new(quic: QuicLane, streams: Vec<TlsStream>, place: Option<Rc<()>>) -> Self {
        let life = Rc::new(Life::new(quic.connection.clone()));
        Self { quic, streams: RefCell::new(streams.into_iter()), life, _place: place }
    }

    fn next_stream(&self) -> Result<(TcpSink, TcpSource), CloseReason> {
        let stream = self.streams.borrow_mut().next().ok_or(ProtocolError::ChannelTwice)?;
        Ok(halves(stream, &self.life))
    }
}

impl Lane for TcpLane {
    type Source = TcpSource;
    type Sink = TcpSink;

    fn peer(&self) -> &PeerIdentity {
        self.quic.peer()
    }

    fn key(&self) -> KeyId {
        self.quic.key()
    }

    fn former_keys(&self) -> &[KeyId] {
        self.quic.former_keys()
    }

    fn issuer(&self) -> AuthorityId {
        self.quic.issuer()
    }

    fn remote_address(&self) -> Option<SocketAddr> {
        self.quic.remote_address()
    }

    fn statistics(&self) -> Option<LaneStatistics> {
        let quic = self.quic.statistics()?;
        let received_packets = quic.received_packets + self.life.arrivals.get();
        Some(LaneStatistics { received_packets, is_tcp: true, ..quic })
    }

    async fn open(&self) -> Result<(TcpSink, TcpSource), CloseReason> {
        self.next_stream()
    }

    async fn accept(&self) -> Result<(TcpSink, TcpSource), CloseReason> {
        self.next_stream()
    }

    fn close(&self, reason: &str) {
        self.quic.close(reason);
    }

    async fn closed(&self) -> CloseReason {
        tokio::select! {
            biased;
            reason = self.quic.closed() => reason,
            () = stall::until_only_tcp_is_stalled(&self.life) => CloseReason::Lane(stall::REASON.to_owned()),
        }
    }
}
