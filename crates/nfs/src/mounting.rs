//! How a client finds the export: the portmapper's answers, and those of MOUNT.

use crate::call::{MOUNT, NFS};
use crate::export::Export;
use crate::names::Place;
use crate::results::{Results, Status};
use weft_types::FileKind;

const TCP: u32 = 6;
const AUTH_SYS: u32 = 1;

impl Export {
    pub fn port(&self, program: u32, version: u32, protocol: u32) -> Results {
        let is_served = matches!((program, version, protocol), (NFS | MOUNT, 3, TCP));
        Results::of(|out| out.u32(if is_served { self.settings.port.into() } else { 0 }))
    }

    pub fn ports(&self) -> Results {
        Results::of(|out| {
            [NFS, MOUNT]
                .iter()
                .fold(out, |out, program| out.words(&[1, *program, 3, TCP, self.settings.port.into()]))
                .bool(false)
        })
    }

    pub fn exports(&self) -> Results {
        Results::of(|out| out.bool(true).opaque(format!("/{}", self.settings.name).as_bytes()).bool(false).bool(false))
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
