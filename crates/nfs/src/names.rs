//! The procedures that look up, make, move and remove names.
//!
//! Guarantees: an exclusive create gives a file its name and its verifier in one step, so a client that repeats it at another gateway
//! finds its own file (design 11.5).

use crate::call::Creation;
use crate::export::{Export, is_hidden};
use crate::mutants::{Mutant, planted};
use crate::results::{Results, Status};
use crate::rights::{Caller, EXECUTE, WRITE};
use std::net::IpAddr;
use weft_client::Access;
use weft_export::{Use, WHOLE_DISK};
use weft_proto::namespace::{AttributeChange, NO_NAME, NewInode, RenameMode, XattrMode};
use weft_types::limits::MAX_NAME_BYTES;
use weft_types::{Attributes, ErrorKind, FileKind, InodeNumber};

const VERIFIER_ATTRIBUTE: &[u8] = b"trusted.weft.nfs-verifier";

/// A name in a directory.
#[derive(Clone, Copy)]
pub struct Place<'a> {
    pub directory: InodeNumber,
    pub name: &'a [u8],
}

impl Place<'_> {
    /// `of_dots` is the status for `.` and `..`.
    fn check(self, of_dots: Status) -> Result<(), Status> {
        match self.name {
            b"." | b".." => Err(of_dots),
            name if name.len() > MAX_NAME_BYTES => Err(Status::NAME_TOO_LONG),
            name if name.is_empty() || name.contains(&b'/') || name.contains(&0) || is_hidden(self.directory, name) => {
                Err(Status::ACCESS)
            }
            _ => Ok(()),
        }
    }
}

impl Export {
    pub async fn find(&self, place: Place<'_>) -> Result<Attributes, Status> {
        match place.name {
            b"." => self.attributes(place.directory).await,
            b".." => self.attributes(self.parent(place.directory).await?).await,
            name if is_hidden(place.directory, name) => Err(Status::NOT_FOUND),
            name => {
                place.check(Status::INVALID)?;
                Ok(self.client().lookup(place.directory, name).await?.attributes)
            }
        }
    }

    pub async fn lookup(&self, caller: &Caller, place: Place<'_>) -> Result<Results, Status> {
        let (directory, file) = (self.directory(place.directory, caller, EXECUTE).await?, self.find(place).await?);
        Ok(Results::ok(|out| {
            out.opaque(&self.handles.of(file.inode))
                .current(&file, self.file_system)
                .current(&directory, self.file_system)
        }))
    }

    pub async fn create(
        &self,
        caller: &Caller,
        host: IpAddr,
        place: Place<'_>,
        creation: &Creation,
        wanted: &AttributeChange,
    ) -> Result<Results, Status> {
        place.check(Status::EXISTS)?;
        let directory = self.directory(place.directory, caller, WRITE | EXECUTE).await?;
        let make = async |new: &NewInode| {
            let group = if directory.mode & 0o2000 == 0 { caller.gid } else { directory.gid };
            let mode =
                caller.mode_in(group, wanted.mode.unwrap_or(if *new == NewInode::Directory { 0o700 } else { 0o600 }));
            let mode = if matches!(new, NewInode::Symlink { .. }) { 0o777 } else { mode };
            let file = self
                .client()
                .create(place.directory, place.name, new.clone(), mode, caller.credentials())
                .await?
                .attributes;
            let size_bytes = wanted.size_bytes.filter(|bytes| *bytes > 0 && file.kind == FileKind::Regular);
            let (uid, gid) = (
                wanted.uid.filter(|uid| *uid != file.uid && caller.is_root()),
                wanted.gid.filter(|gid| *gid != file.gid),
            );
            self.change(caller, file, &AttributeChange { mode: None, size_bytes, uid, gid, ..wanted.clone() }).await
        };
        let file = match creation {
            Creation::Unsupported => return Err(Status::BAD_TYPE),
            Creation::New(NewInode::Device { kind: FileKind::BlockDevice | FileKind::CharacterDevice, .. })
                if !caller.is_root() =>
            {
                return Err(Status::NOT_PERMITTED);
            }
            Creation::New(new) => make(new).await?,
            Creation::Exclusive { verifier } => {
                self.create_exclusively(caller, place, format!("{host} {verifier:x}").as_bytes()).await?
            }
            Creation::Unchecked => match make(&NewInode::Regular).await {
                Err(Status::EXISTS) => self.take_existing(caller, place, wanted.size_bytes).await?,
                made => made?,
            },
        };
        Ok(Results::ok(|out| {
            out.bool(true).opaque(&self.handles.of(file.inode)).current(&file, self.file_system).changed()
        }))
    }

