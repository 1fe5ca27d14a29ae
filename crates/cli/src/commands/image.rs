//! `weft image`: images in and out of volumes, without a mount.

use super::{Context, image_change, image_limit, image_list, image_snapshot, image_undelete};
use crate::interrupt::Interrupt;
use crate::{locate, privacy};
use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;
use std::ffi::OsString;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Instant;
use weft_backup::space::{Floor, Reserve};
use weft_command::{Failure, Outcome, While, check_name, units};
use weft_image::{Beside, Draft, ExportOptions, ImagePath, Running, Source, SourceOptions, TargetFormat, copy};
use weft_volume::{ConnectError, Error, File, FileKind, Metadata, Options, Volume};

/// Nobody means a disk that small.
const SMALL_BYTES: u64 = 64 << 10;

#[derive(Subcommand)]
pub enum ImageCommand {
    /// Copy an image into a volume (as raw, holes kept): raw, qcow2, vmdk, vdi, vhd, vhdx, or an appliance (ova, ovf) with all its disks
    Import(ImportArguments),
    /// Copy an image out of a volume
    Export(ExportArguments),
    /// Create an empty image: qcow2 if its name ends in .qcow2, otherwise raw
    Create(CreateArguments),
    /// Create an instant writable copy of an image or directory; it uses space only as it is written
    Clone(image_snapshot::CloneArguments),
    /// Copy what an image shares with its template, clones and snapshots into one layer of its own
    Flatten(super::image_flatten::Arguments),
    /// List the ranges of an image that differ between two snapshots
    Diff(image_snapshot::DiffArguments),
    /// Grow or shrink an image
    Resize(image_change::ResizeArguments),
    /// Show or change the IOPS and bandwidth limits of an image, or the default of a volume
    Limit(image_limit::LimitArguments),
    /// Rename an image
    Rename(image_change::RenameArguments),
    /// Delete an image
    Delete(image_change::DeleteArguments),
    /// Restore a file from the trash, or one that was deleted while it is still open; for a directory, what its last removal took
    Undelete(image_undelete::Arguments),
    /// List the files of a volume, with their space, their snapshots and the hosts that run them
    List {
        /// Name of the volume
        volume: String,
        /// List the files that can be undeleted instead
        #[arg(long)]
        deleted: bool,
    },
    /// Show size, space and layers of an image
    Info {
        /// Image to show
        #[arg(value_name = "VOLUME/PATH")]
        image: OsString,
    },
}

#[derive(Args)]
pub struct ImportArguments {
    /// Local file or block device to read, `-` for standard input, or `ssh://USER@HOST/PATH`
    source: PathBuf,
    /// Image to create; further disks of an appliance get -2, -3 ... in their names
    #[arg(value_name = "VOLUME/PATH")]
    image: OsString,
    /// Format of the source; detected if left out
    #[arg(long, value_enum)]
    format: Option<ImportFormat>,
    /// Also read the backing files, data file, extents or disks that the source refers to, from its own directory only
    #[arg(long)]
    with_named_files: bool,
    /// Copy the image even if a VM is writing to it; the file system in the copy may be damaged
    #[arg(long)]
    even_if_running: bool,
    /// Import the disk as it was before a snapshot of VMware or Hyper-V that lies beside it
    #[arg(long)]
    before_snapshot: bool,
}

impl ImportArguments {
    fn source_options(&self) -> SourceOptions {
        SourceOptions {
            format: self.format.map(Into::into),
            beside: if self.with_named_files { Beside::Allowed } else { Beside::NotAllowed },
            running: if self.even_if_running { Running::Copy } else { Running::Refuse },
        }
    }
}

#[derive(Clone, Copy, ValueEnum)]
enum ImportFormat {
    Raw,
    Qcow2,
    /// VMware
    Vmdk,
    /// VirtualBox
    Vdi,
    /// Hyper-V and Azure, older
    Vhd,
    /// Hyper-V
    Vhdx,
    /// An appliance with its disks
    Ova,
}

