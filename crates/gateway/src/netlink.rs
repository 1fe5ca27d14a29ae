//! The four rtnetlink requests that floating addresses need. Each takes microseconds, so they block.

use ipnet::IpNet;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
use std::io;
use std::net::IpAddr;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Interface(pub u32);

#[derive(Clone, Copy, Debug)]
pub struct Assigned {
    pub interface: Interface,
    pub network: IpNet,
    pub is_permanent: bool,
}

pub struct Link {
    pub has_carrier: bool,
    pub hardware_address: Option<[u8; 6]>,
}

const HEADER_BYTES: usize = 16;

fn word(bytes: &[u8], at: usize) -> u32 {
    bytes.get(at..).and_then(<[u8]>::first_chunk).map_or(0, |word| u32::from_ne_bytes(*word))
}

fn half(bytes: &[u8], at: usize) -> u16 {
    bytes.get(at..).and_then(<[u8]>::first_chunk).map_or(0, |half| u16::from_ne_bytes(*half))
}

/// The bodies of the kernel's answers.
fn request(kind: u16, flags: i32, body: &[u8]) -> io::Result<Vec<Vec<u8>>> {
    let socket = rustix::net::socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
    let (length, flags) = ((HEADER_BYTES + body.len()) as u32, (libc::NLM_F_REQUEST | libc::NLM_F_ACK | flags) as u16);
    let message = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], body].concat();
    rustix::net::send(&socket, &message, SendFlags::empty())?;
    let (mut answers, mut buffer) = (Vec::new(), vec![0; 32 << 10]);
    loop {
        let (received, _) = rustix::net::recv(&socket, &mut buffer[..], RecvFlags::empty())?;
        let mut rest = &buffer[..received];
        while let Some(body) = rest.get(HEADER_BYTES..word(rest, 0) as usize) {
            match (i32::from(half(rest, 4)), word(body, 0).cast_signed()) {
                (libc::NLMSG_DONE | libc::NLMSG_ERROR, 0) => return Ok(answers),
                (libc::NLMSG_DONE | libc::NLMSG_ERROR, error) => return Err(io::Error::from_raw_os_error(-error)),
                _ => answers.push(body.to_vec()),
            }
            rest = rest.get(HEADER_BYTES + body.len().next_multiple_of(4)..).unwrap_or_default();
        }
    }
}

fn attribute(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let value = attributes.get(4..half(attributes, 0).into())?;
        if half(attributes, 2) == kind {
            return Some(value);
        }
        attributes = attributes.get(4 + value.len().next_multiple_of(4)..)?;
    }
}

pub fn addresses() -> io::Result<Vec<Assigned>> {
    let assigned = |body: &Vec<u8>| {
        let (fixed, attributes) = body.split_first_chunk::<8>()?;
        let octets = attribute(attributes, libc::IFA_LOCAL).or_else(|| attribute(attributes, libc::IFA_ADDRESS))?;
        let address = <[u8; 4]>::try_from(octets)
            .map(IpAddr::from)
            .or_else(|_| <[u8; 16]>::try_from(octets).map(IpAddr::from))
            .ok()?;
        let is_permanent = u32::from(fixed[2]) & libc::IFA_F_PERMANENT != 0;
        Some(Assigned {
            interface: Interface(word(fixed, 4)),
            network: IpNet::new(address, fixed[1]).ok()?,
            is_permanent,
        })
    };
    Ok(request(libc::RTM_GETADDR, libc::NLM_F_DUMP, &[0; 8])?.iter().filter_map(assigned).collect())
}

pub fn link(interface: Interface) -> io::Result<Link> {
    let answer = request(libc::RTM_GETLINK, 0, &[&[0; 4][..], &interface.0.to_ne_bytes(), &[0; 8]].concat())?.concat();
    let hardware_address =
        answer.get(16..).and_then(|attributes| attribute(attributes, libc::IFLA_ADDRESS)?.try_into().ok());
    Ok(Link { has_carrier: word(&answer, 8).cast_signed() & libc::IFF_LOWER_UP != 0, hardware_address })
}

/// As an address without a network and without preference, which the host does not choose for its own connections.
fn address_message(interface: Interface, address: IpAddr, valid_seconds: u32) -> Vec<u8> {
    let (family, octets) = match address {
        IpAddr::V4(address) => (libc::AF_INET, address.octets().to_vec()),
        IpAddr::V6(address) => (libc::AF_INET6, address.octets().to_vec()),
    };
    let mut body =
        [[family as u8, 8 * octets.len() as u8, libc::IFA_F_NODAD as u8, 0], interface.0.to_ne_bytes()].concat();
    let lifetimes = [0, valid_seconds, 0, 0].map(u32::to_ne_bytes).concat();
    for (kind, value) in [(libc::IFA_LOCAL, &octets), (libc::IFA_ADDRESS, &octets), (libc::IFA_CACHEINFO, &lifetimes)] {
        body.extend([&(4 + value.len() as u16).to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat());
    }
    body
}

/// Adds the address, or renews it. The kernel removes it when its lifetime ends.
pub fn lease(interface: Interface, address: IpAddr, valid_seconds: u32) -> io::Result<()> {
    request(
        libc::RTM_NEWADDR,
        libc::NLM_F_CREATE | libc::NLM_F_REPLACE,
        &address_message(interface, address, valid_seconds),
    )
    .map(drop)
}

pub fn remove(interface: Interface, address: IpAddr) -> io::Result<()> {
    request(libc::RTM_DELADDR, 0, &address_message(interface, address, 0)).map(drop)
}

/// Asks to remove an address from no interface. The kernel checks the capability first.
pub fn may_change_addresses() -> bool {
    let refusal = remove(Interface(0), std::net::Ipv4Addr::UNSPECIFIED.into()).err();
    refusal.is_none_or(|error| error.kind() != io::ErrorKind::PermissionDenied)
}