    async fn take_existing(
        &self,
        caller: &Caller,
        place: Place<'_>,
        size_bytes: Option<u64>,
    ) -> Result<Attributes, Status> {
        let file = Some(self.find(place).await?).filter(|file| file.kind == FileKind::Regular).ok_or(Status::EXISTS)?;
        let _alone = self.disks.get(file.inode).queue(WHOLE_DISK, Use::Write).start().await;
        self.change(caller, file, &AttributeChange { size_bytes, ..AttributeChange::default() }).await
    }

    async fn create_exclusively(
        &self,
        caller: &Caller,
        place: Place<'_>,
        verifier: &[u8],
    ) -> Result<Attributes, Status> {
        let client = self.client();
        let (draft, open) =
            client.create_file(place.directory, NO_NAME, 0o600, caller.credentials(), Access::Read).await?;
        if !planted(Mutant::ForgetVerifier) {
            client.set_xattr(draft.attributes.inode, VERIFIER_ATTRIBUTE, verifier, XattrMode::Create).await?;
        }
        let linked = client.link(draft.attributes.inode, place.directory, place.name).await;
        open.close().await?;
        if linked != Err(ErrorKind::Exists) {
            return Ok(linked?.attributes);
        }
        // If the file in the way is removed meanwhile, it was there all the same.
        let found = self.find(place).await.map_err(|_| Status::EXISTS)?;
        let is_own = client.get_xattr(found.inode, VERIFIER_ATTRIBUTE).await.is_ok_and(|stored| stored == verifier);
        if is_own { Ok(found) } else { Err(Status::EXISTS) }
    }

    /// The file at a name that the caller may take away.
    async fn removable(&self, caller: &Caller, place: Place<'_>) -> Result<Attributes, Status> {
        place.check(Status::INVALID)?;
        let (directory, file) =
            (self.directory(place.directory, caller, WRITE | EXECUTE).await?, self.find(place).await?);
        caller.may_remove(&file, &directory)?;
        self.check_unused(&file).await.map(|()| file)
    }

    /// The space of a deleted file is free only when it is closed.
    async fn lost_a_name(&self, inode: InodeNumber) {
        self.forget(inode);
        self.disks.close(inode).await;
    }

    pub async fn remove(&self, caller: &Caller, place: Place<'_>) -> Result<Results, Status> {
        let file = self.removable(caller, place).await?;
        self.client().unlink(place.directory, place.name).await?;
        self.lost_a_name(file.inode).await;
        Ok(Results::ok(|out| out.changed()))
    }

    pub async fn remove_directory(&self, caller: &Caller, place: Place<'_>) -> Result<Results, Status> {
        self.removable(caller, place).await?;
        self.client().remove_directory(place.directory, place.name).await?;
        Ok(Results::ok(|out| out.changed()))
    }

    pub async fn rename(&self, caller: &Caller, from: Place<'_>, to: Place<'_>) -> Result<Results, Status> {
        let file = self.removable(caller, from).await?;
        let replaced = match self.removable(caller, to).await {
            Err(Status::NOT_FOUND) => None,
            found => Some(found?.inode),
        };
        if file.kind == FileKind::Directory && from.directory != to.directory {
            caller.needs(WRITE, &file)?;
        }
        self.client().rename(from.directory, from.name, to.directory, to.name, RenameMode::Replace).await?;
        self.forget(file.inode);
        if let Some(replaced) = replaced {
            self.lost_a_name(replaced).await;
        }
        Ok(Results::ok(|out| out.changed().changed()))
    }

    pub async fn link(&self, caller: &Caller, inode: InodeNumber, to: Place<'_>) -> Result<Results, Status> {
        to.check(Status::EXISTS)?;
        self.attributes(inode).await?;
        self.directory(to.directory, caller, WRITE | EXECUTE).await?;
        let file = self.client().link(inode, to.directory, to.name).await?.attributes;
        self.forget(inode);
        Ok(Results::ok(|out| out.current(&file, self.file_system).changed()))
    }
}
