//! The connections that a shard keeps to one peer: one on the client network, and one on the replication network if both ends have an address there.
//!
//! Guarantees: only the connection on the chosen network is greeted, so one of them carries the replication. Must not know: what it carries.

use super::network_choice::{Network, NetworkChoice};
use bytes::Bytes;
use std::cell::{Cell, RefCell};
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;
use weft_local::clock::boot_time;
use weft_proto::frame::Service;
use weft_transport::{Channel, Connection, PeerHandle};
use weft_types::BootTime;

const REPLACED_WITHIN_HOURS: u32 = 60 * 24;
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// Every so many probes fills packets of the largest size: a wrong MTU on a switch lets only small ones through.
const LARGE_PROBE_EVERY: u32 = 10;
static LARGE_PROBE: [u8; 10_000] = [0; 10_000];
/// Longer than a start takes to connect both networks.
const ALARM_AFTER: Duration = Duration::from_secs(3);

/// What the probes have found.
#[derive(Default)]
pub(crate) struct Findings {
    choice: RefCell<NetworkChoice>,
    /// The peer's address on the replication network, by its last answer.
    address: Cell<Option<SocketAddr>>,
    /// One probe at a time, so that a large one that is stuck silences its network.
    is_waiting: [Cell<bool>; 2],
    sent: [Cell<u32>; 2],
}

impl Findings {
    pub(crate) fn in_use(&self) -> Network {
        self.choice.borrow().in_use()
    }
}

pub(crate) struct Route {
    pub(crate) address: SocketAddr,
    client: PeerHandle,
    replication: Option<(SocketAddr, PeerHandle)>,
    findings: Rc<Findings>,
}

/// Makes a connection on a network, whose handler looks up in the findings whether to greet.
pub(crate) type Dial<'d> = &'d dyn Fn(Network, SocketAddr, &Rc<Findings>) -> Option<PeerHandle>;

/// A connection shows the keys that both ends had when it was made, and is closed when one of them ends: five months after its renewal.
fn renewed(handle: PeerHandle) -> PeerHandle {
    handle.replace_every(weft_local::clock::key_hour() * REPLACED_WITHIN_HOURS);
    handle
}

impl Route {
    /// `stored` is the peer's address on the replication network until the peer answers a probe.
    pub(crate) fn new(address: SocketAddr, stored: Option<IpAddr>, dial: Dial<'_>) -> Option<Self> {
        let findings = Rc::new(Findings::default());
        findings.address.set(stored.map(|ip| SocketAddr::new(ip, address.port())));
        let client = renewed(dial(Network::Client, address, &findings)?);
        Some(Self { address, client, replication: None, findings })
    }

    fn handle(&self, network: Network) -> Option<&PeerHandle> {
        match network {
            Network::Client => Some(&self.client),
            Network::Replication => self.replication.as_ref().map(|(_, handle)| handle),
        }
    }

    /// News that the peer is back: it is dialed without a pause.
    pub(crate) fn hurry(&self) {
        let handles = Network::BOTH.into_iter().filter_map(|network| self.handle(network));
        handles.filter(|handle| handle.connection().is_none()).for_each(PeerHandle::hurry);
    }

    /// Every `PROBE_INTERVAL`. Returns the network that takes over, and its connection if that is open.
    pub(crate) fn look(&mut self, now: BootTime, dial: Dial<'_>) -> Option<(Network, Option<Connection>)> {
        let address = self.findings.address.get();
        if address != self.replication.as_ref().map(|(known, _)| *known) {
            self.replication = address
                .and_then(|address| Some((address, renewed(dial(Network::Replication, address, &self.findings)?))));
        }
        let switch = self.findings.choice.borrow_mut().look(now);
        Network::BOTH.into_iter().for_each(|network| self.probe(network));
        switch.map(|network| (network, self.handle(network).and_then(PeerHandle::connection)))
    }

    fn probe(&self, network: Network) {
        let (findings, index) = (Rc::clone(&self.findings), network as usize);
        let connection = self.handle(network).and_then(PeerHandle::connection);
        let Some(connection) = connection.filter(|_| !findings.is_waiting[index].get()) else { return };
        let is_large = findings.sent[index].get().is_multiple_of(LARGE_PROBE_EVERY);
        let payload = Bytes::from_static(if is_large { &LARGE_PROBE } else { &[] });
        let sent = connection.call_with(Channel::Small, Service::Probe, &(), payload, PROBE_TIMEOUT, move |reply| {
            findings.is_waiting[index].set(false);
            // After a failure the same size is tried again.
            if let Some(address) = reply.ok().and_then(|reply| reply.decode().ok()) {
                findings.sent[index].set(findings.sent[index].get().wrapping_add(1));
                findings.address.set(address);
                findings.choice.borrow_mut().answered(network, boot_time());
            }
        });
        self.findings.is_waiting[index].set(sent.is_ok());
    }

    pub(crate) fn in_use(&self) -> Network {
        self.findings.in_use()
    }

    /// The connection on the client network, while the other one carries the replication.
    pub(crate) fn standby(&self) -> Option<Connection> {
        self.client.connection().filter(|_| self.in_use() == Network::Replication)
    }

    /// The peer is up and has an address on the replication network, which is not used.
    pub(crate) fn has_fallen_back(&self, now: BootTime) -> bool {
        let is_up = self.findings.choice.borrow().healthy_for(Network::Client, now) >= Some(ALARM_AFTER);
        is_up && self.findings.address.get().is_some() && self.in_use() == Network::Client
    }
}
