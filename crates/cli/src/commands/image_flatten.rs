//! `weft image flatten`.

use super::{Context, links};
use crate::place::Place;
use crate::sessions::{Sessions, until_interrupted};
use serde::Serialize;
use std::cell::RefCell;
use std::ffi::OsString;
use weft_backup::flatten::{Progress, claim, flatten};
use weft_backup::{Error, snapshots};
use weft_command::{Failure, Outcome, While, units};
use weft_types::{ErrorKind, FileKind};
use weft_volume::Volume;

#[derive(clap::Args)]
pub struct Arguments {
    /// Image to flatten; a guest may be using it
    #[arg(value_name = "VOLUME/PATH")]
    image: OsString,
}

#[derive(Serialize)]
struct Flattened {
    image: String,
    layers_before: usize,
    layers: usize,
    copied_bytes: u64,
}

/// # Errors
/// When the image is missing, the volume is short of space, or another image of it is being flattened.
pub fn run(context: Context<'_>, arguments: &Arguments) -> Outcome {
    let typed = Place::parse(&arguments.image)?;
    Sessions::new(context, "weft image flatten")?.in_volume(&typed.volume, async |volume| {
        let place = links::follow(volume, &typed).await?;
        if place.path.is_reserved() {
            return Err(Failure::input(format!(
                "{place} is no live image, and cannot be changed: flatten a clone of it"
            )));
        }
        snapshots::check_source(volume, &place.path).await?;
        let doing = &format!("read {place}");
        if volume.attributes(&place.path).await.doing(doing)?.kind != FileKind::Regular {
            return Err(Failure::input(format!(
                "{place} is no image: name one from `weft image list {}`",
                place.volume
            )));
        }
        let layers_before = volume.depth(&place.path).await.doing(doing)?;
        let copied_bytes = if layers_before > 0 { copy(volume, &place).await? } else { 0 };
        let layers = volume.depth(&place.path).await.doing(doing)?;
        context.audience.show(&Flattened { image: place.to_string(), layers_before, layers, copied_bytes }, |_| {
            if layers_before == 0 {
                return format!("{place} has no layers");
            }
            let copied = units::bytes(copied_bytes);
            format!("flattened {place} from {layers_before} layers to {layers}, and copied {copied}")
        })
    })
}

async fn copy(volume: &Volume, place: &Place) -> Outcome<u64> {
    let staging = claim(volume).await.map_err(|error| match error {
        Error::UnderWay => {
            Failure::failed(format!("an image of {} is being flattened already: wait for it", place.volume))
        }
        other => other.into(),
    })?;
    let (bar, said) = (weft_image::copy::progress(0, &place.to_string()), RefCell::new(String::new()));
    let show = |progress: Progress<'_>| match progress {
        Progress::Copied { offset, size_bytes } => {
            bar.set_length(size_bytes);
            bar.set_position(offset);
        }
        Progress::Waits(why) if said.replace(why.to_owned()) != why => {
            bar.finish_and_clear();
            eprintln!("weft: the copy is complete, and waits because {why}");
        }
        Progress::Waits(_) => {}
    };
    let flattened = until_interrupted(async {
        flatten(&staging, &place.path, &show).await.map_err(|error| match error {
            lack @ (Error::LacksSpace { .. } | Error::AtFloor) => Failure::failed(format!("{place} stays as it is: {lack}")),
Error::Volume { cause: ErrorKind::NoSpace, .. } => Failure::failed(format!(
                "{place} stays as it is, because the copy needs free space, and twice the image's size from a quota: see `weft \
                 volume info {}`",
                place.volume
            )),
            Error::Volume { cause: ErrorKind::NotFound, .. } => {
                Failure::failed(format!("{place} was renamed or deleted meanwhile: repeat this with its present path"))
            }
            other => other.into(),
        })
    });
    let flattened = flattened.await;
    bar.finish_and_clear();
    staging.remove().await;
    flattened
}
