//! How a client finds the export: the answers of MOUNT.

use crate::export::Export;
use crate::names::Place;
use crate::results::{Results, Status};
use weft_types::FileKind;

const AUTH_SYS: u32 = 1;

impl Export {
    pub fn exports(&self) -> Results {
        Results::of(|out| {
            out.bool(true).opaque(format!("/{}", self.settings.name).as_bytes());
            self.settings
                .clients
                .iter()
                .fold(out, |out, client| out.bool(true).opaque(client.as_bytes()))
                .bool(false)
                .bool(false)
        })
    }

    /// `/NAME`, or a directory below it.
    pub async fn mount(&self, path: &[u8]) -> Result<Results, Status> {
        let mut names = path.split(|byte| *byte == b'/').filter(|name| !name.is_empty());
        if names.next() != Some(self.settings.name.as_bytes()) {
            return Err(Status::NOT_FOUND);
        }
        let mut directory = self.settings.root;
        for name in names {
            let found = self.find(Place { directory, name }).await?;
            directory = (found.kind == FileKind::Directory).then_some(found.inode).ok_or(Status::NOT_DIRECTORY)?;
        }
        Ok(Results::ok(|out| out.opaque(&self.handles.of(directory)).words(&[1, AUTH_SYS])))
    }
}
