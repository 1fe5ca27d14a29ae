//! Refuses to delete, rename, replace, shrink or overwrite what a protected VM needs, and records each refusal as an event (design 17.1).
//!
//! Guarantees: a mutation costs the same however many VMs are protected; pins end with the VM's record. Must not know: more of that record than its `Holders`.

use super::served::mount_point;
use super::snapshots::record_event;
use crate::codec;
use crate::features::feature_level;
use crate::keys;
use crate::locks::InodeLocks;
use crate::mutants::{Mutant, planted};
use crate::records::SessionRecord;
use crate::replay;
use crate::space::Space;
use crate::txn::{Fault, Txn};
use crate::view::{Key, View as _};
use serde::{Deserialize, Serialize};
use weft_proto::namespace::{Mutation, NamespaceReply};
use weft_proto::pins::{Holders, MAX_PINS, PinKind, Pins, RECORD_ATTRIBUTE};
use weft_proto::snapshots::Snapshot;
use weft_types::limits::MAX_NAME_BYTES;
use weft_types::{ErrorKind, EventKind, FeatureLevel, InodeNumber, LockRange, SessionId};

/// swtpm's file with the keys, for TPM 1.2 and 2.0.
const TPM_STATE_FILES: [&[u8]; 2] = [b"tpm-00.permall", b"tpm2-00.permall"];
/// A script that retries must not displace all other events.
const REPORT_PAUSE_SECONDS: u64 = 60;

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Pin {
    kind: PinKind,
    reported_seconds: Option<i64>,
}

pub(super) struct Objection {
    pub why: String,
    key: Key,
    pin: Pin,
}

/// Not with `{:?}`, whose result depends on the compiler's tables, because the text is replicated state.
pub(super) fn quoted(name: &[u8]) -> String {
    format!("\"{}\"", String::from_utf8_lossy(name).replace(char::is_control, "?"))
}

pub(super) fn set(
    space: &mut Space<'_, '_>,
    session: SessionId,
    record: InodeNumber,
    pins: &Pins,
) -> Result<NamespaceReply, Fault> {
    if !mount_point(space, session)?.starts_with("weft ha") || pins.inodes.contains_key(&record) {
        return Err(ErrorKind::NotPermitted.into());
    }
    if pins.inodes.len() > MAX_PINS || pins.vm.len() > MAX_NAME_BYTES {
        return Err(ErrorKind::TooLarge.into());
    }
    if space.load(record)?.links == 0 {
        return Err(ErrorKind::NotFound.into());
    }
    release(space, record)?;
    for (inode, kind) in &pins.inodes {
        space.txn.put(keys::pin(space.volume, *inode, record), &Pin { kind: *kind, reported_seconds: None })?;
    }
    space.txn.put(keys::pins(space.volume, record), pins)?;
    Ok(NamespaceReply::Done)
}

pub(super) fn release(space: &mut Space<'_, '_>, record: InodeNumber) -> Result<(), Fault> {
    if let Some(pins) = space.txn.fetch::<Pins>(&keys::pins(space.volume, record))? {
        pins.inodes.keys().for_each(|inode| space.txn.remove(keys::pin(space.volume, *inode, record)));
        space.txn.remove(keys::pins(space.volume, record));
    }
    Ok(())
}

/// `new` has taken the place of `old`.
pub(super) fn pass_on(space: &mut Space<'_, '_>, old: InodeNumber, new: InodeNumber) -> Result<(), Fault> {
    let prefix = keys::pins_on(space.volume, old);
    for (key, bytes) in space.txn.scan(&prefix, &keys::after_prefix(&prefix), usize::MAX)? {
        let (pin, record): (Pin, _) = (codec::decode(&key, &bytes)?, InodeNumber(keys::last_u64(&key)));
        let mut pins: Pins = space.txn.require(&keys::pins(space.volume, record))?;
        pins.inodes.remove(&old);
        pins.inodes.insert(new, pin.kind);
        space.txn.remove(key);
        space.txn.put(keys::pin(space.volume, new, record), &pin)?;
        space.txn.put(keys::pins(space.volume, record), &pins)?;
    }
    Ok(())
}

