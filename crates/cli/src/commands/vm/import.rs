//! `weft vm import`: the disks of another hypervisor's VM become raw images, and its hardware a domain of this host.
//!
//! Guarantees: the source is never changed; the domain is defined from what `virt-install` has printed, and not from the volume.

use super::PROGRAM;
use super::directory;
use super::domain::Domain;
use crate::commands::Context;
use crate::commands::image::{Copied, import_disk};
use crate::interrupt::Interrupt;
use crate::place::Place;
use crate::sessions::Sessions;
use serde::Serialize;
use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use weft_backup::space::{Floor, Reserve};
use weft_command::mount_status::MountStatus;
use weft_command::{Failure, Outcome, While, mounts};
use weft_ha::libvirt;
use weft_image::{Beside, ImagePath, Machine, Running, Source, SourceOptions};
use weft_volume::{Access, AttributeChange, Volume};

/// As `weft image import` leaves an image.
const DISK_MODE: u16 = 0o600;

#[derive(clap::Args)]
pub struct Arguments {
    /// The VM's .vmx, .ovf or .ova file
    source: PathBuf,
    /// Directory to create; the domain gets its name
    #[arg(value_name = "VOLUME/PATH")]
    vm: OsString,
    /// Bridge for the VM's first network; repeat it for further networks, whose links are otherwise down
    #[arg(long, default_value = "br0", value_parser = parse_bridge)]
    bridge: Vec<String>,
    /// Also read files that the source refers to and that are no VMDKs, from its own directory only
    #[arg(long)]
    with_named_files: bool,
    /// Import a VM that runs or is suspended; the file systems in the copy may be damaged
    #[arg(long)]
    even_if_running: bool,
}

fn parse_bridge(text: &str) -> Result<String, String> {
    let is_name = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    is_name
        .then(|| text.to_owned())
        .ok_or_else(|| "name one bridge, such as br0, and repeat the option for more".to_owned())
}

#[derive(Serialize)]
struct Disk {
    #[serde(flatten)]
    copied: Copied,
    /// The file of the volume with which it shares its data.
    clone_of: Option<String>,
}

#[derive(Serialize)]
struct Imported<'a> {
    of: String,
    name: &'a str,
    disks: Vec<Disk>,
}

pub fn run(context: Context<'_>, arguments: &Arguments) -> Outcome {
    let place = Place::parse(&arguments.vm)?;
    let (name, sessions) = (directory::domain_name(&place)?, Sessions::new(context, PROGRAM)?);
    let local = mount_point(context, &place.volume)?.join(&place.path);
    let options = SourceOptions {
        format: None,
        beside: if arguments.with_named_files { Beside::Allowed } else { Beside::OnlyDisks },
        running: if arguments.even_if_running { Running::Copy } else { Running::Refuse },
    };
    let Machine { hardware, disks: sources } = Machine::open(&arguments.source, options)?;
    let first =
        ImagePath { volume: place.volume.clone(), directory: place.path.as_ref().to_owned(), name: "disk.raw".into() };
    let targets: Vec<ImagePath> = (1..=sources.len()).map(|number| first.of_disk(number)).collect::<Outcome<_>>()?;
    let names: Vec<String> = targets.iter().map(|target| target.name.to_string_lossy().into_owned()).collect();
    let domain = Domain { name, hardware: &hardware, disks: &names, bridges: &arguments.bridge };
    let xml = domain.xml(&local)?;
    sessions.in_volume(&place.volume, async |volume| {
        directory::check_free(volume, &place).await?;
        if libvirt::domains().await.map_err(Failure::failed)?.contains_key(name) {
            return Err(Failure::input(format!(
                "this host has a domain {name} already: choose another name, or run `virsh undefine --keep-nvram {name}`"
            )));
        }
        domain.warnings().iter().for_each(|warning| eprintln!("weft: warning: {warning}"));
        for bridge in arguments.bridge.iter().filter(|_| !hardware.adapters.is_empty()) {
            if !Path::new("/sys/class/net").join(bridge).exists() {
                eprintln!("weft: warning: this host has no bridge {bridge}: the VM cannot start without it");
            }
        }
        if xml.contains("<domain type=\"qemu\"") {
            eprintln!("weft: warning: this host has no KVM, so the domain is defined for slow emulation");
        }
        let fill = async |draft: &Path| {
            let disks = import_disks(volume, &place, draft, sources, &targets).await?;
            directory::write_definition(volume, draft, name, xml.clone()).await.map(|()| disks)
        };
        let disks = directory::create(volume, &place, fill).await?;
        let what = format!("{} was imported from {:?}", place.path, arguments.source);
        // A client's identity may not record this.
        let _ = volume.record_event(weft_volume::EventKind::VmChanged, &what).await;
        libvirt::virsh_at(libvirt::URI, &["define", "/dev/stdin"], &xml, libvirt::PATIENCE).await.map_err(|why| {
            let file = local.join(format!("{name}.xml"));
            Failure::failed(format!("{place} is imported, but libvirt refuses it ({why}): correct {file:?}, and give it to `virsh define`"))
        })?;
        context.audience.show(&Imported { of: place.to_string(), name, disks }, |imported| {
            let line = |disk: &Disk| match &disk.clone_of {
                Some(base) => format!("{}, on a clone of {base:?}\n", disk.copied.describe("imported")),
                None => disk.copied.describe("imported") + "\n",
            };
            format!(
                "{}defined the domain {name} on this host, and saved it as {place}/{name}.xml ({})\nstart it with `virsh start {name}`, \
                 or protect it with `weft ha add {name} --sync` and `weft ha start {name}`",
                imported.disks.iter().map(line).collect::<String>(),
                domain.summary()
            )
        })
    })
}

