//! When TCP carries the streams and when QUIC does, and how a lane over TCP ends.

use super::quic::cuttable_path;
use super::rig::{CLUSTER, SECOND, Server, client, client_hello, echo, endpoint_with, node, node_hello, run, until};
use crate::connection::{Connection, NoService};
use crate::dialer::DialTarget;
use crate::error::CloseReason;
use crate::mutants::{Mutant, plant};
use crate::{Authority, Endpoint, PeerHandle, Tcp};
use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinHandle;

const SERVE: Tcp = Tcp::Serve { peers: 4 };

struct Node {
    authority: Authority,
    address: SocketAddr,
    server: Rc<Server>,
    _endpoint: Endpoint,
}

impl Node {
    fn start(tcp: Tcp) -> Self {
        let (authority, server) = (Authority::create(CLUSTER).unwrap(), Rc::new(Server::default()));
        let endpoint = endpoint_with(&authority, &node(1), tcp);
        drop(endpoint.serve(Rc::new(Cell::new(node_hello(1))), Rc::clone(&server) as _));
        Self { address: endpoint.local_address().unwrap(), authority, server, _endpoint: endpoint }
    }

    fn client(&self, tcp: Tcp) -> Endpoint {
        endpoint_with(&self.authority, &client(), tcp)
    }
}

/// Connects, and checks that the connection carries a large request.
async fn dial(here: &Endpoint, address: SocketAddr) -> Connection {
    let connection = here.connect(address, client_hello(), None, Rc::new(NoService)).await.unwrap();
    assert_eq!(echo(&connection, 1, vec![7; 300_000]).await, (2, vec![7; 300_000].into()));
    connection
}

fn is_tcp(connection: &Connection) -> bool {
    connection.statistics().unwrap().is_tcp
}

/// A TCP hop at the address of a UDP hop.
#[derive(Default)]
struct Hop {
    carried: RefCell<Vec<JoinHandle<()>>>,
}

impl Hop {
    /// Of each connection it passes so many bytes on to the server, and drops the rest in silence.
    async fn start(at: SocketAddr, server: SocketAddr, passed_bytes: u64) -> Rc<Self> {
        let (listener, hop) = (TcpListener::bind(at).await.unwrap(), Rc::new(Self::default()));
        let counting = Rc::clone(&hop);
        crate::spawn_local(async move {
            while let Ok((mut near, _)) = listener.accept().await {
                let socket = TcpSocket::new_v4().unwrap();
                socket.bind(SocketAddr::new(at.ip(), 0)).unwrap();
                let mut far = socket.connect(server).await.unwrap();
                counting.carried.borrow_mut().push(crate::spawn_local(async move {
                    let ((near_in, mut near_out), (mut far_in, mut far_out)) = (near.split(), far.split());
                    let mut passed = near_in.take(passed_bytes);
                    let (forth, back) =
                        (tokio::io::copy(&mut passed, &mut far_out), tokio::io::copy(&mut far_in, &mut near_out));
                    let _ = tokio::join!(forth, back);
                }));
            }
        });
        hop
    }
}

#[test]
fn tcp_carries_the_streams_only_when_both_sides_want_it() {
    run(async {
        for (there, here, expected) in
            [(SERVE, Tcp::Dial, true), (SERVE, Tcp::Never, false), (Tcp::Never, SERVE, false)]
        {
            let node = Node::start(there);
            assert_eq!(is_tcp(&dial(&node.client(here), node.address).await), expected, "{here:?} to {there:?}");
            assert_eq!(is_tcp(&node.server.opened.borrow()[0]), expected);
        }
    });
}

#[test]
fn peers_beyond_the_places_get_quic_and_a_place_comes_back() {
    run(async {
        let node = Node::start(SERVE);
        let here = node.client(Tcp::Dial);
        let (first, second, third) =
            tokio::join!(dial(&here, node.address), dial(&here, node.address), dial(&here, node.address));
        let mut all = vec![first, second, third];
        assert_eq!(all.iter().filter(|connection| is_tcp(connection)).count(), 2, "half of the places are for guests");
        all.drain(..).for_each(|connection| connection.close("done"));
        until("all have ended", || node.server.closed.borrow().len() == 3).await;
        assert!(is_tcp(&dial(&here, node.address).await));
    });
}

