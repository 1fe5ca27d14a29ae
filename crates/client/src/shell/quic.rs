//! The network of a real client: one endpoint, and one kept connection per address.

use super::compression::Compression;
use super::io_threads::IoThreads;
use super::network::{DataAnswer, DataCall, LocalFuture, Network, NoAnswer};
use crate::identity::Identity;
use crate::options::ConnectOptions;
use bytes::Bytes;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::data::{DataReply, DataRequest};
use weft_transport::connection::NoService;
use weft_transport::dialer::DialTarget;
use weft_transport::quic::BindError;
use weft_transport::{
    CallError, Channel, Connection, Credentials, Endpoint, EndpointConfig, Hello, HelloRole, PeerHandle, PeerRole,
    Service, Tcp,
};
use weft_types::limits::DEFAULT_CALL_TIMEOUT;
use weft_types::{DataError, DiskId, ErrorKind, NodeId, ShardIndex};

/// How long a request waits for a connection that is not up before it counts as unanswered. A handshake takes a few
/// milliseconds; a dead node must not hold up the search for a live one.
const WAIT_FOR_CONNECTION: Duration = Duration::from_millis(300);

pub struct QuicNetwork {
    endpoint: Endpoint,
    hello: Rc<Cell<Hello>>,
    /// By who has to be there as well, for nodes can exchange their addresses.
    peers: RefCell<BTreeMap<(SocketAddr, Option<NodeId>), PeerHandle>>,
    io_threads: Option<IoThreads>,
    /// Data requests, counted only where there are I/O threads.
    in_flight: Rc<Cell<usize>>,
    compression: Option<Compression>,
}

impl QuicNetwork {
    /// Binds the socket, to the address in `options` if there is one, else to any address of the family that the cluster uses.
    ///
    /// # Errors
    /// When the socket cannot be bound.
    pub fn bind(identity: &Identity, options: &ConnectOptions) -> Result<Rc<Self>, BindError> {
        let any = match identity.control_addresses.first() {
            Some(SocketAddr::V6(_)) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
            _ => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        };
        let local = SocketAddr::new(options.bind.unwrap_or(any), 0);
        let tcp = if options.is_long_lived { Tcp::Dial } else { Tcp::Never };
        let endpoint = Endpoint::bind(
            EndpointConfig { window_bytes: options.memory.window_bytes(), tcp, ..EndpointConfig::new(local) },
            &identity.credentials,
        )?;
        let role = match identity.credentials.identity().role {
            PeerRole::Client(_) => HelloRole::Client { session: None },
            PeerRole::Admin(_) | PeerRole::Node(_) => HelloRole::Admin,
        };
        let hello = Rc::new(Cell::new(Hello { cluster: identity.cluster, role }));
        Ok(Rc::new(Self {
            endpoint,
            hello,
            peers: RefCell::default(),
            io_threads: IoThreads::start(identity, options),
            in_flight: Rc::default(),
            compression: options.compression.clone(),
        }))
    }

    /// For connections to come.
    ///
    /// # Errors
    /// When the credentials cannot be used.
    pub fn renew(&self, credentials: &Credentials) -> Result<(), BindError> {
        self.endpoint.renew(credentials)?;
        self.io_threads.iter().for_each(|threads| threads.renew(credentials));
        Ok(())
    }

    /// Ends every connection; each is made again at once.
    pub fn dial_anew(&self) {
        self.io_threads.iter().for_each(IoThreads::dial_anew);
        let peers: Vec<PeerHandle> = self.peers.borrow().values().cloned().collect();
        peers.iter().for_each(|peer| peer.reset("this side has another key"));
    }

    fn peer(&self, address: SocketAddr, node: Option<NodeId>) -> PeerHandle {
        self.peers
            .borrow_mut()
            .entry((address, node))
            .or_insert_with(|| {
                let target = DialTarget { address, expect: node.map(PeerRole::Node), hello: Rc::clone(&self.hello) };
                PeerHandle::dial(&self.endpoint, target, Rc::new(NoService))
            })
            .clone()
    }
}

impl Network for QuicNetwork {
    fn data(&self, call: DataCall, mut on_answer: Box<dyn FnOnce(DataAnswer)>) {
        let bytes = bytes_moved(&call.request, call.payload.len());
        if let Some(threads) = &self.io_threads {
            let in_flight = Rc::clone(&self.in_flight);
            let others = in_flight.replace(in_flight.get() + 1);
            on_answer = Box::new(move |answer| {
                in_flight.update(|count| count - 1);
                on_answer(answer);
            });
            if IoThreads::takes(bytes, others) {
                return threads.call(call, bytes, on_answer);
            }
        }
        let peer = self.peer(call.address, Some(call.node));
        let channel = Channel::for_size(bytes);
        // The usual case: connected, and room in the queue.
        if let Some(connection) = peer.connection() {
            let compress = |with: &Compression| with.of(&call.request, &call.payload);
            let compressed = self.compression.as_ref().and_then(compress);
            let (request, payload) =
                compressed.as_ref().map_or((&call.request, &call.payload), |both| (&both.0, &both.1));
            let on_answer = Rc::new(Cell::new(Some(on_answer)));
            let answered = Rc::clone(&on_answer);
            let (payload, deadline) = (payload.clone(), call.deadline);
            let sent = connection.call_with(channel, Service::Data, request, payload, deadline, move |result| {
                if let Some(on_answer) = answered.take() {
                    on_answer(decode(result));
                }
            });
            if sent.is_err()
                && let Some(on_answer) = on_answer.take()
            {
                weft_transport::spawn_local(send_later(peer, call, compressed, None, on_answer));
            }
        } else {
            weft_transport::spawn_local(send_later(peer, call, None, self.compression.clone(), on_answer));
        }
    }

