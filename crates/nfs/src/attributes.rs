//! The procedures on the attributes of a file, and on those of the file system.

use crate::export::Export;
use crate::results::{Results, Status, on_the_wire};
use crate::rights::{Caller, EXECUTE, READ, WRITE};
use weft_export::Permission;
use weft_proto::namespace::AttributeChange;
use weft_types::limits::{MAX_FILE_BYTES, MAX_IO_BYTES, MAX_LINKS, MAX_NAME_BYTES};
use weft_types::{Attributes, BLOCK_SIZE, FileKind, InodeNumber, Timestamp};

impl Export {
    pub async fn get_attributes(&self, inode: InodeNumber) -> Result<Results, Status> {
        let attributes = self.attributes(inode).await?;
        Ok(Results::ok(|out| out.attributes(&attributes, self.file_system)))
    }

    pub async fn set_attributes(
        &self,
        caller: &Caller,
        inode: InodeNumber,
        change: &AttributeChange,
        if_changed_at: Option<Timestamp>,
    ) -> Result<Results, Status> {
        let before = self.attributes(inode).await?;
        if if_changed_at.is_some_and(|time| on_the_wire(time) != on_the_wire(before.changed)) {
            return Err(Status::NOT_IN_SYNC);
        }
        let after = self.change(caller, before, change).await?;
        Ok(Results::ok(|out| out.changed_to(&after, self.file_system)))
    }

    pub async fn change(
        &self,
        caller: &Caller,
        file: Attributes,
        change: &AttributeChange,
    ) -> Result<Attributes, Status> {
        let mut change = caller.may_change(&file, change)?;
        if change == AttributeChange::default() {
            return Ok(file);
        }
        if change.size_bytes.is_some_and(|size_bytes| size_bytes < file.size_bytes) {
            self.check_unused(&file).await?;
        }
        if change.size_bytes.is_some() && !caller.is_root() && file.mode & 0o6000 != 0 {
            // As for a write. The set-group-id bit of a file that its group may not execute means something else.
            change.mode = change.mode.or(Some(file.mode & !(0o4000 | (file.mode & 0o010) << 7)));
        }
        let changed = self.client().set_attributes(file.inode, change).await;
        self.forget(file.inode);
        Ok(changed?)
    }

    pub async fn access(&self, caller: &Caller, inode: InodeNumber, asked: u32) -> Result<Results, Status> {
        let file = self.attributes(inode).await?;
        let (to_execute, to_change) = if file.kind == FileKind::Directory {
            ((EXECUTE, 0x02), (WRITE | EXECUTE, 0x1c))
        } else {
            ((EXECUTE, 0x20), (WRITE, 0x0c))
        };
        let needs = [(READ, 0x01), to_execute]
            .into_iter()
            .chain((self.settings.permission == Permission::ReadWrite).then_some(to_change));
        let granted: u32 = needs.filter(|(rights, _)| caller.has(*rights, &file)).map(|(_, bits)| bits).sum();
        Ok(Results::ok(|out| out.current(&file, self.file_system).u32(granted & asked)))
    }

    pub async fn read_link(&self, inode: InodeNumber) -> Result<Results, Status> {
        let (attributes, target) = (self.attributes(inode).await?, self.client().read_link(inode).await?);
        Ok(Results::ok(|out| out.current(&attributes, self.file_system).opaque(&target)))
    }

    pub async fn space(&self, inode: InodeNumber) -> Result<Results, Status> {
        /// The number of files has no fixed limit.
        const FREE_INODES: u64 = 1 << 30;
        let (attributes, space) = (self.attributes(inode).await?, self.client().space().await?);
        let figures = [
            space.total_bytes,
            space.free_bytes,
            space.free_bytes,
            space.inodes + FREE_INODES,
            FREE_INODES,
            FREE_INODES,
        ];
        Ok(Results::ok(|out| {
            figures.into_iter().fold(out.current(&attributes, self.file_system), |out, figure| out.u64(figure)).u32(0)
        }))
    }

    pub async fn information(&self, inode: InodeNumber) -> Result<Results, Status> {
        const LINKS_SYMLINKS_HOMOGENEOUS_AND_SETS_TIMES: u32 = 0x1b;
        let (attributes, transfer) =
            (self.attributes(inode).await?, [MAX_IO_BYTES as u32, MAX_IO_BYTES as u32, BLOCK_SIZE as u32]);
        Ok(Results::ok(|out| {
            out.current(&attributes, self.file_system)
                .words(&transfer)
                .words(&transfer)
                .u32(crate::listing::MAX_PAGE_BYTES as u32);
            out.u64(MAX_FILE_BYTES).words(&[0, 1, LINKS_SYMLINKS_HOMOGENEOUS_AND_SETS_TIMES])
        }))
    }

    pub async fn path_limits(&self, inode: InodeNumber) -> Result<Results, Status> {
        /// Names are never cut, only root gives files away, and case is kept and counts.
        const PROPERTIES: [u32; 4] = [1, 1, 0, 1];
        let attributes = self.attributes(inode).await?;
        Ok(Results::ok(|out| {
            out.current(&attributes, self.file_system).words(&[MAX_LINKS, MAX_NAME_BYTES as u32]).words(&PROPERTIES)
        }))
    }
}
