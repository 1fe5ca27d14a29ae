//! Whether this host could take a service over, tried without taking it. Each gateway stores its verdicts, and health reads them.

use crate::daemon::Options;
use crate::service::{Endpoint, Protocol, Service};
use crate::{floating, listening, netlink, secrets};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use weft_types::SessionId;

pub use crate::secrets::Fingerprint;

/// One gateway's verdicts, by the name of the service. A service that is not meant for this host has none.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Readiness {
    /// They hold while it lives.
    pub session: SessionId,
    pub services: BTreeMap<String, Verdict>,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Verdict {
    /// Why it cannot serve.
    pub obstacle: Option<String>,
    /// What would not work if it served.
    pub flaws: Vec<String>,
    pub secrets: Option<Fingerprint>,
}

impl Readiness {
    /// Of the directory of services.
    #[must_use]
    pub fn attribute(host: &str) -> Vec<u8> {
        format!("trusted.weft.gateway.{host:.200}").into_bytes()
    }
}

/// # Errors
/// Why the service is not meant for this host.
pub(crate) fn examine(options: &Options, name: &str, service: &Service) -> Result<Verdict, String> {
    let places = floating::places(&service.endpoint);
    if matches!(service.endpoint, Endpoint::Fixed(_)) {
        places.clone()?;
    }
    let mut verdict = Verdict::default();
    let mut try_all = || {
        places.clone()?;
        let found = secrets::examine(service, &options.secrets.join(name))?;
        verdict.secrets = found.as_ref().map(|found| found.fingerprint);
        verdict.flaws.extend(found.and_then(|found| found.flaw));
        if matches!(service.endpoint, Endpoint::Floating(_)) && !netlink::may_change_addresses() {
            return Err("it may not add addresses: run the gateway as root, with CAP_NET_ADMIN".to_owned());
        }
        try_ports(service, &mut verdict.flaws)
    };
    verdict.obstacle = try_all().err();
    Ok(verdict)
}

/// A host that has the address now is the owner's, and its ports are rightly taken.
fn try_ports(service: &Service, flaws: &mut Vec<String>) -> Result<(), String> {
    let assigned = netlink::addresses().map_err(|error| format!("could not list the host's addresses: {error}"))?;
    let Endpoint::Floating(addresses) = &service.endpoint else { return Ok(()) };
    for address in addresses.iter().filter(|address| assigned.iter().all(|found| found.network.addr() != **address)) {
        listening::try_port(SocketAddr::new(*address, service.port))?;
        if matches!(service.protocol, Protocol::Nfs { .. }) {
            flaws.extend(listening::try_port(SocketAddr::new(*address, weft_nfs::PORTMAPPER_PORT)).err());
        }
    }
    Ok(())
}
