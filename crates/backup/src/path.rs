//! A path below the root of a volume or of a snapshot. Wherever one was read from, it cannot lead out of that root.

use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::fmt;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use weft_types::limits::MAX_NAME_BYTES;
use weft_volume::{RECEIVING_DIRECTORY, SNAPSHOTS_DIRECTORY, Snapshot};

/// `PATH_MAX`. Both ends of a stream keep all its paths in memory.
const MAX_PATH_BYTES: usize = 4096;

/// Names with one `/` between them. The default, without any, is the root.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, Debug)]
#[serde(try_from = "Vec<u8>")]
pub struct TreePath(Vec<u8>);

impl TryFrom<Vec<u8>> for TreePath {
    type Error = &'static str;

    fn try_from(bytes: Vec<u8>) -> Result<Self, Self::Error> {
        if bytes.len() > MAX_PATH_BYTES {
            return Err("it has more than 4096 bytes");
        }
        for name in bytes.split(|byte| *byte == b'/').filter(|_| !bytes.is_empty()) {
            match name {
                b"" => return Err("a name in it is empty"),
                b"." | b".." => return Err("`.` and `..` are not resolved"),
                _ if name.len() > MAX_NAME_BYTES => return Err("a name in it has more than 255 bytes"),
                _ if name.contains(&0) => return Err("a name in it has a zero byte"),
                _ => {}
            }
        }
        Ok(Self(bytes))
    }
}

impl TreePath {
    /// What a snapshot was taken of.
    #[must_use]
    pub fn of(snapshot: &Snapshot) -> Self {
        Self(snapshot.path.join(&b'/'))
    }

    /// `None` for a path that is absolute or too long, or has a `..`.
    #[must_use]
    pub fn from_path(path: &Path) -> Option<Self> {
        Self::try_from(path.components().collect::<PathBuf>().as_os_str().as_bytes().to_vec()).ok()
    }

    /// `.snapshots/NAME` and the rest. The first part is empty for a live path.
    pub(crate) fn split_at_snapshot(&self) -> (PathBuf, Self) {
        let mut names = self.as_ref().components();
        let root = names.by_ref().take(if self.as_ref().starts_with(SNAPSHOTS_DIRECTORY) { 2 } else { 0 }).collect();
        (root, Self(names.as_path().as_os_str().as_bytes().to_vec()))
    }

    #[must_use]
    pub fn is_root(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether it lies where snapshots are read or put together, or where gateways keep their services.
    #[must_use]
    pub fn is_reserved(&self) -> bool {
        [SNAPSHOTS_DIRECTORY, RECEIVING_DIRECTORY, weft_volume::GATEWAYS_DIRECTORY, weft_volume::HA_DIRECTORY]
            .iter()
            .any(|name| self.as_ref().starts_with(name))
    }

    /// Whether it is `other` or lies below it.
    #[must_use]
    pub fn is_within(&self, other: &Self) -> bool {
        self.as_ref().starts_with(other)
    }

    #[must_use]
    pub fn parent(&self) -> Option<Self> {
        self.as_ref().parent().map(|parent| Self(parent.as_os_str().as_bytes().to_vec()))
    }

    /// `None` when that is too long.
    pub(crate) fn child(&self, name: &OsStr) -> Option<Self> {
        Self::try_from(self.as_ref().join(name).as_os_str().as_bytes().to_vec()).ok()
    }

    /// Where it is read in a snapshot.
    #[must_use]
    pub fn in_snapshot(&self, snapshot: &Snapshot) -> PathBuf {
        Path::new(SNAPSHOTS_DIRECTORY).join(&snapshot.name).join(self)
    }

    /// Stands for the path in names that have no room for it.
    pub(crate) fn tag(&self) -> String {
        blake3::hash(&self.0).to_hex()[..10].to_owned()
    }
}

impl AsRef<Path> for TreePath {
    fn as_ref(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.0))
    }
}

impl fmt::Display for TreePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "/{}", String::from_utf8_lossy(&self.0).replace(char::is_control, "?"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_leads_out_does_not_decode() {
        let decode = |text: &str| postcard::from_bytes::<TreePath>(&postcard::to_vec(text).unwrap());
        for good in ["", "a", "a/..b/c d"] {
            assert_eq!(decode(good).unwrap().as_ref(), Path::new(good));
        }
        for bad in ["/", "/a", "..", "a/../..", "a/./b", "a//b", "a/", "a\0", &"n".repeat(256), &["n"; 2049].join("/")]
        {
            assert!(decode(bad).is_err(), "{bad}");
        }
    }
}
