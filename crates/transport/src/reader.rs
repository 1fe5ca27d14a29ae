//! The receiving side of a stream: cuts it into frames and hands each to where it belongs, inline.

use crate::connection::{Connection, Replier, Side};
use crate::error::{CloseReason, ProtocolError};
use crate::gate::Pass;
use crate::lane::{BULK_BYTES, Source};
use crate::message::Message;
use bytes::Bytes;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use weft_proto::frame::{Frame, FrameDecoder, FrameKind, Refusal};

/// Pieces (packets, mostly) that are taken from the transport at once.
const PIECES_PER_READ: usize = 32;
/// From when a large request is let in until it has come whole. A slow network carries the largest in a second.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(30);

/// A stream seen as frames.
pub(crate) struct FrameStream<S> {
    source: S,
    decoder: FrameDecoder,
    pieces: [Bytes; PIECES_PER_READ],
    /// Of `pieces`: the next one to decode, how far it has been, and how many there are.
    next: usize,
    offset: usize,
    filled: usize,
}

impl<S: Source> FrameStream<S> {
    pub(crate) fn new(source: S) -> Self {
        Self {
            source,
            decoder: FrameDecoder::new(),
            pieces: [const { Bytes::new() }; PIECES_PER_READ],
            next: 0,
            offset: 0,
            filled: 0,
        }
    }

    /// A frame out of what has already been received. `None` also before a large payload, which may have to wait for room.
    pub(crate) fn next_received(&mut self) -> Result<Option<Frame>, CloseReason> {
        while self.next < self.filled {
            let piece = &self.pieces[self.next];
            let mut rest = &piece[self.offset..];
            let frame = self.decoder.push(&mut rest).map_err(ProtocolError::from)?;
            self.offset = piece.len() - rest.len();
            if rest.is_empty() {
                // Let go of the packet's buffer at once.
                self.pieces[self.next] = Bytes::new();
                self.next += 1;
                self.offset = 0;
            }
            if frame.is_some() || self.decoder.before_large_payload().is_some() {
                return Ok(frame);
            }
        }
        Ok(None)
    }

    /// The next frame; `None` at the end of the stream.
    pub(crate) async fn next(&mut self) -> Result<Option<Frame>, CloseReason> {
        loop {
            if let Some(frame) = self.next_received()? {
                return Ok(Some(frame));
            }
            if !self.receive().await? {
                return Ok(None);
            }
        }
    }

    /// Waits for more if all that was received has been taken; whether there is more.
    async fn receive(&mut self) -> Result<bool, CloseReason> {
        if self.next < self.filled {
            return Ok(true);
        }
        if let Some((body, most_bytes)) = self.decoder.body_to_fill() {
            self.source.read_into(body, most_bytes).await?;
        }
        self.filled = self.source.read(&mut self.pieces).await?;
        self.next = 0;
        self.offset = 0;
        if self.filled == 0 && !self.decoder.is_between_frames() {
            return Err(ProtocolError::Frame(weft_proto::frame::FrameError::Truncated).into());
        }
        Ok(self.filled > 0)
    }
}

/// A large request that was let in, and until when it has to be here: it keeps others out.
struct Arriving {
    pass: Pass,
    until: Instant,
}

/// Waits until a large request of this kind is let in; `None` for whatever needs no room.
async fn let_in(connection: &Connection, kind: FrameKind, header: &[u8], payload_bytes: usize) -> Option<Pass> {
    if kind != FrameKind::Request || payload_bytes < BULK_BYTES || connection.side() == Side::Dialed {
        return None;
    }
    let gate = connection.handler().gate(connection, header)?;
    if let Some(pass) = gate.try_enter(payload_bytes) {
        return Some(pass);
    }
    // What came just before it has the room, and gives it back only when it is worked on.
    connection.handler().on_batch_end(connection);
    Some(gate.enter(payload_bytes).await)
}

