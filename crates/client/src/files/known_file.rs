//! What this session knows of a file that it has open: how long it is, which contents it has, when it was written, and which other
//! hosts know that.
//!
//! Responsible for: taking in what records, other hosts and own writes say, and telling other hosts how long the file is.
//! Guarantees: a size that somebody else made is news to the kernel too (design 7, "The kernel's cached size"); other hosts know of growth
//! before `until_readers_know` returns (decision 0035). Must not know: who may make the file longer, handles.

use super::requests::{layered_record, record_of, tell_growth};
use crate::core::readers::Moment;
use crate::core::retry::pause;
use crate::core::{CapUse, Extension, FileSize, Life, Readers};
use crate::session::Session;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use tokio::sync::Mutex;
use weft_proto::control::{self, ToldSize};
use weft_proto::namespace::{FileRecord, OtherSessions, Query};
use weft_types::{Attributes, ErrorKind, InodeNumber, Lineage, Timestamp, TruncateGeneration};

/// The metadata group raises a generation before any placement group hears of it, so one question is enough; more than
/// a few means that something is wrong.
const MAX_REFRESHES: u32 = 20;

/// What a record told about a file's size.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum News {
    Nothing,
    /// It is another one than this session knew.
    Size,
}

pub struct KnownFile<S> {
    pub session: Rc<S>,
    pub inode: InodeNumber,
    /// `None` until the metadata group has answered the open, and after the close.
    size: RefCell<Option<FileSize>>,
    /// How far the writes of a silent host have reached. Only readers use it: a write of that host may yet fail, and leave the file shorter.
    reached: Cell<Option<(Life, u64)>>,
    /// What lies below the object, and in which life of the contents.
    lineage: RefCell<Option<(Life, Lineage)>>,
    /// Other hosts that read what this session writes.
    readers: RefCell<Readers>,
    /// Held while they are told of a size: growths that come meanwhile are told as one.
    telling: Mutex<()>,
    /// Time of the newest write elsewhere after which the kernel was told to forget its pages.
    written_elsewhere: Cell<Option<Timestamp>>,
    /// Time of the last write that the metadata group does not know.
    written_at: Cell<Option<Timestamp>>,
    /// The file may have become longer elsewhere without this session having heard of it.
    pub missed: Cell<bool>,
    /// Permission bits, as of the newest record.
    mode: Cell<u16>,
    /// Held over every request that tells the metadata group size and times.
    pub commits: Mutex<()>,
}

/// Size and times as they were before the metadata group was told of them.
#[derive(Clone, Copy)]
pub struct Written {
    pub life: Life,
    pub size_bytes: u64,
    /// The size, if the metadata group does not know it.
    pub uncommitted_bytes: Option<u64>,
    /// Time of the last write, if the metadata group does not know it.
    pub at: Option<Timestamp>,
}

impl<S: Session> KnownFile<S> {
    pub fn new(session: &Rc<S>, inode: InodeNumber) -> Self {
        Self {
            session: Rc::clone(session),
            inode,
            size: RefCell::default(),
            reached: Cell::new(None),
            lineage: RefCell::default(),
            readers: RefCell::default(),
            telling: Mutex::new(()),
            written_elsewhere: Cell::new(None),
            written_at: Cell::new(None),
            missed: Cell::new(false),
            mode: Cell::new(0),
            commits: Mutex::new(()),
        }
    }

    /// Permission bits as this session last heard of them.
    pub fn mode(&self) -> u16 {
        self.mode.get()
    }

    /// Contents that the session works on now.
    pub fn life(&self) -> Result<Life, ErrorKind> {
        self.size.borrow().as_ref().map(FileSize::life).ok_or(ErrorKind::Stale)
    }

    pub fn size_bytes(&self) -> u64 {
        self.size.borrow().as_ref().map_or(0, FileSize::live)
    }

    /// Where reads end.
    pub fn readable_bytes(&self) -> u64 {
        let reached = self.reached.get().filter(|(life, _)| self.life() == Ok(*life));
        self.size_bytes().max(reached.map_or(0, |(_, bytes)| bytes))
    }

    /// What came with a record from [`super::requests::sized_record`].
    pub fn set_reached(&self, record: &FileRecord, reached_bytes: Option<u64>) {
        let life = Life { object: record.object, generation: record.generation };
        self.reached.set(reached_bytes.map(|bytes| (life, bytes)));
    }

