//! The entries of many directories in one answer, with what a listing would otherwise ask about each file.
//!
//! Guarantees: the records that one page reads and its size are bounded, and every page makes progress. Changes nothing.

use crate::records::InodeRecord;
use crate::space::file_record;
use crate::view::{StateError, View};
use crate::{codec, keys, layers};
use weft_proto::namespace::{DetailedEntry, DirectoryCursor, EntryDetail, NamespaceReply, WantedDetail};
use weft_types::{FileKind, InodeNumber, VolumeId};

/// About so many records are read for a page. The leader answers no heartbeat meanwhile.
const PAGE_RECORDS: usize = 2048;
/// An extended attribute counts as one record for so many of its bytes, so that a page fits a frame.
const BYTES_PER_RECORD: usize = 256;

pub(super) fn page(
    view: &dyn View,
    volume: VolumeId,
    from: &[DirectoryCursor],
    wanted: &WantedDetail,
) -> Result<NamespaceReply, StateError> {
    let (mut entries, mut records) = (Vec::new(), 0);
    for (at, &DirectoryCursor { directory, mut after }) in from.iter().enumerate() {
        let start = keys::cookie(volume, directory, after.saturating_add(1));
        let end = keys::after_prefix(&keys::cookies_of(volume, directory));
        // Each entry counts, so a scan that reaches this limit also fills the page.
        let pairs = view.scan(&start, &end, PAGE_RECORDS.saturating_sub(records))?;
        records += 1;
        for (key, bytes) in pairs {
            if records > PAGE_RECORDS {
                break;
            }
            let (name, inode): (Vec<u8>, InodeNumber) = codec::decode(&key, &bytes)?;
            let record: Option<InodeRecord> = codec::fetch(view, &keys::inode(volume, inode))?;
            let record = record.ok_or_else(|| StateError::Missing { key: keys::text(&keys::inode(volume, inode)) })?;
            let detail = detail_of(view, volume, (inode, &record), wanted)?;
            records += 1 + detail.as_ref().map_or(0, records_in);
            entries.push(DetailedEntry { parent: directory, name, inode, kind: record.kind, detail });
            after = keys::last_u64(&key);
        }
        if records > PAGE_RECORDS {
            let rest = [&[DirectoryCursor { directory, after }][..], &from[at + 1..]].concat();
            return Ok(NamespaceReply::Directories { entries, rest });
        }
    }
    Ok(NamespaceReply::Directories { entries, rest: Vec::new() })
}

fn detail_of(
    view: &dyn View,
    volume: VolumeId,
    (inode, record): (InodeNumber, &InodeRecord),
    wanted: &WantedDetail,
) -> Result<Option<EntryDetail>, StateError> {
    Ok(match wanted {
        _ if record.kind != FileKind::Regular => None,
        WantedDetail::Nothing => None,
        WantedDetail::Lineage => {
            let lineage = layers::lineage(view, volume, record.object)?;
            Some(EntryDetail::Layered { record: file_record(inode, record), lineage })
        }
        WantedDetail::OwnLayers => {
            Some(EntryDetail::OwnLayers(layers::own::own_layers(view, volume, record.object, record.size_bytes)?))
        }
        WantedDetail::Xattr(name) => codec::fetch(view, &keys::xattr(volume, inode, name))?.map(EntryDetail::Xattr),
    })
}

fn records_in(detail: &EntryDetail) -> usize {
    match detail {
        EntryDetail::Layered { lineage, .. } => lineage.0.len(),
        // Each layer has a record, a list of the layers on it, and perhaps a pending deletion.
        EntryDetail::OwnLayers(layers) => 3 * (layers.own.0.len() + layers.above.0.len()),
        EntryDetail::Xattr(value) => 1 + value.len() / BYTES_PER_RECORD,
    }
}
