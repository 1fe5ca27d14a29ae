//! Takes TCP connections in, and gives each to the QUIC connection that it belongs to.
//!
//! Guarantees: a socket is closed unread unless a QUIC handshake from its address is under way. Sockets that have yet to greet are bounded in number
//! and in time.

use super::stream::tuned;
use super::tls_stream::TlsStream;
use super::{CHOSEN, GREETING_BYTES, SETUP_TIMEOUT, STREAMS, TcpLane, Ticket};
use crate::mutants::{Mutant, planted};
use crate::quic::QuicLane;
use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Notify;
use weft_types::KeyId;
use weft_types::limits::MAX_HANDSHAKES_PER_ENDPOINT;

/// After an error such as a lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub(crate) struct Listener {
    socket: TcpListener,
    most_peers: usize,
    /// Whoever has an offer or a lane holds a clone.
    places: Rc<()>,
    /// The task of each socket that has yet to greet holds a clone.
    offers: Rc<Offers>,
}

#[derive(Default)]
struct Offers {
    expected: RefCell<Vec<Weak<Expected>>>,
    proven: Rc<Notify>,
}

impl Offers {
    fn find(&self, is_wanted: impl Fn(&Expected) -> bool) -> Option<Rc<Expected>> {
        self.expected.borrow().iter().filter_map(Weak::upgrade).find(|peer| is_wanted(peer))
    }

    /// The dialer ends QUIC's handshake first, so its greeting can overtake the packet that ends the handshake here.
    async fn owner_of(&self, ticket: Ticket, key: KeyId) -> Option<Rc<Expected>> {
        let fits = |(its_ticket, its_key)| {
            (its_ticket == ticket || planted(Mutant::KeyIsEnough))
                && (its_key == key || planted(Mutant::TicketIsEnough))
        };
        loop {
            if let Some(peer) = self.find(|peer| peer.proof.get().is_some_and(fits)) {
                return Some(peer);
            }
            self.find(|peer| peer.proof.get().is_none())?;
            self.proven.notified().await;
        }
    }
}

/// A peer that was offered TCP, until it has chosen.
pub(crate) struct Expected {
    address: IpAddr,
    tls: Arc<rustls::ServerConfig>,
    /// Known when QUIC's handshake has ended.
    proof: Cell<Option<(Ticket, KeyId)>>,
    proven: Rc<Notify>,
    streams: RefCell<[Option<TlsStream>; STREAMS]>,
    arrived: Notify,
    place: Rc<()>,
}

