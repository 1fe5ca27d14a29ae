//! `weft image list` and `info`: the size and space of images, their snapshots, and the hosts that run them.

use super::Context;
use crate::output::{Listing, pairs};
use crate::served::Served;
use crate::{guests, locate};
use futures_util::TryFutureExt as _;
use futures_util::future::{try_join, try_join3};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use weft_backup::usage;
use weft_command::{Failure, Outcome, While, units};
use weft_image::ImagePath;
use weft_proto::admin::LockSummary;
use weft_types::limits::MAX_LAYERS;
use weft_types::{BLOCK_SIZE, InodeNumber, SessionKind};
use weft_volume::{ListedFile, Volume};

const UNKNOWN: &str = "unknown";
const HOST: &str = "host";
const SPACE: &str = "allocated_bytes";

#[derive(Serialize)]
struct Row {
    path: String,
    size_bytes: u64,
    allocated_bytes: u64,
    modified_seconds: i64,
    /// Those that have a file at its path.
    snapshots: usize,
    /// Where a VM writes to it.
    host: Option<String>,
    /// Further hosts that write to it.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    other_hosts: BTreeSet<String>,
    /// The gateway service whose clients may write to it.
    service: Option<String>,
    /// The fields that could not be found out. `host` is then null, and `allocated_bytes` is the most that the file can take.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unknown: Vec<&'static str>,
}

#[derive(Serialize)]
struct Info {
    #[serde(flatten)]
    row: Row,
    /// Below the file's own.
    layers: usize,
}

impl Row {
    fn user(&self) -> Option<String> {
        match (&self.service, &self.host) {
            (Some(service), Some(host)) => Some(format!("service {service} on {host}")),
            (Some(service), None) => Some(format!("service {service}")),
            (None, None) if self.unknown.contains(&HOST) => Some(UNKNOWN.to_owned()),
            (None, None) => None,
            (None, Some(host)) => {
                Some([host].into_iter().chain(&self.other_hosts).cloned().collect::<Vec<_>>().join(", "))
            }
        }
    }

    fn space(&self) -> String {
        if self.unknown.contains(&SPACE) { UNKNOWN.to_owned() } else { units::bytes(self.allocated_bytes) }
    }
}

/// What is asked once for all images of a volume.
struct Uses {
    snapshots: BTreeMap<PathBuf, usize>,
    /// A client's identity may list images, and no locks.
    writers: Outcome<BTreeMap<InodeNumber, Vec<LockSummary>>>,
    served: Served,
}

impl Uses {
    /// Of the images at or below `top`.
    async fn of(context: Context<'_>, volume: &Volume, top: &Path) -> Outcome<Self> {
        let identity = locate::identity_directory(context.cluster)?;
        let writers = async { Ok(guests::writers(&identity, volume).await) };
        let snapshots = usage::snapshots_by_file(volume, top).map_err(Failure::from);
        let (writers, snapshots, served) = try_join3(writers, snapshots, Served::read(volume)).await?;
        Ok(Self { snapshots, writers, served })
    }

    fn explain_unknown(&self, context: Context<'_>, rows: &[Row]) {
        if rows.iter().any(|row| row.unknown.contains(&SPACE)) {
            eprintln!(
                "weft: the space of some images is unknown: a placement group does not answer; see `weft cluster health`"
            );
        }
        if let Err(why) = &self.writers {
            eprintln!(
                "weft: {}",
                crate::rights::advised(&format!("it is unknown where the images run: {why}"), context.cluster)
            );
        }
    }

    fn row(&self, path: &Path, found: &ListedFile) -> Row {
        let locks =
            self.writers.as_ref().ok().and_then(|writers| writers.get(&found.inode)).map_or(&[][..], Vec::as_slice);
        let writer = locks.last();
        let others = locks.iter().filter(|lock| writer.is_some_and(|writer| writer.host != lock.host));
        let service = match writer.map(|lock| SessionKind::of(&lock.mount_point)) {
            Some(SessionKind::Service(name)) => Some(name),
            Some(SessionKind::Ordinary) => None,
            None => self.served.writing(path),
        };
        let unknown = [(found.allocated_bytes.is_none(), SPACE), (self.writers.is_err(), HOST)];
        Row {
            service: service.map(str::to_owned),
            path: path.to_string_lossy().into_owned(),
            size_bytes: found.size_bytes,
            allocated_bytes: found.allocated_bytes.unwrap_or(found.size_bytes.next_multiple_of(BLOCK_SIZE as u64)),
            unknown: unknown.into_iter().filter_map(|(is_unknown, field)| is_unknown.then_some(field)).collect(),
            modified_seconds: found.modified.seconds,
            snapshots: self.snapshots.get(path).copied().unwrap_or(0),
            host: writer.map(|lock| lock.host.clone()),
            other_hosts: others.map(|lock| lock.host.clone()).collect(),
        }
    }
}

pub async fn list(context: Context<'_>, volume: &Volume) -> Outcome {
    let images = usage::images(volume).map_err(Failure::from);
    let (uses, images) = try_join(Uses::of(context, volume, Path::new("")), images).await?;
    let mut rows: Vec<Row> = images.iter().map(|(path, found)| uses.row(path, found)).collect();
    rows.sort_by(|a, b| a.path.cmp(&b.path));
    uses.explain_unknown(context, &rows);
    context.audience.show(&rows, |rows| {
        let headings = ["image", ">size", ">space per replica", "modified (UTC)", ">snapshots", "runs on"];
        let mut table = Listing::new(&headings, "no files in this volume");
        for row in rows {
            table.row([
                row.path.clone(),
                units::bytes(row.size_bytes),
                row.space(),
                units::utc(row.modified_seconds),
                row.snapshots.to_string(),
                row.user().unwrap_or_default(),
            ]);
        }
        table.finish()
    })
}

pub async fn info(context: Context<'_>, volume: &Volume, image: &ImagePath) -> Outcome {
    let path = image.within_volume();
    let found = volume.listed_file(&path).await.doing(format!("find {image}"))?;
    let uses = Uses::of(context, volume, &path).await?;
    let row = uses.row(&path, &found);
    uses.explain_unknown(context, std::slice::from_ref(&row));
    let layers = volume.depth(&path).await.doing(format!("read the layers of {image}"))?;
    context.audience.show(&Info { row, layers }, |Info { row, .. }| {
        pairs(&[
            ("image", format!("{}/{}", image.volume, row.path)),
            ("size", format!("{} ({} bytes)", units::bytes(row.size_bytes), row.size_bytes)),
            ("space per replica", row.space()),
            ("modified (UTC)", units::utc(row.modified_seconds)),
            ("snapshots", row.snapshots.to_string()),
            ("layers", format!("{layers} of at most {MAX_LAYERS}")),
            ("runs on", row.user().map_or_else(|| "no host".to_owned(), |host| host.escape_default().to_string())),
        ])
    })
}
