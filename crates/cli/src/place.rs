//! `VOLUME[/PATH]`: a whole volume, or a file or directory in it.

use std::ffi::OsStr;
use std::fmt;
use std::os::unix::ffi::OsStrExt;
use weft_backup::TreePath;
use weft_command::{Failure, Outcome, check_name};

#[derive(Clone)]
pub struct Place {
    pub volume: String,
    pub path: TreePath,
}

impl Place {
    #[must_use]
    pub fn new(volume: &str, path: &TreePath) -> Self {
        Self { volume: volume.to_owned(), path: path.clone() }
    }

    /// # Errors
    /// When a name in it cannot be.
    pub fn parse(text: impl AsRef<OsStr>) -> Outcome<Self> {
        let mut parts = text.as_ref().as_bytes().splitn(2, |byte| *byte == b'/').map(OsStr::from_bytes);
        let volume = parts.next().unwrap_or_default().to_string_lossy().into_owned();
        if volume.is_empty() && text.as_ref().len() > 1 {
            return Err(Failure::input(format!(
                "`{}` is a path of this host: write VOLUME/PATH, such as vms/web/disk.raw",
                text.as_ref().as_bytes().escape_ascii()
            )));
        }
        check_name("volume", &volume)?;
        Ok(Self { volume, path: parse_path(parts.next().unwrap_or_default())? })
    }
}

/// # Errors
/// When a name in it cannot be.
pub fn parse_path(text: impl AsRef<OsStr>) -> Outcome<TreePath> {
    let text = text.as_ref().as_bytes();
    let mut names = text;
    while let [b'/', rest @ ..] | [rest @ .., b'/'] = names {
        names = rest;
    }
    TreePath::try_from(names.to_vec())
        .map_err(|why| Failure::input(format!("`{}` is not a valid path in a volume: {why}", text.escape_ascii())))
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.path.is_root() { f.write_str(&self.volume) } else { write!(f, "{}{}", self.volume, self.path) }
    }
}
