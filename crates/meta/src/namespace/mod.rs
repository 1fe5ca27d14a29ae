//! The namespace of a volume: directories, files, links, attributes, opens (design 7).
//!
//! Responsible for: proto `Mutation` and `Query`, with the errors and times a local Linux file system would give.
//! Guarantees: lookups and page reads cost one key each; counters are kept, nothing is counted by scanning; an inode
//! stays while a name or an open session has it, and a moment longer, and then goes, with its object queued for deletion.
//! Must not know: permission checks (the client kernel does them with `default_permissions`), sessions' lapses.

mod acl;
mod attributes;
pub mod cached;
mod caps;
mod create;
mod delete;
mod deleted;
mod grace;
pub(crate) mod guest_images;
pub(crate) mod job_settings;
mod listing;
pub(crate) mod lost_and_found;
mod notices;
mod opens;
pub(crate) mod pins;
mod query;
mod remove;
mod rename;
mod served;
pub(crate) mod snapshots;
pub mod trash;
mod xattrs;

pub(crate) use caps::pass_on;
pub(crate) use grace::end as end_grace;
pub use opens::openers;
pub(crate) use opens::{Ending, is_active_writer, release, writes};
pub use query::{query, size_holder, truncation_unknown_to};
pub(crate) use served::mark_restored;

use crate::features::feature_level;
use crate::replay;
use crate::space::Space;
use crate::txn::{Fault, Txn};
use crate::{locks, quota};
use weft_proto::namespace::{Mutation, NO_NAME, NamespaceReply, OtherSessions, Room};
use weft_types::{RequestNumber, SessionId, VolumeId};

/// Applies one mutation. The caller remembers the reply and takes the writes back when it is refused.
pub(crate) fn mutate(
    txn: &mut Txn<'_>,
    session: SessionId,
    request: RequestNumber,
    volume: VolumeId,
    mutation: &Mutation,
) -> Result<NamespaceReply, Fault> {
    let mut space = Space::new(txn, volume);
    snapshots::guard::check(&space, session, mutation)?;
    crate::findings::guard(&space, mutation)?;
    served::guard(&space, session, mutation)?;
    match mutation {
        Mutation::Snapshots(change) => quota::within(&mut space, |space| snapshots::change(space, session, change)),
        Mutation::Create { parent, name, new, mode, credentials, open } => {
            let wish = create::Wish { name, new, mode: *mode, credentials: *credentials };
            if name == NO_NAME && *open && feature_level(space.txn)? >= replay::LAYERS {
                let inode = create::create_nameless(&mut space, *parent, &wish)?;
                let opened = opens::open(&mut space, session, inode, opens::Access::Write, opens::Expectation::Grows)?;
                crate::kept::deleted(space.txn, volume, inode)?;
                return Ok(opened);
            }
            let inode = create::create(&mut space, *parent, &wish)?;
            if *open {
                opens::open(&mut space, session, inode, opens::Access::Write, opens::Expectation::Grows)
            } else {
                Ok(NamespaceReply::Record(space.record(inode)?))
            }
        }
        Mutation::Link { inode, parent, name } => create::link(&mut space, *inode, *parent, name),
        Mutation::Undelete { inode, parent, name } => {
            quota::within(&mut space, |space| deleted::undelete(space, *inode, *parent, name))
        }
        Mutation::Pin { record, pins } => pins::set(&mut space, session, *record, pins),
        Mutation::Unlink { parent, name } => remove::unlink(&mut space, *parent, name),
        Mutation::RemoveDirectory { parent, name } => remove::remove_directory(&mut space, *parent, name),
        Mutation::Rename { parent, name, new_parent, new_name, mode } => {
            let (from, to) =
                (rename::Place { parent: *parent, name }, rename::Place { parent: *new_parent, name: new_name });
            rename::rename(&mut space, from, to, *mode)
        }
        Mutation::SetAttributes { inode, change } => {
            quota::within(&mut space, |space| attributes::set(space, session, *inode, change))
        }
        Mutation::FinishTruncate { inode, generation } => {
            crate::reclaim::finish_cut(space.txn, volume, *inode, *generation)?;
            Ok(NamespaceReply::Done)
        }
        Mutation::CommitSize { inode, generation, size_bytes, modified, room } => {
            let (generation, size_bytes, modified) = (*generation, *size_bytes, Some(*modified));
            let known = attributes::KnownSize { generation, size_bytes, modified, room: *room };
            attributes::commit_size(&mut space, session, *inode, known)
        }
        Mutation::AcquireSizeCap { inode, end_bytes } => {
            quota::within(&mut space, |space| caps::acquire(space, session, *inode, *end_bytes))
        }
        Mutation::ReleaseSizeCap { inode, generation, size_bytes, modified } => {
            let (generation, size_bytes, modified) = (*generation, *size_bytes, *modified);
            let known = attributes::KnownSize { generation, size_bytes, modified, room: Room::GiveBack };
            attributes::release_cap(&mut space, session, *inode, known)
        }
        Mutation::AcknowledgeTruncate { inode, generation } => {
            notices::acknowledge(&mut space, session, *inode, *generation)?;
            Ok(NamespaceReply::Done)
        }
        Mutation::SetXattr { inode, name, value, mode } => xattrs::set(&mut space, *inode, name, value, *mode),
        Mutation::RemoveXattr { inode, name } => xattrs::remove(&mut space, *inode, name),
        Mutation::Open { inode, write, truncate } => {
            let emptied =
                if *truncate { attributes::empty(&mut space, session, *inode)? } else { OtherSessions::NothingToSay };
            let access = if *write { opens::Access::Write } else { opens::Access::Read };
            let expectation = if *truncate { opens::Expectation::Grows } else { opens::Expectation::KeepsSize };
            match opens::open(&mut space, session, *inode, access, expectation)? {
                NamespaceReply::Opened { record, size_cap, others } => {
                    let others = if emptied == OtherSessions::Told { emptied } else { others };
                    Ok(NamespaceReply::Opened { record, size_cap, others })
                }
                reply => Ok(reply),
            }
        }
        Mutation::Close { inode } => {
            opens::release(space.txn, volume, session, *inode, Ending::Closed)?;
            Ok(NamespaceReply::Done)
        }
        Mutation::Lock { inode, change } => {
            locks::change(space.txn, session, request, locks::Place { volume, inode: *inode }, change)
        }
    }
}
