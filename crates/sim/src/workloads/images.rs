//! A client that has a few images for itself and knows every byte of them. It takes snapshots and clones, and compares, clones, rolls back to
//! and deletes the snapshots of all clients.
//!
//! Guarantees: a difference is excused only by a flush that tells of a loss, a change that failed, or a forced replica. Must not know: layers.

mod flatten;
pub mod prune;

use super::CHUNK_BYTES;
use super::sim_session::{Files, SimSession};
use crate::failure::Oracle;
use crate::oracles::snapshots::Saved;
use crate::pairs::files::observe;
use crate::world::SECOND;
use std::ops::Range;
use std::rc::Rc;
use weft_client::files::{FileHandle, Snapshots};
use weft_client::{Access, Durability, FlushScope, OpenContents, SizeEffect};
use weft_history::pairs::Work;
use weft_proto::namespace::{Credentials, Mutation, NamespaceReply, Query};
use weft_proto::snapshots::{NewName, NewSnapshot, SealInto, Snapshot, SnapshotChange};
use weft_types::{BLOCK_SIZE, ErrorKind, InodeNumber, RunKind, SnapshotId};

const ROOT: InodeNumber = InodeNumber::ROOT;
const BLOCK: u64 = BLOCK_SIZE as u64;
/// Changes begin within so many blocks of the end of the first chunk, so that they meet.
const AROUND_BLOCKS: u64 = 5;
const MOST_IMAGES: usize = 3;
const MOST_SAVED: usize = 6;
const THINK_MS: u64 = 60;

pub(super) type File = FileHandle<SimSession>;

pub(super) type Done = Result<(), ErrorKind>;

struct Image {
    name: Vec<u8>,
    inode: InodeNumber,
    /// A template is closed while it is cloned.
    file: Option<File>,
    /// `None` after a change of which nobody knows how much happened.
    bytes: Option<Vec<u8>>,
}

/// What anybody does with snapshots.
#[derive(Clone)]
pub(super) struct User {
    pub files: Rc<Files>,
    pub session: Rc<SimSession>,
}

pub fn start(files: &Rc<Files>) {
    let user = User::of(files);
    files.session().spawn(async move {
        let mut images = Vec::new();
        while user.session.goes_on() {
            let _busy = user.session.begins();
            user.judge(user.step(&mut images).await);
            user.session.think(THINK_MS).await;
        }
        let _busy = user.session.begins();
        for image in &mut images {
            user.judge(user.check_image(image).await);
        }
        let all = user.session.ledger.open().taken.saved.clone();
        for saved in all {
            user.judge(user.check_saved(&saved).await);
        }
    });
}

pub(super) async fn read_all(file: &File) -> Result<Vec<u8>, ErrorKind> {
    Ok(file.read(0, 2 * CHUNK_BYTES).await?.to_vec())
}

fn indices(bytes: &Range<u64>) -> Range<usize> {
    bytes.start as usize..bytes.end as usize
}

impl User {
    pub fn of(files: &Rc<Files>) -> Self {
        Self { files: Rc::clone(files), session: Rc::clone(files.session()) }
    }

    /// A user who pauses before each round.
    pub fn start_rounds(files: &Rc<Files>, rounds: usize, think_ms: u64, round: impl AsyncFn(&Self) -> Done + 'static) {
        let user = Self::of(files);
        files.session().spawn(async move {
            for _ in (0..rounds).take_while(|_| user.session.goes_on()) {
                user.session.think(think_ms).await;
                let _busy = user.session.begins();
                user.judge(round(&user).await);
            }
        });
    }

    /// Disks fill, hosts are fenced or give up, and others delete snapshots. Nothing else may go wrong.
    pub fn judge(&self, done: Done) {
        match done {
            Ok(()) | Err(ErrorKind::NoSpace | ErrorKind::TimedOut { .. } | ErrorKind::Fenced | ErrorKind::NotFound) => {
            }
            Err(ErrorKind::Io(_))
                if self.session.ledger.open().good_copy_away_until
                    >= Some(self.session.now().saturating_sub(SECOND)) =>
            {
                self.session.ledger.count("reads failed while the good copy was away")
            }
            // Layers stay while a group is down, and below feature level 14 while a node is.
            Err(ErrorKind::Invalid(why)) if why.contains("layers, which is the most") => {
                self.session.ledger.count("snapshots refused at the most layers")
            }
            Err(error) => {
                self.session.ledger.fail(Oracle::Snapshots, format!("session {} is told: {error}", self.session.who.id))
            }
        }
    }