impl From<ImportFormat> for weft_image::Format {
    fn from(format: ImportFormat) -> Self {
        match format {
            ImportFormat::Raw => Self::Raw,
            ImportFormat::Qcow2 => Self::Qcow2,
            ImportFormat::Vmdk => Self::Vmdk,
            ImportFormat::Vdi => Self::Vdi,
            ImportFormat::Vhd => Self::Vhd,
            ImportFormat::Vhdx => Self::Vhdx,
            ImportFormat::Ova => Self::Ova,
        }
    }
}

/// Of an image that Weft writes.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    Raw,
    Qcow2,
}

impl From<Format> for TargetFormat {
    fn from(format: Format) -> Self {
        match format {
            Format::Raw => Self::Raw,
            Format::Qcow2 => Self::Qcow2,
        }
    }
}

#[derive(Args)]
pub struct ExportArguments {
    /// Image to export
    #[arg(value_name = "VOLUME/PATH")]
    image: OsString,
    /// Local file to create; it must not exist
    target: PathBuf,
    /// Format of the exported file [default: as its name ends, in .raw or .qcow2; otherwise that of the image]
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// Format of the image in the volume; detected if left out
    #[arg(long, value_enum, value_name = "FORMAT")]
    source_format: Option<ImportFormat>,
    /// Copy an image in use even if no snapshot of it can be taken; the file system in the copy may be damaged
    #[arg(long)]
    even_if_running: bool,
}

#[derive(Args)]
pub struct CreateArguments {
    /// Image to create
    #[arg(value_name = "VOLUME/PATH")]
    image: OsString,
    /// Size, for example 20GiB; takes space only as it is written
    #[arg(long, value_parser = units::parse_disk_bytes)]
    size: u64,
    /// Format of the image [default: qcow2 if the name ends in .qcow2, otherwise raw]
    #[arg(long, value_enum)]
    format: Option<Format>,
}

impl CreateArguments {
    fn format(&self) -> Format {
        let named = if self.image.to_string_lossy().to_ascii_lowercase().ends_with(".qcow2") {
            Format::Qcow2
        } else {
            Format::Raw
        };
        self.format.unwrap_or(named)
    }
}

/// # Errors
/// As the commands say.
pub fn run(context: Context<'_>, command: &ImageCommand) -> Outcome {
    let identity = locate::identity_directory(context.cluster);
    match command {
        ImageCommand::Import(arguments) => {
            let path = ImagePath::parse(&arguments.image)?;
            // A bad source is refused before the cluster is spoken to.
            if let Some(later) = weft_image::later_snapshot(&arguments.source).filter(|_| !arguments.before_snapshot) {
                return Err(Failure::input(format!(
                    "{} lacks the newer data in its snapshot {later:?}: consolidate the VM's snapshots first, import the vmdk that its \
                     .vmx names with --with-named-files, or add --before-snapshot",
                    arguments.source.display()
                )));
            }
            let sources = weft_image::open(&arguments.source, arguments.source_options())?;
            with_volume(&identity?, &path.volume, async |volume| import(context, volume, &path, sources).await)
        }
        ImageCommand::Export(arguments) => {
            let path = ImagePath::parse(&arguments.image)?;
            with_volume(&identity?, &path.volume, async |volume| export(context, volume, &path, arguments).await)
        }
        ImageCommand::Create(arguments) => {
            let path = ImagePath::parse(&arguments.image)?;
            // What is wrong with it is told before the cluster is spoken to.
            let content = match arguments.format() {
                Format::Raw => Vec::new(),
                Format::Qcow2 => image_change::empty_qcow2(arguments.size)?,
            };
            let format = if content.is_empty() { weft_image::Format::Raw } else { weft_image::Format::Qcow2 };
            weft_image::warn_of_name(Path::new(&path.to_string()), format);
            let what = (arguments.size, content);
            with_volume(&identity?, &path.volume, async |volume| create(context, volume, &path, what).await)
        }
        ImageCommand::Clone(arguments) => image_snapshot::clone(context, arguments),
        ImageCommand::Flatten(arguments) => super::image_flatten::run(context, arguments),
        ImageCommand::Limit(arguments) => image_limit::run(context, arguments),
        ImageCommand::Diff(arguments) => image_snapshot::diff(context, arguments),
        ImageCommand::Resize(arguments) => {
            let path = ImagePath::parse(&arguments.image)?;
            with_volume(&identity?, &path.volume, async |volume| {
                find(volume, &path).await?;
                image_change::resize(context, volume, &path, arguments).await
            })
        }
        ImageCommand::Rename(arguments) => {
            let path = ImagePath::parse(&arguments.image)?;
            with_volume(&identity?, &path.volume, async |volume| {
                image_change::rename(context, volume, &path, arguments).await
            })
        }
        ImageCommand::Delete(arguments) => {
            let path = ImagePath::parse(&arguments.image)?;
            with_volume(&identity?, &path.volume, async |volume| {
                find(volume, &path).await?;
                image_change::delete(context, volume, &path, arguments).await
            })
        }
        ImageCommand::Undelete(arguments) => {
            let path = arguments.path()?;
            with_volume(&identity?, &path.volume, async |volume| {
                image_undelete::undelete(context, volume, &path, arguments).await
            })
        }
        ImageCommand::List { volume, deleted: true } => {
            check_name("volume", volume)?;
            with_volume(&identity?, volume, async |opened| image_undelete::list(context, opened).await)
        }
        ImageCommand::List { volume, deleted: false } => {
            check_name("volume", volume)?;
            with_volume(&identity?, volume, async |opened| image_list::list(context, opened).await)
        }
        ImageCommand::Info { image } => {
            let path = ImagePath::parse(image)?;
            with_volume(&identity?, &path.volume, async |volume| {
                find(volume, &path).await?;
                image_list::info(context, volume, &path).await
            })
        }
    }
}

