//! Files that an image names: a backing file, a data file, extents.
//!
//! An image may come from a stranger, and can name any file of this host. Guarantees: a name is looked up in the image's own directory and
//! nowhere else, no link or device is followed, and nothing is opened without consent. Must not know: formats.

use crate::shell::quoted;
use rustix::fs::{Mode, OFlags};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use weft_command::{Failure, Outcome, While};

/// As many names as one sentence bears.
const NAMES_SHOWN: usize = 8;

/// Whether the files that an image names may be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Beside {
    Allowed,
    NotAllowed,
    /// The operator has named a VM, and so its disks. Other files still need consent.
    OnlyDisks,
    /// The image comes from standard input or over ssh.
    InStream,
    /// What lies beside the archive does not lie beside the image.
    InArchive,
    /// The image is a temporary copy of a file in a volume.
    InVolume,
}

impl Beside {
    pub(crate) fn in_volume(image: &Path, needs: &str) -> Failure {
        Failure::input(format!(
            "{} {needs}, which export does not read: make one image of them on a mount with `qemu-img convert -O qcow2 IMAGE \
             NEW.qcow2`, or copy only this file, without `--format` and under a name with the same ending",
            image.display()
        ))
    }

    /// Where the named files are. `needs` completes "the image ...".
    ///
    /// # Errors
    /// When one is not beside the image, or without consent.
    pub(crate) fn find(self, image: &Path, needs: &str, names: &[&[u8]]) -> Outcome<Vec<PathBuf>> {
        let shown = image.display();
        if self == Self::InArchive {
            return Err(Failure::input(format!(
                "a disk in {shown} {needs}: unpack it with `tar -xf {}` and import the disk with `--with-named-files`",
                quoted(image)
            )));
        }
        if self == Self::InVolume {
            return Err(Self::in_volume(image, needs));
        }
        if self == Self::InStream {
            return Err(Failure::input(format!(
                "{shown} {needs}, and a stream has only one file: import a NAME-flat.vmdk without snapshots by itself, or else copy \
                 the directory here"
            )));
        }
        let paths: Vec<PathBuf> = names.iter().map(|name| place_of(image, name)).collect();
        for (name, path) in names.iter().zip(&paths) {
            if !fs::symlink_metadata(path).is_ok_and(|found| found.is_file()) {
                return Err(Failure::input(format!(
                    "{shown} {needs}, and only plain files beside it are read: if {:?} belongs to it, copy that to {path:?} and \
                     import with `--with-named-files`",
                    OsStr::from_bytes(name)
                )));
            }
        }
        if self == Self::NotAllowed || self == Self::OnlyDisks && !paths.iter().all(|path| is_of_a_vm(path)) {
            return Err(Failure::input(format!(
                "{shown} {needs} ({}): add `--with-named-files` if what it names in its directory may be copied into the volume",
                listed(&paths)
            )));
        }
        Ok(paths)
    }
}

/// Whether the file is named like a VMDK, a piece of one, or a manifest.
fn is_of_a_vm(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    name.contains(".vmdk") || name.ends_with(".mf")
}

/// Images carry the paths of the machine where they were made, Windows too: only the last name counts.
fn place_of(image: &Path, name: &[u8]) -> PathBuf {
    let last = name.rsplit(|byte| matches!(byte, b'/' | b'\\')).next().unwrap_or_default();
    image.with_file_name(OsStr::from_bytes(last))
}

fn listed(paths: &[PathBuf]) -> String {
    let mut names: Vec<String> = paths.iter().take(NAMES_SHOWN).map(|path| format!("{path:?}")).collect();
    if paths.len() > NAMES_SHOWN {
        names.push(format!("and {} more", paths.len() - NAMES_SHOWN));
    }
    names.join(", ")
}

/// Opens what [`Beside::find`] found.
///
/// # Errors
/// When it cannot be read, or something else has taken its place.
pub fn open(path: &Path) -> Outcome<File> {
    let opening = format!("open {path:?}");
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty()).doing(&opening)?);
    file.metadata().doing(&opening)?.is_file().then_some(file).ok_or("it is not a regular file").doing(&opening)
}
