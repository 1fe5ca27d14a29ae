//! Records become a snapshot: complete and durable, or not there at all.
//!
//! The tree is built anew in a [`Staging`] directory, each file as a clone of its file in the base. So nothing has to be taken apart
//! when names were deleted, linked or have changed their kind. Live files are never touched.

use crate::error::{Error, Result, While};
use crate::order::Order;
use crate::path::TreePath;
use crate::rate_limit::RateLimit;
use crate::reader::Position;
use crate::record::{Contents, Earlier, Entry, Header, Properties, Record, Sharing, Summary};
use crate::relatives::Lookalikes;
use crate::space::{Floor, Reserve};
use crate::staging::{Checkpoint, PRIVATE_MODE, Staging};
use crate::{REQUESTS_IN_FLIGHT, differences, snapshots};
use bytes::Bytes;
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
        sharing: None,
        lookalikes: Lookalikes::default(),
    };
    builder.tree().await?;
    if let Some(base) = &base {
        snapshots::check_unchanged(volume, base).await?;
    }
    // The snapshot of a relative may be gone by now, so it cannot show that it has become doubtful.
    if let Some(Resumable { loss_count, .. }) = &builder.resumable
        && volume.loss_count().await.doing("read the state of the volume")? != *loss_count
    {
        return Err(Error::of(ErrorKind::Io("the volume may have lost writes meanwhile".to_owned()), "receive"));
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
    /// Of the file that is named next.
    sharing: Option<Sharing>,
    lookalikes: Lookalikes,
}

/// What a file has when its records begin.
#[derive(Clone, Copy)]
struct Start {
    /// What it took over from the base or from a relative.
    kept_bytes: u64,
    has_relative: bool,
    /// From here on the sender does not know what the file has, and sends all data.
    compared_from: Option<u64>,
}

