//! `weft image resize | rename | delete`, and new images that are qcow2: what needs no copy.
//!
//! Guarantees: an image that a VM uses is neither shrunk nor deleted, and one that a VM only reads, such as the base of an overlay, is
//! not changed at all. The base of an overlay is not deleted, shrunk or renamed while its VM is off either. Must not know: what is in an image, except that only a raw one has the size of its file.

use super::{Consent, Context, Decision, dry_run};
use crate::served::{Exported, Served};
use clap::Args;
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use weft_backup::references::{Change, Dependents, InClone, References};
use weft_backup::{TreePath, links};
use weft_command::{Failure, Outcome, While, units};
use weft_image::{Format, ImagePath, Use};
use weft_types::limits::MAX_FILE_BYTES;
use weft_volume::{Access, Error, File, FileKind, SNAPSHOTS_DIRECTORY, Volume, Writer};

#[derive(Args)]
pub struct ResizeArguments {
    /// Image to resize
    #[arg(value_name = "VOLUME/PATH")]
    pub image: OsString,
    /// New size, for example 40GiB
    #[arg(long, value_parser = units::parse_disk_bytes)]
    size: u64,
    #[command(flatten)]
    exported: Exported,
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
    #[command(flatten)]
    exported: Exported,
}

#[derive(Args)]
pub struct DeleteArguments {
    /// Image to delete
    #[arg(value_name = "VOLUME/PATH")]
    pub image: OsString,
    #[command(flatten)]
    exported: Exported,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn use_of(file: &File, image: &str) -> Outcome<Option<Use>> {
    weft_image::use_of(file).await.doing(format!("check whether {image} is in use"))
}

/// `service` is one whose client may be the user.
pub(super) fn in_use(image: &str, how: Use, what: &str, service: Option<&str>) -> Failure {
    let role = match (how, service) {
        (Use::OpenForWriting(Writer { host, mount_point, .. }), _) => {
            return Failure::input(format!(
                "{image} is open for writing at {mount_point} on {host}: stop the program or VM before it is {what}, or run `weft \
                 client evict` if that host is dead"
            ));
        }
        (Use::Read, _) => ", as the base of an overlay or as a read-only disk".to_owned(),
        (Use::Written, Some(name)) => format!(", or was within 30 s by a client of the gateway service {name}"),
        (Use::Written, None) => String::new(),
    };
    Failure::input(format!(
        "{image} is in use by a running VM{role}: shut it down before it is {what}, or run `weft client evict` if its host is dead"
    ))
}

async fn without_links(volume: &Volume, path: &ImagePath, change: Change) -> Option<TreePath> {
    let typed = TreePath::from_path(path.within_volume().as_ref())?;
    let resolved = match change {
        Change::Contents => links::resolve(volume, &typed).await,
        Change::Name => links::resolve_parent(volume, &typed).await,
    };
    Some(resolved.unwrap_or(typed))
}

/// What the cluster would refuse only when the change is made.
async fn check_changeable(volume: &Volume, path: &ImagePath, change: Change, verb: &str) -> Outcome {
    dry_run::check_may_write(volume, &format!("{verb} {path}")).await?;
    let resolved = without_links(volume, path, change).await;
    if resolved.is_some_and(|resolved| resolved.as_ref().starts_with(SNAPSHOTS_DIRECTORY)) {
        return Err(Failure::failed(format!(
            "could not {verb} {path}: {}; name the live image, or a clone from `weft image clone`",
            Error::ReadOnly
        )));
    }
    Ok(())
}

async fn check_growth(volume: &Volume, before_bytes: u64, size_bytes: u64) -> Result<(), Error> {
    if size_bytes > MAX_FILE_BYTES {
        return Err(Error::FileTooLarge);
    }
    let free_bytes = volume.free_quota_bytes().await?;
    if free_bytes.is_some_and(|free| size_bytes - before_bytes > free) { Err(Error::NoSpace) } else { Ok(()) }
}

fn not_resized(path: &ImagePath, error: &Error) -> Failure {
    let advice = match error {
        Error::NoSpace => format!(" in the quota or on the disks: see `weft volume info {}`", path.volume),
        _ => String::new(),
    };
    Failure::failed(format!("could not resize {path}: {error}{advice}"))
}

/// Returns a service that may have a lock on it all the same.
async fn check_not_served(
    volume: &Volume,
    path: &ImagePath,
    change: Change,
    what: &str,
    exported: Exported,
) -> Outcome<Option<String>> {
    let Some(resolved) = without_links(volume, path, change).await else { return Ok(None) };
    let served = Served::read(volume).await?;
    served.check_unused(&resolved, &path.to_string(), what, exported)?;
    Ok(served.locking(resolved.as_ref()).map(str::to_owned))
}

/// `weft ha` starts a VM without anybody looking at its disks first.
async fn check_not_protected(volume: &Volume, path: &ImagePath, change: Change, what: &str) -> Outcome {
    let Some(resolved) = without_links(volume, path, change).await else { return Ok(()) };
    match crate::protected::vm_with_disk(volume, resolved.as_ref()).await? {
        Some(vm) => Err(Failure::input(format!(
            "{path} cannot be {what}, because the protected VM {vm} needs it: detach it, or run `weft ha remove {vm}` first"
        ))),
        None => Ok(()),
    }
}

/// `what` is what would be done to it.
async fn check_no_overlay(volume: &Volume, path: &ImagePath, change: Change, what: &str) -> Outcome {
    let Some(resolved) = without_links(volume, path, change).await else { return Ok(()) };
    refuse_dependents(Dependents::of(volume, resolved.as_ref(), change).await?, &path.to_string(), what)
}

/// # Errors
/// When there is an image among them.
pub fn refuse_dependents(Dependents { references, doubt }: Dependents, path: &str, what: &str) -> Outcome {
    if let Some((first, others)) = references.split_first() {
        let more =
            if others.is_empty() { String::new() } else { format!(", and {} more images need it", others.len()) };
        return Err(Failure::input(format!(
            "{path} cannot be {what}, because {first}{more}: delete that image or make it independent with `qemu-img` first; if it means another file, do this on a mount"
        )));
    }
    doubt.iter().for_each(|why| eprintln!("weft: warning: {path} may be the base of an overlay: {why}"));
    Ok(())
}

/// A relative name of a backing file means another file in another directory.
async fn check_keeps_its_base(volume: &Volume, path: &ImagePath, new: &ImagePath) -> Outcome {
    let [from, to] = [path, new].map(|path| TreePath::from_path(path.within_volume().as_ref()));
    let Some((from, to)) = from.zip(to) else { return Ok(()) };
    // The rename itself reports a missing file.
    let references = References::below(volume, &from).await.unwrap_or_default();
    match references.outside_clone(&to).into_iter().find(|(_, effect)| *effect == InClone::OtherBase) {
        Some((reference, _)) => Err(Failure::input(format!(
            "{path} would not open as {new}, because {reference}: move it on a mount, and correct that name with `qemu-img rebase -u`"
        ))),
        None => Ok(()),
    }
}

/// Makes it longer at once; shorter only with consent.
///
/// # Errors
/// When it is not raw, a VM only reads it, or a VM writes to an image that is to be shrunk.
pub async fn resize(context: Context<'_>, volume: &Volume, path: &ImagePath, arguments: &ResizeArguments) -> Outcome {
    let image = path.to_string();
    check_changeable(volume, path, Change::Contents, "resize").await?;

    let file = volume.open(path.within_volume(), Access::Read).await.doing(format!("open {image}"))?;
    let changed = async {
        let before = file.metadata().await.doing(format!("read the size of {image}"))?.size_bytes;
        match weft_image::stored_format(&file, Path::new(&image)).await? {
            // A guest can write a tar archive to its raw disk.
            Format::Raw | Format::Ova => {}
            Format::Qcow2 => {
                return Err(Failure::input(format!(
                    "{image} is a qcow2 image, which records its own virtual size: use `qemu-img resize` on a mount"
                )));
            }
            other => {
                return Err(Failure::input(format!(
                    "{image} is a {} image, which records its own virtual size: make a raw image of it with `weft image import` from \
                     a mount, and resize that",
                    other.name()
                )));
            }
        }
        let mut service = None;
        if arguments.size < before {
            service = check_not_served(volume, path, Change::Contents, "shrunk", arguments.exported).await?;
        }
        match use_of(&file, &image).await? {
            Some(Use::Read) => return Err(in_use(&image, Use::Read, "resized", None)),
            Some(how) if arguments.size < before => return Err(in_use(&image, how, "shrunk", service.as_deref())),
            _ => {}
        }
        if arguments.size < before {
            check_not_protected(volume, path, Change::Contents, "shrunk").await?;
            check_no_overlay(volume, path, Change::Contents, "shrunk").await?;
            let lost = units::bytes(before - arguments.size);
            let what = format!("discards the last {lost} of {image}, including the data there");
            if arguments.consent.decide(context, &what)? == Decision::OnlySay {
                return Ok(false);
            }
        } else if arguments.consent.dry_run {
            check_growth(volume, before, arguments.size).await.map_err(|error| not_resized(path, &error))?;
            let what = format!("grows {image} from {} to {}", units::bytes(before), units::bytes(arguments.size));
            return arguments.consent.decide(context, &what).map(|_| false);
        }
        // As truncate(2) does, without opening it for writing: only its own host may do that while a protected guest runs.
        file.set_size(arguments.size).await.map(|()| true).map_err(|error| not_resized(path, &error))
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
            "{image} has {size} now; a running VM sees the new size after `virsh blockresize` or QEMU's `block_resize`, and an iSCSI host after a rescan in a few seconds"
        )
    })
}

