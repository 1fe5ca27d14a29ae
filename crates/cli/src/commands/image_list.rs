//! `weft image list` and `info`: the size and space of images, their snapshots, and the hosts that run them.

use super::Context;
use crate::output::{Listing, pairs};
use crate::served::Served;
use crate::{guests, locate};
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use weft_backup::usage;
use weft_command::{Outcome, While, units};
use weft_image::ImagePath;
use weft_proto::admin::LockSummary;
use weft_types::{Attributes, InodeNumber, SessionKind};
use weft_volume::{Error, Volume};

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
    /// The gateway service whose clients may write to it.
    service: Option<String>,
    /// The fields that this identity cannot know.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    unknown: &'static [&'static str],
}

impl Row {
    fn user(&self) -> Option<String> {
        match (&self.service, &self.host) {
            (Some(service), Some(host)) => Some(format!("service {service} on {host}")),
            (Some(service), None) => Some(format!("service {service}")),
            (None, None) if !self.unknown.is_empty() => Some(crate::rights::UNKNOWN.to_owned()),
            (None, host) => host.clone(),
        }
    }
}

/// What is asked once for all images of a volume.
struct Uses {
    snapshots: BTreeMap<PathBuf, usize>,
    writers: BTreeMap<InodeNumber, LockSummary>,
    served: Served,
    unknown: &'static [&'static str],
}

impl Uses {
    async fn of(context: Context<'_>, volume: &Volume) -> Outcome<Self> {
        let writers = guests::writers(&locate::identity_directory(context.cluster)?, volume).await;
        // A client's identity may list images, and no locks.
        if let Err(why) = &writers {
            let note = format!("it is unknown where the images run: {why}");
            eprintln!("weft: {}", crate::rights::advised(&note, context.cluster));
        }
        Ok(Self {
            unknown: if writers.is_ok() { &[] } else { &["host"] },
            snapshots: usage::snapshots_by_file(volume).await?,
            writers: writers.unwrap_or_default(),
            served: Served::read(volume).await?,
        })
    }

    fn row(&self, path: &Path, found: &Attributes) -> Row {
        let writer = self.writers.get(&found.inode);
        let service = match writer.map(|lock| SessionKind::of(&lock.mount_point)) {
            Some(SessionKind::Service(name)) => Some(name),
            Some(SessionKind::Ordinary) => None,
            None => self.served.writing(path),
        };
        Row {
            service: service.map(str::to_owned),
            path: path.to_string_lossy().into_owned(),
            size_bytes: found.size_bytes,
            allocated_bytes: found.allocated_bytes,
            modified_seconds: found.modified.seconds,
            snapshots: self.snapshots.get(path).copied().unwrap_or(0),
            host: writer.map(|lock| lock.host.clone()),
            unknown: self.unknown,
        }
    }
}

pub async fn list(context: Context<'_>, volume: &Volume) -> Outcome {
    let (uses, mut rows) = (Uses::of(context, volume).await?, Vec::new());
    for (path, _) in usage::files_below(volume, Path::new("")).await? {
        match volume.attributes(&path).await {
            Err(Error::NotFound) => {}
            found => rows.push(uses.row(&path, &found.doing(format!("read the attributes of {}", path.display()))?)),
        }
    }
    rows.sort_by(|a, b| a.path.cmp(&b.path));
    context.audience.show(&rows, |rows| {
        let headings = ["image", ">size", ">space per replica", "modified (UTC)", ">snapshots", "runs on"];
        let mut table = Listing::new(&headings, "no files in this volume");
        for row in rows {
            table.row([
                row.path.clone(),
                units::bytes(row.size_bytes),
                units::bytes(row.allocated_bytes),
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
    let found = volume.attributes(&path).await.doing(format!("find {image}"))?;
    context.audience.show(&Uses::of(context, volume).await?.row(&path, &found), |row| {
        pairs(&[
            ("image", format!("{}/{}", image.volume, row.path)),
            ("size", format!("{} ({} bytes)", units::bytes(row.size_bytes), row.size_bytes)),
            ("space per replica", units::bytes(row.allocated_bytes)),
            ("modified (UTC)", units::utc(row.modified_seconds)),
            ("snapshots", row.snapshots.to_string()),
            ("runs on", row.user().map_or_else(|| "no host".to_owned(), |host| host.escape_default().to_string())),
        ])
    })
}
