//! Records become a snapshot: complete and durable, or not there at all.
//!
//! The tree is built anew in a [`Staging`] directory, each file as a clone of its file in the base. So nothing has to be taken apart
//! when names were deleted, linked or have changed their kind. Live files are never touched.

use crate::error::{Error, Result, While};
use crate::order::Order;
use crate::path::TreePath;
use crate::rate_limit::RateLimit;
use crate::reader::Position;
use crate::record::{Contents, Earlier, Entry, Header, Properties, Record, Summary};
use crate::space::{Floor, Reserve};
use crate::staging::{Checkpoint, PRIVATE_MODE, Staging};
use crate::{REQUESTS_IN_FLIGHT, snapshots};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use weft_types::{ErrorKind, FileKind};
use weft_volume::{
    Access, AttributeChange, File, NewInode, NewSnapshot, Snapshot, TimeChange, Volume, XattrMode, Xattrs,
};

/// Zeros are made in steps, because a request has a part for each chunk and a deadline.
const DISCARD_STEP_BYTES: u64 = 1 << 30;

/// A checkpoint idles the link for two round trips.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(3);

/// Makes the snapshot that the records describe, with its id and time. The caller removes `staging` whatever happens.
///
/// # Errors
/// When the base is missing or doubtful, the name is taken or the volume fails; [`Error::BrokenOff`] when the records end early.
pub async fn receive(staging: &Staging, from: mpsc::Receiver<Record>) -> Result<Summary> {
    receive_as(staging, from, (RateLimit::new(None), Floor::new(&staging.volume, Reserve::Keep)), None).await
}

/// Makes a transfer one that can be resumed. Its records have to come in the order of their paths and offsets.
pub(crate) struct Resumable {
    pub loss_count: u64,
    /// Of an earlier run. Records leave out the data that it covers.
    pub from: Option<Checkpoint>,
    /// The sender has left data out.
    pub has_gaps: Arc<AtomicBool>,
}

pub(crate) async fn receive_as(
    staging: &Staging,
    from: mpsc::Receiver<Record>,
    (limit, floor): (RateLimit, Floor),
    resumable: Option<Resumable>,
) -> Result<Summary> {
    let (volume, top) = (&staging.volume, staging.directory.as_path());
    let mut records = Records { from, order: Order::default(), summary: Summary::default() };
    let Record::Begin(header) = records.next().await? else { return Err(Error::Malformed("it has no start record")) };
    let base = admit(&header, &snapshots::list(volume).await?)?;
    let mut builder = Builder {
        staging,
        volume,
        top,
        header: &header,
        base: base.as_ref(),
        records,
        limit,
        floor,
        resumable,
        saved: Instant::now(),
    };
    builder.tree().await?;
    if let Some(base) = &base {
        snapshots::check_unchanged(volume, base).await?;
    }
    let name = header.snapshot.name.clone();
    let new = NewSnapshot { name: name.clone(), id: header.snapshot.id, taken: Some(header.taken) };
    match volume.take_snapshot_below(top, &header.path, new).await {
        Err(ErrorKind::Exists) => Err(Error::NameTaken(name)),
        taken => taken.map(|_| builder.records.summary).doing(format!("make snapshot `{name}`")),
    }
}

/// Decides whether a volume with these snapshots takes the stream, and finds its base.
fn admit(header: &Header, here: &[Snapshot]) -> Result<Option<Snapshot>> {
    if let Some(same) = here.iter().find(|other| other.id == header.snapshot.id && !other.doubtful) {
        return Err(Error::AlreadyThere(same.name.clone()));
    }
    if here.iter().any(|other| other.name == header.snapshot.name) {
        return Err(Error::NameTaken(header.snapshot.name.clone()));
    }
    let Some(wanted) = &header.base else { return Ok(None) };
    match here.iter().filter(|other| other.id == wanted.id).min_by_key(|other| other.doubtful) {
        None => Err(Error::MissingBase(wanted.name.clone())),
        Some(base) if base.doubtful => Err(Error::DoubtfulBase(base.name.clone())),
        Some(base) => Ok(Some(base.clone())),
    }
}

struct Records {
    from: mpsc::Receiver<Record>,
    order: Order,
    summary: Summary,
}

impl Records {
    async fn next(&mut self) -> Result<Record> {
        let record = self.from.recv().await.ok_or(Error::BrokenOff)?;
        self.order.admit(&record).map_err(Error::Malformed)?;
        self.summary.count(&record);
        Ok(record)
    }
}

struct Builder<'a> {
    volume: &'a Volume,
    top: &'a Path,
    staging: &'a Staging,
    header: &'a Header,
    base: Option<&'a Snapshot>,
    records: Records,
    limit: RateLimit,
    floor: Floor,
    resumable: Option<Resumable>,
    /// When the last checkpoint was.
    saved: Instant,
}

