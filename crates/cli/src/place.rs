//! `VOLUME[/PATH]`: a whole volume, or a file or directory in it.

use crate::commands::check_name;
use crate::failure::{Failure, Outcome};
use std::fmt;
use weft_backup::TreePath;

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
    pub fn parse(text: &str) -> Outcome<Self> {
        let (volume, path) = text.split_once('/').unwrap_or((text, ""));
        check_name("volume", volume)?;
        Ok(Self { volume: volume.to_owned(), path: parse_path(path)? })
    }
}

/// # Errors
/// When a name in it cannot be.
pub fn parse_path(text: &str) -> Outcome<TreePath> {
    TreePath::try_from(text.trim_matches('/').as_bytes().to_vec())
        .map_err(|why| Failure::input(format!("`{}` is no path in a volume: {why}", text.escape_default())))
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.path.is_root() { f.write_str(&self.volume) } else { write!(f, "{}{}", self.volume, self.path) }
    }
}