impl Builder<'_> {
    async fn tree(&mut self) -> Result {
        let mut made = Vec::new();
        let mut record = self.records.next().await?;
        loop {
            record = match record {
                Record::Entry(Entry { path, contents, properties, .. }) if self.is_complete(&path) => {
                    if let Contents::File { size_bytes, .. } = contents {
                        self.lookalikes.note(self.top.join(&path), size_bytes);
                    }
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
                Record::Sharing(sharing) => {
                    self.sharing = Some(sharing);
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
                let (sharing, resumed) = (self.sharing.take(), self.resumed().filter(|it| it.done.path == *path));
                let (file, start) = match resumed {
                    Some(&Checkpoint { kept_bytes, has_relative, done: Position { offset, .. }, .. }) => {
                        if earlier.map(|it| it.kept_bytes) != Some(kept_bytes).filter(|it| *it > 0 && !has_relative) {
                            return Err(Error::Malformed("a file does not fit the part that was sent before"));
                        }
                        let file = self.volume.open(self.top.join(path), Access::Write).await;
                        let compared_from = has_relative.then_some(offset);
                        (file.doing(format!("open {path}"))?, Start { kept_bytes, has_relative, compared_from })
                    }
                    None => {
                        self.remove_left_over(path).await?;
                        self.begin_file(path, size_bytes, earlier, sharing).await?
                    }
                };
                if start.kept_bytes == 0 {
                    self.lookalikes.note(self.top.join(path), size_bytes);
                }
                return self.fill(path, file, size_bytes, start).await;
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

    /// Clones the file that the sender has named.
    async fn clone_earlier(&self, to: &Path, snapshot: Option<&Snapshot>, earlier: &Earlier) -> Result {
        let source = snapshot.map_or_else(|| self.top.join(&earlier.path), |it| earlier.path.in_snapshot(it));
        let found = self.volume.metadata(&source).await.doing(format!("find {source:?}"))?;
        if found.kind != FileKind::Regular || found.size_bytes < earlier.kept_bytes {
            return Err(Error::Malformed("a file does not fit its base"));
        }
        self.volume.clone_path(&source, to).await.doing(format!("clone {source:?}"))
    }

    /// Returns what the clone has of the file, or 0 if it has made none.
    async fn clone_lookalike(&mut self, path: &TreePath, size_bytes: u64, samples: &[(u64, Bytes)]) -> Result<u64> {
        let Some(source) = self.lookalikes.find(self.volume, (path, size_bytes), samples).await? else { return Ok(0) };
        match self.volume.clone_path(&source, self.top.join(path)).await {
            // Its snapshot was deleted meanwhile, or it has too many layers.
            Err(ErrorKind::NotFound | ErrorKind::Stale | ErrorKind::Invalid(_)) => Ok(0),
            cloned => cloned.map(|()| size_bytes).doing(format!("clone {source:?}")),
        }
    }

    async fn begin_file(
        &mut self,
        path: &TreePath,
        size_bytes: u64,
        earlier: Option<Earlier>,
        sharing: Option<Sharing>,
    ) -> Result<(File, Start)> {
        let (staged, doing) = (self.top.join(path), format!("make {path}"));
        let mut start = Start { kept_bytes: 0, has_relative: false, compared_from: None };
        let is_clone = earlier.is_some() && self.base.is_some();
        match (earlier.zip(self.base), sharing) {
            (Some((earlier, base)), _) => {
                self.clone_earlier(&staged, Some(base), &earlier).await?;
                start.kept_bytes = earlier.kept_bytes;
            }
            (None, Some(Sharing::Relative(snapshot, earlier))) => {
                self.clone_earlier(&staged, snapshot.as_ref(), &earlier).await?;
                if let Some(snapshot) = &snapshot {
                    snapshots::check_unchanged(self.volume, snapshot).await?;
                }
                (start.kept_bytes, start.has_relative) = (earlier.kept_bytes, true);
            }
            (None, Some(Sharing::Samples(samples))) => {
                if let kept_bytes @ 1.. = self.clone_lookalike(path, size_bytes, &samples).await? {
                    start = Start { kept_bytes, has_relative: true, compared_from: Some(0) };
                }
            }
            (None, None) => {}
        }
        let (file, mut has_bytes) = if is_clone || start.has_relative {
            let has_bytes = self.volume.metadata(&staged).await.doing(&doing)?.size_bytes;
            (self.volume.open(&staged, Access::Write).await.doing(&doing)?, has_bytes)
        } else {
            (self.volume.create_new(&staged).await.doing(&doing)?, 0)
        };
        if start.kept_bytes < has_bytes {
            file.set_size(start.kept_bytes).await.doing(&doing)?;
            has_bytes = start.kept_bytes;
        }
        if has_bytes < size_bytes {
            file.set_size(size_bytes).await.doing(&doing)?;
        }
        Ok((file, start))
    }

    async fn fill(&mut self, path: &TreePath, file: File, size_bytes: u64, start: Start) -> Result<Record> {
        let Start { kept_bytes, has_relative, mut compared_from } = start;
        let doing = format!("write {path}");
        let mut under_way = JoinSet::new();
        let mut unsaved_end = None;
        let following = loop {
            if let (Some(end), Some(&Resumable { loss_count, ref has_gaps, .. })) =
                (unsaved_end, self.resumable.as_ref())
                && !has_gaps.load(Ordering::SeqCst)
                && self.saved.elapsed() >= CHECKPOINT_INTERVAL
            {
                self.wait_for_all_but(0, &mut under_way, &doing).await?;
                file.flush().await.doing(&doing)?;
                let (snapshot, base) = (self.header.snapshot.id, self.header.base.as_ref().map(|base| base.id));
                let done = Position { path: path.clone(), offset: end };
                self.staging.save(&Checkpoint { snapshot, base, loss_count, done, kept_bytes, has_relative }).await?;
                (self.saved, unsaved_end) = (Instant::now(), None);
            }
            // What has arrived is also saved while the sender stalls.
            let Ok(record) = tokio::time::timeout(CHECKPOINT_INTERVAL, self.records.next()).await else { continue };
            let to = file.clone();
            let end = match record? {
                Record::Data { offset, bytes } => {
                    let end = offset + bytes.len() as u64;
                    self.limit.admit(bytes.len()).await;
                    if let Some(from) = compared_from {
                        under_way.spawn(async move {
                            differences::clear(&to, from..offset).await?;
                            differences::write(&to, offset, &bytes).await
                        });
                    } else {
                        self.floor.admit(bytes.len() as u64).await?;
                        under_way.spawn(async move { to.write(offset, bytes).await.map(|()| 0) });
                    }
                    end
                }
                Record::Zeros(range) => {
                    let end = range.end;
                    let range = compared_from.unwrap_or(range.start)..end;
                    under_way.spawn(async move { differences::discard(&to, range).await.map(|()| 0) });
                    end
                }
                other => break other,
            };
            self.wait_for_all_but(REQUESTS_IN_FLIGHT - 1, &mut under_way, &doing).await?;
            (unsaved_end, compared_from) = (Some(end), compared_from.and(Some(end)));
        };
        self.wait_for_all_but(0, &mut under_way, &doing).await?;
        if let Some(from) = compared_from {
            differences::clear(&file, from..size_bytes).await.doing(&doing)?;
        }
        // Only a flush of the file itself tells of acknowledged writes that were lost.
        file.flush().await.doing(&doing)?;
        file.close().await.doing(&doing)?;
        Ok(following)
    }

    async fn wait_for_all_but(&mut self, left: usize, under_way: &mut JoinSet<Written>, doing: &str) -> Result {
        while under_way.len() > left
            && let Some(written) = under_way.join_next().await
        {
            if let bytes @ 1.. = written.unwrap_or_else(|error| Err(ErrorKind::Io(error.to_string()))).doing(doing)? {
                self.floor.admit(bytes).await?;
            }
        }
        Ok(())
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

/// With the bytes that the floor has yet to admit.
type Written = std::result::Result<u64, ErrorKind>;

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
