//! `weft backup waive`: declares a path not worth a backup, or takes that back.

use super::run::PROGRAM;
use crate::commands::{Context, links};
use crate::place::Place;
use crate::sessions::Sessions;
use serde_json::json;
use std::ffi::OsString;
use weft_backup::waiver::Waiver;
use weft_backup::{Error, snapshots};
use weft_command::Outcome;

#[derive(clap::Args)]
pub struct Arguments {
    /// A volume, or a directory or file in it
    #[arg(value_name = "VOLUME[/PATH]")]
    place: OsString,
    /// End the waiver
    #[arg(long)]
    off: bool,
}

pub fn run(context: Context<'_>, arguments: &Arguments) -> Outcome {
    let typed = Place::parse(&arguments.place)?;
    Sessions::new(context, PROGRAM)?.in_volume(&typed.volume, async |volume| {
        // The path of a waiver may be gone, or have become a link.
        let is_known = Waiver { path: typed.path.clone() }.is_stored(volume).await?;
        let place = if is_known { typed.clone() } else { links::follow(volume, &typed).await? };
        let waiver = Waiver { path: place.path.clone() };
        let was_waived = waiver.is_stored(volume).await?;
        match (was_waived, arguments.off) {
            (true, true) => waiver.remove(volume).await?,
            (false, false) if snapshots::exists(volume, &place.path).await? => {
                waiver.store(volume).await?;
                crate::consent::record(context, &format!("declares that {place} needs no backup"));
            }
            (false, false) => return Err(Error::NoPath(place.path).into()),
            _ => {}
        }
        context.note_change(was_waived == arguments.off);
        context.audience.show(&json!({ "of": place.to_string(), "waived": !arguments.off }), |_| {
            format!("{place} needs {} backup", if arguments.off { "a" } else { "no" })
        })
    })
}
