//! The definition of a service, and the rules that a valid one follows.
//!
//! A gateway refuses a definition with a field that it does not know, because the field may restrict access. So a field that an
//! earlier release lacks is stored only when it is used.

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use weft_iscsi::{LunNumber, MAX_NAME_BYTES};
use weft_proto::snapshots::SNAPSHOTS_DIRECTORY;
use weft_scsi::UnitId;

pub const MAX_LUNS: usize = 64;
pub const MAX_ADDRESSES: usize = 4;
/// Of networks, and of initiators.
pub const MAX_ALLOWED: usize = 128;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub struct Service {
    pub protocol: Protocol,
    pub endpoint: Endpoint,
    pub port: u16,
    pub allow: Vec<Network>,
    pub read_only: bool,
}

/// Paths lie within the volume, and have no slash at either end.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
pub enum Protocol {
    Nbd {
        path: String,
        tls: bool,
    },
    Nfs {
        path: String,
        handle_key: [u8; 32],
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        unprivileged_ports: bool,
    },
    Iscsi {
        target: String,
        units: Vec<Unit>,
        initiators: Vec<String>,
        chap: bool,
    },
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub struct Unit {
    pub lun: LunNumber,
    pub path: String,
    pub id: UnitId,
    /// The initiators that see it. Empty means all that the service admits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub initiators: Vec<String>,
}

/// What lies in a snapshot is served read-only and without a lock.
#[must_use]
pub fn is_in_snapshot(path: &str) -> bool {
    path.strip_prefix(SNAPSHOTS_DIRECTORY).is_some_and(|rest| rest.starts_with('/'))
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum Endpoint {
    /// They move with the service.
    Floating(Vec<IpAddr>),
    /// Only a gateway that has them serves.
    Fixed(Vec<IpAddr>),
    /// A Unix socket for root of the owner.
    Socket,
}

/// Clients that may connect: one address, or a network.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(try_from = "String", into = "String")]
pub struct Network(IpNet);

impl Network {
    /// # Errors
    /// One sentence that says what is accepted.
    pub fn parse(text: &str) -> Result<Self, String> {
        let wrong = || {
            format!(
                "`{}` is neither an address nor a network: write for example 10.0.0.21 or 10.0.0.0/24",
                text.escape_debug()
            )
        };
        let (address, prefix) =
            text.trim().split_once('/').map_or((text, None), |(address, prefix)| (address, Some(prefix)));
        let address = weft_local::address::literal(address.trim()).ok_or_else(wrong)?.to_canonical();
        let prefix =
            prefix.map(|prefix| prefix.parse().ok().or_else(|| ipnet::ip_mask_to_prefix(prefix.parse().ok()?).ok()));
        let network =
            prefix.map_or(Some(address.into()), |prefix| IpNet::new(address, prefix?).ok()).ok_or_else(wrong)?;
        if network.trunc() != network {
            return Err(format!(
                "{network} may mean one host or its whole network: write {address} or {}",
                network.trunc()
            ));
        }
        Ok(Self(network))
    }

    #[must_use]
    pub fn contains(self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

impl TryFrom<String> for Network {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text)
    }
}

impl From<Network> for String {
    fn from(network: Network) -> Self {
        network.to_string()
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.prefix_len() == self.0.max_prefix_len() { self.0.addr().fmt(f) } else { self.0.fmt(f) }
    }
}

/// # Errors
/// When the kernel gives no random bytes.
pub fn random<const BYTES: usize>() -> Result<[u8; BYTES], String> {
    let mut bytes = [0; BYTES];
    rustix::rand::getrandom(&mut bytes[..], rustix::rand::GetRandomFlags::empty())
        .map_err(|error| format!("could not draw a key: {error}"))?;
    Ok(bytes)
}

/// An iSCSI name, in the lower case in which names are compared.
///
/// # Errors
/// One sentence that says what is accepted.
pub fn parse_iscsi_name(text: &str) -> Result<String, String> {
    let name = text.trim().trim_start_matches("InitiatorName=").to_ascii_lowercase();
    let has_type = ["iqn.", "eui.", "naa."].iter().any(|kind| name.starts_with(kind));
    if has_type && name.len() <= MAX_NAME_BYTES && name.chars().all(|c| c.is_ascii_alphanumeric() || "-.:_".contains(c))
    {
        return Ok(name);
    }
    Err(format!("`{}` is no iSCSI name: write for example iqn.1991-05.com.microsoft:host1", text.escape_debug()))
}

impl Protocol {
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Nbd { .. } => "nbd",
            Self::Nfs { .. } => "nfs",
            Self::Iscsi { .. } => "iscsi",
        }
    }

    #[must_use]
    pub const fn usual_port(&self) -> u16 {
        match self {
            Self::Nbd { .. } => 10_809,
            Self::Nfs { .. } => 2049,
            Self::Iscsi { .. } => 3260,
        }
    }
}

impl Endpoint {
    #[must_use]
    pub fn addresses(&self) -> &[IpAddr] {
        match self {
            Self::Floating(addresses) | Self::Fixed(addresses) => addresses,
            Self::Socket => &[],
        }
    }
}