/// Opens a session for the time of one command.
fn with_volume(identity: &Path, name: &str, work: impl AsyncFnOnce(&Volume) -> Outcome) -> Outcome {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().doing("start the event loop")?;
    runtime.block_on(async {
        let connecting = Options::new(identity).program("weft image").connect(name);
        let volume = connecting.await.map_err(|error| match error {
            ConnectError::NoVolume(_) => Failure::input(error.to_string()),
            other => Failure::failed(format!("could not open volume `{name}`: {other}")),
        })?;
        let outcome = work(&volume).await;
        let closed = volume.close().await.doing("end the session");
        outcome.and(closed)
    })
}

#[derive(Serialize)]
pub(super) struct Copied {
    image: String,
    format: &'static str,
    size_bytes: u64,
    data_bytes: u64,
    seconds: f64,
    /// The file of an appliance that held the disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    member: Option<String>,
}

impl Copied {
    pub(super) fn describe(&self, verb: &str) -> String {
        let rate = self.data_bytes as f64 / self.seconds.max(0.001);
        let from = self.member.as_ref().map(|member| format!(" from {member:?}")).unwrap_or_default();
        format!(
            "{verb} {}{from} ({} image, {} with {} of data) in {:.1} s, {}/s",
            self.image,
            self.format,
            units::bytes(self.size_bytes),
            units::bytes(self.data_bytes),
            self.seconds,
            units::bytes(rate as u64)
        )
    }
}