impl Builder<'_> {
    async fn tree(&mut self) -> Result {
        let mut made = Vec::new();
        let mut record = self.records.next().await?;
        loop {
            record = match record {
                Record::Entry(Entry { path, properties, .. }) if self.is_complete(&path) => {
                    made.push((path, properties));
                    self.records.next().await?
                }
                Record::HardLink { path, .. } if self.is_complete(&path) => self.records.next().await?,
                Record::Entry(Entry { path, contents, properties, xattrs }) => {
                    let following = self.inode(&path, contents).await?;
                    self.set_xattrs(&path, &xattrs).await?;
                    made.push((path, properties));
                    following
                }
                Record::HardLink { path, to } => {
                    self.remove_left_over(&path).await?;
                    self.volume
                        .hard_link(self.top.join(to), self.top.join(&path))
                        .await
                        .doing(format!("link {path}"))?;
                    self.records.next().await?
                }
                Record::End => break,
                _ => return Err(Error::Malformed("a record is out of order")),
            };
        }
        // Last, because whatever is made in a directory changes its time.
        for (path, Properties { mode, user, group, accessed, modified }) in made {
            let change = AttributeChange {
                mode: Some(mode),
                uid: Some(user),
                gid: Some(group),
                size_bytes: None,
                accessed: Some(TimeChange::To(accessed)),
                modified: Some(TimeChange::To(modified)),
            };
            self.volume.set_attributes(self.top.join(&path), change).await.doing(format!("set the owner of {path}"))?;
        }
        Ok(())
    }

    fn resumed(&self) -> Option<&Checkpoint> {
        self.resumable.as_ref()?.from.as_ref()
    }

    fn is_complete(&self, path: &TreePath) -> bool {
        self.resumed().is_some_and(|checkpoint| *path < checkpoint.done.path)
    }

    /// An earlier run may have got further than its checkpoint says.
    async fn remove_left_over(&self, path: &TreePath) -> Result {
        if self.resumed().is_none() {
            return Ok(());
        }
        match self.volume.remove_file(self.top.join(path)).await {
            Err(ErrorKind::NotFound) => Ok(()),
            removed => removed.doing(format!("make {path}")),
        }
    }

    /// Makes it, and returns the first record that does not belong to it.
    async fn inode(&mut self, path: &TreePath, contents: Contents) -> Result<Record> {
        let new = match contents {
            Contents::File { size_bytes, earlier } => {
                let kept_bytes = earlier.as_ref().map_or(0, |earlier| earlier.kept_bytes);
                let file = match self.resumed().filter(|checkpoint| checkpoint.done.path == *path) {
                    Some(checkpoint) if checkpoint.kept_bytes != kept_bytes => {
                        return Err(Error::Malformed("a file does not fit the part that was sent before"));
                    }
                    Some(_) => {
                        self.volume.open(self.top.join(path), Access::Write).await.doing(format!("open {path}"))?
                    }
                    None => {
                        self.remove_left_over(path).await?;
                        self.begin_file(path, size_bytes, earlier).await?
                    }
                };
                return self.fill(path, file, kept_bytes).await;
            }
            Contents::Directory => NewInode::Directory,
            Contents::Symlink { target } => NewInode::Symlink { target },
            Contents::Special { kind, device } => NewInode::Device { kind, device },
        };
        let is_directory = new == NewInode::Directory;
        if !is_directory {
            self.remove_left_over(path).await?;
        }
        match self.volume.make(self.top.join(path), new, PRIVATE_MODE).await {
            Err(ErrorKind::Exists) if is_directory && self.resumed().is_some() => {}
            made => made.doing(format!("make {path}"))?,
        }
        self.records.next().await
    }

    async fn begin_file(&self, path: &TreePath, size_bytes: u64, earlier: Option<Earlier>) -> Result<File> {
        let (staged, doing) = (self.top.join(path), format!("make {path}"));
        let (file, has_bytes) = match earlier.zip(self.base) {
            None => (self.volume.create_new(staged).await.doing(&doing)?, 0),
            Some((Earlier { path, kept_bytes }, base)) => {
                let source = path.in_snapshot(base);
                let found =
                    self.volume.metadata(&source).await.doing(format!("find {path} in snapshot `{}`", base.name))?;
                if found.kind != FileKind::Regular || found.size_bytes < kept_bytes {
                    return Err(Error::Malformed("a file does not fit its base"));
                }
                self.volume.clone_path(source, &staged).await.doing(&doing)?;
                let file = self.volume.open(staged, Access::Write).await.doing(&doing)?;
                if kept_bytes < found.size_bytes {
                    file.set_size(kept_bytes).await.doing(&doing)?;
                }
                (file, kept_bytes)
            }
        };
        if has_bytes < size_bytes {
            file.set_size(size_bytes).await.doing(&doing)?;
        }
        Ok(file)
    }

    async fn fill(&mut self, path: &TreePath, file: File, kept_bytes: u64) -> Result<Record> {
        let doing = format!("write {path}");
        let mut under_way = JoinSet::new();
        let mut unsaved_end = None;
        let following = loop {
            if let (Some(end), Some(&Resumable { loss_count, ref has_gaps, .. })) =
                (unsaved_end, self.resumable.as_ref())
                && !has_gaps.load(Ordering::SeqCst)
                && self.saved.elapsed() >= CHECKPOINT_INTERVAL
            {
                wait_for_all_but(0, &mut under_way).await.doing(&doing)?;
                file.flush().await.doing(&doing)?;
                let (snapshot, base) = (self.header.snapshot.id, self.header.base.as_ref().map(|base| base.id));
                let done = Position { path: path.clone(), offset: end };
                self.staging.save(&Checkpoint { snapshot, base, loss_count, done, kept_bytes }).await?;
                (self.saved, unsaved_end) = (Instant::now(), None);
            }
            // What has arrived is also saved while the sender stalls.
            let Ok(record) = tokio::time::timeout(CHECKPOINT_INTERVAL, self.records.next()).await else { continue };
            let to = file.clone();
            let end = match record? {
                Record::Data { offset, bytes } => {
                    let end = offset + bytes.len() as u64;
                    self.limit.admit(bytes.len()).await;
                    self.floor.admit(bytes.len() as u64).await?;
                    under_way.spawn(async move { to.write(offset, bytes).await });
                    end
                }
                Record::Zeros(Range { start, end }) => {
                    under_way.spawn(async move {
                        for start in (start..end).step_by(DISCARD_STEP_BYTES as usize) {
                            to.discard(start..end.min(start + DISCARD_STEP_BYTES)).await?;
                        }
                        Ok(())
                    });
                    end
                }
                other => break other,
            };
            wait_for_all_but(REQUESTS_IN_FLIGHT - 1, &mut under_way).await.doing(&doing)?;
            unsaved_end = Some(end);
        };
        wait_for_all_but(0, &mut under_way).await.doing(&doing)?;
        // Only a flush of the file itself tells of acknowledged writes that were lost.
        file.flush().await.doing(&doing)?;
        file.close().await.doing(&doing)?;
        Ok(following)
    }

    /// A clone brings those of the base along, and what is new inherits access lists from its directory.
    async fn set_xattrs(&self, path: &TreePath, wanted: &Xattrs) -> Result {
        let (staged, doing) = (self.top.join(path), format!("set the extended attributes of {path}"));
        let found = self.volume.xattrs(&staged).await.doing(&doing)?;
        for (name, _) in found.iter().filter(|(name, value)| wanted.get(*name) != Some(value)) {
            self.volume.remove_xattr(&staged, name).await.doing(&doing)?;
        }
        for (name, value) in wanted.iter().filter(|(name, value)| found.get(*name) != Some(value)) {
            self.volume.set_xattr(&staged, name, value, XattrMode::CreateOrReplace).await.doing(&doing)?;
        }
        Ok(())
    }
}

