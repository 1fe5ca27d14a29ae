//! Compresses the writes of a session whose cluster is far away.
//!
//! Guarantees: a write goes as it is to a node that cannot expand it, and when it would not get smaller. Must not know: why data are written.

use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use weft_proto::data::DataRequest;
use weft_types::Lineage;

/// The session's thread compresses, at several hundred MB/s with this.
const LEVEL: i32 = 1;

/// Turns compression on for a session, and counts what it saves. Clones share the count.
#[derive(Clone, Default, Debug)]
pub struct Compression(Arc<AtomicU64>);

impl Compression {
    /// Bytes that were written and did not have to be sent.
    #[must_use]
    pub fn saved_bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// What to send instead to a node that knows `features`.
    pub(super) fn of(&self, request: &DataRequest, payload: &[u8]) -> Option<(DataRequest, Bytes)> {
        let DataRequest::Write(write) = request.bare() else { return None };
        let compressed = zstd::bulk::compress(payload, LEVEL).ok().filter(|bytes| bytes.len() < payload.len())?;
        self.0.fetch_add((payload.len() - compressed.len()) as u64, Ordering::Relaxed);
        let lineage = if let DataRequest::Layered { lineage, .. } = request { lineage.clone() } else { Lineage::NONE };
        Some((DataRequest::CompressedWrite { lineage, write: write.clone() }, compressed.into()))
    }
}
