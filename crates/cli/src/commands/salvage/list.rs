//! `weft salvage list`: what the disks have, by their indexes and journals. It reads no data, so it finds no bad block.

use super::Context;
use super::sources::{Selection, Sources, name_of, path_of};
use crate::output::Listing;
use serde::Serialize;
use std::path::Path;
use weft_command::{Outcome, units};
use weft_proto::check::FindingKind;
use weft_salvage::Flaw;
use weft_types::ObjectId;

#[derive(Serialize)]
struct Listed {
    /// `None`: files are listed by the numbers of their objects.
    metadata: Option<Dated>,
    disks: Vec<Dated>,
    volumes: Vec<ListedVolume>,
}

#[derive(Serialize)]
struct Dated {
    path: String,
    written_seconds: Option<i64>,
}

#[derive(Serialize)]
struct ListedVolume {
    name: String,
    groups: u16,
    groups_found: usize,
    groups_current: usize,
    files: Vec<ListedFile>,
}

#[derive(Serialize)]
struct ListedFile {
    name: String,
    object: ObjectId,
    size_bytes: u64,
    stored_bytes: u64,
    missing_percent: u8,
    stale_percent: u8,
    unverified_percent: u8,
    may_be_longer: bool,
    finding: Option<FindingKind>,
    as_of_seconds: Option<i64>,
}

pub fn run(context: Context<'_>, sources: &Sources, name: Option<&Path>) -> Outcome {
    let dated = |path: &Path, written_seconds| Dated { path: path.display().to_string(), written_seconds };
    let listed = Listed {
        metadata: sources.metadata.source.as_ref().map(|(path, seconds)| dated(path, Some(*seconds))),
        disks: sources
            .paths
            .iter()
            .zip(&sources.written_seconds)
            .map(|(path, seconds)| dated(path, *seconds))
            .collect(),
        volumes: sources.select(name)?.iter().map(|selection| list_volume(sources, selection)).collect(),
    };
    context.audience.show(&listed, describe)
}

fn list_volume(sources: &Sources, Selection { volume, files }: &Selection<'_>) -> ListedVolume {
    let (name, (groups_found, groups_current)) = (name_of(volume), volume.groups_found());
    let files = files.iter().map(|file| {
        let extent = volume.extent_of(file);
        let percent = |flaw| extent.shares.get(&flaw).map_or(0, |share| ((share * 100.0).round() as u8).max(1));
        ListedFile {
            name: format!("{name}/{}", path_of(file).display()),
            object: file.object,
            size_bytes: file.size_bytes,
            stored_bytes: extent.stored_bytes,
            missing_percent: percent(Flaw::Missing),
            stale_percent: percent(Flaw::Stale),
            unverified_percent: percent(Flaw::Unverified),
            may_be_longer: file.may_be_longer(),
            finding: file.finding,
            as_of_seconds: sources.as_of_seconds(extent.disks.iter().copied()),
        }
    });
    ListedVolume { files: files.collect(), name, groups: volume.group_count, groups_found, groups_current }
}

/// As `weft cluster check` and the manual call it.
pub fn finding_name(kind: FindingKind) -> String {
    serde_json::to_value(kind).ok().and_then(|name| name.as_str().map(str::to_owned)).unwrap_or_default()
}

fn state_of(file: &ListedFile) -> String {
    let shares =
        [(file.missing_percent, "missing"), (file.stale_percent, "stale"), (file.unverified_percent, "unverified")];
    let mut parts: Vec<_> = shares.iter().filter(|(it, _)| *it > 0).map(|(it, what)| format!("{it}% {what}")).collect();
    parts.extend(file.may_be_longer.then(|| "may be longer".to_owned()));
    let state = if parts.is_empty() { "complete".to_owned() } else { parts.join(", ") };
    file.finding.map_or_else(|| state.clone(), |kind| format!("{state} ({})", finding_name(kind)))
}

fn describe(listed: &Listed) -> String {
    let time = |seconds: Option<i64>| seconds.map_or_else(|| "unknown".to_owned(), units::utc);
    let mut disks = Listing::new(&["disk", "last written (UTC)"], "no disks");
    listed.disks.iter().for_each(|disk| disks.row([disk.path.clone(), time(disk.written_seconds)]));
    let mut volumes = Listing::new(&["volume", ">groups", ">found", ">up to date"], "no volumes");
    let mut files = Listing::new(&["name", ">size", ">stored", "state", "as of (UTC)"], "no files");
    for volume in &listed.volumes {
        let counts = [volume.groups.into(), volume.groups_found, volume.groups_current];
        volumes.row([volume.name.clone()].into_iter().chain(counts.map(|count| count.to_string())));
        for file in &volume.files {
            let [size, stored] = [file.size_bytes, file.stored_bytes].map(units::bytes);
            files.row([file.name.clone(), size, stored, state_of(file), time(file.as_of_seconds)]);
        }
    }
    let names = listed.metadata.as_ref().map_or_else(
        || {
            "no metadata were found, so files are listed by number; if you have a backup of them, add --metadata FILE"
                .to_owned()
        },
        |it| {
            format!("the names are from {} of {} UTC; newer files are in lost+found", it.path, time(it.written_seconds))
        },
    );
    format!("{}\n\n{}\n\n{}\n\n{names}", disks.finish(), volumes.finish(), files.finish())
}