    pub fn found_wrong(&self, what: &str) {
        if !self.session.ledger.open().taken.doubtful {
            self.session.ledger.fail(Oracle::Snapshots, format!("session {}: {what}", self.session.who.id));
        }
    }

    fn compare(&self, what: &str, inode: InodeNumber, found: &[u8], expected: &[u8]) {
        if found != expected {
            let at = found.iter().zip(expected).take_while(|(found, expected)| found == expected).count();
            self.found_wrong(&format!(
                "{what} {inode} has {:?} at byte {at}, not {:?}",
                found.get(at),
                expected.get(at)
            ));
        }
    }

    pub async fn open(&self, inode: InodeNumber, access: Access) -> Result<File, ErrorKind> {
        File::open(&self.files, inode, access, OpenContents::Keep).await
    }

    pub async fn find(&self, mut parent: InodeNumber, path: &[Vec<u8>]) -> Result<InodeNumber, ErrorKind> {
        for name in path {
            let NamespaceReply::Record(found) =
                self.session.query(Query::Lookup { parent, name: name.clone() }).await?
            else {
                return Err(ErrorKind::Stale);
            };
            parent = found.attributes.inode;
        }
        Ok(parent)
    }

    pub async fn take(&self, name: &[u8]) -> Result<Snapshot, ErrorKind> {
        let number = self.session.ledger.new_value();
        let new = NewSnapshot { name: format!("s{number}"), id: SnapshotId(number.into()), taken: None };
        let snapshot = Snapshots(&*self.session).take(ROOT, &[name.to_vec()], new).await?;
        self.session.ledger.count("snapshots taken");
        Ok(snapshot)
    }

    /// Tells all clients of a file of a snapshot. Without `bytes` it has to stay what it reads as now.
    pub async fn publish(
        &self,
        snapshot: &Snapshot,
        path: Vec<Vec<u8>>,
        bytes: Option<Vec<u8>>,
    ) -> Result<Rc<Saved>, ErrorKind> {
        let inode = self.find(snapshot.directory, &path).await?;
        let bytes = match bytes {
            Some(bytes) => bytes,
            None => read_all(&self.open(inode, Access::Read).await?).await?,
        };
        let saved = Rc::new(Saved { snapshot: snapshot.name.clone(), path, inode, bytes });
        self.session.ledger.open().taken.saved.push(Rc::clone(&saved));
        Ok(saved)
    }

    async fn change(&self, change: SnapshotChange) -> Done {
        Snapshots(&*self.session).change(change).await.map(drop)
    }

    fn any_saved(&self, suits: impl Fn(&Saved) -> bool) -> Result<Rc<Saved>, ErrorKind> {
        let all: Vec<_> = self.session.ledger.open().taken.saved.iter().filter(|saved| suits(saved)).cloned().collect();
        all.get(self.session.ledger.below(all.len().max(1) as u64) as usize).cloned().ok_or(ErrorKind::NotFound)
    }

    async fn create(&self, name: Vec<u8>) -> Result<Image, ErrorKind> {
        let (_, file) = File::create(&self.files, ROOT, &name, 0o600, Credentials::default(), Access::Write).await?;
        Ok(Image { name, inode: file.inode(), file: Some(file), bytes: Some(Vec::new()) })
    }

