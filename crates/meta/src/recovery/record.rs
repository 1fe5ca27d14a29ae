//! What the replicated state records about the last metadata recovery.

use crate::codec::fetch;
use crate::keys;
use crate::view::{StateError, View};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use weft_types::{KeyId, MapVersion, NodeId, VolumeId};

/// The last recovery.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct RecoveryRecord {
    /// The first map of the new history; `None` between `Step::Prepare` and the command that begins it.
    pub(super) began: Option<MapVersion>,
    /// One, and one more for each recovery that the recovered state does not know of.
    pub(super) leaps: u64,
    /// The newest map of the lost history that was merged.
    pub merged: MapVersion,
    /// Some node had a saved map, so the groups are where their data are.
    pub(super) has_witness: bool,
    /// The nodes that have offered their map, each with the first map that has it.
    pub heard: BTreeMap<NodeId, MapVersion>,
    /// Volumes and keys of the lost history.
    pub(super) volumes: BTreeSet<VolumeId>,
    pub(super) keys: BTreeSet<KeyId>,
    pub unchecked: BTreeSet<VolumeId>,
    /// What the lost history added to the number of each new layer.
    pub(super) layer_offset: u64,
    /// Its prunes and folds marked their chunks.
    pub(super) has_tidy_marks: bool,
}

impl RecoveryRecord {
    /// The first map of the new history, which no other history has.
    #[must_use]
    pub const fn began(&self) -> Option<MapVersion> {
        self.began
    }
}

/// # Errors
/// When the state cannot be read.
pub fn last(view: &dyn View) -> Result<Option<RecoveryRecord>, StateError> {
    fetch(view, keys::RECOVERY)
}