    /// What a record says.
    pub fn learned(&self, record: &FileRecord) {
        if self.take(record) == News::Size {
            self.session.invalidate(self.inode);
        }
    }

    /// What a record says that was asked for while the file was open: it may have been closed since.
    pub fn looked_at(&self, record: &FileRecord) {
        if self.size.borrow().is_some() {
            self.learned(record);
        }
    }

    /// What a record says that goes to the kernel in an answer. The kernel is not told besides: it takes no size from an
    /// answer that a notice overtakes, and would go on with the old one.
    pub fn answering(&self, record: &FileRecord) {
        self.take(record);
    }

    fn take(&self, record: &FileRecord) -> News {
        self.mode.set(record.attributes.mode);
        let mut size = self.size.borrow_mut();
        let Some(size) = size.as_mut() else {
            *size = Some(FileSize::new(record));
            return News::Nothing;
        };
        let before = size.live();
        size.learned(record);
        if size.live() > before {
            self.readers.borrow_mut().grown_elsewhere(size.life(), before);
        }
        if size.live() == before { News::Nothing } else { News::Size }
    }

    /// The session has the file open no more.
    pub fn closed(&self) {
        self.readers.borrow_mut().closed();
        self.size.replace(None);
        self.reached.set(None);
        self.lineage.replace(None);
    }

    /// What stat shows: sizes and times of this session that the metadata group has not heard of.
    pub fn amend(&self, attributes: &mut Attributes) {
        attributes.size_bytes = self.readable_bytes();
        if let Some(written_at) = self.written_at.get() {
            attributes.modified = attributes.modified.max(written_at);
            attributes.changed = attributes.changed.max(written_at);
        }
    }

    /// The file was written now.
    pub fn touched(&self) {
        if self.written_at.replace(Some(self.session.wall_clock())).is_none() {
            self.log_written();
        }
    }

    fn log_written(&self) {
        let written = self.written().filter(|written| written.at.is_some() || written.uncommitted_bytes.is_some());
        let uncommitted = written.map(|written| (written.life.generation, written.uncommitted_bytes.unwrap_or(0)));
        self.session.log_written(self.inode, uncommitted);
    }

    /// Bytes up to `end` were acknowledged. `cap` is asked for only if that makes the file longer.
    pub fn extended(&self, life: Life, end: u64, cap: impl FnOnce() -> CapUse) -> Result<Extension, ErrorKind> {
        let mut size = self.size.borrow_mut();
        let size = size.as_mut().ok_or(ErrorKind::Stale)?;
        if end <= size.live() {
            return Ok(Extension::Covered);
        }
        let extension = size.wrote(life, end, cap());
        if extension == Extension::Remembered {
            self.session.log_written(self.inode, size.uncommitted());
        }
        Ok(extension)
    }

    /// `None` when the file is not open.
    pub fn written(&self) -> Option<Written> {
        let size = self.size.borrow();
        let size = size.as_ref()?;
        let uncommitted_bytes = size.uncommitted().map(|(_, size_bytes)| size_bytes);
        Some(Written { life: size.life(), size_bytes: size.live(), uncommitted_bytes, at: self.written_at.get() })
    }

    /// The metadata group has this size.
    pub fn size_committed(&self, generation: TruncateGeneration, size_bytes: u64) {
        if let Some(size) = self.size.borrow_mut().as_mut() {
            size.committed(generation, size_bytes);
        }
    }

    /// The metadata group has size and time. Until then the time was kept here, so that a stat meanwhile showed it; a later
    /// write may have set a newer one.
    pub fn committed(&self, written: &Written) {
        self.size_committed(written.life.generation, written.size_bytes);
        if self.written_at.get() == written.at {
            self.written_at.set(None);
        }
        self.log_written();
    }

    /// Whether there is something that others do not know, or that this session may not know.
    pub fn is_behind(&self) -> bool {
        self.written_at.get().is_some() || self.missed.get()
    }

    /// Now, for `may_grow`.
    pub fn moment(&self) -> Moment {
        self.readers.borrow().moment()
    }

    /// The session has room to make the file longer. `asked`: when it asked for it.
    pub fn may_grow(&self, asked: Moment, others: OtherSessions, record: &FileRecord) {
        let readers = match others {
            OtherSessions::NothingToSay => control::Readers::Nobody,
            OtherSessions::Told => control::Readers::Others,
        };
        let life = Life { object: record.object, generation: record.generation };
        self.readers.borrow_mut().granted(asked, readers, life, record.attributes.size_bytes);
    }

