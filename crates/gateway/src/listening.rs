//! The ports of a service, and its connections.
//!
//! Guarantees: nothing is read from a client that is not in the list or is past a limit, for it is reset at once (design 11.7); a client's new
//! connection does not overtake its earlier ones (design 11.3); when this is dropped, every connection is reset.

use crate::peers::{Ends, Peers};
use crate::server::Server;
use crate::service::{Endpoint, Network, Protocol, Service};
use socket2::{Domain, SockRef, TcpKeepalive, Type};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream, UdpSocket, UnixListener};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::Instrument;
use weft_client::Client;
use weft_export::{Budget, Socket};

const MAX_CONNECTIONS: usize = 256;
/// Twice what Linux opens with `nconnect=16`.
const MAX_CONNECTIONS_PER_HOST: usize = 32;
/// After so long without an acknowledgement, a client's connection ends and its memory is free.
const DEAD_AFTER: Duration = Duration::from_secs(60);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Strangers must not fill the log.
const LOG_REFUSAL_EVERY: Duration = Duration::from_secs(10);

enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener, PathBuf),
}

enum Accepted {
    Tcp(TcpStream, SocketAddr),
    Unix(Socket),
}

fn bind(address: SocketAddr, kind: Type) -> io::Result<socket2::Socket> {
    let socket = socket2::Socket::new(Domain::for_address(address), kind.nonblocking(), None)?;
    socket.set_reuse_address(true)?;
    // The address is added when its ports are open, so that no client is refused.
    if address.is_ipv4() { socket.set_freebind_v4(true) } else { socket.set_freebind_v6(true) }?;
    socket.bind(&address.into())?;
    Ok(socket)
}

fn listen_on_tcp(address: SocketAddr) -> Result<Listener, String> {
    let listen = || {
        let socket = bind(address, Type::STREAM)?;
        socket.listen(MAX_CONNECTIONS as i32)?;
        TcpListener::from_std(socket.into())
    };
    listen().map(Listener::Tcp).map_err(|error| cannot_listen(address, &error))
}

fn cannot_listen(address: SocketAddr, error: &io::Error) -> String {
    let remedy = match address.port() {
        weft_nfs::PORTMAPPER_PORT => {
            "ESXi needs it to mount: `systemctl mask --now rpcbind.socket rpcbind`, then restart the gateway"
        }
        _ => "stop the server that has the port",
    };
    format!("could not listen on port {} of {}: {error}; {remedy}", address.port(), address.ip())
}

/// Binds without listening, so that it keeps no owner from the port.
pub fn try_port(address: SocketAddr) -> Result<(), String> {
    bind(address, Type::STREAM).map(drop).map_err(|error| cannot_listen(address, &error))
}

fn listen_on_unix(path: &Path) -> io::Result<Listener> {
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(path))?;
    // Of an owner that was killed.
    let _ = std::fs::remove_file(path);
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    Ok(Listener::Unix(listener, path.to_owned()))
}

