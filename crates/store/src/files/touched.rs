//! What a checkpoint has written and has yet to sync and to name.
//!
//! Guarantees: however many chunks it writes, it holds only a few files open. Must not know: what was written.

use crate::disk::{Disk, WriteBack};
use crate::error::{IoContext, Result};
use crate::files::chunk_file::{NEW_SUFFIX, OpenChunk};
use crate::incoming::IncomingFile;
use crate::mutants::{Mutant, planted};
use crate::plan::{FILES_SYNCED_ONE_BY_ONE, QUEUED_BLOCKS};
use crate::region::Region;
use crate::shared_syncs::SharedDisk;
use crate::superblock::INCOMING_DIR;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Above this many directories with new names, one syncfs is cheaper. The first sync commits them all, and the others cost little.
const DIRECTORIES_SYNCED_ONE_BY_ONE: usize = 64;

/// A chunk's next file, before it has the chunk's name.
pub(super) enum NewFile<D: Disk> {
    Made(Region<D::File>),
    Adopted(Arc<IncomingFile<D>>),
}

impl<D: Disk> NewFile<D> {
    pub(super) fn file(&self) -> &Region<D::File> {
        match self {
            Self::Made(file) => file,
            Self::Adopted(incoming) => &incoming.segment.file,
        }
    }
}

/// The name that a new file gets once it is synced.
struct NewName<D: Disk> {
    path: String,
    adopted: Option<Arc<IncomingFile<D>>>,
}

pub(super) struct Touched<D: Disk> {
    /// Changed in place, and new. Both lists are complete only while `written` is small enough for a sync of each.
    old_files: Vec<Arc<OpenChunk<D>>>,
    new_files: Vec<NewFile<D>>,
    written: usize,
    names: Vec<NewName<D>>,
    /// Directories that have lost a file.
    pub removed: BTreeSet<String>,
    /// A directory was made or removed.
    pub trees_changed: bool,
    /// Written since the disk was last waited for.
    queued_blocks: usize,
}

impl<D: Disk> Touched<D> {
    pub(super) const fn new(trees_changed: bool) -> Self {
        Self {
            old_files: Vec::new(),
            new_files: Vec::new(),
            written: 0,
            names: Vec::new(),
            removed: BTreeSet::new(),
            trees_changed,
            queued_blocks: 0,
        }
    }

    pub(super) fn add_old(&mut self, open: Arc<OpenChunk<D>>, blocks: usize) -> std::io::Result<()> {
        self.write_back(&open.file, blocks)?;
        if self.written <= FILES_SYNCED_ONE_BY_ONE {
            self.old_files.push(open);
        }
        Ok(())
    }

    pub(super) fn add_new(&mut self, new: NewFile<D>, path: String, blocks: usize) -> std::io::Result<()> {
        self.write_back(new.file(), blocks)?;
        let adopted = if let NewFile::Adopted(incoming) = &new { Some(Arc::clone(incoming)) } else { None };
        self.names.push(NewName { path, adopted });
        if self.written <= FILES_SYNCED_ONE_BY_ONE {
            self.new_files.push(new);
        }
        Ok(())
    }

    fn write_back(&mut self, file: &Region<D::File>, blocks: usize) -> std::io::Result<()> {
        self.written += 1;
        // The trailer counts too.
        self.queued_blocks += blocks + 1;
        if self.queued_blocks < QUEUED_BLOCKS {
            return file.write_back(WriteBack::Begin);
        }
        self.queued_blocks = 0;
        file.write_back(WriteBack::Finish)
    }

    fn give_names(&self, disk: &SharedDisk<D>) -> Result<()> {
        self.names.iter().try_for_each(|NewName { path, adopted }| {
            match adopted {
                None => disk.rename(&format!("{path}{NEW_SUFFIX}"), path),
                Some(incoming) => disk.rename(&incoming.path, path).map(|()| incoming.note_adopted()),
            }
            .during("renaming a chunk file")
        })
    }

    /// One syncfs at most, unless very many directories get new files. A second one would also wait for all that was written meanwhile.
    pub(super) fn sync(&mut self, disk: &SharedDisk<D>) -> Result<()> {
        if planted(Mutant::TrimBeforeTrailerSync) {
            return self.give_names(disk);
        }
        let mut dirs = std::mem::take(&mut self.removed);
        // A file must not leave its name for a directory that a loss of power takes away.
        if self.trees_changed || self.written + dirs.len() > FILES_SYNCED_ONE_BY_ONE {
            disk.sync_all().during("syncing chunk files")?;
            dirs.clear();
        } else {
            for open in &self.old_files {
                open.file.sync().during("syncing a chunk file")?;
            }
            for (new, name) in self.new_files.iter().zip(&self.names) {
                new.file().sync().during(&name.path)?;
            }
        }
        self.give_names(disk)?;
        if planted(Mutant::SkipNameSync) {
            return Ok(());
        }
        dirs.extend(self.names.iter().map(|name| crate::disk::parent(&name.path).to_owned()));
        if dirs.len() > DIRECTORIES_SYNCED_ONE_BY_ONE {
            return disk.sync_all().during("syncing chunk files' names");
        }
        // The old names last, so that no file is without one.
        let adopts = self.names.iter().any(|name| name.adopted.is_some());
        let mut dirs = dirs.iter().map(String::as_str).chain(adopts.then_some(INCOMING_DIR));
        dirs.try_for_each(|dir| disk.sync_dir(dir).during("syncing chunk files' names"))
    }
}