/// # Errors
/// When the new name is taken or of another volume, or the image is the base of a running VM.
pub async fn rename(context: Context<'_>, volume: &Volume, path: &ImagePath, arguments: &RenameArguments) -> Outcome {
    let new = ImagePath::parse(&arguments.new)?;
    if new.volume != path.volume {
        let why = "an image keeps its volume when it is renamed: export it and import it there, or copy it on a mount";
        return Err(Failure::input(why));
    }
    check_not_served(volume, path, Change::Name, "renamed", arguments.exported).await?;
    // The rename itself reports a missing file, and also takes directories and links.
    if volume.metadata(path.within_volume()).await.is_ok_and(|found| found.kind == FileKind::Regular) {
        let image = path.to_string();
        let file = volume.open(path.within_volume(), Access::Read).await.doing(format!("open {image}"))?;
        let used = use_of(&file, &image).await;
        file.close().await.doing(format!("close {image}"))?;
        match used? {
            // Its overlays have its name in their headers.
            Some(Use::Read) => return Err(in_use(&image, Use::Read, "renamed", None)),
            Some(Use::Written | Use::OpenForWriting(_)) => eprintln!(
                "weft: warning: {image} is in use by a running VM, which cannot restart or migrate until its configuration has the new name"
            ),
            None => {}
        }
    }
    check_not_protected(volume, path, Change::Name, "renamed").await?;
    check_no_overlay(volume, path, Change::Name, "renamed").await?;
    check_keeps_its_base(volume, path, &new).await?;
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
pub async fn delete(context: Context<'_>, volume: &Volume, path: &ImagePath, arguments: &DeleteArguments) -> Outcome {
    check_changeable(volume, path, Change::Name, "delete").await?;
    let service = check_not_served(volume, path, Change::Name, "deleted", arguments.exported).await?;
    let image = path.to_string();
    let file = volume.open(path.within_volume(), Access::Read).await.doing(format!("open {image}"))?;
    let looked = async {
        if let Some(how) = use_of(&file, &image).await? {
            return Err(in_use(&image, how, "deleted", service.as_deref()));
        }
        file.metadata().await.doing(format!("read the size of {image}"))
    }
    .await;
    let closed = file.close().await.doing(format!("close {image}"));
    let size = looked?.size_bytes;
    closed?;
    check_not_protected(volume, path, Change::Name, "deleted").await?;
    check_no_overlay(volume, path, Change::Name, "deleted").await?;
    if arguments.consent.decide(context, &format!("deletes {image} with its {}", units::bytes(size)))?
        == Decision::OnlySay
    {
        return Ok(());
    }
    volume.remove_file(path.within_volume()).await.doing(format!("delete {image}"))?;
    let trash = volume.trash().await.ok().filter(|trash| trash.keep_seconds > 0);
    let kept = trash
        .map(|trash| format!("; `weft image undelete` restores it for up to {}", units::seconds(trash.keep_seconds)));
    context.audience.show(&image, |image| format!("deleted {image}{}", kept.unwrap_or_default()))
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
