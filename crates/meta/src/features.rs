//! What the cluster uses of what releases know: the features that every box knows (decision 0049).
//!
//! The version byte of the map's version tells the level. Every release reads that record before it does anything, so one that does not know all that is used
//! stops there, and makes nothing wrong of what it would understand by half. Must not know: who knows what (`crate::leader`).

use crate::codec;
use crate::keys;
use crate::view::{StateError, View};
use weft_types::{FeatureLevel, MapVersion};

/// # Errors
/// When the state cannot be read.
pub fn feature_level(view: &dyn View) -> Result<FeatureLevel, StateError> {
    let record = view.get(keys::MAP_VERSION)?;
    let version = record.and_then(|bytes| bytes.first().copied()).unwrap_or(codec::VERSION);
    Ok(FeatureLevel(version.saturating_sub(codec::VERSION)))
}

/// # Errors
/// When the state cannot be read, or uses what this release does not know.
pub fn map_version(view: &dyn View) -> Result<MapVersion, StateError> {
    let Some(bytes) = view.get(keys::MAP_VERSION)? else { return Ok(MapVersion(0)) };
    let used = feature_level(view)?;
    if used > FeatureLevel::KNOWN {
        return Err(StateError::TooNew { used, known: FeatureLevel::KNOWN });
    }
    codec::decode_as(codec::VERSION + used.0, keys::MAP_VERSION, &bytes).map(MapVersion)
}

/// The record of the map's version in a cluster that uses so much.
pub fn encode_map_version(used: FeatureLevel, version: MapVersion) -> Result<Vec<u8>, StateError> {
    codec::encode_as(codec::VERSION + used.0, &version.0)
}