async fn import(context: Context<'_>, volume: &Volume, path: &ImagePath, mut sources: Vec<Source>) -> Outcome {
    let (mut interrupt, mut floor) = (Interrupt::new()?, Floor::new(volume, Reserve::Keep));
    let targets: Vec<ImagePath> = (1..=sources.len()).map(|number| path.of_disk(number)).collect::<Outcome<_>>()?;
    for target in &targets {
        refuse_existing(volume, target).await?;
    }
    let most_bytes = sources.iter().map(Source::data_bytes).sum();
    floor.check(most_bytes, async || sources.iter_mut().map(Source::estimated_bytes).sum()).await?;
    make_directory(volume, path).await?;
    // No disk of an appliance has its name before all are there: the same command can be typed again.
    let (mut drafts, mut imported) = (Vec::new(), Vec::new());
    let named: Outcome = async {
        for (source, target) in sources.into_iter().zip(&targets) {
            weft_image::clear_left_over(volume, target).await?;
            let (draft, file) = Draft::create(volume, target).await?;
            drafts.push(draft);
            imported.push(import_disk((file, &mut floor), target, source, &mut interrupt).await?);
        }
        for (draft, copied) in drafts.iter().zip(&imported) {
            draft.take_name().await.doing(format!("give {} its name", copied.image))?;
        }
        Ok(())
    }
    .await;
    if named.is_err() {
        for draft in drafts {
            draft.discard().await;
        }
        return named;
    }
    for target in &targets {
        weft_image::warn_of_name(Path::new(&target.to_string()), weft_image::Format::Raw);
    }
    match imported.as_slice() {
        [one] => context.audience.show(one, |one| one.describe("imported")),
        all => context
            .audience
            .show(&all, |all| all.iter().map(|one| one.describe("imported")).collect::<Vec<_>>().join("\n")),
    }
}

pub(super) async fn import_disk(
    (file, floor): (File, &mut Floor),
    path: &ImagePath,
    mut source: Source,
    interrupt: &mut Interrupt,
) -> Outcome<Copied> {
    let began = Instant::now();
    let image = path.to_string();
    for named in &source.named_files {
        eprintln!("weft: also reading {named:?}");
    }
    let bar = copy::progress(source.data_bytes(), &image);
    let copied = tokio::select! {
        copied = fill(&mut source, file, floor, &bar) => copied,
        failure = interrupt.told() => Err(failure),
    };
    bar.finish_and_clear();
    copied?;
    Ok(Copied {
        image,
        format: source.format.name(),
        size_bytes: source.size_bytes,
        data_bytes: source.data_bytes(),
        seconds: began.elapsed().as_secs_f64(),
        member: source.member,
    })
}

async fn fill(source: &mut Source, file: File, floor: &mut Floor, bar: &indicatif::ProgressBar) -> Outcome {
    let filled = async {
        file.set_size(source.size_bytes).await.doing("set the size of the image")?;
        copy::import(source, &file, floor, bar).await?;
        file.flush().await.doing("make the image durable")
    }
    .await;
    let closed = file.close().await.doing("close the image");
    filled.and(closed)
}

async fn export(context: Context<'_>, volume: &Volume, path: &ImagePath, arguments: &ExportArguments) -> Outcome {
    let began = Instant::now();
    let metadata = find(volume, path).await?;
    let mut interrupt = Interrupt::new()?;
    let running = if arguments.even_if_running { Running::Copy } else { Running::Refuse };
    let (file, before) = image_snapshot::open_for_copy(volume, &arguments.image, running).await?;
    let size_bytes = before.size_bytes;
    let options =
        ExportOptions { stored: arguments.source_format.map(Into::into), wanted: arguments.format.map(Into::into) };
    let copied = tokio::select! {
        copied = weft_image::export(&file, size_bytes, Path::new(&arguments.image), &arguments.target, options) => copied,
        failure = interrupt.told() => Err(failure),
    };
    let is_whole = copied.is_err() || running == Running::Copy || image_snapshot::is_unchanged(&file, &before).await?;
    let closed = file.close().await.doing("close the image");
    let exported = copied?;
    closed?;
    if !is_whole {
        return Err(Failure::failed(format!(
            "{path} was opened for writing during the export, so the copy was discarded: repeat it"
        )));
    }
    let allowed = widest_mode(volume, path, &metadata, exported.target.group()?).await;
    exported.target.finish(Permissions::from_mode(privacy::permissions_for_caller().mode() & allowed))?;
    if arguments.format.is_some() {
        weft_image::warn_of_name(&arguments.target, exported.format);
    }
    let result = Copied {
        image: path.to_string(),
        format: exported.format.name(),
        size_bytes: exported.size_bytes,
        data_bytes: exported.data_bytes,
        seconds: began.elapsed().as_secs_f64(),
        member: None,
    };
    context.audience.show(&result, |r| r.describe("exported"))
}

