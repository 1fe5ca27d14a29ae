//! `weft vm clone`, and the same step for a restore to another path.

use super::PROGRAM;
use super::directory::{self, Directory};
use crate::commands::image_snapshot::{check_place_of_clone, place_of_clone};
use crate::commands::{Context, links};
use crate::place::Place;
use crate::sessions::Sessions;
use serde_json::json;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use weft_backup::references::{InClone, References};
use weft_backup::snapshots;
use weft_command::{Failure, Outcome, While};
use weft_ha::cloned::{Cloning, Links};
use weft_volume::{SNAPSHOTS_DIRECTORY, Volume};

#[derive(clap::Args)]
pub struct Arguments {
    /// Directory of the VM, live or as VOLUME/.snapshots/NAME/PATH
    #[arg(value_name = "VOLUME/PATH")]
    source: OsString,
    /// Directory to create; the clone gets its name
    #[arg(value_name = "VOLUME/NEW")]
    clone: OsString,
    /// Set the clone's network links down, because its guest has the original's host name and addresses
    #[arg(long)]
    links_down: bool,
}

pub fn run(context: Context<'_>, arguments: &Arguments) -> Outcome {
    let typed = Place::parse(&arguments.source)?;
    let mut clone = place_of_clone(&typed, &arguments.clone)?;
    let links = if arguments.links_down { Links::Down } else { Links::AsInOriginal };
    Sessions::new(context, PROGRAM)?.in_volume(&typed.volume, async |volume| {
        let source = links::follow(volume, &typed).await?;
        clone.path = weft_backup::links::resolve_parent(volume, &clone.path).await?;
        check_place_of_clone(&source, &clone)?;
        check_target(volume, &clone).await?;
        let original = Directory::of_vm(volume, &source, "qm clone").await?;
        let definitions = original.definitions(volume).await?;
        if definitions.is_empty() {
            return Err(Failure::input(format!(
                "{source} has no libvirt definition: save one there with `virsh dumpxml --inactive`, or use `weft image clone`"
            )));
        }
        let name = make(volume, &original, &definitions, &clone, links).await?;
        links::tell_if_followed(&typed, &source);
        let done = json!({ "source": source.to_string(), "clone": clone.to_string(), "name": name });
        context.audience.show(&done, |_| format!("cloned {source} to {clone}\n{}", how_to_define(&clone, links)))
    })
}

/// # Errors
/// When the place is taken, or no VM can have its name.
pub async fn check_target(volume: &Volume, clone: &Place) -> Outcome {
    directory::domain_name(clone)?;
    directory::check_free(volume, clone).await
}

/// Clones what a restore has brought. Returns what the administrator does next.
///
/// # Errors
/// When it has a definition, and the clone would not be a VM of its own.
pub async fn of_restored(volume: &Volume, source: &Place, clone: &Place) -> Outcome<String> {
    if let Some(original) = Directory::read(volume, source, "weft image clone").await? {
        let definitions = original.definitions(volume).await?;
        if !definitions.is_empty() {
            make(volume, &original, &definitions, clone, Links::Down).await?;
            return Ok(how_to_define(clone, Links::Down));
        }
    }
    check_references(volume, source, clone).await?;
    let copy = async |draft: &Path| volume.clone_path(&source.path, draft).await.doing(format!("clone {source}"));
    directory::create(volume, clone, copy).await?;
    Ok(format!("{clone} has no libvirt definition at its top, so nothing in it was adapted to its new path"))
}

fn how_to_define(clone: &Place, links: Links) -> String {
    let name = clone.path.as_ref().file_name().unwrap_or_default().display();
    let network = match links {
        Links::Down => "its network links are down",
        Links::AsInOriginal => "its guest still has the original's host name and static addresses",
    };
    format!("read {clone}/{name}.xml, which any host can write, and then give it to `virsh define`; {network}")
}

/// The path that a directory in a snapshot had when it was live.
fn live_path(place: &Place) -> PathBuf {
    let path = place.path.as_ref();
    path.iter().skip(if path.starts_with(SNAPSHOTS_DIRECTORY) { 2 } else { 0 }).collect()
}

async fn make<'c>(
    volume: &Volume,
    original: &Directory,
    definitions: &[(PathBuf, String)],
    clone: &'c Place,
    links: Links,
) -> Outcome<&'c str> {
    let (source, name) = (&original.place, directory::domain_name(clone)?);
    let from = live_path(source);
    let own = definitions.iter().find(|(file, _)| file.file_stem() == from.file_name());
    let ((Some((file, xml)), _) | (None, [(file, xml)])) = (own, definitions) else {
        return Err(Failure::input(format!(
            "{source} has several libvirt definitions: name the current one like the directory"
        )));
    };
    let random = snapshots::random_id()?.0;
    let cloning = Cloning { name, from: &from, to: clone.path.as_ref(), files: &original.files(), links, random };
    let xml = cloning.definition(xml).map_err(|why| {
        Failure::input(format!("{source} cannot be cloned by its definition {file:?}, because {why}"))
    })?;
    check_references(volume, source, clone).await?;
    let fill = async |draft: &Path| {
        let cloned = volume.clone_path(&source.path, draft).await;
        cloned.map_err(|cause| weft_backup::Error::of(cause, format!("clone {source}")))?;
        // Each old definition has the paths of the original's disks.
        for (file, _) in definitions {
            volume.remove_file(draft.join(file)).await.doing("replace the VM's definition")?;
        }
        directory::write_definition(volume, draft, name, xml).await
    };
    directory::create(volume, clone, fill).await.map(|()| name)
}

/// A clone may share a template with its original, and nothing else.
async fn check_references(volume: &Volume, source: &Place, clone: &Place) -> Outcome {
    for (reference, effect) in References::below(volume, &source.path).await?.outside_clone(&clone.path) {
        let why = match effect {
            InClone::SharedBase if reference.is_absolute_into(&live_path(source)) => {
                "so the clone would use a disk of its original: make that name relative with `qemu-img rebase -u`"
            }
            InClone::SharedBase => continue,
            InClone::OtherBase => "which is another path when seen from the clone: put the clone beside its original",
            InClone::WritesOutside => "so both VMs would write to the same data: move those into the VM's directory",
        };
        return Err(Failure::input(format!("{reference}, {why}")));
    }
    Ok(())
}
