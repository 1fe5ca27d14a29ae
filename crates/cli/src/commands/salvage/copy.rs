//! `weft salvage copy`: writes files out of the disks, each with a list of its flawed ranges if it has any.
//!
//! Guarantees: nothing is overwritten, and nothing is written into a disk; a file gets its name only when it is written and synced.

use super::list::finding_name;
use super::sources::{Sources, name_of, path_of};
use super::{Context, SourceArguments};
use crate::output::Listing;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use serde::Serialize;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Component, Path, PathBuf};
use weft_command::{Failure, Outcome, units};
use weft_proto::check::FindingKind;
use weft_proto::snapshots::SNAPSHOTS_DIRECTORY;
use weft_salvage::{Flaw, Output, SavedFile, Volume};
use weft_store::RealDisk;

const EXIT_FLAWED: u8 = 3;
/// More would make a hard disk seek, and each has a buffer of one chunk.
const MOST_THREADS: usize = 4;
const MAX_NAME_BYTES: usize = 255;
const RANGES_SUFFIX: &str = ".ranges";

#[derive(Serialize)]
struct Copied {
    name: String,
    target: String,
    size_bytes: u64,
    missing_bytes: u64,
    stale_bytes: u64,
    unverified_bytes: u64,
    /// Has a line for each flawed range.
    ranges_file: Option<String>,
    may_be_longer: bool,
    finding: Option<FindingKind>,
    as_of_seconds: Option<i64>,
}

struct Target<'b> {
    file: File,
    bar: &'b ProgressBar,
}

impl Output for Target<'_> {
    fn write_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset_bytes)
    }

    fn advance(&self, bytes: u64) {
        self.bar.inc(bytes);
    }
}

pub fn run(context: Context<'_>, arguments: &SourceArguments, name: &Path, target: &Path) -> Outcome {
    refuse_within_disks(target, &arguments.disks)?;
    let below: PathBuf = name.components().filter(|part| matches!(part, Component::Normal(_))).skip(1).collect();
    let sources = Sources::open(arguments)?;
    let mut selections = sources.select(Some(name))?;
    let Some(selection) = selections.pop().filter(|_| selections.is_empty() && name.file_name().is_some()) else {
        return Err(Failure::input("name a volume, or VOLUME/PATH, as `weft salvage list` shows them"));
    };
    let jobs = plan(&selection.files, &below, target)?;
    let bar =
        ProgressBar::new(jobs.iter().map(|(file, _)| file.size_bytes).sum()).with_finish(ProgressFinish::AndClear);
    let style = ProgressStyle::with_template("{bar:30} {bytes}/{total_bytes} {bytes_per_sec} {eta}");
    bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
    let (mut copied, mut failed, mut existing) = (Vec::new(), 0, 0);
    for (file, path) in jobs {
        let flawed = match write(&selection.volume, file, &path, &bar) {
            Ok(flawed) => flawed,
            Err(error) => {
                bar.suspend(|| {
                    eprintln!("weft: {} was not written: {error}", path.display().to_string().escape_debug())
                });
                failed += 1;
                existing += usize::from(path.symlink_metadata().is_ok());
                continue;
            }
        };
        let bytes = |flaw| flawed.get(&flaw).copied().unwrap_or(0);
        copied.push(Copied {
            name: format!("{}/{}", name_of(&selection.volume), path_of(file).display()),
            target: path.display().to_string(),
            size_bytes: file.size_bytes,
            missing_bytes: bytes(Flaw::Missing),
            stale_bytes: bytes(Flaw::Stale),
            unverified_bytes: bytes(Flaw::Unverified),
            ranges_file: (!flawed.is_empty()).then(|| ranges_path_of(&path).display().to_string()),
            may_be_longer: file.may_be_longer(),
            finding: file.finding,
            as_of_seconds: sources.as_of_seconds(selection.volume.extent_of(file).disks.into_iter()),
        });
    }
    drop(bar);
    context.audience.show(&copied, |copied| describe(copied))?;
    let flawed = copied.iter().filter(|file| file.ranges_file.is_some() || file.may_be_longer).count();
    let all = copied.len() + failed;
    if existing > 0 && existing == failed {
        return Err(Failure::failed(format!(
            "{existing} of {all} files were there already, and were not checked; {flawed} of the others have flaws: \
             to have one written again, delete it and its {RANGES_SUFFIX} file"
        )));
    }
    if failed > 0 {
        return Err(Failure::failed(format!(
            "{failed} of {all} files were not written, and {flawed} have flaws: the same command writes those that \
             are not there yet"
        )));
    }
    if flawed == 0 {
        return Ok(());
    }
    let listed = copied.iter().find_map(|file| file.ranges_file.as_ref());
    let listed = listed.map(|path| format!(", whose ranges are listed as in {path}")).unwrap_or_default();
    let short = copied.iter().filter(|file| file.may_be_longer).count();
    let short = if short > 0 { format!(", and {short} may lack their ends") } else { String::new() };
    let advice = "repeat this with more disks and another target, or check the file systems in the images";
    Err(Failure::with_code(
        format!("{flawed} of {all} files were written with flaws{listed}{short}: {advice}"),
        EXIT_FLAWED,
    ))
}

