//! `weft node status`: what nodes do by themselves.

use super::Context;
use super::node::{meant, state_name};
use crate::output::Listing;
use clap::Args;
use serde::Serialize;
use weft_admin::unexpected;
use weft_command::{Failure, Outcome, While, units};
use weft_proto::admin::{AdminReply, AdminRequest, WorkPace, WorkProgress, WorkReport, WorkUnit};
use weft_types::map::{NodeRecord, NodeState};
use weft_types::{ErrorKind, NodeId};

#[derive(Args)]
pub struct StatusArguments {
    /// Name or number of a node [default: all live ones]
    node: Option<String>,
}

/// The live nodes, or the one that is named if it is live.
fn live<'n>(nodes: &'n [NodeRecord], wanted: Option<&str>) -> Outcome<Vec<&'n NodeRecord>> {
    let Some(wanted) = wanted else {
        return Ok(nodes.iter().filter(|node| node.state == NodeState::Live).collect());
    };
    let node = meant(nodes, wanted)?;
    if node.state != NodeState::Live {
        let (name, state) = (&node.name, state_name(node.state));
        return Err(Failure::input(format!("node {name} is {state}: only a live node reports its background work")));
    }
    Ok(vec![node])
}

/// What one node says of its background work.
#[derive(Serialize)]
struct NodeWork {
    node: NodeId,
    name: String,
    work: Vec<WorkReport>,
    /// Why it says nothing.
    silent_because: Option<String>,
}

/// # Errors
/// When there is no such node, or it is not live; what single nodes do not say is in the table.
pub fn run(context: Context<'_>, arguments: &StatusArguments) -> Outcome {
    let admin = context.connect()?;
    let status = admin.status()?;
    let say = |(node, answer): (&NodeRecord, weft_client::NodeAnswer)| {
        let (work, silent_because) = match answer.reply {
            Ok(AdminReply::BackgroundWork(work)) => (work, None),
            Ok(other) => return Err(unexpected(&other)),
            // The identity is not good for it: so it is everywhere.
            Err(why @ ErrorKind::Refused(_)) => {
                return Err(why).doing(format!("ask node {} for its background work", node.name));
            }
            Err(why) => (Vec::new(), Some(format!("it does not answer: {why}"))),
        };
        Ok(NodeWork { node: node.id, name: node.name.clone(), work, silent_because })
    };
    let asked = live(&status.map.nodes, arguments.node.as_deref())?;
    let answers =
        admin.ask_those(&status, |node| asked.iter().any(|it| it.id == node.id), &AdminRequest::BackgroundWork);
    let shown = asked.into_iter().zip(answers).map(say).collect::<Outcome<Vec<NodeWork>>>()?;
    context.audience.show(&shown, |nodes| work_table(nodes))
}

fn work_table(nodes: &[NodeWork]) -> String {
    let mut table = Listing::new(&["node", "work", "state", "rate limit"], "no node is live");
    for node in nodes {
        for work in &node.work {
            let state = work
                .progress
                .map_or_else(|| work.state.clone(), |progress| format!("{}: {}", work.state, progress_text(progress)));
            table.row([node.name.clone(), work.work.clone(), state, pace_text(work.pace)]);
        }
        if let Some(why) = &node.silent_because {
            table.row([node.name.clone(), "-".to_owned(), why.clone(), "-".to_owned()]);
        }
    }
    table.finish()
}

fn progress_text(progress: WorkProgress) -> String {
    let unit = match progress.unit {
        WorkUnit::Chunks => "chunks",
        WorkUnit::Groups => "groups",
    };
    format!("{} of {} {unit}", progress.done, progress.total)
}

fn pace_text(pace: WorkPace) -> String {
    match pace {
        WorkPace::BytesPerSecond(0) | WorkPace::BytesPerSecondAndDisk(0) => "-".to_owned(),
        WorkPace::BytesPerSecond(count) => format!("{}/s", units::bytes(count)),
        WorkPace::BytesPerSecondAndDisk(count) => format!("{}/s per disk", units::bytes(count)),
        WorkPace::AtATime(count) => format!("{count} at a time"),
        WorkPace::EverySeconds(seconds) => format!("every {seconds} s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::Incarnation;

    fn node(name: &str, work: Vec<WorkReport>, silent_because: Option<String>) -> NodeWork {
        NodeWork { node: NodeId(1), name: name.to_owned(), work, silent_because }
    }

    #[test]
    fn live_nodes_are_asked_by_name_or_number_and_others_are_refused() {
        let record = |id, name: &str, state| NodeRecord {
            id: NodeId(id),
            name: name.to_owned(),
            incarnation: Incarnation(1),
            state,
            control_address: ([127, 0, 0, 1], 1).into(),
            data_address: ([127, 0, 0, 1], 2).into(),
            failure_domain: Vec::new(),
            voter: true,
        };
        let nodes = [record(1, "box1", NodeState::Live), record(2, "box2", NodeState::Down)];
        let asked = |wanted| live(&nodes, wanted).map(|nodes| nodes.iter().map(|node| node.id.0).collect::<Vec<_>>());
        for wanted in [None, Some("box1"), Some("1")] {
            assert_eq!(asked(wanted).unwrap(), [1]);
        }
        for (wanted, why) in [("2", "node box2 is down"), ("box3", "there is no node `box3`")] {
            let refusal = asked(Some(wanted)).unwrap_err().to_string();
            assert!(refusal.contains(why), "{refusal}");
        }
    }

    #[test]
    fn each_work_has_a_row_with_its_progress_and_pace() {
        let (work, state) = ("scrub".to_owned(), "verifies every block".to_owned());
        let progress = Some(WorkProgress { done: 3, total: 16, unit: WorkUnit::Groups });
        let scrub = WorkReport { work, state, progress, pace: WorkPace::BytesPerSecondAndDisk(8 << 20) };
        let table = work_table(&[node("box1", vec![scrub], None)]);
        let row = table.lines().find(|line| line.contains("box1")).unwrap();
        for cell in ["scrub", "verifies every block: 3 of 16 groups", "8.0 MiB/s per disk"] {
            assert!(row.contains(cell), "{row}");
        }
    }
}
