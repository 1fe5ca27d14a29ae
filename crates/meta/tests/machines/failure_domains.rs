//! Failure domains that change, and those that the cluster cannot do without (design 3.4).

use super::balance::settle;
use super::world::World;
use super::{Outcome, must};
use weft_meta::failure_domains::critical;
use weft_meta::{Command, CommandReply};
use weft_types::NodeId;

fn set(node: u64, labels: &[&str]) -> Command {
    let failure_domain = labels.iter().map(|label| (*label).to_owned()).collect();
    Command::SetFailureDomain { node: NodeId(node), failure_domain }
}

pub(super) fn replicas_follow_a_change_of_failure_domain() -> Outcome {
    let mut world = World::cluster(4).with_all_features();
    let voters = |ids: [u64; 3]| Command::SetVoters { voters: ids.map(NodeId).into() };
    world.run(voters([1, 2, 3]));
    world.volume("v", 3, 8);
    world.do_the_work_of_primaries();
    must!(critical(&world.map()).is_empty(), "no domain is configured");
    for (node, rack) in [(1, "a"), (2, "a"), (3, "b"), (4, "c")] {
        must!(world.run(set(node, &[rack, "shelf"])) == CommandReply::Done, "node {node} is refused");
    }
    let found = critical(&world.map());
    must!(found.len() == 1 && found[0].name == "a", "{found:?}");
    must!(found[0].stops_metadata && found[0].blocked_groups > 0, "{found:?}");
    world.run(voters([1, 3, 4]));
    settle(&mut world);
    must!(critical(&world.map()).is_empty(), "{:?}", critical(&world.map()));
    world.verdict()
}

#[test]
fn a_failure_domain_is_checked_as_at_a_join() {
    let mut world = World::cluster(3).with_all_features();
    for wrong in [set(1, &[""]), set(1, &["a"; 9]), set(9, &["a"])] {
        assert!(matches!(world.run(wrong), CommandReply::Refused(_)));
    }
    world.run(set(1, &["a"]));
    world.restart(1, true);
    assert_eq!(world.map().nodes[0].failure_domain, ["a"]);
    world.run(set(1, &[]));
    assert!(world.map().nodes[0].failure_domain.is_empty());
}