    async fn step(&self, images: &mut Vec<Image>) -> Done {
        let ledger = &self.session.ledger;
        let name = format!("image{}", ledger.new_value()).into_bytes();
        if images.is_empty() {
            images.push(self.create(name).await?);
            return Ok(());
        }
        // Mostly the first, so that it has a long history.
        let at = if ledger.chance(60) { 0 } else { ledger.below(images.len() as u64) as usize };
        if images.len() > MOST_IMAGES {
            let name = images.remove(ledger.below(images.len() as u64) as usize).name;
            return self.session.mutate(Mutation::Unlink { parent: ROOT, name }).await.map(drop);
        }
        let image = &mut images[at];
        let is_crowded = ledger.open().taken.saved.len() > MOST_SAVED;
        let flattens = ledger.open().taken.flattens;
        match ledger.below(100) {
            _ if is_crowded => self.delete().await,
            _ if image.bytes.is_none() => self.check_image(image).await,
            0..4 if flattens => self.flatten(image).await,
            0..50 => self.alter(image).await,
            50..62 => self.check_image(image).await,
            62..75 => {
                let snapshot = observe(ledger, Work::Snapshot, image.inode, self.take(&image.name)).await?;
                self.flush(image).await;
                self.publish(&snapshot, snapshot.path.clone(), image.bytes.clone()).await.map(drop)
            }
            75..80 => self.delete().await,
            80..86 => self.check_saved(&*self.any_saved(|_| true)?).await,
            86..92 => self.check_difference().await,
            92..94 => self.roll_back(image).await,
            94..96 => self.close(image).await,
            _ => self.clone_as(name, image).await.map(|clone| images.push(clone)),
        }
    }

    async fn opened(&self, image: &mut Image) -> Result<File, ErrorKind> {
        match &image.file {
            Some(file) => Ok(file.clone()),
            None => Ok(image.file.insert(self.open(image.inode, Access::Write).await?).clone()),
        }
    }

    async fn flush(&self, image: &mut Image) {
        if let Some(file) = &image.file
            && file.flush(FlushScope::DataAndTimes).await.is_err()
        {
            image.bytes = None;
        }
    }

    async fn close(&self, image: &mut Image) -> Done {
        self.flush(image).await;
        match image.file.take() {
            Some(file) => file.close().await,
            None => Ok(()),
        }
    }

    async fn alter(&self, image: &mut Image) -> Done {
        let (ledger, file) = (&self.session.ledger, self.opened(image).await?);
        let Some(mut bytes) = image.bytes.take() else { return Ok(()) };
        let ragged = || if ledger.chance(30) { ledger.below(BLOCK) } else { 0 };
        let start = u64::from(CHUNK_BYTES) - AROUND_BLOCKS * BLOCK + ledger.below(2 * AROUND_BLOCKS) * BLOCK + ragged();
        let range = start..start + (1 + ledger.below(3)) * BLOCK - ragged();
        let within = range.start.min(bytes.len() as u64)..range.end.min(bytes.len() as u64);
        let choice = ledger.below(100);
        self.session.say(|| format!("change {choice} of inode {} at {range:?}", image.inode));
        match choice {
            0..55 => {
                bytes.resize(bytes.len().max(range.end as usize), 0);
                bytes[indices(&range)].fill(1 + ledger.below(255) as u8);
                file.write(start, bytes[indices(&range)].to_vec().into(), Durability::Volume).await?;
            }
            55..77 => {
                bytes[indices(&within)].fill(0);
                file.discard(range).await?;
            }
            77..83 => {
                bytes[indices(&within)].fill(0);
                file.zero(range, SizeEffect::Keep).await?;
            }
            83..91 => file.reserve(range, SizeEffect::Keep).await?,
            _ => {
                bytes.resize(if choice == 99 { 0 } else { range.end as usize }, 0);
                file.truncate(bytes.len() as u64).await?;
            }
        }
        image.bytes = Some(bytes);
        Ok(())
    }

    async fn check_image(&self, image: &mut Image) -> Done {
        let file = self.opened(image).await?;
        if image.bytes.is_none() {
            // A failed write may have left something behind the end.
            file.truncate(0).await?;
            image.bytes = Some(Vec::new());
        }
        let found = read_all(&file).await?;
        if image.bytes.as_ref() != Some(&found) {
            self.flush(image).await;
        }
        if let Some(expected) = &image.bytes {
            self.compare("image", image.inode, &found, expected);
            self.session.ledger.count("images compared");
        }
        Ok(())
    }

