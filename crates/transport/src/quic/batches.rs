//! The socket as quinn sees it: batches of packets stay within what one system call carries.
//!
//! quinn gives the kernel up to ten packets at once whatever their size, and a batch of more than 64 KiB vanishes without a
//! word. Must not know: connections.

use super::path::MAX_MTU;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, Runtime, TokioRuntime, UdpPoller};
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

/// The longest UDP payload. What the kernel joins on arrival is no longer either.
pub(super) const RECEIVED_BYTES: u16 = 65_527;

#[derive(Debug)]
pub(super) struct BoundedBatches(Arc<dyn AsyncUdpSocket>);

impl BoundedBatches {
    pub(super) fn on(socket: UdpSocket) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self(TokioRuntime.wrap_udp_socket(socket)?)))
    }
}

impl AsyncUdpSocket for BoundedBatches {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let Some(packet_bytes) = transmit.segment_size else { return self.0.try_send(transmit) };
        let batch_bytes = (usize::from(MAX_MTU) / packet_bytes).max(1) * packet_bytes;
        // When the socket is full half-way quinn sends all of it again later, and the peer drops what it has.
        transmit.contents.chunks(batch_bytes).try_for_each(|contents| {
            let segment_size = (contents.len() > packet_bytes).then_some(packet_bytes);
            self.0.try_send(&Transmit { contents, segment_size, ..*transmit })
        })
    }

    /// quinn keeps room for this many times `RECEIVED_BYTES`, 32 times over: 128 MiB by the socket's own answer.
    fn max_receive_segments(&self) -> usize {
        1
    }

    fn max_transmit_segments(&self) -> usize {
        self.0.max_transmit_segments()
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.0).create_io_poller()
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        about: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.0.poll_recv(context, buffers, about)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn may_fragment(&self) -> bool {
        self.0.may_fragment()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quic::{DEFAULT_MTU, bind_socket};
    use std::time::Duration;
    use weft_types::time_limits::patience;

    #[test]
    fn ten_jumbo_packets_in_one_batch_all_arrive() {
        crate::tests::rig::run(async {
            let bind = || bind_socket(([127, 0, 0, 1], 0).into()).unwrap();
            let (sender, receiver) = (BoundedBatches::on(bind()).unwrap(), bind());
            receiver.set_nonblocking(false).unwrap();
            receiver.set_read_timeout(Some(patience(Duration::from_secs(30)))).unwrap();
            let mut poller = Arc::clone(&sender).create_io_poller();
            std::future::poll_fn(|context| poller.as_mut().poll_writable(context)).await.unwrap();
            let size = usize::from(DEFAULT_MTU);
            // The second leaves a single short packet for a batch of its own.
            for bytes in [10 * size, 7 * size + 100] {
                let contents: Vec<u8> = (0..bytes).map(|at| (at % 251) as u8).collect();
                let destination = receiver.local_addr().unwrap();
                let batch =
                    Transmit { destination, ecn: None, contents: &contents, segment_size: Some(size), src_ip: None };
                sender.try_send(&batch).unwrap();
                for packet in contents.chunks(size) {
                    let mut room = vec![0; RECEIVED_BYTES.into()];
                    let length = receiver.recv(&mut room).expect("a packet of the batch");
                    assert!(room[..length] == *packet);
                }
            }
        });
    }
}
