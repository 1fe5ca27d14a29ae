//! What heartbeats say of a node with several shards.
//!
//! Guarantees: the node confirms a map only when every shard has applied it, so no shard still serves whom that map fences (design 4.3).

use crate::bridge::{DataFacts, DataStatus};
use crate::mutants::{Mutant, planted};
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use weft_types::MapVersion;

#[must_use]
pub fn applied_by_all(shards: &[Arc<DataStatus>]) -> MapVersion {
    let counted = if planted(Mutant::AppliedOfFirstShard) { 1 } else { usize::MAX };
    MapVersion(shards.iter().take(counted).map(|shard| shard.applied.load(Ordering::Acquire)).min().unwrap_or(0))
}

/// Another node is reachable when every shard hears it.
#[must_use]
pub fn facts_of_all(shards: &[Arc<DataStatus>]) -> DataFacts {
    let each = shards.iter().map(|shard| shard.facts.lock().unwrap_or_else(PoisonError::into_inner).clone());
    let all = each.reduce(|mut all, one| {
        all.reachable.retain(|node| one.reachable.contains(node));
        all.free_bytes.extend(one.free_bytes);
        all.troubled.extend(one.troubled);
        all.vitals.disks.extend(one.vitals.disks);
        for (node, counts) in one.vitals.links {
            match all.vitals.links.iter_mut().find(|(known, _)| *known == node) {
                Some((_, sum)) => *sum = sum.plus(counts),
                None => all.vitals.links.push((node, counts)),
            }
        }
        all
    });
    all.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::plant;

    #[test]
    fn a_node_confirms_the_map_of_its_slowest_shard() {
        let shards = [7, 5, 9].map(|version| Arc::new(DataStatus { applied: version.into(), ..DataStatus::default() }));
        assert_eq!(applied_by_all(&shards), MapVersion(5));
        plant(Some(Mutant::AppliedOfFirstShard));
        assert_ne!(applied_by_all(&shards), MapVersion(5));
    }
}
