//! The protocol server of a service: starts it from the definition, and keeps it in step with the volume.

use crate::luns::{self, Past};
use crate::peers::Ends;
use crate::secrets;
use crate::service::{Protocol, Service, Unit, is_in_snapshot};
use crate::store::ServiceFile;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;
use weft_client::{Access, Client};
use weft_export::{Budget, Disks, Locking, Permission, Socket};
use weft_iscsi::{Lun, LunNumber, Offer, Policy, Portal, Target};
use weft_nfs::SourcePorts;
use weft_types::{ErrorKind, FileKind, InodeNumber};

#[derive(Clone)]
pub enum Server {
    Nbd(Rc<weft_nbd::Server>),
    Nfs(Rc<weft_nfs::Server>, InodeNumber),
    Iscsi(Rc<Target>, Vec<Portal>),
}

/// What a look at the volume has found.
pub enum Review {
    /// With what an administrator has to mend.
    Serves(Vec<String>),
    /// The server could serve more, or something else, if it began again.
    Outdated,
}

pub const fn locking_of(service: &Service) -> Locking {
    if matches!(service.protocol, Protocol::Nfs { .. }) { Locking::Shared } else { Locking::Exclusive }
}

fn permission_of(service: &Service, path: &str) -> Permission {
    if service.read_only || is_in_snapshot(path) { Permission::ReadOnly } else { Permission::ReadWrite }
}

async fn find(client: &Client, path: &str, kind: FileKind) -> Result<InodeNumber, ErrorKind> {
    match client.resolve(path).await?.attributes {
        found if found.kind == kind => Ok(found.inode),
        _ if kind == FileKind::Directory => Err(ErrorKind::NotDirectory),
        _ => Err(ErrorKind::Invalid("it is not a regular file".to_owned())),
    }
}

async fn open_unit(disks: &Disks, file: &ServiceFile, service: &Service, unit: &Unit) -> Result<Lun, ErrorKind> {
    let client = disks.client();
    let image = find(client, &unit.path, FileKind::Regular).await?;
    if let Past::Was(_, other) = Past::of(client, &unit.path, image).await?
        && other != unit.id
    {
        return Err(ErrorKind::Invalid(format!(
            "it is another disk, naa.{other}: remove it from the service, and add it again"
        )));
    }
    let access = if is_in_snapshot(&unit.path) { Access::Read } else { Access::Write };
    let lun = Lun::open(disks, image, unit.id, file.inode, permission_of(service, &unit.path), access).await?;
    // A service of an earlier release has no labels yet.
    if let Err(error) = luns::write_label(client, unit, image).await {
        tracing::warn!(%error, path = unit.path, "the image could not be labelled with its identifier");
    }
    Ok(lun)
}

fn gone(path: &str) -> String {
    format!(
        "/{} was renamed, replaced or deleted, and the next owner will not find what is served now: put it back",
        path.escape_debug()
    )
}

