//! What the modes of files allow a caller, as on Linux. The client's host vouches for the user; root may do everything. PURE.

use crate::results::Status;
use weft_proto::namespace::{AttributeChange, Credentials, TimeChange};
use weft_types::{Attributes, FileKind};

pub const READ: u16 = 4;
pub const WRITE: u16 = 2;
pub const EXECUTE: u16 = 1;
const SET_GID: u16 = 0o2000;
const STICKY: u16 = 0o1000;

#[derive(Clone, Debug)]
pub struct Caller {
    pub uid: u32,
    pub gid: u32,
    pub groups: Vec<u32>,
}

impl Caller {
    pub const NOBODY: Self = Self { uid: 65_534, gid: 65_534, groups: Vec::new() };

    pub const fn is_root(&self) -> bool {
        self.uid == 0
    }

    /// The client has applied its umask.
    pub const fn credentials(&self) -> Credentials {
        Credentials { uid: self.uid, gid: self.gid, umask: 0 }
    }

    fn is_in(&self, gid: u32) -> bool {
        self.is_root() || self.gid == gid || self.groups.contains(&gid)
    }

    const fn owns(&self, file: &Attributes) -> bool {
        self.is_root() || self.uid == file.uid
    }

    pub fn has(&self, rights: u16, file: &Attributes) -> bool {
        let granted = match () {
            () if self.is_root() => {
                READ | WRITE | u16::from(file.kind == FileKind::Directory || file.mode & 0o111 != 0)
            }
            () if self.uid == file.uid => file.mode >> 6,
            () if self.is_in(file.gid) => file.mode >> 3,
            () => file.mode,
        };
        granted & rights == rights
    }

    pub fn needs(&self, rights: u16, file: &Attributes) -> Result<(), Status> {
        if self.has(rights, file) { Ok(()) } else { Err(Status::ACCESS) }
    }

    /// For READ, WRITE and truncation. The server does not see opens, so an owner may use a file whose mode has changed since.
    pub fn needs_for_data(&self, rights: u16, file: &Attributes) -> Result<(), Status> {
        match file.kind {
            FileKind::Regular if self.owns(file) || rights == READ && self.has(EXECUTE, file) => Ok(()),
            FileKind::Regular => self.needs(rights, file),
            FileKind::Directory => Err(Status::IS_DIRECTORY),
            _ => Err(Status::INVALID),
        }
    }

    /// Beyond the right to change the directory.
    pub const fn may_remove(&self, file: &Attributes, directory: &Attributes) -> Result<(), Status> {
        if directory.mode & STICKY == 0 || self.owns(file) || self.owns(directory) {
            Ok(())
        } else {
            Err(Status::NOT_PERMITTED)
        }
    }

    /// The mode that a file of this group gets.
    pub fn mode_in(&self, gid: u32, mode: u16) -> u16 {
        if self.is_in(gid) { mode } else { mode & !SET_GID }
    }

    /// The change as it is made.
    pub fn may_change(&self, file: &Attributes, change: &AttributeChange) -> Result<AttributeChange, Status> {
        let times = [change.accessed, change.modified];
        let is_of_owner = change.mode.is_some()
            || change.uid.or(change.gid).is_some()
            || times.iter().any(|time| matches!(time, Some(TimeChange::To(_))));
        let gives_away = change.uid.is_some_and(|uid| uid != file.uid && !self.is_root())
            || change.gid.is_some_and(|gid| gid != file.gid && !self.is_in(gid));
        if is_of_owner && !self.owns(file) || gives_away {
            return Err(Status::NOT_PERMITTED);
        }
        if change.size_bytes.is_some() {
            self.needs_for_data(WRITE, file)?;
        }
        if times.contains(&Some(TimeChange::Now)) && !self.owns(file) {
            self.needs(WRITE, file)?;
        }
        Ok(AttributeChange {
            mode: change.mode.map(|mode| self.mode_in(change.gid.unwrap_or(file.gid), mode)),
            ..change.clone()
        })
    }
}
