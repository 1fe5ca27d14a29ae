//! Pins the keys that look like sentences. Receivers of alarms match on them, so they do not change when a finding is reworded.

use crate::verdict::tests::with_volume;
use crate::{Observation, judge};
use weft_proto::admin::PlacementReport;
use weft_types::Epoch;
use weft_types::map::{MemberState, NodeState};

/// Of a volume `vms1`, whose first group has been changed.
fn keys(change: impl FnOnce(&mut Observation)) -> Vec<String> {
    let mut observed = with_volume(3, |observed| {
        observed.status.map.pgs.truncate(1);
        change(observed);
    });
    observed.status.map.volumes[0].name = "vms1".to_owned();
    observed.volumes[0].1 = crate::VolumeHealth::of(&observed.status.map.volumes[0], &observed.status);
    let keys = judge(&observed).findings.into_iter().map(|finding| finding.about);
    keys.filter(|key| !key.starts_with("node ")).collect()
}

fn stop_nodes_from(observed: &mut Observation, first: usize) {
    observed.status.map.nodes[first..].iter_mut().for_each(|node| node.state = NodeState::Down);
}

#[test]
fn the_keys_of_volumes_stay_as_released() {
    assert_eq!(
        keys(|observed| stop_nodes_from(observed, 2)),
        ["volume vms#: # placement groups have fewer than # replicas in sync: see `weft volume heal vms#`"]
    );
    assert_eq!(
        keys(|observed| stop_nodes_from(observed, 1)),
        ["volume vms#: writes to # placement groups wait: fewer than # in-sync replicas are up (reads go on)"]
    );
    let gone = "volume vms#: # placement groups serve nothing: their in-sync replicas are not up; bring them back (`weft \
                cluster recover` if they are gone for good)";
    assert_eq!(keys(|observed| stop_nodes_from(observed, 0)), [gone]);
    assert_eq!(
        keys(|observed| observed.status.map.pgs[0].epoch = Epoch(2)),
        ["volume vms#: # placement groups compare their replicas, which are up, and serve in a moment"]
    );
    let after_a_power_loss = keys(|observed| {
        stop_nodes_from(observed, 1);
        let group = &mut observed.status.map.pgs[0];
        (group.primary, group.members[0].state) = (None, MemberState::InSync { lossy: true, behind: false });
    });
    let waiting = "volume vms#: # placement groups wait for box#, box#, up to # s: the replicas that are up lost power, and \
                   one there may have what they lost";
    assert_eq!(after_a_power_loss, [waiting]);
}

#[test]
fn the_key_of_replicas_without_a_place_stays_as_released() {
    let found = keys(|observed| {
        let without_place = vec![observed.status.map.pgs[0].pg];
        observed.placement = Some(PlacementReport { without_place, ..PlacementReport::default() });
    });
    assert_eq!(found, ["replicas of # placement groups are to go elsewhere, and no disk can take them: add one"]);
}

#[test]
fn the_key_of_a_troubled_group_is_its_reason_without_numbers() {
    let observed = with_volume(3, |observed| {
        let why = "writes wait: 1 in-sync replicas are up to date, the minimum is 2".to_owned();
        observed.reports[0].1.troubled_pgs = vec![(observed.status.map.pgs[0].pg, why)];
    });
    let finding = judge(&observed).findings.remove(0);
    assert_eq!(finding.about, "group #.# on node #: writes wait: # in-sync replicas are up to date, the minimum is #");
    assert_eq!(finding.what, "group 1.0 on box1: writes wait: 1 in-sync replicas are up to date, the minimum is 2");
}
