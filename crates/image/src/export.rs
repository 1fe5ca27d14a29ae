//! A file of a volume becomes an image outside, in the format that was asked for.
//!
//! Guarantees: an image that has a format of its own is copied or converted, never wrapped in another. No name in it is followed.

use crate::beside::Beside;
use crate::in_use::Running;
use crate::kind::{self, Format};
use crate::naming::{self, has_ending};
use crate::source::{Source, SourceOptions};
use crate::target::{Target, TargetFormat};
use crate::{copy, foreign, packed, qcow2};
use std::os::unix::fs::FileExt;
use std::path::Path;
use weft_command::{Failure, Outcome, While};
use weft_volume::File;

/// What the operator has specified about an export.
#[derive(Clone, Copy, Debug)]
pub struct ExportOptions {
    /// Of the file in the volume. `None`: it is detected.
    pub stored: Option<Format>,
    /// `None`: the format that the name of the target says, or else the one that it has.
    pub wanted: Option<TargetFormat>,
}

/// An export whose target has yet to be finished.
pub struct Exported {
    pub target: Target,
    pub format: Format,
    pub size_bytes: u64,
    pub data_bytes: u64,
}

/// The format of a file in a volume.
///
/// # Errors
/// When it cannot be read.
pub async fn stored_format(file: &File, image: &Path) -> Outcome<Format> {
    Ok(inspect(file, image).await?.0)
}

async fn inspect(file: &File, image: &Path) -> Outcome<(Format, bytes::Bytes)> {
    let reading = format!("read {}", image.display());
    let head = file.read(0, foreign::HEAD_BYTES as usize).await.doing(&reading)?;
    let mut format = kind::told_by(&head);
    if format == Format::Raw && has_ending(image, "vhd") {
        let size_bytes = file.metadata().await.doing(&reading)?.size_bytes;
        let footer = file
            .read(size_bytes.saturating_sub(kind::SECTOR_BYTES), kind::SECTOR_BYTES as usize)
            .await
            .doing(&reading)?;
        if footer.first_chunk().is_some_and(kind::is_fixed_vhd) {
            format = Format::Vhd;
        }
    }
    Ok((format, head))
}

/// The conversion that the name of the target asks for.
fn wanted_by_name(image: &Path, stored: Format, is_known: bool, to: &Path) -> Outcome<Option<TargetFormat>> {
    naming::check_compression(image, to)?;
    let may_be_raw = !is_known && has_ending(image, "raw");
    match naming::format_named_by(to).filter(|named| *named != stored || may_be_raw) {
        None => Ok(None),
        // Whatever header a guest has written, a copy of its raw disk is the same disk.
        Some(Format::Raw) if may_be_raw => Ok(None),
        Some(Format::Raw) => Ok(Some(TargetFormat::Raw)),
        Some(Format::Qcow2) => Ok(Some(TargetFormat::Qcow2)),
        Some(other) => Err(Failure::input(format!(
            "{} is named like a {} file, and export writes only raw and qcow2: end the name in .raw or .qcow2, and convert the result \
             with `qemu-img convert`",
            to.display(),
            other.name()
        ))),
    }
}

/// `image`: the file as people name it.
///
/// # Errors
/// When the result would not be the whole disk in the wanted format, or a read or write fails.
pub async fn export(
    file: &File,
    size_bytes: u64,
    image: &Path,
    to: &Path,
    options: ExportOptions,
) -> Outcome<Exported> {
    let shown = image.display();
    let (detected, head) = inspect(file, image).await?;
    // A VM cannot run from an archive or stream. Under such a name it is a guest's data, as is a LUKS header.
    let is_raw_disk = has_ending(image, "raw") && matches!(detected, Format::Raw | Format::Ova);
    let known = options.stored.or(is_raw_disk.then_some(Format::Raw));
    let stored = known.unwrap_or(detected);
    let wanted = match options.wanted {
        None => wanted_by_name(image, stored, known.is_some(), to)?,
        given => given,
    };
    if let (None, Some(wanted)) = (known, wanted) {
        // A guest can write any header into its raw disk.
        if has_ending(image, "raw") {
            return Err(Failure::input(format!(
                "{shown} is named like a raw image but begins like a {0} image: add `--source-format raw` or `--source-format {0}`, \
                 whichever its VM uses",
                detected.name()
            )));
        }
        let other = if detected == Format::Ova {
            Some("an archive")
        } else {
            foreign::recognise(&head).map(|found| found.what)
        };
        if let Some(what) = other.filter(|_| {
            !matches!((detected, wanted), (Format::Raw, TargetFormat::Raw) | (Format::Qcow2, TargetFormat::Qcow2))
        }) {
            return Err(Failure::input(format!(
                "{shown} is {what}: to copy it as it is, leave out `--format` and keep the ending of its name (or, if these bytes are the disk, add `--source-format raw`)"
            )));
        }
    }
    let is_partial = stored == Format::Qcow2 && qcow2::names_other_files(&head);
    let (written_as, format) = match (stored, wanted) {
        (Format::Raw, Some(wanted)) => (wanted, wanted.into()),
        (_, None) => (TargetFormat::Raw, stored),
        (Format::Qcow2, Some(TargetFormat::Qcow2)) if !is_partial => (TargetFormat::Raw, stored),
        _ if is_partial => return Err(Beside::in_volume(image, "builds on another file")),
        (_, Some(wanted)) => return convert(file, size_bytes, image, stored, to, wanted).await,
    };
    let mut target = Target::create(to, written_as, size_bytes)?;
    if is_partial {
        eprintln!("weft: warning: {shown} builds on another file, which is not copied with it");
    }
    let data_bytes = copy::export(file, size_bytes, image, |offset, bytes| target.write(offset, bytes)).await?;
    Ok(Exported { target, format, size_bytes, data_bytes })
}

/// QEMU's tools cannot read a volume, so they get a temporary copy.
async fn convert(
    file: &File,
    length: u64,
    image: &Path,
    stored: Format,
    to: &Path,
    wanted: TargetFormat,
) -> Outcome<Exported> {
    // A target that cannot be made is refused before the long copy.
    drop(Target::create(to, TargetFormat::Raw, 0)?);
    let (scratch, copying) = packed::scratch_file("copy", image)?;
    scratch.set_len(length).doing(&copying)?;
    copy::export(file, length, image, |offset, bytes| scratch.write_all_at(bytes, offset).doing(&copying)).await?;
    let options = SourceOptions { format: Some(stored), beside: Beside::InVolume, running: Running::Refuse };
    let mut source = Source::open(&scratch, image, &kind::disk(&scratch, 0..length, image, Some(stored))?, options)?;
    let mut target = Target::create(to, wanted, source.size_bytes)?;
    copy::convert(&mut source, &mut target, image).await?;
    Ok(Exported { target, format: wanted.into(), size_bytes: source.size_bytes, data_bytes: source.data_bytes() })
}
