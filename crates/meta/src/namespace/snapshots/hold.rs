//! The moment of a snapshot: every session that has one of its files open pauses (design 8.2).
//!
//! Guarantees: a hold is ready only when nothing can change its files any more; files are sealed only under the hold that was ready; a hold that
//! is over never comes back. Must not know: what a session does to pause, and how long a hold may last.

use super::flatten;
use super::left_out::LeftOut;
use super::steps::{self, Idle, Step};
use super::tree::{self, Tree};
use crate::codec::fetch;
use crate::features::feature_level;
use crate::keys;
use crate::layers;
use crate::mutants::{Mutant, planted};
use crate::namespace::opens::openers;
use crate::records::{InodeBody, InodeRecord, SessionRecord};
use crate::replay;
use crate::space::Space;
use crate::txn::{Fault, Txn};
use crate::view::{StateError, View};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use weft_proto::namespace::NamespaceReply;
use weft_proto::snapshots::{HoldState, NamePath, NewName, SealInto};
use weft_types::limits::{MAX_LAYERS, MAX_LAYERS_WHILE_FLATTENED};
use weft_types::{ErrorKind, FileKind, HoldId, InodeNumber, SessionId, VolumeId};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Hold {
    pub id: HoldId,
    /// The number of the notice that tells of it.
    pub notice: u64,
    pub volume: VolumeId,
    base: InodeNumber,
    path: NamePath,
    into: SealInto,
    /// These two leave out what the hold's [`Idle`] record has, if it has one.
    pub files: BTreeSet<InodeNumber>,
    pub directories: BTreeSet<InodeNumber>,
    /// The names that lead to them.
    pub way: Vec<NewName>,
    /// Sessions that have not paused yet.
    pub owing: BTreeSet<SessionId>,
    /// Those of them that did not pause the last time. They are asked alone first: a dead host holds up the guests of others only once.
    suspects: BTreeSet<SessionId>,
}

impl Hold {
    /// Who is told of it now.
    fn asked(&self) -> &BTreeSet<SessionId> {
        if self.suspects.is_empty() { &self.owing } else { &self.suspects }
    }
}

/// Whatever could be refused at the seal is refused here, before anybody pauses.
pub(super) fn begin(
    space: &mut Space<'_, '_>,
    session: SessionId,
    (base, path): (InodeNumber, &NamePath),
    into: &SealInto,
) -> Result<NamespaceReply, Fault> {
    match into {
        SealInto::Snapshot(new) | SealInto::PartialSnapshot(new) => super::check_new(space, new)?,
        SealInto::Clone(to) => tree::check_free(space, to)?,
        SealInto::BeginFlatten { view, flat } => {
            flatten::check_begin(space, tree::resolve(space, base, path)?, [view, flat])?;
        }
        SealInto::FinishFlatten { flat } => {
            flatten::check_finish(space, tree::resolve(space, base, path)?, *flat)?;
        }
    }
    if space.is_frozen(tree::resolve(space, base, path)?)? {
        return Err(ErrorKind::Invalid("this is a part of a snapshot already".to_owned()).into());
    }
    let (mut files, mut directories, mut owing) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    let names = Tree::read(space, base, path)?.names;
    let way = names[..=path.len()].iter().filter_map(|name| name.place.clone()).collect();
    // A clone can exceed the quota half way, so it is made by one command.
    let has_steps = matches!(into, SealInto::Snapshot(_) | SealInto::PartialSnapshot(_))
        && feature_level(space.txn)? >= replay::PROGRAMS;
    let may_leave_out =
        matches!(into, SealInto::PartialSnapshot(_)) && names[path.len()].inode.kind == FileKind::Directory;
    let most_layers = match into {
        SealInto::BeginFlatten { .. } => MAX_LAYERS_WHILE_FLATTENED,
        SealInto::FinishFlatten { .. } => usize::MAX,
        _ => MAX_LAYERS,
    };
    let (mut idle, mut left_out, mut deepest) = (Idle::default(), LeftOut::default(), None);
    for name in &names[path.len()..] {
        let mut is_busy = false;
        if name.inode.kind == FileKind::Regular {
            let depth = layers::lineage(space.txn, space.volume, name.inode.object)?.0.len();
            deepest = deepest.max(Some((depth, name.inode.object)));
            if base == InodeNumber::ROOT {
                crate::upkeep::note_file(space, (name.number, name.inode.object), depth, || {
                    tree::path_of(&names, name)
                })?;
            }
            if depth >= most_layers {
                if may_leave_out && left_out.add(name.number, &tree::relative_path_of(&names, name)) {
                    continue;
                }
                return Err(layers::too_deep(space.txn, &tree::path_of(&names, name))?.into());
            }
            let sessions = openers(space.txn, space.volume, name.number)?;
            is_busy = !sessions.is_empty() || is_unsettled(&name.inode);
            owing.extend(sessions);
        }
        match name.inode.kind {
            kind if has_steps && !is_busy => idle.add(name.number, kind),
            FileKind::Regular => drop(files.insert(name.number)),
            FileKind::Directory => drop(directories.insert(name.number)),
            _ => {}
        }
    }
    if let Some((depth, object)) = deepest {
        crate::namespace::trash::give_layers_back(space, object, depth)?;
    }
    if has_steps {
        space.txn.put(keys::held_idle(space.volume), &idle)?;
        left_out.store_with_hold(space)?;
    }
    if matches!(into, SealInto::Clone(_)) {
        let sizes = names.iter().filter(|name| files.contains(&name.number)).map(|name| name.inode.size_bytes);
        crate::quota::check_free(space, sizes.fold(0, u64::saturating_add))?;
    }
    let mut suspects = BTreeSet::new();
    for session in &owing {
        suspects.extend(space.txn.get(&keys::unpaused(*session))?.map(|_| *session));
    }
    let (id, volume) = (HoldId(space.txn.count_up(keys::LAST_NOTICE)?), space.volume);
    let hold = Hold {
        id,
        notice: id.0,
        volume,
        base,
        path: path.clone(),
        into: into.clone(),
        files,
        directories,
        way,
        owing,
        suspects,
    };
    space.txn.put(keys::hold(volume), &hold)?;
    space.txn.touch_work();
    Ok(NamespaceReply::Hold(state(space.txn, volume, session)?))
}

