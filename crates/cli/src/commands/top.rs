//! `weft top`: which images are busy, on which host, and how long their requests take.

use super::Context;
use crate::output::{Audience, Listing};
use clap::Args;
use std::io::{IsTerminal as _, Write as _};
use std::time::Duration;
use weft_command::{Outcome, units};
use weft_health::{Busy, busiest};

/// Mounts tell it about as often.
const REFRESH: Duration = Duration::from_secs(4);
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

#[derive(Args)]
pub struct TopArguments {
    /// Print once and exit, even on a terminal
    #[arg(long)]
    once: bool,
    /// Maximum number of images to show
    #[arg(long, default_value_t = 20)]
    max: usize,
}

/// # Errors
/// When the cluster does not answer.
pub fn run(context: Context<'_>, arguments: &TopArguments) -> Outcome {
    let admin = context.connect()?;
    if context.audience == Audience::Program || arguments.once || !std::io::stdout().is_terminal() {
        return context.audience.show(&busiest(&admin, arguments.max)?, |busy| table(busy));
    }
    loop {
        let shown = table(&busiest(&admin, arguments.max)?);
        let mut out = std::io::stdout().lock();
        // Somebody who is gone looks no more.
        if writeln!(out, "{CLEAR_SCREEN}{shown}").and_then(|()| out.flush()).is_err() {
            return Ok(());
        }
        drop(out);
        std::thread::sleep(REFRESH);
    }
}

fn table(busy: &[Busy]) -> String {
    let headings = ["image", "host", ">reads/s", ">writes/s", ">read", ">written", ">ms r/w/sync"];
    let has_limits = busy.iter().any(|image| image.limits.is_some());
    let headings: Vec<&str> =
        headings.into_iter().chain(has_limits.then_some("limit")).chain(["waiting for"]).collect();
    let mut table = Listing::new(&headings, "no mount has reported reads or writes in the last seconds");
    for image in busy {
        let ms = |time: Option<f64>| time.map_or_else(|| "-".to_owned(), |time| format!("{time:.1}"));
        let limit = has_limits.then(|| image.limits.unwrap_or_default().to_string());
        let cells = [
            format!("{}/{}", image.volume, image.path),
            image.host.clone(),
            format!("{:.0}", image.reads_per_second),
            format!("{:.0}", image.writes_per_second),
            format!("{}/s", units::bytes(image.read_bytes_per_second)),
            format!("{}/s", units::bytes(image.written_bytes_per_second)),
            [image.read_ms, image.write_ms, image.sync_ms].map(ms).join(" / "),
        ];
        let waiting: Vec<String> =
            image.waiting.iter().map(|(reason, requests)| format!("{reason} {requests}")).collect();
        table.row(cells.into_iter().chain(limit).chain([if waiting.is_empty() {
            "-".to_owned()
        } else {
            waiting.join(", ")
        }]));
    }
    table.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_latency_without_requests_is_shown_as_a_dash() {
        let busy = Busy { write_ms: Some(1.5), ..Busy::default() };
        assert!(table(&[busy]).contains("- / 1.5 / -"));
    }
}
