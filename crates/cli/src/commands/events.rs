//! `weft events`: what happened lately, as the nodes noted it.

use super::Context;
use crate::output::{Audience, Listing, say};
use clap::Args;
use serde::Serialize;
use std::collections::BTreeMap;
use weft_admin::unexpected;
use weft_command::{Outcome, units};
use weft_health::Severity;
use weft_health::events::{Happened, listed, told_once};
use weft_proto::admin::{AdminRequest, Event};
use weft_proto::events::TypedEvent;
use weft_types::{EventKind, NodeId};

/// More than a cluster keeps.
const ALL: u32 = 10_000;

#[derive(Args)]
pub struct EventsArguments {
    /// Maximum number of events to show; the latest are shown
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    max: u32,
    /// Only events with a number above this one
    #[arg(long, default_value_t = 0)]
    after: u64,
}

/// An event in JSON, where each stands by itself.
#[derive(Serialize)]
struct Shown<'e> {
    number: u64,
    at_seconds: i64,
    node: NodeId,
    what: &'e str,
    kind: Option<EventKind>,
    severity: Option<Severity>,
}

impl<'e> From<&'e TypedEvent> for Shown<'e> {
    fn from(typed: &'e TypedEvent) -> Self {
        let Event { number, at_seconds, node, what } = &typed.event;
        Self {
            number: *number,
            at_seconds: *at_seconds,
            node: *node,
            what,
            kind: typed.kind,
            severity: typed.severity(),
        }
    }
}

/// # Errors
/// When the cluster does not answer.
pub fn run(context: Context<'_>, arguments: &EventsArguments) -> Outcome {
    let admin = context.connect()?;
    let list = |max| {
        let reply = admin.ask(AdminRequest::Events { after: arguments.after, max }, "list the events")?;
        listed(reply).map_err(|other| unexpected(&other))
    };
    if context.audience == Audience::Program {
        let events = list(arguments.max)?;
        let shown: Vec<Shown<'_>> = events.iter().map(Shown::from).collect();
        return context.audience.show(&shown, |_| String::new());
    }
    let nodes = admin.status()?.map.nodes;
    let names: BTreeMap<NodeId, &str> = nodes.iter().map(|node| (node.id, node.name.as_str())).collect();
    // Many of them may be one line.
    let told = told_once(&list(ALL)?);
    let skipped = told.len().saturating_sub(arguments.max as usize);
    let mut table = Listing::new(&["time (UTC)", "node", ">number", "", "what"], "no events");
    told.iter().skip(skipped).for_each(|happened| table.row(row(happened, &names)));
    say(&table.finish())
}

fn row(happened: &Happened, names: &BTreeMap<NodeId, &str>) -> [String; 5] {
    let severity = match happened.severity {
        Some(Severity::Problem) => "PROBLEM",
        Some(Severity::Warning) => "warning",
        None => "",
    };
    [
        units::utc(happened.at_seconds),
        names.get(&happened.node).map_or_else(|| "-".to_owned(), |name| (*name).to_owned()),
        happened.number.to_string(),
        severity.to_owned(),
        happened.sentence(),
    ]
}
