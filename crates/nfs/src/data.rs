//! READ, WRITE and COMMIT.

use crate::export::Export;
use crate::results::{Results, Status};
use crate::rights::{Caller, READ, WRITE};
use bytes::Bytes;
use weft_client::Access;
use weft_export::Started;
use weft_types::{Attributes, ErrorKind};

const FILE_SYNC: u32 = 2;

/// The file of a handle that has gone is stale.
fn status(error: ErrorKind) -> Status {
    if error == ErrorKind::NotFound { Status::STALE } else { error.into() }
}

fn amended(mut attributes: Attributes, started: &Started) -> Attributes {
    started.disk().opened().into_iter().for_each(|file| file.amend(&mut attributes));
    attributes
}

impl Export {
    pub async fn read(
        &self,
        caller: &Caller,
        started: &Started,
        offset: u64,
        length_bytes: usize,
    ) -> Result<Results, Status> {
        let attributes = self.recent_attributes(started.disk().inode()).await?;
        caller.needs_for_data(READ, &attributes)?;
        let data = started.read(offset, length_bytes).await.map_err(status)?;
        let (attributes, count) = (amended(attributes, started), data.len() as u32);
        let is_at_end = offset.saturating_add(count.into()) >= attributes.size_bytes;
        Ok(Results {
            data,
            ..Results::ok(|out| out.current(&attributes, self.file_system).u32(count).bool(is_at_end).u32(count))
        })
    }

    pub async fn write(&self, caller: &Caller, started: &Started, offset: u64, data: Bytes) -> Result<Results, Status> {
        const SET_IDS: u16 = 0o6000;
        let (inode, count) = (started.disk().inode(), data.len() as u32);
        let mut attributes = self.recent_attributes(inode).await?;
        caller.needs_for_data(WRITE, &attributes)?;
        if attributes.mode & SET_IDS != 0 && !caller.is_root() {
            Box::pin(started.disk().file(Access::Write).await.map_err(status)?.drop_set_id()).await?;
            self.forget(inode);
            attributes = self.recent_attributes(inode).await?;
        }
        let is_longer = offset.saturating_add(count.into()) > attributes.size_bytes;
        started.write(offset, data).await.map_err(status)?;
        if is_longer {
            // FILE_SYNC covers the size too.
            Box::pin(started.disk().file(Access::Write).await?.publish_size()).await.map_err(status)?;
        }
        let attributes = amended(attributes, started);
        Ok(Results::ok(|out| {
            out.changed_to(&attributes, self.file_system).words(&[count, FILE_SYNC]).u64(self.verifier())
        }))
    }

    /// Every write that was answered is on the disks.
    pub fn commit(&self) -> Results {
        Results::ok(|out| out.changed().u64(self.verifier()))
    }

    fn verifier(&self) -> u64 {
        self.client().session().0
    }
}
