//! The addresses of this server, and probes of the ports of others.
//!
//! A UDP probe is a QUIC packet of a reserved version. A running node answers it with its list of versions (RFC 9000, section 6), and a
//! [`Listener`] stands in for a node that is not installed yet.

use crate::protocol::{Path, Port, Reached};
use rustix::net::{AddressFamily, SocketType, sockopt};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

const ATTEMPTS: u32 = 4;
const ATTEMPT_PATIENCE: Duration = Duration::from_millis(750);
const LISTENER_LOOKS_EVERY: Duration = Duration::from_millis(50);
/// QUIC ignores a smaller first packet.
const SMALL_PROBE_BYTES: usize = 1200;
const LARGEST_MTU: u32 = 9216;
/// A long header, a reserved version, and two connection ids of eight bytes.
const PROBE_HEADER: &[u8] = b"\xc0\x1a\x2a\x3a\x4a\x08weftping\x08weftping";

fn all_addresses() -> impl Iterator<Item = if_addrs::Interface> {
    if_addrs::get_if_addrs().unwrap_or_default().into_iter()
}

pub(super) fn addresses() -> Vec<IpAddr> {
    all_addresses().filter(|one| !one.is_loopback() && !one.is_link_local()).map(|one| one.ip()).collect()
}

pub(crate) fn has_address(address: IpAddr) -> bool {
    all_addresses().any(|one| one.ip() == address)
}

fn any_like(address: IpAddr) -> IpAddr {
    if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

fn udp_towards(from: Option<IpAddr>, to: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((from.unwrap_or(any_like(to.ip())), 0))?;
    socket.set_read_timeout(Some(ATTEMPT_PATIENCE))?;
    socket.connect(to).map(|()| socket)
}

/// Sends nothing.
pub(super) fn source_towards(to: IpAddr) -> Option<IpAddr> {
    Some(udp_towards(None, SocketAddr::new(to, 1)).ok()?.local_addr().ok()?.ip())
}

/// Holds a port, and answers probes until it is dropped.
pub(super) enum Listener {
    /// The kernel completes the handshakes.
    Tcp {
        _socket: TcpListener,
    },
    Udp {
        stop: Arc<AtomicBool>,
        thread: Option<JoinHandle<()>>,
    },
}

impl Listener {
    pub(super) fn open(address: IpAddr, port: Port) -> io::Result<Self> {
        let socket = match port {
            Port::Tcp(number) => return TcpListener::bind((address, number)).map(|_socket| Self::Tcp { _socket }),
            Port::Udp(number) => UdpSocket::bind((address, number))?,
        };
        socket.set_read_timeout(Some(LISTENER_LOOKS_EVERY))?;
        let stop = Arc::new(AtomicBool::new(false));
        let is_stopped = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            let mut start = [0; PROBE_HEADER.len()];
            while !is_stopped.load(Ordering::Relaxed) {
                if let Ok((length, from)) = socket.recv_from(&mut start)
                    && start[..length] == *PROBE_HEADER
                {
                    let _ = socket.send_to(b"weft", from);
                }
            }
        });
        Ok(Self::Udp { stop, thread: Some(thread) })
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Self::Udp { stop, thread } = self {
            stop.store(true, Ordering::Relaxed);
            let _ = thread.take().map(JoinHandle::join);
        }
    }
}

pub(super) fn probe(paths: &[Path]) -> Vec<Reached> {
    crate::servers::in_parallel(paths, probe_path)
}

fn probe_path(&Path { from, to, ref ports }: &Path) -> Reached {
    let open = crate::servers::in_parallel(ports, |port| match *port {
        Port::Tcp(number) => connects(from, SocketAddr::new(to, number)).is_ok(),
        Port::Udp(number) => {
            udp_towards(from, SocketAddr::new(to, number)).is_ok_and(|socket| answers(&socket, SMALL_PROBE_BYTES))
        }
    });
    let with =
        |is_open: bool| ports.iter().zip(&open).filter(move |(_, open)| **open == is_open).map(|(port, _)| *port);
    let mut reached = Reached { closed: with(false).collect(), ..Reached::default() };
    let udp = with(true).find_map(|port| if let Port::Udp(number) = port { Some(number) } else { None });
    if let Some(Ok(socket)) = udp.map(|number| udp_towards(from, SocketAddr::new(to, number))) {
        let (mtu, header_bytes) =
            if to.is_ipv4() { (sockopt::ip_mtu(&socket), 28) } else { (sockopt::ipv6_mtu(&socket), 48) };
        reached.mtu = mtu.ok().map(|mtu| mtu.min(LARGEST_MTU));
        let size_bytes = |mtu: u32| (mtu as usize).saturating_sub(header_bytes).max(SMALL_PROBE_BYTES);
        reached.passes_full_frames = reached.mtu.is_some_and(|mtu| answers(&socket, size_bytes(mtu)));
    }
    reached
}

fn answers(socket: &UdpSocket, size_bytes: usize) -> bool {
    let mut packet = PROBE_HEADER.to_vec();
    packet.resize(size_bytes, 0);
    (0..ATTEMPTS).any(|_| socket.send(&packet).is_ok() && socket.recv(&mut [0; 64]).is_ok())
}

fn connects(from: Option<IpAddr>, to: SocketAddr) -> io::Result<()> {
    let family = if to.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = rustix::net::socket(family, SocketType::STREAM, None)?;
    rustix::net::bind(&socket, &SocketAddr::new(from.unwrap_or(any_like(to.ip())), 0))?;
    // On Linux it bounds connect(2) too.
    sockopt::set_socket_timeout(&socket, sockopt::Timeout::Send, Some(ATTEMPT_PATIENCE * ATTEMPTS))?;
    Ok(rustix::net::connect(&socket, &to)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_tells_the_ports_that_answer_from_the_others() {
        let local = IpAddr::from(Ipv4Addr::LOCALHOST);
        let udp = || UdpSocket::bind((local, 0)).unwrap();
        // Bound, so that no other test takes it, and silent, as behind a firewall.
        let silent = udp();
        let [silent_port, open] = [&silent, &udp()].map(|socket| Port::Udp(socket.local_addr().unwrap().port()));
        let tcp = TcpListener::bind((local, 0)).unwrap();
        let taken = Port::Tcp(tcp.local_addr().unwrap().port());
        assert!(Listener::open(local, taken).is_err());
        let _listener = Listener::open(local, open).unwrap();

        let reached = probe_path(&Path { from: Some(local), to: local, ports: vec![silent_port, open, taken] });
        assert_eq!(reached.closed, [silent_port]);
        assert!(reached.passes_full_frames);
    }
}