/// Reads one channel until the connection ends.
pub(crate) async fn read_loop<S: Source>(
    connection: Connection,
    mut stream: FrameStream<S>,
) -> Result<(), CloseReason> {
    let mut arriving = None::<Arriving>;
    loop {
        // Something may have come with the hello.
        while let Some(frame) = stream.next_received()? {
            dispatch(&connection, frame, arriving.take().map(|arriving| arriving.pass)).await?;
        }
        connection.handler().on_batch_end(&connection);
        // The payload has no buffer yet: one for each of hundreds of peers that wait would exceed the room many times.
        if let Some((begun, header)) = stream.decoder.before_large_payload()
            && let Some(pass) = let_in(&connection, begun.kind, header, begun.payload_bytes).await
        {
            arriving = Some(Arriving { pass, until: Instant::now() + ARRIVAL_TIMEOUT });
        }
        let is_there = match &arriving {
            None => stream.receive().await?,
            Some(arriving) => match timeout_at(arriving.until, stream.receive()).await {
                Ok(received) => received?,
                Err(_) => return Err(ProtocolError::TooSlow.into()),
            },
        };
        if !is_there {
            return Err(ProtocolError::StreamEnded.into());
        }
    }
}

async fn dispatch(connection: &Connection, frame: Frame, mut pass: Option<Pass>) -> Result<(), CloseReason> {
    let Frame { kind, service, correlation, header, payload } = frame;
    let message = Message { service, header, payload };
    match kind {
        FrameKind::Request => {
            if connection.is_overloaded() {
                match connection.side() {
                    // Requests are read no further until answers have gone out: back-pressure, not refusal.
                    Side::Accepted => {
                        // Who does not take his answers keeps nobody else out.
                        pass = None;
                        connection.handler().on_batch_end(connection);
                        connection.wait_for_room_to_serve().await;
                    }
                    // The dialing side always goes on reading, or two busy peers could wait for each other for ever.
                    Side::Dialed => {
                        connection.refuse(service, correlation, &Refusal::Busy);
                        return Ok(());
                    }
                }
            }
            // A request that waited for room to serve has given up its pass, and needs a new one.
            let pass = match pass {
                Some(pass) => Some(pass),
                None => let_in(connection, kind, &message.header, message.payload.len()).await,
            };
            let replier = Replier::new(connection, service, correlation, pass);
            connection.handler().on_request(connection, message, replier);
        }
        FrameKind::OneWay => connection.handler().on_message(connection, message),
        FrameKind::Reply => connection.complete(correlation, Ok(message)),
        FrameKind::Refusal => {
            let refusal: Refusal = message.decode().map_err(ProtocolError::from)?;
            connection.complete(correlation, Err(refusal.into()));
        }
        FrameKind::Hello | FrameKind::HelloReply => return Err(ProtocolError::Unexpected("hello").into()),
        FrameKind::Channel => return Err(ProtocolError::Unexpected("channel").into()),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::{BufMut, BytesMut};
    use weft_proto::frame::{Service, encode};

    /// Delivers all its bytes in one piece, and ends.
    struct OnePiece(Option<Bytes>);

    impl Source for OnePiece {
        async fn read(&mut self, pieces: &mut [Bytes]) -> Result<usize, CloseReason> {
            Ok(self.0.take().map_or(0, |piece| {
                pieces[0] = piece;
                1
            }))
        }
    }

    #[test]
    fn a_stream_stops_before_each_large_payload_although_that_has_arrived() {
        crate::tests::rig::run(async {
            let mut bytes = BytesMut::new();
            for number in 0..2u8 {
                encode(FrameKind::Request, Service::Data, number.into(), &number, BULK_BYTES, &mut bytes).unwrap();
                bytes.put_bytes(number, BULK_BYTES);
            }
            let mut stream = FrameStream::new(OnePiece(Some(bytes.freeze())));
            assert!(stream.receive().await.unwrap());
            for number in 0..2u8 {
                assert!(stream.next_received().unwrap().is_none());
                assert_eq!(stream.decoder.before_large_payload().unwrap().1, [number]);
                assert!(stream.receive().await.unwrap());
                assert!(stream.next_received().unwrap().unwrap().payload == vec![number; BULK_BYTES]);
            }
            assert!(stream.next().await.unwrap().is_none());
        });
    }
}
