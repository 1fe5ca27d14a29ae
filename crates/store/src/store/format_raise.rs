//! Making a disk ready for incoming files, once in its life.
//!
//! Guarantees: the superblock durably names the format before the directory of incoming files exists, so no earlier release opens a disk that has
//! any. Must not know: what goes into them.

use crate::disk::Disk;
use crate::error::{IoContext, Result};
use crate::incoming::Format;
use crate::mutants::{Mutant, planted};
use crate::shared_syncs::SharedDisk;
use crate::store::Store;
use crate::superblock::{self, INCOMING_DIR, Superblock, VERSION_WITH_INCOMING};

/// Work for any thread.
pub(crate) struct FormatRaise<D: Disk> {
    disk: SharedDisk<D>,
    superblock: Superblock,
}

impl<D: Disk> FormatRaise<D> {
    /// Blocking.
    pub(crate) fn run(&self) -> Result<()> {
        let make_directory =
            || self.disk.make_dirs(INCOMING_DIR).and_then(|()| self.disk.sync_dir("")).during(INCOMING_DIR);
        if planted(Mutant::IncomingBeforeFormat) {
            make_directory()?;
        }
        superblock::raise_version(&self.disk, &self.superblock, VERSION_WITH_INCOMING)?;
        make_directory()
    }
}

impl<D: Disk> Store<D> {
    /// From here on large writes may go past the journal, and no earlier release opens the disk. Blocks the first time. Does nothing while room is short.
    ///
    /// # Errors
    /// When the disk cannot be written to.
    pub fn allow_direct_writes(&mut self) -> Result<()> {
        if !self.may_raise_format() {
            return Ok(());
        }
        self.check()?;
        let raised = self.format_raise().run();
        self.finish_format_raise(raised)
    }

    /// The same, but a store that leaves writes to other threads leaves this to its next sync (design 6.2).
    ///
    /// # Errors
    /// As [`Self::allow_direct_writes`].
    pub fn want_direct_writes(&mut self) -> Result<()> {
        if self.config.backlog_bytes == 0 {
            return self.allow_direct_writes();
        }
        if self.may_raise_format() {
            self.incoming.format = Format::ToBeRaised;
        }
        Ok(())
    }

    /// Incoming slots and files lie on the data device, so each flush would wait for it.
    pub(super) fn is_data_device_slow(&self) -> bool {
        self.has_external_journal() && !planted(Mutant::DirectWritesToSlowDisk)
    }

    fn may_raise_format(&self) -> bool {
        !self.is_data_device_slow()
            && self.incoming.format == Format::Earlier
            && !self.incoming.is_draining
            && self.has_room_for_incoming()
    }

    fn format_raise(&self) -> FormatRaise<D> {
        FormatRaise { disk: self.disk.clone(), superblock: self.superblock }
    }

    /// For a sync that begins.
    pub(crate) fn order_format_raise(&self) -> Option<FormatRaise<D>> {
        (self.incoming.format == Format::ToBeRaised && !self.incoming.is_draining).then(|| self.format_raise())
    }

    /// After a lack of room the owner may ask again. Any other error may be that of a sync (design 4.6).
    pub(crate) fn finish_format_raise(&mut self, raised: Result<()>) -> Result<()> {
        self.incoming.format = match raised {
            Ok(()) => Format::Raised,
            Err(error) if error.is_no_space() => Format::Earlier,
            Err(error) => return Err(self.poison(format!("raising the format failed: {error}"))),
        };
        Ok(())
    }
}