/// A name that leaves no space for the suffix loses its end.
fn ranges_path_of(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().as_bytes();
    let kept = &name[..name.len().min(MAX_NAME_BYTES - RANGES_SUFFIX.len())];
    path.with_file_name(OsStr::from_bytes(&[kept, RANGES_SUFFIX.as_bytes()].concat()))
}

fn refuse_within_disks(target: &Path, disks: &[PathBuf]) -> Outcome {
    let absolute = std::path::absolute(target).map_err(|error| Failure::input(format!("name a target: {error}")))?;
    let existing = absolute.ancestors().find_map(|path| path.canonicalize().ok()).unwrap_or_default();
    match disks.iter().find(|disk| disk.canonicalize().is_ok_and(|disk| existing.starts_with(disk))) {
        Some(disk) => Err(Failure::input(format!(
            "{} lies on the disk {}, which has to stay as it is: name a target elsewhere",
            target.display(),
            disk.display()
        ))),
        None => Ok(()),
    }
}

/// Where each file goes. Snapshots are copied only if the name is within them.
fn plan<'f>(files: &'f [SavedFile], below: &Path, target: &Path) -> Outcome<Vec<(&'f SavedFile, PathBuf)>> {
    let mut jobs = Vec::new();
    for file in files {
        let rest = path_of(file).strip_prefix(below).unwrap_or(path_of(file));
        let is_snapshot = below.as_os_str().is_empty() && rest.starts_with(SNAPSHOTS_DIRECTORY);
        if is_snapshot || !rest.components().all(|part| matches!(part, Component::Normal(_))) {
            continue;
        }
        let is_directory = target.is_dir() || target.as_os_str().as_encoded_bytes().ends_with(b"/");
        let path = match below.file_name() {
            Some(name) if rest.as_os_str().is_empty() && is_directory => target.join(name),
            _ if rest.as_os_str().is_empty() => target.to_owned(),
            _ => target.join(rest),
        };
        if rest.as_os_str().is_empty() && path.symlink_metadata().is_ok() {
            return Err(Failure::input(format!("{} exists: name another target, or remove it", path.display())));
        }
        jobs.push((file, path));
    }
    Ok(jobs)
}

/// Returns the bytes of each flaw.
fn write(
    volume: &Volume<'_, RealDisk>,
    file: &SavedFile,
    path: &Path,
    bar: &ProgressBar,
) -> io::Result<BTreeMap<Flaw, u64>> {
    let create = |path: &Path| File::options().write(true).create_new(true).mode(0o600).open(path);
    let directory = path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    if path.symlink_metadata().is_ok() {
        return Err(io::Error::other("it exists, and stays as it is"));
    }
    fs::create_dir_all(directory)?;
    let draft = &directory.join(format!("salvage-{}.partial", std::process::id()));
    let (target, ranges_path) = (Target { file: create(draft)?, bar }, ranges_path_of(path));
    let (mut flawed, mut ranges) = (BTreeMap::new(), None);
    let mut fill = || {
        target.file.set_len(file.size_bytes)?;
        let threads = std::thread::available_parallelism().map_or(1, usize::from).clamp(2, MOST_THREADS);
        volume.copy(file, threads, &target, &mut |range, flaw| {
            *flawed.entry(flaw).or_default() += range.end - range.start;
            if ranges.is_none() {
                writeln!(ranges.insert(BufWriter::new(create(&ranges_path)?)), "# offset_bytes length_bytes flaw")?;
            }
            ranges.iter_mut().try_for_each(|out| writeln!(out, "{} {} {flaw}", range.start, range.end - range.start))
        })?;
        ranges.iter_mut().try_for_each(|out| out.flush().and_then(|()| out.get_ref().sync_all()))?;
        target.file.sync_all()?;
        fs::rename(draft, path)
    };
    if let Err(error) = fill() {
        let made = [draft.as_path()].into_iter().chain(ranges.map(|_| ranges_path.as_path()));
        made.for_each(|path| drop(fs::remove_file(path)));
        return Err(error);
    }
    File::open(directory)?.sync_all().map(|()| flawed)
}

fn describe(copied: &[Copied]) -> String {
    let headings = ["written to", ">size", ">missing", ">stale", ">unverified", "as of (UTC)", "note"];
    let mut table = Listing::new(&headings, "no files");
    for file in copied {
        let bytes = [file.size_bytes, file.missing_bytes, file.stale_bytes, file.unverified_bytes].map(units::bytes);
        let notes =
            file.finding.map(finding_name).into_iter().chain(file.may_be_longer.then(|| "may be longer".to_owned()));
        let rest = [file.as_of_seconds.map(units::utc).unwrap_or_default(), notes.collect::<Vec<_>>().join(", ")];
        table.row([file.target.clone()].into_iter().chain(bytes).chain(rest));
    }
    table.finish()
}
