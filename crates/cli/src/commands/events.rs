//! `weft events`: what happened lately, as the nodes noted it.

use super::Context;
use crate::moment::Moment;
use crate::output::{Audience, Listing, say};
use crate::place::Place;
use clap::Args;
use serde::Serialize;
use std::collections::BTreeMap;
use weft_admin::unexpected;
use weft_command::{Outcome, units};
use weft_health::Severity;
use weft_health::events::{Happened, is_about, listed, told_once, told_with_each_backup};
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
    /// Only events from this day or time on, in UTC: yesterday, tuesday, 2026-03-01, "2026-03-01 18:00", or an age such as 12h
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    since: Option<Moment>,
    /// Only events that name this VM or file, or a file in it
    #[arg(long, value_name = "VOLUME/PATH")]
    about: Option<std::ffi::OsString>,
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
    let about = arguments.about.as_deref().map(Place::parse).transpose()?;
    let admin = context.connect()?;
    let list = |max: u32| -> Outcome<Vec<TypedEvent>> {
        let asked = if about.is_some() { ALL } else { max };
        let reply = admin.ask(AdminRequest::Events { after: arguments.after, max: asked }, "list the events")?;
        let mut events = listed(reply).map_err(|other| unexpected(&other))?;
        events.retain(|TypedEvent { event, .. }| {
            arguments.since.is_none_or(|since| event.at_seconds >= since.start.as_second())
                && about.as_ref().is_none_or(|place| is_about(&event.what, &place.volume, &place.path))
        });
        Ok(events.split_off(events.len().saturating_sub(max as usize)))
    };
    if context.audience == Audience::Program {
        let events = list(arguments.max)?;
        let shown: Vec<Shown<'_>> = events.iter().map(Shown::from).collect();
        return context.audience.show(&shown, |_| String::new());
    }
    let nodes = admin.status()?.map.nodes;
    let names: BTreeMap<NodeId, &str> = nodes.iter().map(|node| (node.id, node.name.as_str())).collect();
    // Many of them may be one line.
    let tell = if about.is_some() || arguments.since.is_some() { told_with_each_backup } else { told_once };
    let told = tell(&list(ALL)?);
    let skipped = told.len().saturating_sub(arguments.max as usize);
    if skipped > 0 && arguments.since.is_some() {
        eprintln!("weft: {skipped} earlier events of that time are left out: add --max {}", told.len());
    }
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
