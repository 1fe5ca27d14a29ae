//! `weft image resize | rename | delete`, and new images that are qcow2: what needs no copy.
//!
//! Guarantees: an image that a VM writes to is neither cut nor deleted. Must not know: what is in an image, but that qcow2 has a size of its own.

use super::{Consent, Context, Decision};
use clap::Args;
use std::ffi::OsString;
use std::fs;
use weft_command::{Failure, Outcome, While, units};
use weft_image::ImagePath;
use weft_volume::{Access, Error, File, Volume};

const QCOW2_MAGIC: &[u8] = b"QFI\xfb";

#[derive(Args)]
pub struct ResizeArguments {
    /// Image to resize
    #[arg(value_name = "VOLUME/PATH")]
    pub image: OsString,
    /// New size, for example 40GiB
    #[arg(long, value_parser = units::parse_bytes)]
    size: u64,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Args)]
pub struct RenameArguments {
    /// Image to rename
    #[arg(value_name = "VOLUME/PATH")]
    pub image: OsString,
    /// Its new path, within the same volume
    #[arg(value_name = "VOLUME/PATH")]
    new: OsString,
}

#[derive(Args)]
pub struct DeleteArguments {
    /// Image to delete
    #[arg(value_name = "VOLUME/PATH")]
    pub image: OsString,
    #[command(flatten)]
    pub consent: Consent,
}

async fn refuse_running(file: &File, image: &str, what: &str) -> Outcome {
    if weft_image::is_running(file).await.doing(format!("check whether {image} is in use"))? {
        return Err(Failure::input(format!("{image} is in use by a running VM: shut it down before it is {what}")));
    }
    Ok(())
}

/// Makes it longer at once; shorter only with consent.
///
/// # Errors
/// When it is a qcow2, or a VM writes to an image that is to be cut.
pub async fn resize(context: Context<'_>, volume: &Volume, path: &ImagePath, arguments: &ResizeArguments) -> Outcome {
    let image = path.to_string();
    let file = volume.open(path.within_volume(), Access::Write).await.doing(format!("open {image}"))?;
    let changed = async {
        let before = file.metadata().await.doing(format!("read the size of {image}"))?.size_bytes;
        if file.read(0, QCOW2_MAGIC.len()).await.doing(format!("read {image}"))? == QCOW2_MAGIC {
            return Err(Failure::input(format!(
                "{image} is a qcow2 image, which records its own virtual size: use `qemu-img resize` on a mount"
            )));
        }
        if arguments.size < before {
            refuse_running(&file, &image, "cut").await?;
            let lost = units::bytes(before - arguments.size);
            let what = format!("discards the last {lost} of {image}, including the data there");
            if arguments.consent.decide(context, &what)? == Decision::OnlySay {
                return Ok(false);
            }
        }
        file.set_size(arguments.size).await.doing(format!("resize {image}"))?;
        file.flush().await.doing(format!("resize {image}")).map(|()| true)
    }
    .await;
    let closed = file.close().await.doing(format!("close {image}"));
    let changed = changed?;
    closed?;
    if !changed {
        return Ok(());
    }
    context.audience.show(&image, |image| {
        let size = units::bytes(arguments.size);
        format!(
            "{image} has {size} now; a running VM sees the new size after `virsh blockresize` or QEMU's `block_resize`"
        )
    })
}

/// # Errors
/// When the new name is taken, or of another volume.
pub async fn rename(context: Context<'_>, volume: &Volume, path: &ImagePath, arguments: &RenameArguments) -> Outcome {
    let new = ImagePath::parse(&arguments.new)?;
    if new.volume != path.volume {
        let why = "an image keeps its volume when it is renamed: export it and import it there, or copy it on a mount";
        return Err(Failure::input(why));
    }
    volume.create_directories(&new.directory).await.doing(format!("make the directory of {new}"))?;
    volume.rename_to_free(path.within_volume(), new.within_volume()).await.map_err(|error| match error {
        Error::Exists => Failure::input(format!("{new} exists already: choose another name")),
        Error::NotFound => Failure::input(format!("there is no {path}: see `weft image list {}`", path.volume)),
        other => Failure::failed(format!("could not rename {path}: {other}")),
    })?;
    context.audience.show(&new.to_string(), |new| format!("{path} is {new} now"))
}

/// # Errors
/// When a VM runs from it.
pub async fn delete(context: Context<'_>, volume: &Volume, path: &ImagePath, consent: Consent) -> Outcome {
    let image = path.to_string();
    let file = volume.open(path.within_volume(), Access::Read).await.doing(format!("open {image}"))?;
    let looked = async {
        refuse_running(&file, &image, "deleted").await?;
        file.metadata().await.doing(format!("read the size of {image}"))
    }
    .await;
    let closed = file.close().await.doing(format!("close {image}"));
    let size = looked?.size_bytes;
    closed?;
    if consent.decide(context, &format!("deletes {image} with its {}", units::bytes(size)))? == Decision::OnlySay {
        return Ok(());
    }
    volume.remove_file(path.within_volume()).await.doing(format!("delete {image}"))?;
    context.audience.show(&image, |image| format!("deleted {image}"))
}

/// The bytes of an empty qcow2.
///
/// # Errors
/// When `qemu-img` is missing, or refuses the size.
pub fn empty_qcow2(size_bytes: u64) -> Outcome<Vec<u8>> {
    let directory = std::env::temp_dir().join(format!("weft-image-{}", std::process::id()));
    fs::create_dir(&directory).doing(format!("make {}", directory.display()))?;
    let draft = directory.join("empty");
    let made = weft_image::create_qcow2(&draft, size_bytes).and_then(|()| fs::read(&draft).doing("read the new image"));
    // What is left in a directory for such things harms nobody.
    let _ = fs::remove_dir_all(&directory);
    made
}
