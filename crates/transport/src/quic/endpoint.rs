//! An endpoint: one UDP socket, bound to the configured address, from which peers are dialed and on which they arrive.
//! Where both sides want it, TCP carries the streams of such a connection (see [`crate::tcp`]).

use super::batches::{BoundedBatches, RECEIVED_BYTES};
use super::config::{STREAM_WINDOW_BYTES, bind_socket, crypto_limits, transport_config};
use super::keep_alive::{KeepAlive, OnTheBeat};
use super::lane::close_reason;
use super::papers::{Papers, both_want_tcp, lane_of};
use super::path::{DEFAULT_MTU, MAX_MTU, Path, SAFE_MTU};
use super::windows::{Window, Windows};
use crate::ca::Credentials;
use crate::connection::{Connection, Handler};
use crate::error::ConnectError;
use crate::handshake;
use crate::identity::PeerRole;
use crate::tcp::{Dialing, Expected, Listener, Recheck, Tcp};
use quinn::VarInt;
use quinn_proto::HashedConnectionIdGenerator;
use quinn_proto::crypto::{CryptoError, HmacKey};
use std::cell::{Cell, RefCell};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use weft_proto::hello::Hello;
use weft_types::limits::{
    CONNECT_TIMEOUT, CONNECTION_KEEP_ALIVE, HANDSHAKE_TIMEOUT, MAX_CONNECTIONS_PER_ENDPOINT, MAX_GUEST_HANDSHAKES,
    MAX_HANDSHAKES_PER_ENDPOINT,
};

#[derive(Clone, Copy, Debug)]
pub struct EndpointConfig {
    /// Address of the socket, for traffic in and out.
    pub bind: SocketAddr,
    /// Largest UDP payload to send to another machine; what a path really carries is discovered up to this.
    pub mtu: u16,
    /// Received on one stream and not read yet: memory, for each peer that sends faster than is read.
    pub window_bytes: u32,
    pub tcp: Tcp,
    /// A connection on which QUIC has carried nothing for so long gets a packet from the side that dialed.
    pub keep_alive: Duration,
}