/// The mode with which a copy that belongs to `group` is open to no user who cannot reach the image on a mount.
async fn widest_mode(volume: &Volume, path: &ImagePath, image: &Metadata, group: u32) -> u32 {
    const OWNER: u32 = 0o600;
    // If the groups differ, a user in either class of the copy may be in either class of the original.
    let rights = |of: &Metadata| {
        let (members, others) = (u32::from(of.mode) >> 3 & 7, u32::from(of.mode) & 7);
        if of.group == group { [members, others] } else { [members & others; 2] }
    };
    let mut allowed = rights(image);
    for directory in path.directory.ancestors() {
        let Ok(directory) = volume.metadata(directory).await else { return OWNER };
        for (allowed, right) in allowed.iter_mut().zip(rights(&directory)) {
            *allowed *= right & 1;
        }
    }
    OWNER | allowed[0] << 3 | allowed[1]
}

/// `content`: what a format begins with; a raw image is one hole.
async fn create(
    context: Context<'_>,
    volume: &Volume,
    path: &ImagePath,
    (size_bytes, content): (u64, Vec<u8>),
) -> Outcome {
    make_directory(volume, path).await?;
    refuse_existing(volume, path).await?;
    let what = format!("create {path}");
    let file = volume.create_new(path.within_volume()).await.doing(&what)?;
    let format = if content.is_empty() { "raw" } else { "qcow2" };
    let filled = if content.is_empty() { file.set_size(size_bytes).await } else { file.write(0, content).await };
    let flushed = file.flush().await.doing(&what);
    let closed = file.close().await.doing(&what);
    if let Err(error) = &filled {
        // An empty file would block the name. The first failure is the one worth telling.
        let _ = volume.remove_file(path.within_volume()).await;
        if *error == Error::NoSpace {
            let info = format!("`weft volume info {}`", path.volume);
            return Err(Failure::failed(format!(
                "could not {what}: no space left in the quota or on the disks: see {info}"
            )));
        }
    }
    filled.doing(&what).and(flushed).and(closed)?;
    let image = path.to_string();
    context.audience.show(&image, |image| {
        let size = units::bytes(size_bytes);
        let hint = if size_bytes < SMALL_BYTES {
            ": a size without a unit is in bytes; for gibibytes write, for example, 20GiB"
        } else {
            ""
        };
        format!("created {image} of {size} ({format}){hint}")
    })
}

async fn find(volume: &Volume, path: &ImagePath) -> Outcome<Metadata> {
    let shown = path.to_string();
    let found = volume.metadata(path.within_volume()).await.map_err(|error| match error {
        Error::NotFound | Error::NotDirectory => {
            Failure::input(format!("there is no {shown}: see `weft image list {}`", path.volume))
        }
        other => Failure::failed(format!("could not find {shown}: {other}")),
    })?;
    if found.kind == FileKind::Regular {
        return Ok(found);
    }
    Err(Failure::input(format!("{shown} is not a regular file, so it cannot be an image")))
}

/// The directory that the image goes into, where it is missing.
async fn make_directory(volume: &Volume, path: &ImagePath) -> Outcome {
    let directory = path.directory.display();
    volume.create_directories(&path.directory).await.map_err(|error| match error {
        Error::NotDirectory => {
            Failure::input(format!("a part of `{directory}` is not a directory: choose another path"))
        }
        other => Failure::failed(format!("could not make the directory `{directory}`: {other}")),
    })
}

async fn refuse_existing(volume: &Volume, path: &ImagePath) -> Outcome {
    match volume.metadata(path.within_volume()).await {
        Err(Error::NotFound | Error::NotDirectory) => Ok(()),
        Ok(_) => Err(Failure::input(format!("{path} exists already: remove it or choose another name"))),
        Err(error) => Err(Failure::failed(format!("could not look for {path}: {error}"))),
    }
}