    fn tell(&self, node: NodeId, address: SocketAddr, request: &DataRequest) {
        if let Some(connection) = self.peer(address, Some(node)).connection() {
            // The next one follows soon.
            let _ = connection.call_with(Channel::Small, Service::Data, request, (), DEFAULT_CALL_TIMEOUT, drop);
        }
    }

    fn shards(&self, node: NodeId, address: SocketAddr) -> LocalFuture<Option<Vec<(DiskId, ShardIndex)>>> {
        let peer = self.peer(address, Some(node));
        Box::pin(async move {
            let connection = up(&peer, DEFAULT_CALL_TIMEOUT).await.ok()?;
            match answered(connection.call(Service::Data, &DataRequest::Shards, (), DEFAULT_CALL_TIMEOUT).await) {
                Ok((Ok(DataReply::Shards(disks)), _)) => Some(disks),
                _ => None,
            }
        })
    }

    fn io_threads(&self) -> Option<&IoThreads> {
        self.io_threads.as_ref()
    }

    fn control(
        &self,
        address: SocketAddr,
        request: ControlRequest,
        deadline: Duration,
    ) -> LocalFuture<Result<ControlReply, NoAnswer>> {
        let peer = self.peer(address, None);
        Box::pin(async move {
            let connection = up(&peer, deadline).await?;
            match connection.call_control(&request, deadline).await {
                Ok(reply) => Ok(reply),
                Err(error) if error.is_final() => {
                    tracing::error!(%address, %error, "a metadata request cannot be answered");
                    Ok(ControlReply::Refused(ErrorKind::Io(format!("node at {address}: {error}"))))
                }
                Err(error) => Err(NoAnswer(error.to_string())),
            }
        })
    }

    fn keep_only(&self, addresses: &[SocketAddr]) {
        self.io_threads.iter().for_each(|threads| threads.keep_only(addresses));
        // Closing a connection answers its calls, which may come back here: not while the map is borrowed.
        let dropped: Vec<PeerHandle> = {
            let mut peers = self.peers.borrow_mut();
            let gone: Vec<_> = peers.keys().filter(|(a, _)| !addresses.contains(a)).copied().collect();
            gone.iter().filter_map(|address| peers.remove(address)).collect()
        };
        drop(dropped);
    }
}

/// Large answers travel apart from small ones too, so the request decides for its answer.
fn bytes_moved(request: &DataRequest, payload_bytes: usize) -> usize {
    match request.bare() {
        DataRequest::Read(read) => read.length_bytes as usize,
        _ => payload_bytes,
    }
}

fn decode(result: Result<weft_transport::Message, CallError>) -> DataAnswer {
    answered(result.and_then(|message| match message.decode() {
        Ok(reply) => Ok((reply, message.payload)),
        Err(_) => Err(CallError::MalformedReply),
    }))
}

fn answered(result: Result<(Result<DataReply, DataError>, Bytes), CallError>) -> DataAnswer {
    match result {
        // Trying again for ever would hang the program that asked, and nobody would know why.
        Err(error) if error.is_final() => {
            tracing::error!(%error, "a data request cannot be answered");
            Ok((Err(DataError::Malformed), Bytes::new()))
        }
        other => other.map_err(|error| NoAnswer(error.to_string())),
    }
}

async fn up(peer: &PeerHandle, deadline: Duration) -> Result<Connection, NoAnswer> {
    if let Some(connection) = peer.connection() {
        return Ok(connection);
    }
    let waited = peer.wait_up(WAIT_FOR_CONNECTION.min(deadline)).await;
    waited.ok_or_else(|| NoAnswer(format!("not connected: {:?}", peer.state())))
}

/// Waits for a connection, and for room in its queue.
async fn send_later(
    peer: PeerHandle,
    call: DataCall,
    compressed: Option<(DataRequest, Bytes)>,
    compression: Option<Compression>,
    on_answer: Box<dyn FnOnce(DataAnswer)>,
) {
    let DataCall { request, payload, deadline, .. } = call;
    let answer = match up(&peer, deadline).await {
        Ok(connection) => {
            let compressed = compressed.or_else(|| compression?.of(&request, &payload));
            let (request, payload) = compressed.unwrap_or((request, payload));
            answered(connection.call(Service::Data, &request, payload, deadline).await)
        }
        Err(error) => Err(error),
    };
    on_answer(answer);
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_proto::frame::Refusal;

    #[test]
    fn what_fares_the_same_again_is_an_answer_and_everything_else_is_none() {
        for last in [CallError::MalformedReply, Refusal::Malformed.into(), Refusal::NoSuchService.into()] {
            assert_eq!(answered(Err(last)).unwrap().0, Err(DataError::Malformed));
        }
        for passing in [CallError::DeadlinePassed { waited_ms: 1 }, Refusal::Busy.into(), Refusal::Dropped.into()] {
            assert!(answered(Err(passing)).is_err());
        }
    }
}