/// Where this host has the volume, which the definition's paths depend on.
fn mount_point(context: Context<'_>, volume: &str) -> Outcome<PathBuf> {
    let identity = std::fs::canonicalize(crate::locate::identity_directory(context.cluster)?).ok();
    let mut mounts = MountStatus::attached().doing("read the status of this host's mounts")?;
    mounts.retain(|mount| mount.volume == volume && mount.has_process());
    // Another cluster may have a volume of the same name.
    mounts.sort_by_key(|mount| (std::fs::canonicalize(&mount.identity).ok() != identity, mount.mount_point.clone()));
    mounts.into_iter().next().map(|mount| mount.mount_point).ok_or_else(|| {
        Failure::input(format!("this host has no mount of {volume}: type this as root on a hypervisor that has one"))
    })
}

/// The path in the volume of the disk's flat base, if it is read through a mount of that very volume.
async fn base_in_volume(volume: &Volume, name: &str, source: &Source) -> Option<PathBuf> {
    let local = std::fs::canonicalize(source.flat_base()?).ok()?;
    let (_, path) = mounts::in_volume(&local).filter(|(of, _)| of == name)?;
    let (seen, stored) = (local.metadata().ok()?, volume.attributes(&path).await.ok()?);
    let is_same =
        (seen.ino(), seen.len(), seen.mtime()) == (stored.inode.0, stored.size_bytes, stored.modified.seconds);
    (is_same && stored.size_bytes == source.size_bytes).then_some(path)
}

async fn import_disks(
    volume: &Volume,
    place: &Place,
    draft: &Path,
    mut sources: Vec<Source>,
    targets: &[ImagePath],
) -> Outcome<Vec<Disk>> {
    let (mut interrupt, mut floor, mut bases) = (Interrupt::new()?, Floor::new(volume, Reserve::Keep), Vec::new());
    for source in &mut sources {
        bases.push(base_in_volume(volume, &place.volume, source).await.inspect(|_| source.leave_out_flat_base()));
    }
    let most_bytes = sources.iter().map(Source::data_bytes).sum();
    floor.check(most_bytes, async || sources.iter_mut().map(Source::estimated_bytes).sum()).await?;
    volume.create_directories(draft).await.doing(format!("create {place}"))?;
    let mut disks = Vec::new();
    for ((source, base), target) in sources.into_iter().zip(bases).zip(targets) {
        let path = draft.join(&target.name);
        let open = async {
            let Some(base) = &base else { return volume.create_new(&path).await };
            volume.clone_path(base, &path).await?;
            volume
                .set_attributes(&path, AttributeChange { mode: Some(DISK_MODE), ..AttributeChange::default() })
                .await?;
            volume.open(&path, Access::Write).await
        };
        let file = open.await.doing(format!("create {target}"))?;
        let copied = import_disk((file, &mut floor), target, source, &mut interrupt).await?;
        disks.push(Disk { copied, clone_of: base.map(|base| format!("{}/{}", place.volume, base.display())) });
    }
    Ok(disks)
}
