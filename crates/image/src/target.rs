//! An image outside, to be written: complete under its name or not there at all.
//!
//! The bytes go to `NAME.weft-part` beside it, are synced, and take the name by rename. Its maker keeps that file locked; one that
//! nobody has locked is left of an export that was killed, and is replaced. Only its owner can read a draft.

use crate::kind::{self, Disk};
use crate::qemu::{self, Address, Serve, ServedImage};
use rustix::fs::{CWD, FlockOperation, RenameFlags};
use rustix::io::Errno;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use weft_command::{Failure, Outcome, While};
use weft_types::limits::MAX_NAME_BYTES;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TargetFormat {
    Raw,
    Qcow2,
}

impl From<TargetFormat> for kind::Format {
    fn from(format: TargetFormat) -> Self {
        match format {
            TargetFormat::Raw => Self::Raw,
            TargetFormat::Qcow2 => Self::Qcow2,
        }
    }
}

pub struct Target {
    path: PathBuf,
    draft: PathBuf,
    /// `None` once the draft has become the image.
    writer: Option<Writer>,
    /// Its lock says that somebody works on the draft.
    lock: File,
    /// Of a draft that a later attempt can go on with.
    resumption: Option<Resumption>,
}

/// The draft has its `contents` and the offset up to which it is synced behind the image's last byte.
struct Resumption {
    contents: blake3::Hash,
    size_bytes: u64,
    has_checkpoint: bool,
}

enum Writer {
    Raw(File),
    Served(Box<ServedImage>),
}

impl Target {
    /// # Errors
    /// When the image exists already or cannot be made.
    pub fn create(path: &Path, format: TargetFormat, size_bytes: u64) -> Outcome<Self> {
        if check_regular_target(path)? {
            return Err(exists(path));
        }
        let draft = draft_of(path)?;
        let file = create_draft(&draft).map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => Failure::input(format!(
                "another export writes to {}: wait for it, or choose another name",
                draft.display()
            )),
            ErrorKind::NotFound => Failure::input(format!(
                "could not create {}, because its directory does not exist: create that first",
                path.display()
            )),
            ErrorKind::ReadOnlyFilesystem | ErrorKind::StorageFull => {
                Failure::input(format!("could not create {}: {error}; choose another directory", path.display()))
            }
            _ => Failure::input(format!(
                "could not create {}: {error}; free the name or choose another one",
                draft.display()
            )),
        })?;
        let lock = file.try_clone().doing(format!("open {}", draft.display()))?;
        let mut target = Self { path: path.to_path_buf(), draft, writer: None, lock, resumption: None };
        target.writer = Some(match format {
            TargetFormat::Raw => {
                file.set_len(size_bytes).doing(format!("set the size of {}", target.draft.display()))?;
                Writer::Raw(file)
            }
            TargetFormat::Qcow2 => {
                qemu::create_qcow2(&target.draft, size_bytes)?;
                let length = file.metadata().doing(format!("read {}", target.draft.display()))?.len();
                let whole = Disk { format: kind::Format::Qcow2, part: 0..length };
                let address = Address::of(&target.draft, &target.draft, length, &whole);
                Writer::Served(Box::new(ServedImage::start(&address, Serve::Writable)?))
            }
        });
        Ok(target)
    }

    /// A raw image that goes on from the checkpoint of an earlier attempt with the same `contents`. Returns the offset of that.
    ///
    /// # Errors
    /// As [`Target::create`].
    pub fn resume(path: &Path, size_bytes: u64, contents: &[u8]) -> Outcome<(Self, u64)> {
        let (draft, contents) = (draft_of(path)?, blake3::hash(contents));
        let resumption = |has_checkpoint| Some(Resumption { contents, size_bytes, has_checkpoint });
        if fs::symlink_metadata(path).is_err()
            && let Some((file, done_bytes)) = open_to_resume(&draft, size_bytes, contents)
        {
            let lock = file.try_clone().doing(format!("open {}", draft.display()))?;
            let writer = Some(Writer::Raw(file));
            return Ok((
                Self { path: path.to_path_buf(), draft, writer, lock, resumption: resumption(true) },
                done_bytes,
            ));
        }
        let mut target = Self::create(path, TargetFormat::Raw, size_bytes)?;
        target.resumption = resumption(false);
        Ok((target, 0))
    }

    /// All before `done_bytes` is written. From now on the draft stays after a failure, unless its file system is full.
    ///
    /// # Errors
    /// What the file system says.
    pub fn checkpoint(&mut self, done_bytes: u64) -> Outcome {
        let Some(resumption) = &mut self.resumption else { return Ok(()) };
        let trailer = [&resumption.contents.as_bytes()[..], &done_bytes.to_le_bytes()].concat();
        let saved = self.lock.sync_data().and_then(|()| self.lock.write_all_at(&trailer, resumption.size_bytes));
        resumption.has_checkpoint = saved.is_ok();
        saved.map_err(|error| self.could_not("write", &error))
    }

    /// The file that stays if this attempt ends now.
    #[must_use]
    pub fn kept_draft(&self) -> Option<&Path> {
        self.resumption.as_ref().filter(|resumption| resumption.has_checkpoint).map(|_| self.draft.as_path())
    }

    /// # Errors
    /// What the file system says.
    pub fn write(&mut self, offset: u64, bytes: &[u8]) -> Outcome {
        let written = match &mut self.writer {
            Some(Writer::Raw(file)) => file.write_all_at(bytes, offset),
            Some(Writer::Served(served)) => served.connection.write(offset, bytes),
            None => return Err(Failure::failed("the image is finished already")),
        };
        self.resumption.take_if(|_| written.is_err());
        written.map_err(|error| self.could_not("write", &error))
    }

    /// The group that the image will belong to.
    ///
    /// # Errors
    /// What the file system says.
    pub fn group(&self) -> Outcome<u32> {
        Ok(self.lock.metadata().doing(format!("read {}", self.draft.display()))?.gid())
    }

    fn could_not(&self, what: &str, error: &std::io::Error) -> Failure {
        let path = self.path.display();
        if error.kind() == std::io::ErrorKind::StorageFull {
            return Failure::failed(format!(
                "the file system of {path} is full and nothing was left on it: free some space, or export to another one"
            ));
        }
        Failure::failed(format!("could not {what} {path}: {error}"))
    }

    /// Syncs the draft and gives it its permissions and its name.
    ///
    /// # Errors
    /// What the file system says; then nothing is left behind.
    pub fn finish(mut self, permissions: fs::Permissions) -> Outcome {
        let doing = format!("finish {}", self.draft.display());
        if let Some(Resumption { size_bytes, .. }) = self.resumption.take() {
            self.lock.set_len(size_bytes).doing(&doing)?;
        }
        match self.writer.take() {
            Some(Writer::Raw(file)) => file.sync_all().map_err(|error| self.could_not("finish", &error))?,
            Some(Writer::Served(mut served)) => {
                served.connection.flush().map_err(|error| self.could_not("finish", &error))?;
                served.finish()?;
            }
            None => {}
        }
        self.lock.set_permissions(permissions).doing(&doing)?;
        match rustix::fs::renameat_with(CWD, &self.draft, CWD, &self.path, RenameFlags::NOREPLACE) {
            // NFS and others lack the flag.
            Err(Errno::INVAL | Errno::NOSYS) if fs::symlink_metadata(&self.path).is_err() => {
                fs::rename(&self.draft, &self.path).doing(&doing)?;
            }
            Err(Errno::EXIST | Errno::INVAL | Errno::NOSYS) => return Err(exists(&self.path)),
            renamed => renamed.doing(&doing)?,
        }
        let parent = self.path.parent().filter(|p| !p.as_os_str().is_empty()).unwrap_or(Path::new("."));
        File::open(parent).and_then(|directory| directory.sync_all()).doing(doing)
    }
}