impl Service {
    #[must_use]
    pub fn units(&self) -> &[Unit] {
        if let Protocol::Iscsi { units, .. } = &self.protocol { units } else { &[] }
    }

    #[must_use]
    pub fn without_units(&self) -> Self {
        let mut service = self.clone();
        if let Protocol::Iscsi { units, .. } = &mut service.protocol {
            units.clear();
        }
        service
    }

    /// The directory in which its NFS clients may write.
    #[must_use]
    pub fn writable_export(&self) -> Option<&str> {
        let Protocol::Nfs { path, .. } = &self.protocol else { return None };
        (!self.read_only && !is_in_snapshot(path)).then_some(path)
    }

    fn check_units(&self) -> Result<(), String> {
        let Protocol::Iscsi { units, initiators, .. } = &self.protocol else { return Ok(()) };
        if units.len() > MAX_LUNS {
            return Err(format!("a service has at most {MAX_LUNS} images: create another one"));
        }
        for (at, unit) in units.iter().enumerate() {
            if units[..at].iter().any(|other| other.lun == unit.lun || other.id == unit.id || other.path == unit.path) {
                return Err(format!("LUN {} has the number, identifier or image of another", unit.lun.0));
            }
            if let Some(name) = unit.initiators.iter().find(|name| !initiators.is_empty() && !initiators.contains(name))
            {
                return Err(format!("LUN {} is for {name}, which may not log in: add it to --initiator", unit.lun.0));
            }
        }
        Ok(())
    }

    /// # Errors
    /// One sentence with what to type.
    pub fn check(&self) -> Result<(), String> {
        self.check_units()?;
        let (addresses, is_socket) = (self.endpoint.addresses(), self.endpoint == Endpoint::Socket);
        let floats = matches!(self.endpoint, Endpoint::Floating(_));
        let is_unusable =
            |address: &&IpAddr| address.is_unspecified() || address.is_multicast() || floats && address.is_loopback();
        let initiators = if let Protocol::Iscsi { initiators, .. } = &self.protocol { initiators.len() } else { 0 };
        let why = match addresses.iter().find(is_unusable) {
            Some(address) if address.is_loopback() => {
                format!("{address} cannot move between hosts: use --listen {address}")
            }
            Some(address) => format!("{address} is not the address of one host: name the one that clients connect to"),
            None if is_socket && !matches!(self.protocol, Protocol::Nbd { .. }) => {
                "only NBD is served on a Unix socket: use --address".to_owned()
            }
            None if is_socket && !self.allow.is_empty() => {
                "only root can use a Unix socket: leave out --allow".to_owned()
            }
            None if is_socket => return Ok(()),
            None if !(1..=MAX_ADDRESSES).contains(&addresses.len()) => {
                format!("a service has 1 to {MAX_ADDRESSES} addresses")
            }
            None if (1..addresses.len()).any(|at| addresses[..at].contains(&addresses[at])) => {
                "an address is named twice".to_owned()
            }
            None if self.port == 0 => "0 is no port".to_owned(),
            None if self.allow.is_empty() => {
                "a service needs a list of its clients: add for example --allow 10.0.0.0/24".to_owned()
            }
            None if self.allow.len().max(initiators) > MAX_ALLOWED => {
                format!("a service has at most {MAX_ALLOWED} networks and initiators")
            }
            None => return Ok(()),
        };
        Err(why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_is_read_as_people_write_it_and_a_doubtful_one_is_refused() {
        for (typed, shown) in
            [(" 10.0.0.21 ", "10.0.0.21"), ("10.0.0.0/255.255.255.0", "10.0.0.0/24"), ("FD00::/64", "fd00::/64")]
        {
            assert_eq!(Network::parse(typed).unwrap().to_string(), shown);
        }
        for (typed, says) in [
            ("10.0.0.21/24", "write 10.0.0.21 or 10.0.0.0/24"),
            ("esx1", "neither"),
            ("10.0.0.0/33", "neither"),
            ("*", "neither"),
        ] {
            assert!(Network::parse(typed).unwrap_err().contains(says), "{typed}");
        }
    }

    #[test]
    fn a_stored_definition_stays_readable_and_an_unknown_field_is_refused() {
        let stored = r#"{"protocol":{"iscsi":{"target":"iqn.a","units":[{"lun":0,"path":"a.raw","id":[96,37,116,96,1,2,3,4,5,6,7,8,9,10,11,12]}],
            "initiators":[],"chap":true}},"endpoint":{"floating":["10.0.0.9"]},"port":3260,"allow":["10.0.0.0/24"],"read_only":false}"#;
        let service = serde_json::from_str::<Service>(stored).unwrap();
        assert_eq!(service.check(), Ok(()));
        assert_eq!(
            serde_json::json!(service),
            stored.parse::<serde_json::Value>().unwrap(),
            "an earlier gateway reads it"
        );
        assert!(serde_json::from_str::<Service>(&stored.replace("\"port\"", "\"deny\":[],\"port\"")).is_err());
    }
}
