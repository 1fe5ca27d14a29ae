//! When an upgrade may take its next step. Pure.
//!
//! Guarantees: a node is restarted only if health says that writes go on without it, and no step begins while there is a problem that the
//! operator has not accepted (decision 0069).

use crate::facts::{ClusterView, Facts, ServiceView};
use crate::mutants::{Mutant, planted};
use weft_types::NodeId;

#[derive(Default)]
pub(super) struct Gate {
    /// The keys of the problems that do not stop it.
    pub accepted: Vec<String>,
    pub allows_pause: bool,
}

impl Gate {
    pub fn problem(&self, view: &ClusterView) -> Option<String> {
        let problem = view.problems.iter().find(|(key, _)| !self.accepted.contains(key));
        problem.filter(|_| !planted(Mutant::UpgradeDespiteProblem)).map(|(_, what)| what.clone())
    }

    /// Why the node must not stop now.
    pub fn need_of(&self, view: &ClusterView, id: NodeId) -> Option<String> {
        let name = view.node(id).map_or("the node", |node| &node.name);
        // That would be no pause.
        if let Some((_, obstacle)) = view.warnings.iter().find(|(key, _)| *key == format!("restart of {name}")) {
            return Some(obstacle.clone());
        }
        let may_stop = view.node(id).is_some_and(|node| node.may_reboot) || self.allows_pause;
        (!may_stop && !planted(Mutant::RestartNeededNode)).then(|| {
            format!(
                "health does not list {name} as a node that may be rebooted (--allow-pause lets writes wait for it)"
            )
        })
    }
}

/// The restart of a node must not wait hours for the migration of a disk.
pub(super) fn check_disks(facts: &Facts) -> Result<(), String> {
    let Some(disk) = facts.member().and_then(|member| member.unconverted_disks.first()) else { return Ok(()) };
    Err(format!(
        "{} has not converted the disk {} to format 5. Let release 0.4.0 finish the conversion, which `weft disk list` shows. Or stop \
         that node, install the package there, and let the node migrate the disk at its start, which takes about six hours for each \
         terabyte on a hard disk. This is the only way if that list has no column `format`",
        facts.short_name(),
        disk.display()
    ))
}

/// A quarantine is only a warning, but it keeps replicas out of sync, so a wait for the resync names it.
pub(super) fn with_sickness(problem: String, view: &ClusterView) -> String {
    let is_sickness =
        |key: &str| ["link of node ", "latency of disk ", "slow disks "].iter().any(|of| key.starts_with(of));
    match view.warnings.iter().find(|(key, _)| is_sickness(key)) {
        Some((_, sickness)) => format!("{problem}; {sickness}"),
        None => problem,
    }
}

/// The first service that has lost its owner or a standby since `before`.
pub(super) fn weakened_service(before: &[ServiceView], view: &ClusterView) -> Option<String> {
    before.iter().find_map(|was| {
        let ServiceView { name, owner, standbys } = view.services.iter().find(|now| now.name == was.name)?;
        match (owner, &was.owner) {
            (None, Some(_)) => Some(format!("no gateway serves {name}")),
            _ => (*standbys < was.standbys).then(|| format!("the service {name} has lost a standby")),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::LocalNode;
    use crate::facts::fixtures::{member, view};
    use crate::mutants::plant;

    #[test]
    fn a_node_that_writes_need_is_not_restarted() {
        let (gate, mut view) = (Gate::default(), view(3));
        assert_eq!(gate.need_of(&view, NodeId(2)), None);
        view.nodes[1].may_reboot = false;
        assert_eq!(gate.need_of(&view, NodeId(2)).map(|why| why.contains("does not list node2")), Some(true));
        assert_eq!(Gate { allows_pause: true, ..Gate::default() }.need_of(&view, NodeId(2)), None);
        view.warnings.push(("restart of node3".to_owned(), "node3 would not start again".to_owned()));
        assert!(Gate { allows_pause: true, ..Gate::default() }.need_of(&view, NodeId(3)).is_some());
        plant(Some(Mutant::RestartNeededNode));
        assert_eq!(gate.need_of(&view, NodeId(2)), None);
    }

    #[test]
    fn a_node_with_an_unconverted_disk_is_not_upgraded() {
        let mut facts = member(2);
        assert_eq!(check_disks(&facts), Ok(()));
        let LocalNode::Member(node) = &mut facts.node else { panic!("no member") };
        node.unconverted_disks.push("/srv/disk1".into());
        let why = check_disks(&facts).unwrap_err();
        assert!(
            why.starts_with("node2 has not converted the disk /srv/disk1") && why.contains("`weft disk list`"),
            "{why}"
        );
    }

    #[test]
    fn a_problem_stops_the_upgrade_unless_it_was_accepted() {
        let (gate, mut view) = (Gate { accepted: vec!["backup of vms".to_owned()], ..Gate::default() }, view(3));
        view.problems.push(("backup of vms".to_owned(), "the backup does not work".to_owned()));
        assert_eq!(gate.problem(&view), None);
        view.problems.push(("node node3".to_owned(), "node3 is down".to_owned()));
        assert_eq!(gate.problem(&view).unwrap(), "node3 is down");
        plant(Some(Mutant::UpgradeDespiteProblem));
        assert_eq!(gate.problem(&view), None);
    }

    #[test]
    fn a_wait_for_the_resync_names_a_quarantine_and_no_other_warning() {
        let mut view = view(3);
        view.warnings.push(("old programs on node2".to_owned(), "node2 is old".to_owned()));
        assert_eq!(with_sickness("out of sync".to_owned(), &view), "out of sync");
        view.warnings.push(("link of node node1".to_owned(), "node1 loses packets".to_owned()));
        assert_eq!(with_sickness("out of sync".to_owned(), &view), "out of sync; node1 loses packets");
    }

    #[test]
    fn a_gateway_is_back_when_each_service_has_its_owner_and_standbys() {
        let service =
            |owner: Option<&str>, standbys| ServiceView { name: "lun".into(), owner: owner.map(Into::into), standbys };
        let after = |now| weakened_service(&[service(Some("a"), 1)], &ClusterView { services: vec![now], ..view(3) });
        assert!(after(service(None, 2)).is_some() && after(service(Some("b"), 0)).is_some());
        assert_eq!(after(service(Some("b"), 1)), None);
    }
}