/// The session changes nothing any more: under one hold because it has paused, or under any because it has ended.
pub(crate) fn is_still(
    txn: &mut Txn<'_>,
    volume: VolumeId,
    session: SessionId,
    under: Option<HoldId>,
) -> Result<(), Fault> {
    if txn.get(&keys::unpaused(session))?.is_some() {
        txn.remove(keys::unpaused(session));
    }
    let key = keys::hold(volume);
    if let Some(mut hold) = txn.fetch::<Hold>(&key)?
        && under.is_none_or(|id| id == hold.id)
        && hold.owing.remove(&session)
    {
        if hold.suspects.remove(&session) && hold.suspects.is_empty() {
            hold.notice = txn.count_up(keys::LAST_NOTICE)?;
        }
        txn.put(key, &hold)?;
    }
    Ok(())
}

fn find(txn: &Txn<'_>, volume: VolumeId, id: HoldId) -> Result<Option<Hold>, Fault> {
    Ok(txn.fetch::<Hold>(&keys::hold(volume))?.filter(|hold| hold.id == id))
}

/// The hold has lasted too long. If its sessions have resumed already, the leader copies a step in the place of the client.
pub(crate) fn expire(txn: &mut Txn<'_>, volume: VolumeId, id: HoldId) -> Result<(), Fault> {
    if find(txn, volume, id)?.is_some()
        && steps::has_begun(txn, volume)?
        && let Some(mut space) = Space::of_active(txn, volume)?
    {
        match steps::advance(&mut space) {
            Ok(Step::More) => return Ok(()),
            Ok(Step::Ended(_)) => {}
            // It would be refused for ever, and the files would stay held.
            Err(Fault::Refused(_)) => {
                space.txn.roll_back();
                steps::give_up(&mut space)?;
            }
            Err(other) => return Err(other),
        }
    }
    end(txn, volume, id).map(drop)
}

/// Ends a hold, if it is not over. Whoever has not paused is wanted: a dead host is fenced by that, and the next hold goes without it. For a
/// host with guests, [`crate::guests::judge`] decides that.
fn end(txn: &mut Txn<'_>, volume: VolumeId, id: HoldId) -> Result<Option<Hold>, Fault> {
    let hold = find(txn, volume, id)?;
    if let Some(hold) = &hold {
        for session in hold.asked() {
            if planted(Mutant::SnapshotEvictsGuests) || !crate::guests::runs_guests(txn, *session)? {
                txn.want_session(*session);
            }
            txn.put(keys::unpaused(*session), &())?;
        }
        txn.remove(keys::hold(volume));
        steps::forget(txn, volume)?;
        txn.touch_work();
    }
    Ok(hold)
}