    /// As a backup reads it: only where it says that it has data.
    async fn check_saved(&self, saved: &Saved) -> Done {
        let file = self.open(saved.inode, Access::Read).await?;
        if self.session.ledger.chance(5) {
            // Meanwhile the snapshot may be deleted, and the layers below it folded.
            self.session.think(3000).await;
        }
        let mut found = read_all(&file).await?;
        self.compare("snapshot", saved.inode, &found, &saved.bytes);
        let shown = self.files.shown(self.files.known_record(saved.inode).await?).await.attributes;
        if shown.allocated_bytes == 0 && found.iter().any(|byte| *byte != 0) {
            self.found_wrong(&format!("snapshot {} takes no room, so tar would take it for a hole", saved.inode));
        }
        for run in file.presence(0..found.len() as u64).await? {
            found[indices(&run)].fill(0);
        }
        self.compare("a hole of snapshot", saved.inode, &found, &vec![0; found.len()]);
        self.session.ledger.count("snapshots compared");
        file.close().await
    }

    async fn check_difference(&self) -> Done {
        let (later, is_any) = (self.any_saved(|_| true)?, self.session.ledger.chance(30));
        let earlier = self.any_saved(|other| is_any || (other.path == later.path && other.inode != later.inode))?;
        let (_kept, file) =
            (self.open(earlier.inode, Access::Read).await?, self.open(later.inode, Access::Read).await?);
        let mut difference = file.difference_from(Some(earlier.inode)).await?;
        let mut copy = earlier.bytes.clone();
        copy.truncate(difference.kept_bytes as usize);
        copy.resize(file.size_bytes() as usize, 0);
        while !difference.is_done() {
            for change in file.next_changes(&mut difference).await? {
                let part = &mut copy[indices(&change.bytes)];
                match change.kind {
                    RunKind::Data => part.copy_from_slice(&file.read(change.bytes.start, part.len() as u32).await?),
                    RunKind::Zeros => part.fill(0),
                }
            }
        }
        self.compare(&format!("the difference from {} to", earlier.inode), later.inode, &copy, &later.bytes);
        self.session.ledger.count("differences compared");
        Ok(())
    }

    async fn delete(&self) -> Done {
        let name = self.any_saved(|_| true)?.snapshot.clone();
        self.session.ledger.open().taken.saved.retain(|saved| saved.snapshot != name);
        self.change(SnapshotChange::Delete { name }).await
    }

    async fn roll_back(&self, image: &mut Image) -> Done {
        let saved = self.any_saved(|saved| saved.path[0] == image.name)?;
        self.close(image).await?;
        let change = SnapshotChange::RollBack { name: saved.snapshot.clone(), path: saved.path.clone() };
        match observe(&self.session.ledger, Work::Rollback, image.inode, self.change(change)).await {
            // An earlier close has timed out.
            Err(ErrorKind::Busy(_)) => return Ok(()),
            done => done?,
        }
        (image.inode, image.bytes) = (self.find(ROOT, &saved.path).await?, Some(saved.bytes.clone()));
        self.session.ledger.count("images rolled back");
        Ok(())
    }

    async fn clone_as(&self, name: Vec<u8>, image: &mut Image) -> Result<Image, ErrorKind> {
        let to = NewName { parent: ROOT, name: name.clone() };
        let bytes = if self.session.ledger.chance(50) {
            let saved = self.any_saved(|saved| saved.path[0].starts_with(b"image"))?;
            self.change(SnapshotChange::Clone { source: saved.inode, to }).await?;
            Some(saved.bytes.clone())
        } else {
            Snapshots(&*self.session).seal(ROOT, std::slice::from_ref(&image.name), SealInto::Clone(to)).await?;
            self.flush(image).await;
            image.bytes.clone()
        };
        self.session.ledger.count("clones made");
        Ok(Image { inode: self.find(ROOT, std::slice::from_ref(&name)).await?, name, file: None, bytes })
    }
}