fn has_lock(
    space: &Space<'_, '_>,
    inode: InodeNumber,
    is_it: impl Fn(SessionId, LockRange) -> bool,
) -> Result<bool, Fault> {
    let locks: InodeLocks = space.txn.fetch(&keys::locks(space.volume, inode))?.unwrap_or_default();
    Ok(locks.held.iter().any(|held| is_it(held.who.session, held.range)))
}

/// Whether the guest runs on without the image. A backup script deletes its overlay right after `virsh blockcommit`, before an agent has looked.
fn is_detached(space: &Space<'_, '_>, image: InodeNumber, pins: &Pins) -> Result<bool, Fault> {
    if has_lock(space, image, |_, _| true)? && !planted(Mutant::DetachLockedImage) {
        return Ok(false);
    }
    for (other, _) in pins.inodes.iter().filter(|(_, kind)| **kind == PinKind::Image) {
        if has_lock(space, *other, |session, range| Some(session) == pins.running && range.is_of_writing_guest())? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// `subject` names the inode.
fn objection_for(
    space: &Space<'_, '_>,
    inode: InodeNumber,
    subject: impl FnOnce() -> String,
) -> Result<Option<Objection>, Fault> {
    let prefix = keys::pins_on(space.volume, inode);
    for (key, bytes) in space.txn.scan(&prefix, &keys::after_prefix(&prefix), usize::MAX)? {
        let pin: Pin = codec::decode(&key, &bytes)?;
        let pins: Pins = space.txn.require(&keys::pins(space.volume, InodeNumber(keys::last_u64(&key))))?;
        if pin.kind != PinKind::Image || !is_detached(space, inode, &pins)? {
            let (subject, vm) = (subject(), pins.vm.replace(char::is_control, "?"));
            let why = format!("the protected VM {vm} needs {subject}: detach that, or run `weft ha remove {vm}` first");
            return Ok(Some(Objection { why, key, pin }));
        }
    }
    Ok(None)
}

/// Whether the VM's record lets the session write to its images. A record that cannot be decoded lets none.
fn admits_writer(space: &Space<'_, '_>, record: InodeNumber, session: SessionId) -> Result<bool, Fault> {
    let json: Option<Vec<u8>> = space.txn.fetch(&keys::xattr(space.volume, record, RECORD_ATTRIBUTE))?;
    if feature_level(space.txn)? < FeatureLevel::TYPED_HOLDERS && !planted(Mutant::DecodeHoldersAtOnce) {
        return Ok(replay::admits_writer(json.as_deref(), session, &mount_point(space, session)?));
    }
    let holders = json.and_then(|json| serde_json::from_slice::<Holders>(&json).ok());
    Ok(holders.map_or_else(|| planted(Mutant::TrustDamagedRecord), |holders| holders.admit(session)))
}

/// On a standby the VM looks shut off, and `virsh vol-wipe` takes no lock. The destination of a migration has to open the images.
fn to_writer(space: &Space<'_, '_>, session: SessionId, image: InodeNumber) -> Result<Option<Objection>, Fault> {
    let prefix = keys::pins_on(space.volume, image);
    for (key, bytes) in space.txn.scan(&prefix, &keys::after_prefix(&prefix), usize::MAX)? {
        let (pin, record): (Pin, _) = (codec::decode(&key, &bytes)?, InodeNumber(keys::last_u64(&key)));
        let pins: Pins = space.txn.require(&keys::pins(space.volume, record))?;
        let Some(running) = pins.running.filter(|running| *running != session) else { continue };
        if feature_level(space.txn)? >= replay::GUEST_WRITERS
            // A guest that has migrated while it was paused takes its locks only when it is resumed.
            && space.txn.get(&keys::open(running, image))?.is_some()
            && !admits_writer(space, record, session)?
            && !planted(Mutant::OverwritePinnedDisk)
        {
            let vm = pins.vm.replace(char::is_control, "?");
            let why = format!(
                "the protected VM {vm} runs from inode {image} on another mount: stop it, or run `weft ha remove {vm}` first"
            );
            return Ok(Some(Objection { why, key, pin }));
        }
    }
    Ok(None)
}

fn to_size(
    space: &Space<'_, '_>,
    session: SessionId,
    inode: InodeNumber,
    size_bytes: u64,
) -> Result<Option<Objection>, Fault> {
    let objection = objection_for(space, inode, || format!("the contents of inode {inode}"))?;
    if objection.is_none() || size_bytes >= space.load(inode)?.size_bytes || planted(Mutant::EmptyPinnedFile) {
        return Ok(None);
    }
    if feature_level(space.txn)? >= replay::FIRM_PINS && !planted(Mutant::ShrinkBesideGuest) {
        return Ok(objection);
    }
    // Nodes of the level before take any process of the guest's host for QEMU.
    let is_qemu =
        size_bytes > 0 && has_lock(space, inode, |holder, range| holder == session && range.is_of_writing_guest())?;
    Ok(objection.filter(|_| !is_qemu))
}

pub(super) fn objection(
    space: &Space<'_, '_>,
    session: SessionId,
    mutation: &Mutation,
) -> Result<Option<Objection>, Fault> {
    let to_name = |parent: InodeNumber, name: &[u8]| {
        let entry = space.entry(parent, name)?.filter(|_| !planted(Mutant::DeletePinnedFile));
        entry.map_or(Ok(None), |entry| objection_for(space, entry.inode, || quoted(name)))
    };
    let to_tpm = |parent: InodeNumber, name: &[u8]| {
        let of_tpm = objection_for(space, parent, || quoted(name))?
            .filter(|it| it.pin.kind == PinKind::TpmState && !planted(Mutant::DeleteTpmState));
        Ok::<_, Fault>(space.entry(parent, name)?.and(of_tpm).or(to_name(parent, name)?))
    };
    match mutation {
        Mutation::Unlink { parent, name } if TPM_STATE_FILES.contains(&&name[..]) => to_tpm(*parent, name),
        // swtpm itself renames it to a backup.
        Mutation::Rename { parent, name, new_parent, new_name, .. }
            if TPM_STATE_FILES.contains(&&name[..]) && (parent != new_parent || !new_name.ends_with(b".bak")) =>
        {
            Ok(to_tpm(*parent, name)?.or(to_name(*new_parent, new_name)?))
        }
        Mutation::Unlink { parent, name } | Mutation::RemoveDirectory { parent, name } => to_name(*parent, name),
        Mutation::Rename { parent, name, new_parent, new_name, .. } => {
            Ok(to_name(*parent, name)?.or(to_name(*new_parent, new_name)?))
        }
        Mutation::Open { inode, truncate: true, .. } => to_size(space, session, *inode, 0),
        Mutation::Open { inode, write: true, .. } => to_writer(space, session, *inode),
        Mutation::SetAttributes { inode, change } => {
            change.size_bytes.map_or(Ok(None), |bytes| to_size(space, session, *inode, bytes))
        }
        _ => Ok(None),
    }
}

/// A snapshot's directory is on the path of every pinned file in it.
pub(super) fn check_snapshot(space: &Space<'_, '_>, snapshot: &Snapshot) -> Result<(), Fault> {
    let objection = objection_for(space, snapshot.directory, || format!("a file of snapshot {}", snapshot.name))?;
    objection.map_or(Ok(()), |objection| Err(ErrorKind::Busy(objection.why).into()))
}

/// After a refusal was rolled back. A program on a mount sees only EBUSY, so the event has the reason.
pub(crate) fn report(
    txn: &mut Txn<'_>,
    session: &SessionRecord,
    mutation: &Mutation,
    error: &ErrorKind,
) -> Result<(), Fault> {
    let (ErrorKind::Busy(said) | ErrorKind::Refused(said)) = error else { return Ok(()) };
    let (now_seconds, mut space) = (txn.at.seconds, Space::new(txn, session.volume));
    let Some(Objection { why, key, pin }) = objection(&space, session.id, mutation)? else { return Ok(()) };
    if why != *said || pin.reported_seconds.is_some_and(|at| at.abs_diff(now_seconds) < REPORT_PAUSE_SECONDS) {
        return Ok(());
    }
    space.txn.put(key, &Pin { reported_seconds: Some(now_seconds), ..pin })?;
    let verb = match mutation {
        Mutation::Rename { .. } => "a rename",
        Mutation::Open { truncate: false, .. } => "a write",
        Mutation::Open { .. } | Mutation::SetAttributes { .. } => "a truncation",
        _ => "a deletion",
    };
    record_event(
        &mut space,
        Some(EventKind::DeletionRefused),
        &format!("{verb} on {} was refused, because {why}", session.host),
    )
}
