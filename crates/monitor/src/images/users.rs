//! The hosts and gateway services that use an image, from the locks on it and the definitions of the services.

use super::tree::File;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use weft_admin::Admin;
use weft_health::{Gateways, Observation};
use weft_proto::admin::{AdminReply, AdminRequest, LockState, LockSummary};
use weft_types::limits::MAX_LOCKS_LISTED;
use weft_types::map::VolumeRecord;
use weft_types::{InodeNumber, SessionId, SessionKind};

#[derive(Clone, Default, Serialize)]
pub struct Usage {
    /// Where a guest writes to it.
    hosts: BTreeSet<String>,
    /// One of them is silent or fenced, so its guest may be gone.
    host_is_silent: bool,
    /// Where a program has another lock on it, as the guests of a backing file have.
    readers: BTreeSet<String>,
    /// The gateway service that has it locked, or whose clients may write to it.
    service: Option<String>,
}

/// What the monitor's poll knows of sessions and services.
pub struct Sessions {
    silent: BTreeSet<SessionId>,
    gateways: Option<Gateways>,
}

impl Sessions {
    pub fn of(observed: &Observation) -> Self {
        let silent = observed.mounts.iter().filter(|mount| mount.struck || mount.silent_ms.is_some());
        Self { silent: silent.map(|mount| mount.session).collect(), gateways: observed.gateways.clone() }
    }
}

/// Of one volume.
pub struct Users<'a> {
    locks: BTreeMap<InodeNumber, Vec<LockSummary>>,
    /// Each LUN and writable export, with its service.
    served: Vec<(&'a Path, &'a str)>,
    silent: &'a BTreeSet<SessionId>,
    /// All locks and services are known, so an image without any is not in use.
    is_complete: bool,
}

impl<'a> Users<'a> {
    /// `None` when the locks cannot be listed, as with a client's identity.
    pub fn read(admin: &Admin, volume: &VolumeRecord, sessions: &'a Sessions) -> Option<Self> {
        let Ok(AdminReply::Locks(all)) =
            admin.ask(AdminRequest::ListLocks { volume: Some(volume.id) }, "list the locks")
        else {
            return None;
        };
        let knows_services = |gateways: &Gateways| gateways.unknown.iter().all(|(name, _)| *name != volume.name);
        let is_complete = all.len() < MAX_LOCKS_LISTED && sessions.gateways.as_ref().is_some_and(knows_services);
        let mut users = Self { locks: BTreeMap::new(), served: Vec::new(), silent: &sessions.silent, is_complete };
        for lock in all.into_iter().filter(|lock| lock.state == LockState::Held) {
            users.locks.entry(lock.inode).or_default().push(lock);
        }
        let services = sessions.gateways.iter().flat_map(|gateways| &gateways.services);
        for service in services.filter(|service| service.volume == volume.name) {
            users.is_complete &= service.definition.is_some();
            let Some(definition) = &service.definition else { continue };
            let paths = definition.units().iter().map(|unit| unit.path.as_str()).chain(definition.writable_export());
            users.served.extend(paths.map(|path| (Path::new(path), service.name.as_str())));
        }
        Some(users)
    }

    /// `None` when it is unknown.
    pub fn of(&self, file: &File) -> Option<Usage> {
        let served = self.served.iter().find(|(path, _)| file.path.starts_with(path));
        let mut usage = Usage { service: served.map(|(_, service)| (*service).to_owned()), ..Usage::default() };
        let locks = self.locks.get(&file.attributes.inode);
        for lock in locks.into_iter().flatten() {
            match SessionKind::of(&lock.mount_point) {
                SessionKind::Service(name) => usage.service = Some(name.to_owned()),
                SessionKind::Ordinary if lock.range.is_of_writing_guest() => {
                    usage.hosts.insert(lock.host.clone());
                    usage.host_is_silent |= self.silent.contains(&lock.session);
                }
                SessionKind::Ordinary => {
                    usage.readers.insert(lock.host.clone());
                }
            }
        }
        usage.readers.retain(|host| !usage.hosts.contains(host));
        (self.is_complete || locks.is_some() || served.is_some()).then_some(usage)
    }
}