impl EndpointConfig {
    #[must_use]
    pub const fn new(bind: SocketAddr) -> Self {
        Self {
            bind,
            mtu: DEFAULT_MTU,
            window_bytes: STREAM_WINDOW_BYTES,
            tcp: Tcp::Never,
            keep_alive: CONNECTION_KEEP_ALIVE,
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum BindError {
    #[error("cannot bind {address}: {source}")]
    Socket { address: SocketAddr, source: io::Error },
    #[error("an MTU is between 1200 and {MAX_MTU} bytes, not {0}")]
    Mtu(u16),
    #[error("a keep-alive every {0:?} is too often to go with the heartbeats")]
    KeepAlive(Duration),
    #[error("TLS: {0}")]
    Tls(String),
}

/// See the module. Cheap to clone.
#[derive(Clone)]
pub struct Endpoint {
    inner: quinn::Endpoint,
    config: EndpointConfig,
    local_ip: IpAddr,
    /// For connections to come.
    papers: Rc<RefCell<Rc<Papers>>>,
    dialing: Rc<Dialing>,
    recheck: Rc<Recheck>,
    /// Until `serve` takes it.
    listener: Rc<Cell<Option<Listener>>>,
}

fn transport(path: Path, window: Window, keep_alive: Duration) -> Arc<quinn::TransportConfig> {
    let mut transport = transport_config(path, window, keep_alive);
    crypto_limits(&mut transport);
    Arc::new(transport)
}

impl Endpoint {
    /// Binds the socket. Must run within a tokio runtime.
    ///
    /// # Errors
    /// When the address cannot be bound or the credentials cannot be used.
    pub fn bind(config: EndpointConfig, credentials: &Credentials) -> Result<Self, BindError> {
        if !(SAFE_MTU..=MAX_MTU).contains(&config.mtu) {
            return Err(BindError::Mtu(config.mtu));
        }
        let keep_alive = KeepAlive::new(config.keep_alive).ok_or(BindError::KeepAlive(config.keep_alive))?;
        let in_use = |source| BindError::Socket { address: config.bind, source };
        let socket = bind_socket(config.bind).map_err(in_use)?;
        let local = socket.local_addr().map_err(in_use)?;
        let endpoint_config = endpoint_config(credentials, local);
        let papers = Papers::of(credentials)?;
        let server = Some(papers.quic_only.server.clone());
        let socket = BoundedBatches::on(socket).map_err(in_use)?;
        let runtime = Arc::new(OnTheBeat(keep_alive));
        let inner =
            quinn::Endpoint::new_with_abstract_socket(endpoint_config, server, socket, runtime).map_err(in_use)?;
        Ok(Self {
            inner,
            config,
            local_ip: local.ip(),
            papers: Rc::new(RefCell::new(Rc::new(papers))),
            dialing: Rc::new(Dialing::new(local.ip(), config.mtu)),
            recheck: Rc::default(),
            listener: Rc::new(Cell::new(listener(local, config.tcp))),
        })
    }

    /// Takes other credentials for all connections to come; those that are open stay as they are.
    ///
    /// # Errors
    /// When they cannot be used; then nothing has changed.
    pub fn renew(&self, credentials: &Credentials) -> Result<(), BindError> {
        let papers = Papers::of(credentials)?;
        *self.papers.borrow_mut() = Rc::new(papers);
        Ok(())
    }

    /// # Errors
    /// When the socket is gone.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    /// Whether a connection that QUIC carries might get TCP if it were made again.
    pub(crate) async fn reaches_tcp_port(&self, peer: SocketAddr) -> bool {
        self.config.tcp != Tcp::Never && self.dialing.is_reached(peer).await
    }

    fn towards(&self, peer: SocketAddr) -> (Path, Rc<Papers>) {
        (Path::to(peer, self.local_ip, self.config.mtu), Rc::clone(&self.papers.borrow()))
    }

    /// Dials. `expect`, if given, is who has to be there.
    ///
    /// # Errors
    /// See [`ConnectError`]; takes no longer than `CONNECT_TIMEOUT` when nobody answers, and `HANDSHAKE_TIMEOUT` at most.
    pub async fn connect(
        &self,
        address: SocketAddr,
        hello: Hello,
        expect: Option<&PeerRole>,
        handler: Rc<dyn Handler>,
    ) -> Result<Connection, ConnectError> {
        let after_ms = |limit: Duration| u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
        let timed_out = |limit| ConnectError::TimedOut { address, after_ms: after_ms(limit) };
        let dialing = async {
            let (path, papers) = self.towards(address);
            let wants_tcp = self.config.tcp != Tcp::Never && self.dialing.would_try(address);
            let mut client = if wants_tcp { &papers.quic_with_tcp } else { &papers.quic_only }.client.clone();
            let window = Window::of_streams(self.config.window_bytes);
            client.transport_config(transport(path, window, KeepAlive(self.config.keep_alive).when_dialing()));
            // The name goes unused: identity is in the certificate, and checked there.
            let mut connecting = self
                .inner
                .connect_with(client, address, "weft")
                .map_err(|error| ConnectError::Lane(error.to_string()))?;
            let closed = |error| ConnectError::Closed(close_reason(error));
            match tokio::time::timeout(CONNECT_TIMEOUT, connecting.handshake_data()).await {
                Ok(heard) => heard.map(drop).map_err(closed)?,
                Err(_) => return Err(timed_out(CONNECT_TIMEOUT)),
            }
            let connection = connecting.await.map_err(closed)?;
            let mut lane = lane_of(connection, &papers)?;
            if both_want_tcp(&lane) {
                match self.dialing.lane(lane, &papers.tcp_client).await {
                    Ok(tcp) => return handshake::dial(tcp, hello, expect, Rc::clone(&handler)).await,
                    Err(quic) => lane = *quic,
                }
            }
            handshake::dial(lane, hello, expect, Rc::clone(&handler)).await
        };
        let dialed =
            tokio::time::timeout(HANDSHAKE_TIMEOUT, dialing).await.map_err(|_| timed_out(HANDSHAKE_TIMEOUT))?;
        dialed.inspect(|connection| self.recheck.include(connection))
    }

    /// Accepts connections until the endpoint is closed or the task is aborted. `hello` is read for each, so it may
    /// change (a node learns its incarnation).
    #[must_use]
    pub fn serve(&self, hello: Rc<Cell<Hello>>, handler: Rc<dyn Handler>) -> JoinHandle<()> {
        let (endpoint, listener) = (self.clone(), self.listener.take());
        crate::spawn_local(async move {
            let accept_tcp = async {
                match &listener {
                    Some(listener) => listener.run().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = endpoint.accept_all(listener.as_ref(), &hello, &handler) => {}
                never = accept_tcp => match never {},
            }
        })
    }

    async fn accept_all(&self, listener: Option<&Listener>, hello: &Cell<Hello>, handler: &Rc<dyn Handler>) {
        let handshakes = Rc::new(Cell::new(0usize));
        let windows = Windows::new(self.config.window_bytes);
        while let Some(incoming) = self.inner.accept().await {
            let from = incoming.remote_address();
            // Bounds on peers that have proven nothing yet. Who is turned away comes again later; a hundred hosts that all begin at
            // once would keep each other, and the nodes, from ever being done.
            let is_guest = !handler.keeps_a_place_for(from.ip());
            let places = if is_guest { MAX_GUEST_HANDSHAKES } else { MAX_HANDSHAKES_PER_ENDPOINT };
            if handshakes.get() >= places || self.inner.open_connections() >= MAX_CONNECTIONS_PER_ENDPOINT {
                incoming.refuse();
                continue;
            }
            let (path, papers) = self.towards(from);
            let offer = listener.and_then(|listener| listener.offer(from.ip(), is_guest, &papers.tcp_server));
            let (hello, handler, handshakes) = (hello.get(), Rc::clone(handler), Rc::clone(&handshakes));
            let (windows, window) = if is_guest {
                (Some(Rc::clone(&windows)), windows.next(handshakes.get()))
            } else {
                (None, windows.of_a_box())
            };
            let transport = transport(path, window, KeepAlive(self.config.keep_alive).when_accepting());
            handshakes.set(handshakes.get() + 1);
            let recheck = Rc::clone(&self.recheck);
            crate::spawn_local(async move {
                let accepting = accept_one(incoming, (transport, papers, offer), windows, hello, handler);
                match tokio::time::timeout(HANDSHAKE_TIMEOUT, accepting).await {
                    Ok(Ok(connection)) => recheck.include(&connection),
                    Ok(Err(error @ ConnectError::Closed(crate::CloseReason::Peer(_)))) => {
                        tracing::debug!(%from, %error, "a peer left during the handshake");
                    }
                    Ok(Err(error)) => tracing::info!(%from, %error, "turned a peer away"),
                    Err(_) => tracing::info!(%from, "a peer did not finish its handshake in time"),
                }
                handshakes.set(handshakes.get() - 1);
            });
        }
    }

    /// Closes all connections, telling peers why, and waits briefly until they have been told.
    pub async fn close(&self, reason: &str) {
        self.inner.close(VarInt::from_u32(0), reason.as_bytes());
        let _ = tokio::time::timeout(Duration::from_millis(200), self.inner.wait_idle()).await;
    }
}

/// A port that another program has is no error: nodes ran beside that program before they knew TCP.
fn listener(address: SocketAddr, tcp: Tcp) -> Option<Listener> {
    let Tcp::Serve { peers } = tcp else { return None };
    let unusable =
        |error: &io::Error| tracing::warn!(%address, %error, "this TCP port cannot be used, so QUIC carries the data");
    Listener::bind(address, peers).inspect_err(unusable).ok()
}

async fn accept_one(
    incoming: quinn::Incoming,
    (transport, papers, offer): (Arc<quinn::TransportConfig>, Rc<Papers>, Option<Rc<Expected>>),
    windows: Option<Rc<Windows>>,
    hello: Hello,
    handler: Rc<dyn Handler>,
) -> Result<Connection, ConnectError> {
    let closed = |error| ConnectError::Closed(close_reason(error));
    let mut server = if offer.is_some() { &papers.quic_with_tcp } else { &papers.quic_only }.server.clone();
    server.transport_config(transport);
    let connection = incoming.accept_with(Arc::new(server)).map_err(closed)?.await.map_err(closed)?;
    let mut lane = lane_of(connection, &papers)?;
    if let Some(windows) = windows {
        windows.count(&lane.connection);
    }
    if let Some(offer) = offer.filter(|_| both_want_tcp(&lane)) {
        match offer.lane(lane).await {
            Ok(tcp) => return handshake::accept(tcp, hello, handler).await,
            Err(quic) => lane = *quic,
        }
    }
    handshake::accept(lane, hello, handler).await
}

/// Settings that stay the same over restarts of the process, so that a restarted one can tell its peers at once that
/// their connections are gone (stateless reset, RFC 9000 section 10.3), instead of leaving them to their idle timeout.
fn endpoint_config(credentials: &Credentials, local: SocketAddr) -> quinn::EndpointConfig {
    let key = ResetKey(credentials.derive_secret(&format!("stateless reset {local}")));
    let ids = credentials.derive_secret(&format!("connection ids {local}"));
    let id_key = u64::from_le_bytes([ids[0], ids[1], ids[2], ids[3], ids[4], ids[5], ids[6], ids[7]]);
    let mut config = quinn::EndpointConfig::new(Arc::new(key));
    config.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(id_key)));
    // It is the most that the setter accepts.
    let _ = config.max_udp_payload_size(RECEIVED_BYTES);
    config
}

struct ResetKey([u8; 32]);

impl HmacKey for ResetKey {
    fn sign(&self, data: &[u8], signature_out: &mut [u8]) {
        signature_out.copy_from_slice(blake3::keyed_hash(&self.0, data).as_bytes());
    }

    fn signature_len(&self) -> usize {
        blake3::OUT_LEN
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        // Comparing two hash values of this type takes constant time.
        let given: [u8; blake3::OUT_LEN] = signature.try_into().map_err(|_| CryptoError)?;
        if blake3::keyed_hash(&self.0, data) == blake3::Hash::from_bytes(given) { Ok(()) } else { Err(CryptoError) }
    }
}
