//! Which files of a trash may go for the sake of free space, and what has to be measured to know how much each would free.

use super::age::Age;
use super::{SMALL_BYTES, first};
use crate::codec::fetch;
use crate::keys;
use crate::layers::own::own_layers;
use crate::records::{InodeBody, InodeRecord};
use crate::view::{StateError, View};
use weft_types::{ObjectId, Timestamp, VolumeId};

/// Files of one answer.
const PAGE_FILES: usize = 256;

/// How short of free space a disk is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Shortage {
    /// What was deleted in the last hour stays.
    Filling,
    Acute,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Candidate {
    /// Its place in the trash.
    pub number: u64,
    /// The layers that only this file has. None for a small file, which is not worth measuring.
    pub objects: Vec<ObjectId>,
}

/// The oldest first.
///
/// # Errors
/// When the state cannot be read.
pub fn candidates(
    view: &dyn View,
    volume: VolumeId,
    shortage: Shortage,
    now: Timestamp,
) -> Result<Vec<Candidate>, StateError> {
    let mut found = Vec::new();
    for (inode, size_bytes, deletion) in first(view, volume, PAGE_FILES)? {
        if shortage == Shortage::Filling && Age::of(view, volume, &deletion, now)?.is_recent() {
            break;
        }
        let record: Option<InodeRecord> = fetch(view, &keys::inode(volume, inode))?;
        let Some((number, record)) = deletion.number.zip(record) else { continue };
        let mut objects = Vec::new();
        if size_bytes >= SMALL_BYTES && record.open_sessions == 0 {
            let own = own_layers(view, volume, record.object, size_bytes)?.own.0;
            let unwritten = usize::from(matches!(record.body, InodeBody::File { written: false, .. }));
            objects.extend(own.iter().skip(unwritten).map(|below| record.object.in_layer(below.layer)));
        }
        found.push(Candidate { number, objects });
    }
    Ok(found)
}
