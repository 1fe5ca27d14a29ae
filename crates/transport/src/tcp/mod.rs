//! The lane whose streams are TCP connections with TLS 1.3 (decision 0055).
//!
//! Its QUIC connection stays: that proves the peer, sends the keep-alives, and tells why the lane has ended. Guarantees: each TCP connection is
//! of the key that the QUIC connection proved, and has carried large segments both ways. Where any of this fails, QUIC carries the streams.

mod dialing;
mod lane;
mod listening;
mod recheck;
mod records;
mod stall;
mod stream;
mod tls_stream;

pub(crate) use dialing::Dialing;
pub(crate) use lane::TcpLane;
pub(crate) use listening::{Expected, Listener};
pub(crate) use recheck::Recheck;

use crate::lane::Channel;
use crate::quic::QuicLane;
use std::io;
use std::time::Duration;

/// What an endpoint does with TCP.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tcp {
    Never,
    /// It takes the offer of a peer that it dials.
    Dial,
    /// It also listens at the number of its UDP port, and makes the offer to so many peers at a time.
    Serve {
        peers: usize,
    },
}

const STREAMS: usize = Channel::ALL.len();
/// For all streams of a lane, from the first packet to the last greeting.
const SETUP_TIMEOUT: Duration = Duration::from_millis(1000);
/// A greeting goes both ways first. It is longer than a jumbo frame, so a path that drops those is found before it holds up a request.
const GREETING_BYTES: usize = 16 << 10;
/// The dialing side sends it on the first stream, when it has them all and will not turn to QUIC any more.
const CHOSEN: u8 = 1;

/// A secret that only the two ends of one QUIC connection know. A greeting begins with it and with the number of its stream.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Ticket(blake3::Hash);

impl Ticket {
    fn of(quic: &QuicLane) -> io::Result<Self> {
        let mut secret = [0; blake3::OUT_LEN];
        let exported = quic.connection.export_keying_material(&mut secret, b"weft tcp ticket", &[]);
        exported.map(|()| Self(secret.into())).map_err(|_| io::Error::other("the connection has no keys"))
    }

    fn greeting(self, number: u8) -> Vec<u8> {
        let mut greeting = [self.0.as_bytes(), &[number][..]].concat();
        greeting.resize(GREETING_BYTES, 0);
        greeting
    }

    fn in_greeting(greeting: &[u8]) -> Option<(Self, u8)> {
        let (secret, rest) = greeting.split_first_chunk()?;
        Some((Self(blake3::Hash::from_bytes(*secret)), *rest.first()?))
    }
}
