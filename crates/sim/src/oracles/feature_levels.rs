//! Checks that the feature level rises only when every node can follow, and that it does rise after an upgrade (design
//! 3.1).

use crate::failure::Oracle;
use crate::faults::upgrades;
use crate::world::{MS, SECOND, World};
use weft_meta::Command;
use weft_types::FeatureLevel;

/// A dead mount is waited for until it is silent, and a lost proposal is made again.
const RAISED_WITHIN: u64 = 30 * SECOND;

/// No command is committed at a level that a registered node does not know.
pub fn check_command(world: &mut World, command: &Command) {
    let Some(earlier) = world.mix.earlier_release else { return };
    let is_raised = world.cluster.feature_level() > earlier;
    let is_earlier = |id, incarnation| {
        world.cluster.feature_level_of(id) == earlier
            && world.cluster.process(id).and_then(|p| p.incarnation()) == Some(incarnation)
    };
    let mut present = world.cluster.map().nodes.iter().filter(|node| !world.cluster.is_removed(node.id));
    let earlier_box = present.find(|node| is_earlier(node.id, node.incarnation)).map(|node| node.id);
    let raises = matches!(command, Command::UseFeatures { .. });
    if let Some(id) = earlier_box {
        if is_raised {
            world
                .report
                .fail(Oracle::Integrity, format!("node {id} knows level {earlier}, and cannot follow {command:?}"));
        }
    } else if raises && is_raised {
        world.report.count(if world.faults.are_over() {
            "levels raised after the faults"
        } else {
            "levels raised under faults"
        });
        // A node that was just rolled back is refused, and the operator upgrades it again.
        world.after(0, "upgrade again", upgrades::finish_upgrade);
    }
}

/// After the faults the level rises, unless the cluster waits for a node that joined and never started.
pub(super) fn await_current_level(world: &mut World) {
    let all_started = world.cluster.map().nodes.iter().all(|node| world.cluster.node(node.id).is_some());
    let by = world.now() + RAISED_WITHIN;
    while world.mix.earlier_release.is_some()
        && all_started
        && world.report.failure().is_none()
        && world.cluster.feature_level() < FeatureLevel::KNOWN
    {
        if world.now() >= by {
            world.report.fail(Oracle::Settles, "every box is upgraded, and the level does not rise".to_owned());
        }
        world.run(world.now() + 200 * MS, |_| false);
    }
}
