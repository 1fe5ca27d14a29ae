//! Refuses the changes that would take a disk from under the clients of a gateway, or would lose the record of a service or a protected VM
//! (design 11.8).
//!
//! Guarantees: while a service claims a file, its path leads to that file and the file does not shrink, whether or not a gateway runs. Must
//! not know: what else a service's definition says.

use crate::codec::fetch_all;
use crate::features::feature_level;
use crate::keys;
use crate::locks::InodeLocks;
use crate::mutants::{Mutant, planted};
use crate::records::{InodeBody, SessionRecord};
use crate::replay;
use crate::space::Space;
use crate::txn::Fault;
use weft_proto::claims::{self, CLAIMS_ATTRIBUTE, Claim, MAX_LISTED_SERVICES, Role};
use weft_proto::namespace::{Mutation, XattrMode};
use weft_proto::snapshots::{GATEWAYS_DIRECTORY, HA_DIRECTORY};
use weft_types::{ErrorKind, InodeNumber, SessionId, SessionKind};

/// Each directory of records, and the command whose sessions keep it.
const KEEPERS: [(&str, &str); 2] = [(GATEWAYS_DIRECTORY, SessionKind::GATEWAY), (HA_DIRECTORY, "weft ha")];

/// The claims of a volume's services, each with the name of its service.
pub(super) struct Claims(Vec<(String, Vec<Claim>)>);

impl Claims {
    pub fn read(space: &Space<'_, '_>) -> Result<Self, Fault> {
        let mut all = Vec::new();
        if let Some(directory) = directory_of_records(space, GATEWAYS_DIRECTORY)? {
            let services: Vec<(Vec<u8>, InodeNumber)> =
                fetch_all(space.txn, &keys::cookies_of(space.volume, directory), MAX_LISTED_SERVICES)?;
            for (name, file) in services {
                let stored: Option<Vec<u8>> = space.txn.fetch(&keys::xattr(space.volume, file, CLAIMS_ATTRIBUTE))?;
                all.extend(stored.map(|stored| (name.escape_ascii().to_string(), claims::decode(&stored).collect())));
            }
        }
        Ok(Self(all))
    }

    fn on(&self, inode: InodeNumber) -> impl Iterator<Item = (&str, Role)> {
        self.0.iter().filter_map(move |(service, claims)| {
            claims.iter().filter(|claim| claim.inode == inode).map(|claim| (service.as_str(), claim.role)).max()
        })
    }

    fn exports(&self, service: &str) -> bool {
        self.0.iter().any(|(name, claims)| name == service && claims.iter().any(|claim| claim.role == Role::Export))
    }

    /// Why the file or directory has to stay. `subject` names it.
    pub fn objection(&self, inode: InodeNumber, subject: impl FnOnce() -> String) -> Option<String> {
        Some(match self.on(inode).next()? {
            (service, Role::Lun) => format!(
                "{} is a LUN of the gateway service {service}: take it offline on its hosts, and run `weft gateway set {service} --remove` first",
                subject()
            ),
            (service, Role::Directory | Role::Export) => format!(
                "{} is on the path that the gateway service {service} serves: see `weft gateway status {service}`",
                subject()
            ),
        })
    }
}

fn directory_of_records(space: &Space<'_, '_>, name: &str) -> Result<Option<InodeNumber>, Fault> {
    match space.entry(InodeNumber::ROOT, name.as_bytes())? {
        Some(entry) if feature_level(space.txn)? >= replay::SERVED_FILES => Ok(Some(entry.inode)),
        _ => Ok(None),
    }
}

/// For a recovery from a backup.
pub(crate) fn mark_restored(space: &mut Space<'_, '_>) -> Result<(), Fault> {
    let Some(directory) = space.entry(InodeNumber::ROOT, GATEWAYS_DIRECTORY.as_bytes())? else { return Ok(()) };
    let services: Vec<(Vec<u8>, InodeNumber)> =
        fetch_all(space.txn, &keys::cookies_of(space.volume, directory.inode), MAX_LISTED_SERVICES)?;
    for (_, file) in services {
        // A file without attributes defines no service.
        if space.load(file)?.xattrs > 0 {
            super::xattrs::set(space, file, claims::RESTORED_ATTRIBUTE, b"true", XattrMode::CreateOrReplace)
                .map(drop)?;
        }
    }
    Ok(())
}

pub(super) fn mount_point(space: &Space<'_, '_>, session: SessionId) -> Result<String, Fault> {
    Ok(space.txn.require::<SessionRecord>(&keys::session(session))?.mount_point)
}