impl Listener {
    fn poll_accept(&self, context: &mut Context<'_>) -> Poll<io::Result<Accepted>> {
        match self {
            Self::Tcp(listener) => listener.poll_accept(context).map_ok(|(stream, peer)| Accepted::Tcp(stream, peer)),
            Self::Unix(listener, _) => {
                listener.poll_accept(context).map_ok(|(stream, _)| Accepted::Unix(Socket::new(stream)))
            }
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Self::Unix(_, path) = self {
            // The next owner on this host removes it otherwise.
            let _ = std::fs::remove_file(path);
        }
    }
}

type Connections = Rc<RefCell<BTreeMap<u64, (Option<IpAddr>, Socket, Budget)>>>;

/// What has passed over a connection.
#[derive(Clone, Copy, Default)]
pub struct Counts {
    pub requests: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
}

impl Counts {
    /// The pings of an idle client are no load.
    pub fn per_second_since(self, before: Self, period: Duration) -> Self {
        let rate = |now: u64, before: u64| ((now - before) as f64 / period.as_secs_f64()).ceil() as u64;
        match rate(self.requests, before.requests) {
            0 => Self::default(),
            requests => Self {
                requests,
                received_bytes: rate(self.received_bytes, before.received_bytes),
                sent_bytes: rate(self.sent_bytes, before.sent_bytes),
            },
        }
    }
}

pub struct Connection {
    pub number: u64,
    pub host: Option<IpAddr>,
    pub name: Option<String>,
    pub counts: Counts,
}

/// A connection's place in the lists, however its task ends.
struct Listed {
    number: u64,
    ends: Option<Ends>,
    connections: Connections,
    peers: Rc<Peers>,
}

impl Drop for Listed {
    fn drop(&mut self) {
        self.connections.borrow_mut().remove(&self.number);
        self.ends.into_iter().for_each(|ends| self.peers.closed(ends));
    }
}

pub struct Listening {
    listeners: Vec<Listener>,
    /// Of the portmapper, each with its address.
    datagrams: Vec<(IpAddr, UdpSocket)>,
    allow: Vec<Network>,
    connections: Connections,
    refusal_logged: Rc<Cell<Option<Instant>>>,
}

fn is_due(logged: &Cell<Option<Instant>>) -> bool {
    let is_due = logged.get().is_none_or(|at| at.elapsed() >= LOG_REFUSAL_EVERY);
    logged.set(if is_due { Some(Instant::now()) } else { logged.get() });
    is_due
}

impl Listening {
    /// What goes wrong without stopping the service is added to `troubles`.
    pub fn open(service: &Service, socket_path: &Path, troubles: &mut Vec<String>) -> Result<Self, String> {
        let (mut listeners, mut datagrams) = (Vec::new(), Vec::new());
        for address in service.endpoint.addresses() {
            listeners.push(listen_on_tcp(SocketAddr::new(*address, service.port))?);
            if matches!(service.protocol, Protocol::Nfs { .. }) {
                let portmapper = SocketAddr::new(*address, weft_nfs::PORTMAPPER_PORT);
                let opened = listen_on_tcp(portmapper).and_then(|listener| {
                    listeners.push(listener);
                    let socket = bind(portmapper, Type::DGRAM).and_then(|socket| UdpSocket::from_std(socket.into()));
                    socket.map_err(|error| cannot_listen(portmapper, &error))
                });
                match opened {
                    Ok(socket) => datagrams.push((*address, socket)),
                    Err(why) => troubles.push(why),
                }
            }
        }
        if service.endpoint == Endpoint::Socket {
            listeners.push(
                listen_on_unix(socket_path)
                    .map_err(|error| format!("could not listen on {}: {error}", socket_path.display()))?,
            );
        }
        Ok(Self {
            listeners,
            datagrams,
            allow: service.allow.clone(),
            connections: Rc::default(),
            refusal_logged: Rc::default(),
        })
    }

    pub fn connections(&self) -> Vec<Connection> {
        let describe = |(number, (host, socket, budget)): (&u64, &(_, Socket, Budget))| Connection {
            number: *number,
            host: *host,
            name: socket.client_name(),
            counts: Counts {
                requests: budget.requests(),
                received_bytes: socket.received_bytes(),
                sent_bytes: socket.sent_bytes(),
            },
        };
        self.connections.borrow().iter().map(describe).collect()
    }

    fn allows(&self, host: IpAddr) -> bool {
        self.allow.iter().any(|network| network.contains(host))
    }

    /// A stranger gets no answer, so the portmapper cannot be made to flood a forged address outside of the list.
    pub async fn answer_datagrams(&self, server: &Server) -> Infallible {
        let answer = async |(local, socket): &(IpAddr, UdpSocket)| {
            let mut buffer = [0; 1500];
            loop {
                let Ok((length_bytes, peer)) = socket.recv_from(&mut buffer).await else {
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                };
                if let Server::Nfs(nfs, _) = server
                    && self.allows(peer.ip())
                    && let Some(reply) =
                        nfs.answer_datagram(bytes::Bytes::copy_from_slice(&buffer[..length_bytes]), *local)
                {
                    // The client repeats its call.
                    let _ = socket.try_send_to(&reply, peer);
                }
            }
        };
        let _: Vec<Infallible> = futures_util::future::join_all(self.datagrams.iter().map(answer)).await;
        std::future::pending().await
    }