impl Listener {
    pub(crate) fn bind(address: SocketAddr, most_peers: usize) -> io::Result<Self> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        let socket = socket.listen((STREAMS * MAX_HANDSHAKES_PER_ENDPOINT) as u32)?;
        Ok(Self { socket, most_peers, places: Rc::default(), offers: Rc::default() })
    }

    /// `None` when there is no place. Guests leave half of the places to the boxes with nodes.
    pub(crate) fn offer(
        &self,
        address: IpAddr,
        is_guest: bool,
        tls: &Arc<rustls::ServerConfig>,
    ) -> Option<Rc<Expected>> {
        let places = if is_guest { self.most_peers / 2 } else { self.most_peers };
        if Rc::strong_count(&self.places) > places {
            return None;
        }
        let peer = Rc::new(Expected {
            address,
            tls: Arc::clone(tls),
            proof: Cell::new(None),
            proven: Rc::clone(&self.offers.proven),
            streams: RefCell::default(),
            arrived: Notify::new(),
            place: Rc::clone(&self.places),
        });
        let mut expected = self.offers.expected.borrow_mut();
        expected.retain(|earlier| earlier.strong_count() > 0);
        expected.push(Rc::downgrade(&peer));
        Some(peer)
    }

    pub(crate) async fn run(&self) -> Infallible {
        loop {
            match self.socket.accept().await {
                Ok((socket, from)) => self.take_in(socket, from),
                Err(error) => {
                    tracing::debug!(%error, "a TCP connection was not accepted");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    fn take_in(&self, socket: TcpStream, from: SocketAddr) {
        let peer = self.offers.find(|peer| peer.address == from.ip());
        let Some(peer) = peer.filter(|_| Rc::strong_count(&self.offers) <= STREAMS * self.most_peers) else { return };
        let (tls, offers) = (peer.tls.clone(), Rc::clone(&self.offers));
        crate::spawn_local(async move {
            let greeted = tokio::time::timeout(SETUP_TIMEOUT, greet(socket, tls, &offers)).await;
            if let Err(error) = greeted.unwrap_or_else(|late| Err(late.into())) {
                use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
                // A command that another node has answered ends without waiting for this one.
                if matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof) {
                    tracing::debug!(%from, %error, "a peer left during the TCP handshake");
                } else {
                    tracing::info!(%from, %error, "turned a TCP connection away");
                }
            }
        });
    }
}

async fn greet(socket: TcpStream, tls: Arc<rustls::ServerConfig>, offers: &Offers) -> io::Result<()> {
    let stream = TlsStream::accept(tuned(socket)?, tls).await?;
    let greeting = stream.read_message(GREETING_BYTES).await?;
    let unknown = || io::Error::other("it belongs to no QUIC connection");
    let ((ticket, number), key) = Ticket::in_greeting(&greeting).zip(stream.peer_key).ok_or_else(unknown)?;
    let peer = offers.owner_of(ticket, key).await.ok_or_else(unknown)?;
    stream.write_all(&[greeting], || ()).await?;
    *peer.streams.borrow_mut().get_mut(usize::from(number)).ok_or_else(unknown)? = Some(stream);
    peer.arrived.notify_one();
    Ok(())
}

impl Expected {
    /// Waits until the peer has chosen. Gives the QUIC lane back if that was its choice, or if it has ended.
    pub(crate) async fn lane(self: Rc<Self>, quic: QuicLane) -> Result<TcpLane, Box<QuicLane>> {
        if let Ok(ticket) = Ticket::of(&quic) {
            self.prove(ticket, quic.key);
        }
        tokio::select! {
            () = quic.until_first_stream() => Err(Box::new(quic)),
            Some(streams) = self.chosen_streams() => Ok(TcpLane::new(quic, streams, Some(Rc::clone(&self.place)))),
        }
    }

    fn prove(&self, ticket: Ticket, key: KeyId) {
        self.proof.set(Some((ticket, key)));
        self.proven.notify_waiters();
    }

    async fn chosen_streams(&self) -> Option<Vec<TlsStream>> {
        while !self.streams.borrow().iter().all(Option::is_some) {
            self.arrived.notified().await;
        }
        let streams: Vec<TlsStream> = self.streams.take().into_iter().flatten().collect();
        (streams[0].read_message(1).await.ok()?[0] == CHOSEN).then_some(streams)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::plant;
    use crate::quic::{tests_only_client_tls, tests_only_server_tls};
    use crate::tests::rig::{CLUSTER, client, node, run};
    use crate::{Authority, Credentials};

    const TICKET: Ticket = Ticket(blake3::Hash::from_bytes([1; 32]));
    const OTHER_TICKET: Ticket = Ticket(blake3::Hash::from_bytes([2; 32]));

    /// A listener that expects one peer.
    struct Port {
        authority: Authority,
        address: SocketAddr,
        offer: Rc<Expected>,
        peer: Credentials,
    }

    impl Port {
        fn open() -> Self {
            let authority = Authority::create(CLUSTER).unwrap();
            let listener = Listener::bind("127.0.0.1:0".parse().unwrap(), 4).unwrap();
            let address = listener.socket.local_addr().unwrap();
            let tls = Arc::new(tests_only_server_tls(&authority.issue(&node(1)).unwrap()));
            let offer = listener.offer(address.ip(), false, &tls).unwrap();
            crate::spawn_local(async move { listener.run().await });
            Self { peer: authority.issue(&client()).unwrap(), authority, address, offer }
        }

        fn end_the_quic_handshake(&self) {
            self.offer.prove(TICKET, crate::ca::key_of(&self.peer.certificate).unwrap());
        }

        async fn greeted(&self, by: &Credentials, ticket: Ticket) -> TlsStream {
            let socket = tuned(TcpStream::connect(self.address).await.unwrap()).unwrap();
            let stream = TlsStream::connect(socket, Arc::new(tests_only_client_tls(by))).await.unwrap();
            stream.write_all(&[ticket.greeting(0)], || ()).await.unwrap();
            stream
        }
    }

    async fn is_taken(stream: TlsStream) -> bool {
        stream.read_message(GREETING_BYTES).await.is_ok()
    }

    #[test]
    fn a_stream_needs_the_key_and_the_ticket_of_its_connection() {
        run(async {
            let port = Port::open();
            port.end_the_quic_handshake();
            let other = port.authority.issue(&client()).unwrap();
            let taken = async |bug| {
                plant(bug);
                [
                    is_taken(port.greeted(&port.peer, TICKET).await).await,
                    is_taken(port.greeted(&other, TICKET).await).await,
                    is_taken(port.greeted(&port.peer, OTHER_TICKET).await).await,
                ]
            };
            assert_eq!(taken(None).await, [true, false, false]);
            assert_eq!(taken(Some(Mutant::TicketIsEnough)).await, [true, true, false]);
            assert_eq!(taken(Some(Mutant::KeyIsEnough)).await, [true, false, true]);
        });
    }

    #[test]
    fn a_greeting_that_overtakes_the_quic_handshake_waits_for_it() {
        run(async {
            let port = Port::open();
            let stream = port.greeted(&port.peer, TICKET).await;
            tokio::time::sleep(SETUP_TIMEOUT / 50).await;
            port.end_the_quic_handshake();
            assert!(is_taken(stream).await);
        });
    }
}