#[test]
fn quic_carries_the_streams_where_tcp_is_refused() {
    run(async {
        let node = Node::start(SERVE);
        let (path, _) = cuttable_path(node.address).await;
        assert!(!is_tcp(&dial(&node.client(Tcp::Dial), path).await));
    });
}

#[test]
fn a_kept_connection_returns_to_tcp_and_is_replaced_without_a_failed_call() {
    run(async {
        let node = Node::start(SERVE);
        let (path, _) = cuttable_path(node.address).await;
        let target = DialTarget { address: path, expect: None, hello: Rc::new(Cell::new(client_hello())) };
        let kept = PeerHandle::dial(&node.client(Tcp::Dial), target, Rc::new(NoService));
        assert!(!is_tcp(&kept.wait_up(60 * SECOND).await.unwrap()));
        let calls_until = async |is_done: &dyn Fn(&Connection) -> bool| {
            let calls = async {
                while let connection = kept.connection().expect("there is no connection for a moment")
                    && !is_done(&connection)
                {
                    assert_eq!(echo(&connection, 1, vec![7; 9]).await.0, 2);
                }
            };
            tokio::time::timeout(60 * SECOND, calls).await.unwrap();
        };
        let _hop = Hop::start(path, node.address, u64::MAX).await;
        calls_until(&is_tcp).await;
        let former = kept.connection().unwrap();
        kept.replace();
        calls_until(&|_| !former.is_open()).await;
    });
}

#[test]
fn a_path_that_loses_large_segments_is_tried_once_and_then_left_to_quic() {
    run(async {
        let node = Node::start(SERVE);
        let (path, _) = cuttable_path(node.address).await;
        // Enough for TLS, and less than a jumbo frame.
        let hop = Hop::start(path, node.address, 8000).await;
        let here = node.client(Tcp::Dial);
        assert!(!is_tcp(&dial(&here, path).await) && !is_tcp(&dial(&here, path).await));
        assert_eq!(hop.carried.borrow().len(), 3);
    });
}

#[test]
fn another_node_of_the_cluster_at_the_tcp_port_is_not_talked_to() {
    run(async {
        let node = Node::start(SERVE);
        let (path, _) = cuttable_path(node.address).await;
        let listener = TcpListener::bind(path).await.unwrap();
        let tls = crate::quic::tests_only_server_tls(&node.authority.issue(&super::rig::node(2)).unwrap());
        let acceptor = tokio_rustls::TlsAcceptor::from(std::sync::Arc::new(tls));
        crate::spawn_local(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let accepting = acceptor.accept(socket);
                // It gives each greeting back, as the right node would.
                crate::spawn_local(async move {
                    let (mut from, mut to) = tokio::io::split(accepting.await?);
                    tokio::io::copy(&mut from, &mut to).await
                });
            }
        });
        assert!(!is_tcp(&dial(&node.client(Tcp::Dial), path).await));
        plant(Some(Mutant::AnyListener));
        let here = node.client(Tcp::Dial);
        assert!(here.connect(path, client_hello(), None, Rc::new(NoService)).await.is_err());
    });
}

#[test]
fn a_socket_without_a_quic_connection_is_closed_unread() {
    run(async {
        let node = Node::start(SERVE);
        let mut socket = TcpStream::connect(node.address).await.unwrap();
        // TLS would answer this with an alert.
        let _ = socket.write_all(b"GET / HTTP/1.1\r\n\r\n").await;
        assert!(!matches!(socket.read(&mut [0; 64]).await, Ok(1..)));
    });
}

#[test]
fn a_lane_ends_when_either_of_its_paths_does() {
    run(async {
        let node = Node::start(SERVE);
        let (path, cut) = cuttable_path(node.address).await;
        let hop = Hop::start(path, node.address, u64::MAX).await;
        let here = node.client(Tcp::Dial);

        let connection = dial(&here, path).await;
        assert!(is_tcp(&connection));
        hop.carried.borrow()[2].abort();
        let reason = tokio::time::timeout(60 * SECOND, connection.closed()).await.unwrap();
        assert!([CloseReason::Reset, CloseReason::Peer(CloseReason::Reset.to_string())].contains(&reason), "{reason}");

        let connection = dial(&here, path).await;
        assert!(is_tcp(&connection));
        cut.set(true);
        assert_eq!(connection.closed().await, CloseReason::Silent);
        until("the sockets are closed", || hop.carried.borrow()[3..].iter().all(JoinHandle::is_finished)).await;
    });
}