    fn told_size(&self) -> Option<ToldSize> {
        let written = self.written()?;
        let Life { object, generation } = written.life;
        Some(ToldSize { object, generation, size_bytes: written.size_bytes, written: written.at })
    }

    /// Another session asks how long the file is. It may have opened the file just now: from here on it hears of every growth.
    pub fn asked(&self) -> Option<ToldSize> {
        let told = self.told_size()?;
        self.readers.borrow_mut().asked(life_of(&told), told.size_bytes);
        Some(told)
    }

    /// Other hosts that have the file open would find its end before what was written (docs/SEMANTICS.md S3.1): they are told first.
    pub async fn until_readers_know(&self, life: Life, end: u64) -> Result<(), ErrorKind> {
        if self.readers.borrow().know(life, end) {
            return Ok(());
        }
        let _one = self.telling.lock().await;
        if self.readers.borrow().know(life, end) {
            return Ok(());
        }
        // Whatever was written by now goes with it.
        Box::pin(self.tell_readers(None)).await
    }

    /// Tells other hosts the size, and the time of a write after which the pages that their kernels have are old.
    pub async fn tell_readers(&self, written: Option<Timestamp>) -> Result<(), ErrorKind> {
        let Some(told) = self.told_size() else { return Ok(()) };
        let asked = self.moment();
        let readers = tell_growth(&*self.session, self.inode, ToldSize { written, ..told }).await?;
        self.readers.borrow_mut().told(asked, readers, life_of(&told), told.size_bytes);
        Ok(())
    }

    /// Another session has made the file longer, or has written to it.
    pub async fn hear_growth(&self, told: &ToldSize) -> Result<(), ErrorKind> {
        let life = life_of(told);
        let Ok(known) = self.life() else {
            // It is being opened, with a size of before.
            self.missed.set(true);
            return Ok(());
        };
        if (life.generation, life.object) > (known.generation, known.object) {
            self.look().await?;
        }
        if let Some(size) = self.size.borrow_mut().as_mut() {
            let before = size.live();
            size.told(life, told.size_bytes);
            if size.live() > before {
                self.readers.borrow_mut().grown_elsewhere(life, before);
            }
        }
        self.show_size().await;
        if told.written.is_some() && self.written_elsewhere.replace(told.written) != told.written {
            self.session.invalidate(self.inode);
        }
        Ok(())
    }

    /// Returns when the kernel believes the file to be as long as it is.
    pub async fn show_size(&self) {
        self.session.show_size(self.inode, self.readable_bytes()).await;
    }

    /// Takes in the metadata group's record.
    pub async fn look(&self) -> Result<(), ErrorKind> {
        let record = Box::pin(record_of(&*self.session, Query::Attributes { inode: self.inode })).await?;
        self.looked_at(&record);
        Ok(())
    }

    /// What lies below the object in one life of the contents. `Stale` when that life is over.
    pub async fn lineage(&self, life: Life) -> Result<Lineage, ErrorKind> {
        if life.object.is_upper() && self.lineage.borrow().as_ref().is_none_or(|(of, _)| *of != life) {
            let (record, lineage) = Box::pin(layered_record(&*self.session, self.inode)).await?;
            // It may have been closed meanwhile.
            self.life()?;
            self.learned_layers(&record, lineage);
        }
        match &*self.lineage.borrow() {
            _ if !life.object.is_upper() => Ok(Lineage::NONE),
            Some((of, lineage)) if *of == life && self.life()? == life => Ok(lineage.clone()),
            _ => Err(ErrorKind::Stale),
        }
    }

    /// What a record says, with the lineage that came with it.
    pub fn learned_layers(&self, record: &FileRecord, lineage: Lineage) {
        self.learned(record);
        let life = Life { object: record.object, generation: record.generation };
        if self.life() == Ok(life) {
            self.lineage.replace(Some((life, lineage)));
        }
    }

    /// The placement groups know of a truncation after `old`: waits until the metadata group tells of it.
    pub async fn refresh_past(&self, old: Life) -> Result<(), ErrorKind> {
        let mut tries = 0u32;
        loop {
            self.look().await?;
            if self.life()? != old {
                return Ok(());
            }
            tries += 1;
            if tries >= MAX_REFRESHES {
                return Err(ErrorKind::Io("the file was truncated, and its new generation is not known".into()));
            }
            self.session.sleep(pause(tries)).await;
        }
    }
}

fn life_of(told: &ToldSize) -> Life {
    Life { object: told.object, generation: told.generation }
}
