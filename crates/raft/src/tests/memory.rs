//! What sled takes of memory, counted at the allocator.

use super::{entry, log_id, new_store, note, notes};
use crate::applied::{Applied, AppliedMark, MAX_GATHERED_BYTES};
use crate::group::GroupConfig;
use openraft::storage::RaftStateMachine;
use std::collections::BTreeMap;
use weft_types::fuzz::measured;

#[test]
fn the_largest_batch_takes_no_more_than_was_planned_for_it() {
    let directory = tempfile::tempdir().unwrap();
    let applied = Applied::open(&directory.path().join("a"), GroupConfig::DEFAULT_CACHE_BYTES).unwrap();
    let mut keys = (0u64..).map(|number| format!("a directory/file-{number}").into_bytes());
    for _ in 0..5 {
        while !applied.is_full() {
            let step = BTreeMap::from([(keys.next().unwrap(), Some(vec![7; 60]))]);
            applied.write(step, &AppliedMark::default()).unwrap();
        }
        let ((), peak_bytes) = measured(|| applied.hand_over().unwrap());
        // Some of it is the cache, which grows meanwhile.
        assert!(peak_bytes < MAX_GATHERED_BYTES * 3 / 2, "{peak_bytes}");
    }
}

#[tokio::test]
async fn a_long_stretch_of_the_log_reaches_sled_in_several_batches() {
    const ENTRIES: u64 = 6000;
    let directory = tempfile::tempdir().unwrap();
    let mut store = new_store(directory.path());
    let entries: Vec<_> = (1..=ENTRIES).map(|index| entry(index, note(&index.to_string()))).collect();
    assert_eq!(store.machine.apply(entries).await.unwrap().len() as u64, ENTRIES);

    let applied = store.shared.applied();
    assert_eq!(applied.mark().unwrap().unwrap().last, Some(log_id(ENTRIES)));
    assert_eq!(notes(&*applied).last(), Some(&ENTRIES.to_string()));
    let ((), peak_bytes) = measured(|| applied.hand_over().unwrap());
    assert!(peak_bytes < MAX_GATHERED_BYTES, "{peak_bytes} for the last batch");
}
