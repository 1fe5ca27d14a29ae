//! `weft volume space`: what still fits into each volume, and when it will be full, as the monitor's page has it.

use super::Context;
use crate::output::Listing;
use serde::Serialize;
use std::path::PathBuf;
use weft_command::{Outcome, units};
use weft_monitor::{Capacity, Forecast};

#[derive(clap::Args)]
pub struct Arguments {
    /// Directory in which this machine's monitor keeps its history
    #[arg(long, value_name = "DIRECTORY", default_value = "/var/lib/weft-monitor")]
    state_dir: PathBuf,
}

#[derive(Serialize)]
struct Row {
    volume: String,
    /// `None` when it is unknown.
    capacity: Option<Capacity>,
}

fn cells(capacity: &Capacity) -> [String; 3] {
    let Capacity { fits_bytes, limited_by, first_full_disk, at_most, forecast, .. } = capacity;
    let full = match forecast {
        Forecast::Full => "now".to_owned(),
        Forecast::Filling { full_in_hours: hours @ ..48 } => format!("within {} h", hours + 1),
        Forecast::Filling { full_in_hours } => format!("in about {} days", (full_in_hours + 12) / 24),
        Forecast::TooLittleHistory => "too little history".to_owned(),
        Forecast::NotFilling => "not filling".to_owned(),
    };
    let limit = if *limited_by == "quota" { "its quota".to_owned() } else { format!("disk {first_full_disk}") };
    [format!("{}{}", if *at_most { "at most " } else { "" }, units::bytes(*fits_bytes)), limit, full]
}

pub fn run(context: Context<'_>, arguments: &Arguments) -> Outcome {
    let admin = context.connect()?;
    admin.require_administrator("read the quotas")?;
    let all = Capacity::of_all(&weft_health::observe(&admin)?, &arguments.state_dir);
    let rows: Vec<_> = all.into_iter().map(|(volume, capacity)| Row { volume, capacity }).collect();
    context.audience.show(&rows, |rows| {
        let mut table = Listing::new(&["volume", ">still fits", "limited by", "full"], "no volumes");
        for Row { volume, capacity } in rows {
            let cells = capacity.as_ref().map_or_else(|| ["unknown"; 3].map(str::to_owned), cells);
            table.row(std::iter::once(volume.clone()).chain(cells));
        }
        let lacks = rows.iter().flat_map(|row| &row.capacity).any(|it| it.forecast == Forecast::TooLittleHistory);
        let why = match std::fs::read_dir(&arguments.state_dir) {
            Ok(_) => "\na forecast needs an hour of this machine's monitor".to_owned(),
            Err(why) => format!(
                "\na forecast needs the monitor's history in {:?} ({why}): type this as root where weft-monitor runs",
                arguments.state_dir
            ),
        };
        table.finish() + if lacks { &why } else { "" }
    })
}
