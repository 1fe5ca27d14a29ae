//! The processes that run an old program: nodes, mounts, gateways, monitors and the agents of `weft ha`.
//!
//! A program is old if another process of the cluster, or this one, runs a later one, or if another is installed in its place.

use crate::finding::{Finding, Severity};
use crate::observation::Observation;
use crate::verdict::name_of;
use std::collections::BTreeMap;
use weft_admin::Admin;
use weft_proto::admin::{AdminReply, AdminRequest, ClusterStatus};
use weft_proto::programs::{Process, Program};
use weft_types::SessionKind;

/// An upgrade that is under way wakes no operator.
const UPGRADE_SECONDS: i64 = 24 * 3600;

/// Empty without a leader, and while the leader runs a release that does not collect them.
pub(crate) fn ask(admin: &Admin, status: &ClusterStatus) -> Vec<(Process, Program)> {
    match status.leader.and_then(|_| admin.ask(AdminRequest::Programs, "list the programs").ok()) {
        Some(AdminReply::Programs(programs)) => programs,
        _ => Vec::new(),
    }
}

struct Running {
    /// The name of its node, where it has one, or of its host.
    server: String,
    what: String,
    program: Program,
}

fn running(observed: &Observation) -> Vec<Running> {
    let map = &observed.status.map;
    let nodes = observed.reports.iter().map(|(node, report)| Running {
        server: name_of(map, *node).to_owned(),
        what: "the node".to_owned(),
        program: Program::from_counters(&report.counters),
    });
    let others = observed.programs.iter().filter_map(|(process, program)| {
        let (server, what) = match process {
            Process::MonitorOf(node) => (name_of(map, *node), "the monitor".to_owned()),
            Process::MonitorOn(host) => (host.as_str(), "the monitor".to_owned()),
            Process::Session(id) => {
                let session = observed.mounts.iter().find(|one| one.session == *id && !one.struck)?;
                let volume = &map.volumes.iter().find(|volume| volume.id == session.volume)?.name;
                let what = match session.mount_point.as_str() {
                    SessionKind::GATEWAY => format!("the gateway of {volume}"),
                    weft_ha::AGENT_PROGRAM => "the agent of `weft ha`".to_owned(),
                    place if place.starts_with('/') => format!("the mount at {place}"),
                    // A command, or a service of a gateway that is named already.
                    _ => return None,
                };
                (session.host.as_str(), what)
            }
        };
        Some(Running { server: server.to_owned(), what, program: *program })
    });
    nodes.chain(others).collect()
}

pub(crate) fn findings(observed: &Observation) -> Vec<Finding> {
    judge(&running(observed), &weft_transport::program::running())
}

fn judge(all: &[Running], own: &Program) -> Vec<Finding> {
    let newest = all.iter().map(|one| &one.program).fold(own, |a, b| if a.is_older_than(b) { b } else { a });
    let mut by_server = BTreeMap::<&str, Vec<String>>::new();
    for Running { server, what, program } in all {
        let why = match (program.is_replaced, program.is_older_than(newest)) {
            (true, _) => format!("{}; another is installed", program.in_full()),
            (false, true) => program.in_full(),
            (false, false) => continue,
        };
        let (old, text) = (by_server.entry(server).or_default(), format!("{what} ({why})"));
        old.extend((!old.contains(&text)).then_some(text));
    }
    let finding = |(server, old): (&str, Vec<String>)| {
        let (server, old) = (server.replace(char::is_control, "?"), old.join(", ").replace(char::is_control, "?"));
        let what = format!("{server} still runs an old program in {old}: `weft cluster upgrade PACKAGE` restarts them");
        let finding = Finding::new(Severity::Warning, format!("old programs on {server}"), what).on(&server);
        Finding { passes_within_seconds: UPGRADE_SECONDS, ..finding }
    };
    if by_server.is_empty() {
        return unordered_builds(all).into_iter().collect();
    }
    by_server.into_iter().map(finding).collect()
}

/// Builds from source have no number, so neither of two counts as older.
fn unordered_builds(all: &[Running]) -> Option<Finding> {
    let known = all.iter().filter_map(|one| Some((one.program.commit?, one)));
    let by_commit: BTreeMap<_, _> = known.collect();
    let builds: Vec<String> =
        by_commit.values().map(|one| format!("{} ({})", one.server, one.program.in_full())).collect();
    let what = format!("{} run different builds: install the same on all nodes", builds.join(" and "));
    let finding = Finding::new(Severity::Warning, "different builds".to_owned(), what);
    (builds.len() > 1).then_some(Finding { passes_within_seconds: UPGRADE_SECONDS, ..finding })
}

/// The build of each node that answered, by the node's name.
#[must_use]
pub fn builds(observed: &Observation) -> BTreeMap<&str, String> {
    let build = |counters| Program::from_counters(counters).in_full();
    observed
        .reports
        .iter()
        .map(|(node, report)| (name_of(&observed.status.map, *node), build(&report.counters)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::FeatureLevel;

    #[test]
    fn two_commits_of_one_release_and_level_are_told_apart() {
        let own = weft_transport::program::running();
        let node = |server: &str, commit: Option<u32>| Running {
            server: server.into(),
            what: "the node".into(),
            program: Program { commit: commit.map(weft_proto::programs::Commit), ..own },
        };
        assert!(judge(&[node("a", Some(1)), node("b", Some(1)), node("c", None)], &own).is_empty());
        let found = judge(&[node("a", Some(1)), node("b", Some(2))], &own);
        let [Finding { what, .. }] = &found[..] else { panic!("{} findings", found.len()) };
        assert!(what.contains("commit 00000001") && what.contains("commit 00000002"), "{what}");
    }

    #[test]
    fn each_old_process_is_named_with_its_server() {
        let own = weft_transport::program::running();
        let one = |server: &str, what: &str, program| Running { server: server.into(), what: what.into(), program };
        assert!(judge(&[one("a", "the node", own), one("b", "the monitor", own)], &own).is_empty());

        let old = Program::knowing(FeatureLevel(15));
        let all = [
            one("a", "the node", own),
            one("b", "the node", old),
            one("b", "the mount at /mnt", old),
            one("c", "the monitor", Program { is_replaced: true, ..own }),
        ];
        let found: Vec<String> = judge(&all, &own).into_iter().map(|finding| finding.what).collect();
        let [b, c] = &found[..] else { panic!("{found:?}") };
        assert!(b.starts_with("b still runs an old program in the node (feature level 15), the mount at /mnt"), "{b}");
        assert!(c.starts_with("c ") && c.contains("another is installed"), "{c}");
    }
}
