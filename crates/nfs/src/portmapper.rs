//! The portmapper, and rpcbind's versions 3 and 4 (RFC 1833), for the programs of one address. PURE.
//!
//! Nothing can be registered, and no call is passed on.

use crate::call::{MOUNT, NFS, PORTMAPPER, Rejection};
use crate::results::Results;
use crate::xdr::{Reader, Writer};
use std::net::SocketAddr;

const MAX_STRING_BYTES: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Transport {
    Tcp = 6,
    Udp = 17,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Question {
    /// SET and UNSET.
    Change,
    Port {
        program: u32,
        protocol: u32,
    },
    Ports,
    /// Without a transport, that of the call is meant.
    Address {
        program: u32,
        version: Option<u32>,
        transport: Option<Transport>,
    },
    Addresses {
        program: u32,
        version: u32,
    },
    Bindings,
}

impl Question {
    pub fn decode(version: u32, procedure: u32, reader: &mut Reader) -> Result<Self, Rejection> {
        let mapping = |reader: &mut Reader| Some((reader.u32()?, reader.u32()?, reader.u32()?));
        let binding = |reader: &mut Reader| {
            let (program, version, network) = (reader.u32()?, reader.u32()?, reader.opaque(MAX_STRING_BYTES)?);
            let transport = if network.starts_with(b"tcp") { Transport::Tcp } else { Transport::Udp };
            Some((program, version, (!network.is_empty()).then_some(transport)))
        };
        let question = match (version, procedure) {
            (_, 1 | 2) => Some(Self::Change),
            (2, 3) => mapping(reader).map(|(program, _, protocol)| Self::Port { program, protocol }),
            (2, 4) => Some(Self::Ports),
            (_, 3) => {
                binding(reader).map(|(program, _, transport)| Self::Address { program, version: None, transport })
            }
            (_, 4) => Some(Self::Bindings),
            (4, 9) => binding(reader).map(|(program, version, transport)| Self::Address {
                program,
                version: Some(version),
                transport,
            }),
            (4, 11) => binding(reader).map(|(program, version, _)| Self::Addresses { program, version }),
            _ => return Err(Rejection::Procedure),
        };
        question.ok_or(Rejection::Garbage)
    }

    /// `served` is where NFS and MOUNT listen. As rpcbind does, it names a program's port also for a version that is not served: the
    /// program then answers with the versions that it has.
    pub fn answer(self, served: SocketAddr, asked_over: Transport) -> Results {
        let own = [Transport::Tcp, Transport::Udp].into_iter().flat_map(|transport| {
            [4, 3, 2].map(|version| Binding {
                program: PORTMAPPER,
                version,
                transport,
                address: SocketAddr::new(served.ip(), crate::PORTMAPPER_PORT),
            })
        });
        let mut all = own.chain([NFS, MOUNT].map(|program| Binding {
            program,
            version: 3,
            transport: Transport::Tcp,
            address: served,
        }));
        Results::of(|out| match self {
            Self::Change => out.bool(false),
            Self::Port { program, protocol } => {
                let found = all.find(|one| (one.program, one.transport as u32) == (program, protocol));
                out.u32(found.map_or(0, |one| one.address.port().into()))
            }
            Self::Ports => list(out, all, |out, one| {
                out.words(&[one.program, one.version, one.transport as u32, one.address.port().into()])
            }),
            Self::Address { program, version, transport } => {
                let found = all.find(|one| {
                    (one.program, one.transport) == (program, transport.unwrap_or(asked_over))
                        && version.is_none_or(|version| version == one.version)
                });
                out.opaque(found.map(Binding::universal_address).unwrap_or_default().as_bytes())
            }
            Self::Addresses { program, version } => {
                list(out, all.filter(|one| (one.program, one.version) == (program, version)), |out, one| {
                    let (semantics, protocol) = if one.transport == Transport::Tcp { (3, "tcp") } else { (1, "udp") };
                    let family = if served.is_ipv4() { "inet" } else { "inet6" };
                    out.opaque(one.universal_address().as_bytes()).opaque(one.network().as_bytes()).u32(semantics);
                    out.opaque(family.as_bytes()).opaque(protocol.as_bytes())
                })
            }
            Self::Bindings => list(out, all, |out, one| {
                out.words(&[one.program, one.version]).opaque(one.network().as_bytes());
                out.opaque(one.universal_address().as_bytes()).opaque(b"superuser")
            }),
        })
    }
}

#[derive(Clone, Copy)]
struct Binding {
    program: u32,
    version: u32,
    transport: Transport,
    address: SocketAddr,
}

impl Binding {
    fn universal_address(self) -> String {
        let [high, low] = self.address.port().to_be_bytes();
        format!("{}.{high}.{low}", self.address.ip())
    }

    const fn network(self) -> &'static str {
        match (self.transport, self.address.is_ipv4()) {
            (Transport::Tcp, true) => "tcp",
            (Transport::Tcp, false) => "tcp6",
            (Transport::Udp, true) => "udp",
            (Transport::Udp, false) => "udp6",
        }
    }
}

fn list(
    out: &mut Writer,
    bindings: impl Iterator<Item = Binding>,
    write: impl Fn(&mut Writer, Binding) -> &mut Writer,
) -> &mut Writer {
    bindings.fold(out, |out, one| write(out.bool(true), one)).bool(false)
}
