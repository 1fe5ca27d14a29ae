//! The addresses of a service on its owner.
//!
//! Guarantees: a floating address is renewed only while the session's lease runs, and has a lifetime of 2 s, so a gateway that hangs or is
//! killed loses it; no address that the host has for itself is touched (design 11.1).

use crate::announce;
use crate::mutants::{Mutant, planted};
use crate::netlink::{self, Assigned, Interface};
use crate::peers::Peers;
use crate::service::Endpoint;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::Instant;
use weft_client::Client;

const LIFETIME_SECONDS: u32 = 2;
const RENEW_EVERY: Duration = Duration::from_millis(400);
/// Longer than a former owner can have the address, for it may answer ARP until then.
const ANNOUNCE_FOR: Duration = Duration::from_secs(5);
/// A bond that changes its link has no carrier for a moment.
const CARRIER_PATIENCE: Duration = Duration::from_secs(1);

/// On which interface a floating address goes.
fn place(address: IpAddr, assigned: &[Assigned]) -> Result<Interface, String> {
    let is_floating =
        |found: &Assigned| !found.is_permanent && found.network.prefix_len() == found.network.max_prefix_len();
    if assigned.iter().any(|found| found.network.addr() == address && !is_floating(found))
        && !planted(Mutant::FloatOwnAddress)
    {
        return Err(format!("{address} is this host's own address: give the service a free one, or use --listen"));
    }
    let around = assigned.iter().filter(|found| found.network.contains(&address) && !is_floating(found));
    let nearest = around.max_by_key(|found| found.network.prefix_len());
    let found = nearest.ok_or_else(|| format!("this host has no interface in the network of {address}"))?;
    let network = found.network.trunc();
    if address.is_ipv4() && network.prefix_len() < 31 && [network.network(), network.broadcast()].contains(&address) {
        return Err(format!("{address} is the first or last address of {network}: give the service one in between"));
    }
    Ok(found.interface)
}

/// Where the floating addresses would go.
///
/// # Errors
/// Why this host cannot have the service's addresses.
pub fn places(endpoint: &Endpoint) -> Result<Vec<(IpAddr, Interface)>, String> {
    let assigned = netlink::addresses().map_err(|error| format!("could not list the host's addresses: {error}"))?;
    match endpoint {
        Endpoint::Floating(addresses) => {
            let places = addresses
                .iter()
                .map(|address| Ok((*address, place(*address, &assigned)?)))
                .collect::<Result<Vec<_>, String>>()?;
            if has_carrier(&places) { Ok(places) } else { Err(NO_CARRIER.to_owned()) }
        }
        Endpoint::Fixed(addresses) => {
            let is_here = |address: &&IpAddr| {
                address.is_loopback() || assigned.iter().any(|found| found.network.addr() == **address)
            };
            addresses
                .iter()
                .find(|address| !is_here(address))
                .map_or(Ok(Vec::new()), |address| Err(format!("this host does not have {address}")))
        }
        Endpoint::Socket => Ok(Vec::new()),
    }
}

const NO_CARRIER: &str = "no interface of the service's networks has a carrier";

/// One is enough: multipath covers the other network, and a move would stall both.
fn has_carrier(places: &[(IpAddr, Interface)]) -> bool {
    places.is_empty()
        || places.iter().any(|(_, interface)| netlink::link(*interface).is_ok_and(|link| link.has_carrier))
}

/// Removes the addresses when it is dropped.
pub struct Floating(pub Vec<(IpAddr, Interface)>);

impl Floating {
    fn renew(&self) -> Result<(), String> {
        let lease = |(address, interface): &(IpAddr, Interface)| {
            netlink::lease(*interface, *address, LIFETIME_SECONDS)
                .map_err(|error| format!("could not add {address}: {error}"))
        };
        self.0.iter().try_for_each(lease)
    }

    fn remove(&self) {
        for (address, interface) in &self.0 {
            // It may have expired, and otherwise it will.
            let _ = netlink::remove(*interface, *address);
        }
    }

    fn announce(&self, peers: &Peers) {
        for (address, interface) in &self.0 {
            let hardware = netlink::link(*interface).ok().and_then(|link| link.hardware_address);
            if let Some(Err(error)) = hardware.map(|hardware| announce::address(*interface, hardware, *address)) {
                tracing::warn!(%address, %error, "the address could not be announced");
            }
        }
        for (local, peer) in
            peers.former().into_iter().filter(|(local, _)| self.0.iter().any(|(address, _)| *address == local.ip()))
        {
            if let Err(error) = announce::tickle(local, peer) {
                tracing::debug!(%peer, %error, "a former connection could not be reset");
            }
        }
    }

    /// Keeps the addresses while the lease runs. Returns why the service has to go elsewhere.
    pub async fn keep(&self, client: &Client, peers: &Peers) -> String {
        let (mut held_since, mut had_carrier) = (None, Instant::now());
        loop {
            if client.is_live() {
                if let Err(why) = self.renew() {
                    return why;
                }
                if held_since.get_or_insert_with(Instant::now).elapsed() < ANNOUNCE_FOR {
                    self.announce(peers);
                }
            } else {
                self.remove();
                held_since = None;
            }
            if has_carrier(&self.0) {
                had_carrier = Instant::now();
            } else if had_carrier.elapsed() >= CARRIER_PATIENCE {
                return NO_CARRIER.to_owned();
            }
            tokio::time::sleep(RENEW_EVERY).await;
        }
    }
}

impl Drop for Floating {
    fn drop(&mut self) {
        self.remove();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::plant;

    #[test]
    fn an_address_goes_to_its_network_and_never_replaces_one_of_the_host() {
        let assigned = [(1, "10.0.0.5/16", true), (2, "10.0.7.5/24", false), (3, "10.0.7.9/32", false)];
        let assigned = assigned.map(|(index, network, is_permanent)| Assigned {
            interface: Interface(index),
            network: network.parse().unwrap(),
            is_permanent,
        });
        let place_of = |address: &str| place(address.parse().unwrap(), &assigned).ok();
        assert_eq!(["10.0.1.9", "10.0.7.9", "10.1.0.9"].map(place_of), [Some(Interface(1)), Some(Interface(2)), None]);
        assert_eq!(["10.0.7.0", "10.0.7.255", "10.0.6.255"].map(place_of), [None, None, Some(Interface(1))]);
        for planted in [Some(Mutant::FloatOwnAddress), None] {
            plant(planted);
            assert_eq!(["10.0.0.5", "10.0.7.5"].map(place_of) == [None, None], planted.is_none());
        }
    }
}