impl Server {
    /// A unit that cannot be opened answers that it is not ready, and the others are served.
    pub async fn start(
        name: &str,
        service: &Service,
        file: &ServiceFile,
        disks: &Rc<Disks>,
        secrets: &Path,
    ) -> Result<Self, String> {
        Ok(match &service.protocol {
            Protocol::Nbd { path, tls } => {
                let tls = tls.then(|| secrets::tls(secrets)).transpose()?;
                Self::Nbd(Rc::new(weft_nbd::Server::new(Rc::clone(disks), path, permission_of(service, path), tls)))
            }
            Protocol::Nfs { path, handle_key, unprivileged_ports } => {
                let root = find(disks.client(), path, FileKind::Directory)
                    .await
                    .map_err(|error| format!("could not find /{}: {error}", path.escape_debug()))?;
                let settings = weft_nfs::Settings {
                    name: name.to_owned(),
                    root,
                    key: *handle_key,
                    permission: permission_of(service, path),
                    port: service.port,
                    source_ports: if *unprivileged_ports { SourcePorts::Any } else { SourcePorts::Privileged },
                    clients: service.allow.iter().map(ToString::to_string).collect(),
                };
                Self::Nfs(weft_nfs::Server::new(settings, Rc::clone(disks)), root)
            }
            Protocol::Iscsi { target, units, initiators, chap } => {
                let policy = Policy {
                    target: target.clone(),
                    initiators: initiators.clone(),
                    secrets: chap.then(|| secrets::chap(secrets)).transpose()?,
                };
                let addresses = service.endpoint.addresses().iter().zip(1..);
                let portals: Vec<Portal> = addresses
                    .map(|(address, group)| Portal { address: SocketAddr::new(*address, service.port), group })
                    .collect();
                let opened =
                    futures_util::future::join_all(units.iter().map(|unit| open_unit(disks, file, service, unit)))
                        .await;
                let mut offers = BTreeMap::<_, Offer>::new();
                for (unit, lun) in units.iter().zip(opened) {
                    // Two paths of one file would be two units with reservations of their own.
                    let is_new = |lun: &Lun| {
                        offers.values().flat_map(|offer| &offer.lun).all(|other| other.image() != lun.image())
                    };
                    let lun = lun.ok().filter(is_new).map(Rc::new);
                    offers.insert(unit.lun, Offer { id: unit.id, initiators: unit.initiators.clone(), lun });
                }
                Self::Iscsi(Target::new(disks.client().clone(), policy, portals.clone(), offers), portals)
            }
        })
    }

    /// `ends` is `None` for a Unix socket.
    pub async fn serve(&self, socket: Socket, ends: Option<Ends>, budget: Budget) -> io::Result<()> {
        match (self, ends) {
            (Self::Nbd(server), _) => server.serve(socket, budget).await,
            (Self::Nfs(server, _), Some((local, peer))) => server.serve(socket, local.ip(), peer, budget).await,
            (Self::Iscsi(target, portals), Some((local, _))) => {
                let portal = portals
                    .iter()
                    .find(|portal| portal.address.ip() == local.ip())
                    .ok_or(io::ErrorKind::AddrNotAvailable)?;
                target.serve(socket, portal.group, budget).await
            }
            (_, None) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    pub fn lun(&self, number: LunNumber) -> Option<&Rc<Lun>> {
        if let Self::Iscsi(target, _) = self { target.lun(number) } else { None }
    }

    /// Closes the files that are not needed any more.
    pub async fn tidy(&self, disks: &Disks) {
        match self {
            Self::Nfs(server, _) => server.tidy().await,
            Self::Nbd(_) | Self::Iscsi(..) => disks.close_idle(std::time::Duration::ZERO).await,
        }
    }

    pub async fn review(&self, service: &Service, file: &ServiceFile, disks: &Disks) -> Review {
        let (client, mut troubles) = (disks.client(), Vec::new());
        match (self, &service.protocol) {
            (Self::Nfs(_, root), Protocol::Nfs { path, .. }) => match find(client, path, FileKind::Directory).await {
                Ok(found) if found == *root => {}
                Ok(_) if client.attributes(*root).await.is_err() => return Review::Outdated,
                _ => troubles.push(gone(path)),
            },
            (Self::Iscsi(target, _), Protocol::Iscsi { units, .. }) => {
                for unit in units {
                    if let Some(lun) = target.lun(unit.lun) {
                        lun.follow_size().await;
                        troubles.extend(
                            (find(client, &unit.path, FileKind::Regular).await != Ok(lun.image()))
                                .then(|| gone(&unit.path)),
                        );
                        continue;
                    }
                    let why = match open_unit(disks, file, service, unit).await {
                        Ok(lun) if target.luns().all(|other| other.image() != lun.image()) => {
                            return Review::Outdated;
                        }
                        Ok(_) => "another LUN has the same file".to_owned(),
                        Err(error) => error.to_string(),
                    };
                    troubles.push(format!(
                        "LUN {} is not served, because of /{}: {why}",
                        unit.lun.0,
                        unit.path.escape_debug()
                    ));
                }
            }
            _ => {}
        }
        Review::Serves(troubles)
    }
}
