//! The options that snapshot schedules, backup schedules and replications share. One that is left out keeps its stored value.

use super::Context;
use super::schedule::parse_limit;
use crate::place::Place;
use std::fmt::Display;
use std::num::NonZeroU64;
use weft_backup::pattern::Origin;
use weft_backup::{Interval, TimeOfDay};
use weft_command::{Failure, Outcome};

/// The value of an option that also takes `none`.
#[derive(Clone)]
struct OrNone<T>(Option<T>);

fn or_none<T>(text: &str, parse: impl FnOnce(&str) -> Result<T, String>) -> Result<OrNone<T>, String> {
    (!text.trim().eq_ignore_ascii_case("none")).then(|| parse(text)).transpose().map(OrNone)
}

#[derive(clap::Args)]
pub struct At {
    /// Time at which intervals begin, in this machine's zone or a named one: 02:30, "sat 23:00", "02:30 Europe/Berlin"; or `none`
    /// [default: unchanged, at first midnight UTC]
    #[arg(long, value_name = "TIME", value_parser = |text: &str| or_none(text, str::parse::<TimeOfDay>))]
    at: Option<OrNone<TimeOfDay>>,
}

impl At {
    pub const fn is_given(&self) -> bool {
        self.at.is_some()
    }

    /// # Errors
    /// When the time does not go with the interval.
    pub fn over(&self, stored: Option<&TimeOfDay>, every: Interval) -> Outcome<Option<TimeOfDay>> {
        let at = self.at.clone().map_or_else(|| stored.cloned(), |given| given.0.map(|at| at.unless_same_as(stored)));
        let advice = if self.at.is_none() { "; `--at none` removes the stored time" } else { "" };
        at.iter()
            .try_for_each(|at| at.check(every))
            .map_err(|why| Failure::input(format!("{why}{advice}")))
            .map(|()| at)
    }
}

#[derive(clap::Args)]
pub struct Freeze {
    /// Freeze the file systems of running guests for each snapshot
    #[arg(long)]
    freeze: bool,
    /// Undo --freeze, which otherwise stays when the command is repeated
    #[arg(long, conflicts_with = "freeze")]
    no_freeze: bool,
}

impl Freeze {
    pub const fn is_given(&self) -> bool {
        self.freeze || self.no_freeze
    }

    pub const fn over(&self, stored: bool) -> bool {
        (stored || self.freeze) && !self.no_freeze
    }
}

#[derive(clap::Args)]
pub struct Limit {
    /// Send at most this many bytes per second after compression, for example 10MiB; or `none` [default: unchanged, at first none]
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| or_none(text, parse_limit))]
    limit: Option<OrNone<NonZeroU64>>,
}

impl Limit {
    pub const fn is_given(&self) -> bool {
        self.limit.is_some()
    }

    pub fn over(&self, stored: Option<NonZeroU64>) -> Option<NonZeroU64> {
        self.limit.as_ref().map_or(stored, |given| given.0)
    }
}

/// # Errors
/// When the option was not given, and nothing is stored.
pub fn required<T>(given: Option<T>, stored: Option<T>, example: &str) -> Outcome<T> {
    given.or(stored).ok_or_else(|| Failure::input(format!("there is no such schedule yet, so it needs {example}")))
}

/// The next run deletes what the new retention does not keep, so the events name who has changed it.
pub fn record_retention<R: PartialEq + Display>(context: Context<'_>, of: &str, before: Option<&R>, after: &R) {
    if let Some(before) = before.filter(|before| *before != after) {
        crate::consent::record(
            context,
            &format!("keeps {after} instead of {before} of {of}, and has the others deleted"),
        );
    }
}

/// The subject of a sentence about a job.
pub fn subject(place: &Place) -> String {
    if place.path.is_pattern() { format!("each VM in {place}, now and later,") } else { place.to_string() }
}

/// What becomes of a VM below a pattern when its job is removed. `rejoin` is the command that sets the job.
pub fn after_removal(origin: Origin, rejoin: &str) -> String {
    match origin {
        Origin::Own => "\nit now follows its pattern; repeat the command to take it out of that".to_owned(),
        Origin::Inherited => format!("\nits pattern leaves it out, until you type `{rejoin}`"),
    }
}
