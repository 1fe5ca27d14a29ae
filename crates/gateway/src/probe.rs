//! Asks the network whether another machine has an address (RFC 5227, RFC 4861).
//!
//! Guarantees: an address is probed before a service first uses it, and never at a failover, when the former owner may still answer.

use crate::announce::arp_broadcast;
use crate::mutants::{Mutant, planted};
use crate::netlink::{self, Interface};
use crate::store::{Ownership, Record, ServiceFile};
use serde::{Deserialize, Serialize};
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use std::io::{self, Read};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::time::Duration;

const PROBES: u32 = 3;
const ANSWER_PATIENCE: Duration = Duration::from_millis(100);
/// Of other traffic, after each probe.
const MAX_PACKETS_READ: usize = 4096;
const NEIGHBOUR_SOLICITATION: u8 = 135;
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;

/// The floating addresses that the service has had since they were probed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
struct Probed(Vec<IpAddr>);

impl Record for Probed {
    const ATTRIBUTE: &'static [u8] = b"trusted.weft.probed";
}

struct Probe {
    socket: Socket,
    to: SockAddr,
    packet: Vec<u8>,
}

impl Probe {
    fn of_v4(interface: Interface, hardware: [u8; 6], address: Ipv4Addr) -> io::Result<Self> {
        let (socket, to) = (Socket::new(Domain::PACKET, Type::DGRAM.nonblocking(), None)?, arp_broadcast(interface));
        socket.bind(&to)?;
        // Without a sender's address, so that no neighbour learns anything from it.
        let packet = [&[0, 1, 8, 0, 6, 4, 0, 1][..], &hardware, &[0; 4], &[0; 6], &address.octets()].concat();
        Ok(Self { socket, to, packet })
    }

    fn of_v6(interface: Interface, hardware: [u8; 6], address: Ipv6Addr) -> io::Result<Self> {
        let socket = Socket::new(Domain::IPV6, Type::RAW.nonblocking(), Some(Protocol::ICMPV6))?;
        socket.set_multicast_hops_v6(255)?;
        let [.., high, low] = address.segments();
        let solicited = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | high, low);
        let packet =
            [&[NEIGHBOUR_SOLICITATION, 0, 0, 0, 0, 0, 0, 0][..], &address.octets(), &[1, 1], &hardware].concat();
        Ok(Self { socket, to: SocketAddrV6::new(solicited, 0, 0, interface.0).into(), packet })
    }
}

fn is_answer(packet: &[u8], address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => packet.get(14..18) == Some(&address.octets()),
        IpAddr::V6(address) => {
            packet.first() == Some(&NEIGHBOUR_ADVERTISEMENT) && packet.get(8..24) == Some(&address.octets())
        }
    }
}

async fn is_taken(interface: Interface, address: IpAddr) -> io::Result<bool> {
    let Some(hardware) = netlink::link(interface)?.hardware_address else { return Ok(false) };
    let Probe { mut socket, to, packet } = match address {
        IpAddr::V4(address) => Probe::of_v4(interface, hardware, address)?,
        IpAddr::V6(address) => Probe::of_v6(interface, hardware, address)?,
    };
    let mut buffer = [0; 64];
    for _ in 0..PROBES {
        socket.send_to(&packet, &to)?;
        tokio::time::sleep(ANSWER_PATIENCE).await;
        for _ in 0..MAX_PACKETS_READ {
            let Ok(length) = socket.read(&mut buffer) else { break };
            if is_answer(&buffer[..length], address) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

fn unproven(places: &[(IpAddr, Interface)], probed: &[IpAddr]) -> Vec<(IpAddr, Interface)> {
    places
        .iter()
        .filter(|(address, _)| !probed.contains(address) && !planted(Mutant::TakeWithoutProbe))
        .copied()
        .collect()
}

/// # Errors
/// When another machine has one of the addresses that are new to the service.
pub async fn check(file: &ServiceFile, places: &[(IpAddr, Interface)]) -> Result<(), String> {
    if places.is_empty() {
        return Ok(());
    }
    let probed = match file.read::<Probed>().await.map_err(|error| error.to_string())? {
        Some(Probed(addresses)) => addresses,
        // An owner of an earlier release has them now.
        None if matches!(file.read::<Ownership>().await, Ok(Some(last)) if last.is_serving && last.definition.is_none()) =>
        {
            return Ok(());
        }
        None => Vec::new(),
    };
    for (address, interface) in unproven(places, &probed) {
        match is_taken(interface, address).await {
            Ok(true) => return Err(format!("another machine has {address}: give the service an unused --address")),
            Ok(false) => {}
            // As on an interface without a carrier, which multipath has to cover.
            Err(error) => tracing::warn!(%address, %error, "the address could not be probed"),
        }
    }
    Ok(())
}

/// # Errors
/// As [`check`], and what the cluster refuses.
pub async fn adopt(file: &ServiceFile, places: &[(IpAddr, Interface)]) -> Result<(), String> {
    check(file, places).await?;
    let now = Probed(places.iter().map(|(address, _)| *address).collect());
    match file.read::<Probed>().await {
        Ok(stored) if stored.as_ref().map_or(places.is_empty(), |stored| *stored == now) => Ok(()),
        _ => file.write(&now).await.map_err(|error| error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::plant;

    #[test]
    fn only_a_new_address_is_probed() {
        let [old, new] = [1, 2].map(|last| (IpAddr::from([10, 0, 0, last]), Interface(1)));
        for planted in [Some(Mutant::TakeWithoutProbe), None] {
            plant(planted);
            assert_eq!(unproven(&[old, new], &[old.0]) == [new], planted.is_none());
        }
    }
}