type Written = std::result::Result<(), ErrorKind>;

async fn wait_for_all_but(left: usize, under_way: &mut JoinSet<Written>) -> Written {
    while under_way.len() > left
        && let Some(written) = under_way.join_next().await
    {
        written.map_err(|error| ErrorKind::Io(error.to_string()))??;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::sample;
    use weft_volume::SnapshotId;

    #[test]
    fn a_base_is_known_by_its_id_and_must_be_beyond_doubt() {
        let Record::Begin(header) = sample().remove(0) else { panic!("the header comes first") };
        let snapshot = |name: &str, id, doubtful| Snapshot {
            name: name.to_owned(),
            id: SnapshotId(id),
            path: Vec::new(),
            taken: header.taken,
            directory: weft_types::InodeNumber(9),
            files: 0,
            size_bytes: 0,
            protected: false,
            kept_for: Vec::new(),
            doubtful,
        };
        assert_eq!(admit(&header, &[snapshot("renamed", 1, false)]).unwrap().unwrap().name, "renamed");
        assert!(matches!(admit(&header, &[snapshot("a", 7, false)]), Err(Error::MissingBase(name)) if name == "a"));
        assert!(matches!(admit(&header, &[snapshot("a", 1, true)]), Err(Error::DoubtfulBase(name)) if name == "a"));
    }
}