/// Before every mutation. It reads a few keys, and only for a mutation that takes something away.
pub(super) fn guard(space: &Space<'_, '_>, session: SessionId, mutation: &Mutation) -> Result<(), Fault> {
    let objection = match mutation {
        Mutation::Unlink { parent, name } | Mutation::RemoveDirectory { parent, name } => {
            to_losing_name(space, session, *parent, name)?
        }
        Mutation::Rename { parent, name, new_parent, new_name, .. } => {
            to_losing_name(space, session, *parent, name)?.or(to_losing_name(space, session, *new_parent, new_name)?)
        }
        Mutation::Open { inode, truncate: true, .. } => to_size(space, session, *inode, 0)?,
        Mutation::Open { inode, write: true, .. } => to_writer(space, session, *inode)?,
        Mutation::SetAttributes { inode, change } => {
            change.size_bytes.map_or(Ok(None), |size_bytes| to_size(space, session, *inode, size_bytes))?
        }
        _ => None,
    };
    let objection = objection.or(super::pins::objection(space, session, mutation)?.map(|objection| objection.why));
    let objection = objection.or(super::guest_images::objection(space, session, mutation)?.map(|it| it.why));
    let Some(why) = objection else { return Ok(()) };
    // A gateway has its client repeat what is only busy.
    Err(match SessionKind::of(&mount_point(space, session)?) {
        SessionKind::Service(_) => ErrorKind::Refused(why),
        SessionKind::Ordinary => ErrorKind::Busy(why),
    }
    .into())
}

fn to_losing_name(
    space: &Space<'_, '_>,
    session: SessionId,
    parent: InodeNumber,
    name: &[u8],
) -> Result<Option<String>, Fault> {
    for (directory_name, keeper) in KEEPERS.into_iter().filter(|_| !planted(Mutant::DeleteServiceRecord)) {
        let Some(directory) = directory_of_records(space, directory_name)? else { continue };
        let is_among_records = parent == directory || parent == InodeNumber::ROOT && name == directory_name.as_bytes();
        if is_among_records && let Some(entry) = space.entry(parent, name)? {
            let inode = space.load(entry.inode)?;
            let has_records = inode.xattrs > 0 || matches!(inode.body, InodeBody::Directory { entries: 1.., .. });
            if has_records && !mount_point(space, session)?.starts_with(keeper) {
                return Ok(Some(format!("only `{keeper}` changes /{directory_name}")));
            }
        }
    }
    let claims = Claims::read(space)?;
    if claims.0.is_empty() || planted(Mutant::ReplaceServedFile) {
        return Ok(None);
    }
    let subject = || format!("{:?}", String::from_utf8_lossy(name));
    let Some(entry) = space.entry(parent, name)? else { return Ok(None) };
    claims
        .objection(entry.inode, subject)
        .map_or_else(|| to_taking_from_client(space, session, &claims, entry.inode), |why| Ok(Some(why)))
}

/// An NFS service locks the images that its clients write. Unlike a VM on a mount, such a client loses a file that loses its name.
fn to_taking_from_client(
    space: &Space<'_, '_>,
    session: SessionId,
    claims: &Claims,
    inode: InodeNumber,
) -> Result<Option<String>, Fault> {
    let locks: InodeLocks = space.txn.fetch(&keys::locks(space.volume, inode))?.unwrap_or_default();
    for held in locks.held.iter().filter(|held| held.who.session != session && !planted(Mutant::DeleteWrittenExport)) {
        if let SessionKind::Service(service) = SessionKind::of(&mount_point(space, held.who.session)?)
            && claims.exports(service)
        {
            return Ok(Some(format!(
                "a client of the gateway service {service} writes to the file: stop its VM, and wait 30 s"
            )));
        }
    }
    Ok(None)
}

fn to_size(
    space: &Space<'_, '_>,
    session: SessionId,
    inode: InodeNumber,
    size_bytes: u64,
) -> Result<Option<String>, Fault> {
    let claims = Claims::read(space)?;
    let objection = match claims.objection(inode, || "the file".to_owned()) {
        None if !claims.0.is_empty() => to_taking_from_client(space, session, &claims, inode)?,
        objection => objection,
    };
    match objection {
        Some(why) if size_bytes < space.load(inode)?.size_bytes && !planted(Mutant::ShrinkServedFile) => Ok(Some(why)),
        _ => Ok(None),
    }
}

/// The lock of a LUN keeps VMs out. Other services write without asking for that lock, and also while no gateway holds it.
fn to_writer(space: &Space<'_, '_>, session: SessionId, inode: InodeNumber) -> Result<Option<String>, Fault> {
    let claims = Claims::read(space)?;
    let Some(why) = claims.objection(inode, || "the file".to_owned()) else { return Ok(None) };
    Ok(match SessionKind::of(&mount_point(space, session)?) {
        SessionKind::Service(own) if claims.on(inode).all(|(service, _)| service != own) => {
            (!planted(Mutant::WriteLunOfOtherService)).then_some(why)
        }
        _ => None,
    })
}