    pub async fn accept(&self, server: &Server, client: &Client, budget: &Budget, peers: &Rc<Peers>) -> Infallible {
        let (mut tasks, mut number) = (JoinSet::new(), 0_u64);
        loop {
            number += 1;
            // In turns, so that one busy port does not starve the others.
            let in_turn =
                self.listeners.iter().cycle().skip(number as usize % self.listeners.len()).take(self.listeners.len());
            let next = poll_fn(|context| {
                in_turn
                    .clone()
                    .map(|listener| listener.poll_accept(context))
                    .find(Poll::is_ready)
                    .unwrap_or(Poll::Pending)
            });
            let (socket, ends) = match next.await.and_then(|accepted| self.admit(accepted)) {
                Ok(admitted) => admitted,
                Err(error) => {
                    if is_due(&self.refusal_logged) {
                        tracing::warn!("refused a connection: {error}");
                    }
                    if error.kind() != io::ErrorKind::PermissionDenied {
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                    }
                    continue;
                }
            };
            while tasks.try_join_next().is_some() {}
            let host = ends.map(|(_, peer)| peer.ip());
            let earlier: Vec<_> = self
                .connections
                .borrow()
                .values()
                .filter(|(of, ..)| *of == host)
                .map(|(_, earlier, _)| earlier.backlog())
                .collect();
            let budget = budget.for_connection();
            self.connections.borrow_mut().insert(number, (host, socket.clone(), budget.clone()));
            ends.into_iter().for_each(|ends| peers.opened(ends));
            let listed = Listed { number, ends, connections: Rc::clone(&self.connections), peers: Rc::clone(peers) };
            let (server, client, logged) = (server.clone(), client.clone(), Rc::clone(&self.refusal_logged));
            let connection = async move {
                for backlog in earlier {
                    backlog.until_handled().await;
                }
                match server.serve(socket.clone(), listed.ends, budget).await {
                    Err(error) if error.kind() == io::ErrorKind::InvalidData && is_due(&logged) => {
                        tracing::warn!(?host, "ended a connection: {error}")
                    }
                    outcome => tracing::debug!(?host, ?outcome, "a connection has ended"),
                }
                if client.is_live() {
                    socket.close_in_order();
                }
                drop(listed);
            };
            tasks.spawn_local(connection.in_current_span());
        }
    }

    fn admit(&self, accepted: Accepted) -> io::Result<(Socket, Option<Ends>)> {
        let (socket, ends) = match accepted {
            Accepted::Unix(socket) => (socket, None),
            Accepted::Tcp(stream, peer) => {
                let (options, ends) = (SockRef::from(&stream), (stream.local_addr()?, peer));
                options.set_tcp_nodelay(true)?;
                // A socket that is closed without its address stays in the kernel for a minute. If the service returns meanwhile, that socket
                // swallows the packets of a client that reuses its port, as NFS does. So a close is a reset, also when the process is killed.
                options.set_linger(Some(Duration::ZERO))?;
                options
                    .set_tcp_keepalive(&TcpKeepalive::new().with_time(DEAD_AFTER / 4).with_interval(DEAD_AFTER / 12))?;
                options.set_tcp_user_timeout(Some(DEAD_AFTER))?;
                (Socket::new(stream), Some(ends))
            }
        };
        let (host, connections) = (ends.map(|(_, peer)| peer.ip()), self.connections.borrow());
        let why = match host {
            Some(host) if !self.allows(host) => {
                format!("{host} is not allowed; `weft gateway set NAME --allow` changes the list")
            }
            Some(host)
                if connections.values().filter(|(of, ..)| *of == Some(host)).count() >= MAX_CONNECTIONS_PER_HOST =>
            {
                format!("{host} has {MAX_CONNECTIONS_PER_HOST} already")
            }
            _ if connections.len() >= MAX_CONNECTIONS => format!("the service has {MAX_CONNECTIONS} already"),
            _ => return Ok((socket, ends)),
        };
        socket.reset();
        Err(io::Error::new(io::ErrorKind::PermissionDenied, why))
    }
}

impl Drop for Listening {
    fn drop(&mut self) {
        self.connections.borrow().values().for_each(|(_, socket, _)| socket.reset());
    }
}