pub(super) fn seal(space: &mut Space<'_, '_>, id: HoldId) -> Result<NamespaceReply, Fault> {
    if steps::has_begun(space.txn, space.volume)? {
        return Err(ErrorKind::Stale.into());
    }
    let hold = end(space.txn, space.volume, id)?.ok_or(ErrorKind::Stale)?;
    if awaited(space.txn, &hold)?.is_some() {
        return Err(ErrorKind::WouldBlock.into());
    }
    match &hold.into {
        SealInto::Snapshot(new) => super::make(space, hold.base, &hold.path, new),
        SealInto::PartialSnapshot(_) => Err(ErrorKind::NotSupported.into()),
        SealInto::Clone(to) => tree::clone_to(space, tree::resolve(space, hold.base, &hold.path)?, to),
        SealInto::BeginFlatten { view, flat } => {
            flatten::begin(space, tree::resolve(space, hold.base, &hold.path)?, [view, flat])
        }
        SealInto::FinishFlatten { flat } => flatten::finish(space, tree::resolve(space, hold.base, &hold.path)?, *flat),
    }
}

pub(super) fn seal_in_steps(space: &mut Space<'_, '_>, id: HoldId) -> Result<NamespaceReply, Fault> {
    let hold = find(space.txn, space.volume, id)?.ok_or(ErrorKind::Stale)?;
    if !steps::has_begun(space.txn, space.volume)? {
        let has_steps = space.txn.get(&keys::held_idle(space.volume))?.is_some();
        let (SealInto::Snapshot(new) | SealInto::PartialSnapshot(new), true) = (&hold.into, has_steps) else {
            return seal(space, id);
        };
        if awaited(space.txn, &hold)?.is_some() {
            return Err(ErrorKind::WouldBlock.into());
        }
        let has_more = steps::begin(space, (hold.base, &hold.path), &hold.files, new)?;
        let is_anybody_paused = !hold.files.is_empty();
        space.txn.put(keys::hold(space.volume), &Hold { files: BTreeSet::new(), way: Vec::new(), ..hold })?;
        if has_more && is_anybody_paused {
            return Ok(NamespaceReply::Done);
        }
    }
    match steps::advance(space)? {
        Step::More => Ok(NamespaceReply::Done),
        Step::Ended(reply) => end(space.txn, space.volume, id).map(|_| reply),
    }
}

/// For sessions a hold is over when their files are sealed.
pub(in crate::namespace) fn state(
    view: &dyn View,
    volume: VolumeId,
    session: SessionId,
) -> Result<Option<HoldState>, StateError> {
    let Some(hold) = fetch::<Hold>(view, &keys::hold(volume))? else { return Ok(None) };
    if steps::has_begun(view, volume)? {
        return Ok(None);
    }
    let mut to_pause = Vec::new();
    for file in hold.files.iter().filter(|_| hold.owing.contains(&session)) {
        to_pause.extend(view.get(&keys::open(session, *file))?.map(|_| *file));
    }
    Ok(Some(HoldState { id: hold.id, to_pause, awaited: awaited(view, &hold)? }))
}

/// The hold for which a session has yet to pause.
pub(crate) fn owed_by(view: &dyn View, session: SessionId) -> Result<Option<Hold>, StateError> {
    let Some(record) = fetch::<SessionRecord>(view, &keys::session(session))? else { return Ok(None) };
    let hold = fetch::<Hold>(view, &keys::hold(record.volume))?;
    Ok(hold.filter(|hold| hold.asked().contains(&session)))
}

fn awaited(view: &dyn View, hold: &Hold) -> Result<Option<String>, StateError> {
    if let Some(session) = hold.asked().first().filter(|_| !planted(Mutant::SealUnpaused)) {
        let remedy = "if it is of an earlier release, exchange it with `weft mount --take-over`";
        return Ok(Some(format!("{} does not pause: {remedy}", super::mount_of(view, *session)?)));
    }
    for file in &hold.files {
        if fetch::<InodeRecord>(view, &keys::inode(hold.volume, *file))?.is_some_and(|inode| is_unsettled(&inode)) {
            return Ok(Some(format!("the size of inode {file} is not settled: see `weft cluster health`")));
        }
    }
    Ok(None)
}

const fn is_unsettled(inode: &InodeRecord) -> bool {
    matches!(inode.body, InodeBody::File { cut: Some(_), .. } | InodeBody::File { size_unknown: true, .. })
}
