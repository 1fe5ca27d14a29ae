//! The steps that take the processes of each server to the package's program. Pure.
//!
//! All nodes come first, and the metadata leader last among them, so that there is one election. Mounts and gateways follow: the feature
//! level waits for them, so a node can go back until all nodes have proven the release.

use crate::facts::{ClusterView, Facts, INSTALLED_PROGRAM, NODE_UNIT, PackageFacts, ProcessKind, Running};
use std::fmt;
use std::path::{Path, PathBuf};

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Step {
    Install {
        version: String,
    },
    RestartNode,
    /// Of an earlier run, whose node needs no restart.
    EndMaintenance,
    Restart {
        unit: String,
    },
    RestartGateway {
        unit: String,
    },
    TakeOver {
        mount_point: PathBuf,
    },
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Install { version } => write!(f, "install Weft {version}"),
            Self::RestartNode => f.write_str("restart the node, and wait until its replicas are in sync"),
            Self::EndMaintenance => {
                f.write_str("end the maintenance of the node, and wait until its replicas are in sync")
            }
            Self::Restart { unit } => write!(f, "restart {unit}"),
            Self::RestartGateway { unit } => write!(f, "restart {unit}, and wait until it stands by again"),
            Self::TakeOver { mount_point } => {
                write!(f, "hand the mount at {} over to the new program", mount_point.display())
            }
        }
    }
}

#[derive(Default, Debug)]
pub(super) struct Plan {
    /// Each with the place of its server.
    pub steps: Vec<(usize, Step)>,
    /// The processes that the operator has to restart, each as a sentence.
    pub left: Vec<String>,
}

/// # Errors
/// What the operator has to do instead.
fn step_for(process: &Running) -> Result<Step, String> {
    let own_unit = process.unit.clone().filter(|unit| unit.starts_with("weft"));
    match (&process.kind, own_unit) {
        (ProcessKind::Mount { can_hand_over: false, .. }, _) => {
            Err("migrate its guests away, unmount it and mount it again".to_owned())
        }
        // The service would end with its main process, and may unmount then.
        (ProcessKind::Mount { .. }, _) if process.unit.is_some() => {
            Err("migrate its guests away, and restart its service".to_owned())
        }
        (ProcessKind::Mount { mount_point, .. }, _) => Ok(Step::TakeOver { mount_point: mount_point.clone() }),
        (ProcessKind::Node, Some(unit)) if unit == NODE_UNIT => Ok(Step::RestartNode),
        (ProcessKind::Gateway { .. }, Some(unit)) => Ok(Step::RestartGateway { unit }),
        (ProcessKind::Monitor | ProcessKind::HaAgent, Some(unit)) => Ok(Step::Restart { unit }),
        _ => Err("restart it, because it is not in a service of the package".to_owned()),
    }
}

pub(super) fn plan(servers: &[(&Facts, &PackageFacts)], view: &ClusterView) -> Plan {
    let mut order: Vec<usize> = (0..servers.len()).collect();
    order.sort_by_key(|at| {
        let facts = servers[*at].0;
        let node = facts.member().and_then(|member| view.node(member.id));
        (!facts.is_in_upgrade, node.is_none(), node.is_some_and(|node| node.is_leader))
    });
    let (mut plan, mut later) = (Plan::default(), Vec::new());
    for at in order {
        let (facts, package) = servers[at];
        let mut steps =
            Vec::from_iter((!package.is_installed).then(|| Step::Install { version: package.version.clone() }));
        for process in &facts.processes {
            let is_packaged = process.program == Path::new(INSTALLED_PROGRAM);
            let step = match is_packaged {
                true if package.is_installed && !process.is_replaced => continue,
                true => step_for(process),
                false => Err(format!("it runs {}, which the package does not replace", process.program.display())),
            };
            match step {
                Ok(step) => steps.push(step),
                Err(why) => plan.left.push(format!(
                    "{} on {} (process {}): {why}",
                    process.kind,
                    facts.short_name(),
                    process.pid
                )),
            }
        }
        if facts.is_in_upgrade && !steps.contains(&Step::RestartNode) {
            let runs =
                facts.processes.iter().any(|process| process.kind == ProcessKind::Node && process.unit.is_some());
            steps.insert(
                usize::from(!package.is_installed),
                if runs { Step::EndMaintenance } else { Step::RestartNode },
            );
        }
        for step in steps {
            let is_of_host = matches!(step, Step::TakeOver { .. } | Step::RestartGateway { .. })
                || matches!(&step, Step::Restart { unit } if !unit.starts_with("weft-monitor"));
            if is_of_host || facts.member().is_none() { &mut later } else { &mut plan.steps }.push((at, step));
        }
    }
    plan.steps.extend(later);
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::fixtures::{member, view};

    fn planned(all: &[(Facts, bool)]) -> (Vec<String>, Vec<String>) {
        let package = |is_installed| PackageFacts {
            version: "2".into(),
            is_installed,
            is_downgrade: false,
            protocol: None,
            installed_protocol: None,
            installed_feature_level: None,
        };
        let packages: Vec<PackageFacts> = all.iter().map(|(_, is_installed)| package(*is_installed)).collect();
        let plan = plan(&all.iter().map(|(facts, _)| facts).zip(&packages).collect::<Vec<_>>(), &view(3));
        let brief = |(at, step): &(usize, Step)| format!("{} {}", at + 1, step.to_string().split(' ').next().unwrap());
        (plan.steps.iter().map(brief).collect(), plan.left)
    }

    #[test]
    fn nodes_come_before_mounts_and_the_leader_last() {
        let (steps, left) = planned(&[(member(1), false), (member(2), false)]);
        assert_eq!(steps, ["2 install", "2 restart", "1 install", "1 restart", "2 hand", "1 hand"]);
        assert!(left.is_empty());
        assert!(planned(&[(member(1), true), (member(2), true)]).0.is_empty());
    }

    #[test]
    fn a_second_run_goes_on_with_the_node_that_the_first_left_in_maintenance() {
        let mut leader = Facts { is_in_upgrade: true, ..member(1) };
        leader.processes[1].is_replaced = true;
        let steps = |leader: &Facts| planned(&[(leader.clone(), true), (member(2), false)]).0;
        assert_eq!(steps(&leader), ["1 end", "2 install", "2 restart", "1 hand", "2 hand"]);
        leader.processes.remove(0);
        assert_eq!(steps(&leader)[0], "1 restart", "its node is down");
    }

    #[test]
    fn what_cannot_be_restarted_safely_is_left_to_the_operator() {
        let mut facts = member(1);
        facts.processes[0].unit = None;
        facts.processes[1].unit = Some("our-storage.service".to_owned());
        let (steps, left) = planned(&[(facts, false)]);
        assert_eq!((steps, left.len()), (vec!["1 install".to_owned()], 2));
    }
}