/// Whether a regular file has this name.
///
/// # Errors
/// When the name stands for anything else, which a rename would replace instead of writing to it.
pub fn check_regular_target(path: &Path) -> Outcome<bool> {
    let (shown, found) = (path.display(), fs::symlink_metadata(path));
    Err(Failure::input(match found {
        _ if path.as_os_str() == "-" => {
            "this command does not write to standard output: name a file instead of `-`".to_owned()
        }
        _ if path.is_dir() || path.as_os_str().as_encoded_bytes().ends_with(b"/") => {
            format!("{shown} is no regular file but a directory: add the name of a file")
        }
        Ok(found) if found.is_file() => return Ok(true),
        Ok(found) if found.is_symlink() && path.metadata().ok().is_none_or(|target| target.is_file()) => {
            let target = path.with_file_name(fs::read_link(path).unwrap_or_default());
            format!("{shown} is a symbolic link: name its target {}, or another file", target.display())
        }
        Ok(_) => format!("{shown} is no regular file: name one, and copy it to the device or pipe afterwards"),
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        Err(error) => format!("could not create {shown}: {error}"),
    }))
}

fn exists(path: &Path) -> Failure {
    Failure::input(format!("{} exists already: remove it or choose another name", path.display()))
}

fn draft_of(path: &Path) -> Outcome<PathBuf> {
    const ENDING: &str = ".weft-part";
    let mut name =
        path.file_name().ok_or_else(|| Failure::input(format!("{} names no file", path.display())))?.to_owned();
    if name.len() + ENDING.len() > MAX_NAME_BYTES {
        name = blake3::hash(name.as_encoded_bytes()).to_hex()[..16].into();
    }
    name.push(ENDING);
    Ok(path.with_file_name(name))
}

/// A new, locked file. A leftover is not reused, because another user may own it or have it open. `WouldBlock`: an export works on it.
fn create_draft(draft: &Path) -> io::Result<File> {
    let locked = |file: File| {
        let is_taken = rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) == Err(Errno::AGAIN);
        // Between the open and the lock, another export may have replaced it.
        if is_taken || fs::symlink_metadata(draft)?.ino() != file.metadata()?.ino() {
            return Err(io::Error::from(ErrorKind::WouldBlock));
        }
        Ok(file)
    };
    match OpenOptions::new().write(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(draft) {
        Ok(leftover) => locked(leftover).and_then(|_held| fs::remove_file(draft))?,
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    locked(OpenOptions::new().write(true).create_new(true).mode(0o600).open(draft)?)
}

/// Only a leftover that no other user can have opened.
fn open_to_resume(draft: &Path, size_bytes: u64, contents: blake3::Hash) -> Option<(File, u64)> {
    let file =
        OpenOptions::new().read(true).write(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(draft).ok()?;
    rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive).ok()?;
    let (found, mut trailer) = (file.metadata().ok()?, [0; blake3::OUT_LEN + 8]);
    file.read_exact_at(&mut trailer, size_bytes).ok()?;
    let (hash, done_bytes) = trailer.split_last_chunk()?;
    let is_own = found.uid() == rustix::process::geteuid().as_raw() && found.mode() & 0o077 == 0 && found.nlink() == 1;
    (is_own && contents == *hash).then_some((file, u64::from_le_bytes(*done_bytes)))
}

impl Drop for Target {
    fn drop(&mut self) {
        // After a rename there is no draft any more; after a failure it must not stay.
        self.writer = None;
        if self.kept_draft().is_none() {
            let _ = fs::remove_file(&self.draft);
        }
    }
}
