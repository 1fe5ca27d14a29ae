//! The packets by which a new owner tells the network and its clients that an address has moved.

use crate::netlink::Interface;
use socket2::{Domain, Protocol, SockAddr, SockAddrStorage, Socket, Type};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};

/// Makes switches and neighbours send to this interface.
pub fn address(interface: Interface, hardware: [u8; 6], address: IpAddr) -> io::Result<()> {
    match address {
        IpAddr::V4(address) => gratuitous_arp(interface, hardware, address),
        IpAddr::V6(address) => neighbour_advertisement(interface, hardware, address),
    }
}

pub fn arp_broadcast(interface: Interface) -> SockAddr {
    let mut storage = SockAddrStorage::zeroed();
    // SAFETY: `sockaddr_ll` is a socket address of this platform, and zeros are valid for it.
    *unsafe { storage.view_as() } = libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: (libc::ETH_P_ARP as u16).to_be(),
        sll_ifindex: interface.0.cast_signed(),
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 6,
        sll_addr: [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0, 0],
    };
    // SAFETY: the storage holds a `sockaddr_ll` of this length.
    unsafe { SockAddr::new(storage, size_of::<libc::sockaddr_ll>() as libc::socklen_t) }
}

fn gratuitous_arp(interface: Interface, hardware: [u8; 6], address: Ipv4Addr) -> io::Result<()> {
    let broadcast = arp_broadcast(interface);
    let socket = Socket::new(Domain::PACKET, Type::DGRAM.nonblocking(), None)?;
    // Some stacks learn only from a request, and some only from a reply.
    for (operation, target) in [(1, [0; 6]), (2, hardware)] {
        let packet =
            [&[0, 1, 8, 0, 6, 4, 0, operation][..], &hardware, &address.octets(), &target, &address.octets()].concat();
        socket.send_to(&packet, &broadcast)?;
    }
    Ok(())
}

fn neighbour_advertisement(interface: Interface, hardware: [u8; 6], address: Ipv6Addr) -> io::Result<()> {
    const OVERRIDE: u8 = 0x20;
    let socket = Socket::new(Domain::IPV6, Type::RAW.nonblocking(), Some(Protocol::ICMPV6))?;
    socket.set_multicast_hops_v6(255)?;
    let all_nodes = SocketAddrV6::new(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1), 0, 0, interface.0);
    // The kernel adds the checksum.
    let packet = [&[136, 0, 0, 0, OVERRIDE, 0, 0, 0][..], &address.octets(), &[2, 1], &hardware].concat();
    socket.send_to(&packet, &all_nodes.into()).map(drop)
}

/// Sends an acknowledgement outside of any window. A client that still has this connection to the former owner answers it, and the kernel
/// here resets the connection. Otherwise a client that only waits for replies would wait for its own timeout, a minute for NFS.
pub fn tickle(local: SocketAddr, peer: SocketAddr) -> io::Result<()> {
    const ACK_WITHOUT_OPTIONS: [u8; 2] = [0x50, 0x10];
    const TCP_AND_LENGTH: [u8; 4] = [0, 6, 0, 20];
    let octets = |address: SocketAddr| match address.ip() {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    let mut segment = [
        &local.port().to_be_bytes()[..],
        &peer.port().to_be_bytes(),
        &[0; 8],
        &ACK_WITHOUT_OPTIONS,
        &[4, 0, 0, 0, 0, 0],
    ]
    .concat();
    let summed = [&octets(local)[..], &octets(peer), &TCP_AND_LENGTH, &segment].concat();
    let sum: u32 = summed.as_chunks::<2>().0.iter().map(|pair| u32::from(u16::from_be_bytes(*pair))).sum();
    let folded = (sum & 0xffff) + (sum >> 16);
    segment[16..18].copy_from_slice(&(!((folded + (folded >> 16)) as u16)).to_be_bytes());
    let socket = Socket::new(Domain::for_address(local), Type::RAW.nonblocking(), Some(Protocol::TCP))?;
    socket.bind(&SocketAddr::new(local.ip(), 0).into())?;
    socket.send_to(&segment, &SocketAddr::new(peer.ip(), 0).into()).map(drop)
}
