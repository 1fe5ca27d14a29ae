//! What placement groups that serve nothing wait for, in words for an administrator.

use crate::finding::{Reason, without_numbers};
use std::collections::BTreeSet;
use weft_types::limits::LOSSLESS_WAIT;
use weft_types::map::{ClusterMap, DiskState, Member, NodeRecord, NodeState, PgRecord};

/// One reason for each kind of wait.
#[must_use]
pub(crate) fn reasons(down: &[&PgRecord], map: &ClusterMap) -> Vec<Reason> {
    let (mut settling, mut gone) = (0, 0);
    let (mut waiting, mut awaited) = (0, BTreeSet::new());
    for group in down {
        let away: Vec<&Member> = group.in_sync().filter(|member| !is_up(member, map)).collect();
        let level_is_up = group.members.iter().any(|member| member.is_level() && is_up(member, map));
        if away.len() == group.in_sync().count() {
            gone += 1;
        } else if away.is_empty() || level_is_up {
            settling += 1;
        } else {
            waiting += 1;
            awaited.extend(away.into_iter().map(|member| name_of(member, map)));
        }
    }
    let mut reasons = Vec::new();
    if gone > 0 {
        let key = "# placement groups serve nothing: their in-sync replicas are not up; bring them back (`weft cluster recover` if \
                   they are gone for good)";
        let text = format!(
            "{gone} placement groups serve nothing: their in-sync replicas are not up; bring them back (`weft cluster recover` if \
             they are gone for good)"
        );
        reasons.push(Reason { key: key.to_owned(), text });
    }
    if waiting > 0 {
        let names = Vec::from_iter(awaited).join(", ");
        let key = format!(
            "# placement groups wait for {}, up to # s: the replicas that are up lost power, and one there may have what they lost",
            without_numbers(&names)
        );
        let text = format!(
            "{waiting} placement groups wait for {names}, up to {} s: the replicas that are up lost power, and one there may have \
             what they lost",
            LOSSLESS_WAIT.as_secs()
        );
        reasons.push(Reason { key, text });
    }
    if settling > 0 {
        let key = "# placement groups compare their replicas, which are up, and serve in a moment";
        let text = format!("{settling} placement groups compare their replicas, which are up, and serve in a moment");
        reasons.push(Reason { key: key.to_owned(), text });
    }
    reasons
}

/// Under the present run of its node, on a disk that is there.
fn is_up(member: &Member, map: &ClusterMap) -> bool {
    let runs = |n: &NodeRecord| (n.id, n.incarnation, n.state) == (member.node, member.incarnation, NodeState::Live);
    map.nodes.iter().any(runs) && map.disks.iter().any(|disk| disk.id == member.disk && disk.state == DiskState::Active)
}

fn name_of(member: &Member, map: &ClusterMap) -> String {
    map.nodes
        .iter()
        .find(|node| node.id == member.node)
        .map_or_else(|| member.node.to_string(), |node| node.name.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::map::{DiskRecord, MemberState};
    use weft_types::{
        ClusterId, DiskId, Epoch, Incarnation, LossGeneration, MapVersion, NodeId, PgId, SetVersion, VolumeId,
    };

    /// Three boxes lost power; `back` of them have registered since.
    fn after_a_power_cut(back: u64) -> ClusterMap {
        let node = |id: u64| NodeRecord {
            id: NodeId(id),
            name: format!("n{id}"),
            incarnation: Incarnation(id),
            state: if id <= back { NodeState::Live } else { NodeState::Down },
            control_address: ([10, 0, 0, 1], 1).into(),
            data_address: ([10, 0, 0, 1], 2).into(),
            failure_domain: Vec::new(),
            voter: true,
        };
        let member = |id: u64| Member {
            disk: DiskId(id.into()),
            node: NodeId(id),
            incarnation: Incarnation(id),
            state: MemberState::InSync { lossy: id <= back, behind: false },
        };
        let disk = |id: u64| DiskRecord {
            id: DiskId(id.into()),
            node: NodeId(id),
            capacity_bytes: 1,
            state: DiskState::Active,
        };
        ClusterMap {
            cluster: ClusterId(1),
            version: MapVersion(9),
            nodes: (1..=3).map(node).collect(),
            disks: (1..=3).map(disk).collect(),
            volumes: Vec::new(),
            pgs: vec![PgRecord {
                pg: PgId { volume: VolumeId(1), index: 0 },
                epoch: Epoch(4),
                epoch_since: MapVersion(8),
                primary: None,
                levelled_epoch: Epoch(3),
                set_version: SetVersion(5),
                members: (1..=3).map(member).collect(),
                loss_generation: LossGeneration(0),
                min_in_sync: 2,
                replicas: 3,
                pending_move: None,
            }],
            live_sessions: Vec::new(),
            forced: Vec::new(),
            recoveries: Vec::new(),
            listed: Vec::new(),
            authorities: Vec::new(),
        }
    }

    #[test]
    fn replicas_that_are_up_are_not_called_missing() {
        let said = |back: u64| {
            let map = after_a_power_cut(back);
            let reasons = reasons(&map.pgs.iter().collect::<Vec<_>>(), &map);
            reasons.into_iter().map(|reason| reason.text).collect::<Vec<_>>().join("; ")
        };
        assert!(said(0).contains("are not up; bring them back"), "{}", said(0));
        assert!(said(1).contains("wait for n2, n3, up to 60 s"), "{}", said(1));
        assert!(said(3).contains("which are up, and serve in a moment"), "{}", said(3));
    }
}
