//! Raises the cluster's feature level (decision 0049).
//!
//! Must not know: which node runs which release (`crate::leader`).

use crate::command::CommandReply;
use crate::features::feature_level;
use crate::keys;
use crate::mutants::{Mutant, planted};
use crate::namespace::job_settings;
use crate::records::NodeEntry;
use crate::replay;
use crate::space::Space;
use crate::txn::{Fault, Txn};
use weft_types::map::{NodeState, VolumeRecord};
use weft_types::{ErrorKind, EventKind, FeatureLevel, Incarnation, NodeId};

/// From here on all boxes use it. They were asked before; one that came since, or started anew with another release, was not.
pub(crate) fn raise(
    txn: &mut Txn<'_>,
    to: FeatureLevel,
    known_by: &[(NodeId, Incarnation)],
) -> Result<CommandReply, Fault> {
    let nodes: Vec<NodeEntry> = txn.all(keys::NODES)?;
    let mut present = nodes.iter().map(|entry| &entry.record).filter(|node| node.state != NodeState::Removed);
    if !present.all(|node| known_by.contains(&(node.id, node.incarnation))) && !planted(Mutant::RaiseOnOldWord) {
        return Err(ErrorKind::Refused(
            "a node joined or restarted after the nodes reported their feature levels".to_owned(),
        )
        .into());
    }
    if to <= feature_level(txn)? {
        return Err(ErrorKind::Exists.into());
    }
    if feature_level(txn)? < replay::LONG_HISTORY && to >= replay::LONG_HISTORY {
        for volume in txn.all::<VolumeRecord>(keys::VOLUMES)? {
            if let Some(mut space) = Space::of_active(txn, volume.id)? {
                job_settings::move_out_of_root(&mut space)?;
            }
        }
    }
    txn.use_features(to)?;
    let what = format!(
        "every node supports features up to {to}: they are used, and earlier releases can no longer run this cluster"
    );
    txn.record_event(NodeId(0), EventKind::FeatureLevelRaised, what)?;
    Ok(CommandReply::Done)
}
