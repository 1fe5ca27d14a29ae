//! A file of a volume that becomes an image: complete under its name or not there at all.
//!
//! The bytes go to a hidden file beside it, which its maker keeps locked. One that nobody has locked is left of an import that was
//! killed or lost its power: the next import of that name deletes it. A recovery of the metadata moves all drafts to `lost+found`.

use crate::path::ImagePath;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use weft_command::{Failure, Outcome, While};
use weft_types::limits::MAX_NAME_BYTES;
use weft_volume::{Access, Error, File, FileKind, Volume};

/// Users' log filters name this, so it does not follow the module path.
const LOG_TARGET: &str = "weft::image::draft";

/// Room for the number of a process behind the beginning of a draft's name.
const NUMBER_BYTES: usize = 12;

pub struct Draft<'v> {
    volume: &'v Volume,
    /// Paths below the volume's root.
    draft: PathBuf,
    image: PathBuf,
}

impl<'v> Draft<'v> {
    /// # Errors
    /// What the cluster refuses.
    pub async fn create(volume: &'v Volume, image: &ImagePath) -> Outcome<(Self, File)> {
        let draft = image.directory.join(format!("{}{}", beginning(&image.name), std::process::id()));
        let making = "create a file in the volume";
        let file = volume.create_new(&draft).await.doing(making)?;
        let draft = Self { volume, draft, image: image.within_volume() };
        match file.try_lock().await {
            Ok(true) => Ok((draft, file)),
            other => {
                // The first failure is the one worth telling.
                let _ = file.close().await;
                draft.discard().await;
                Err(other.doing(making).err().unwrap_or_else(|| {
                    Failure::failed(
                        "another import of the same name has just begun: wait for it, or choose another name",
                    )
                }))
            }
        }
    }

    /// # Errors
    /// `Exists` when somebody else has taken it meanwhile.
    pub async fn take_name(&self) -> Result<(), Error> {
        self.volume.rename_to_free(&self.draft, &self.image).await
    }

    /// Half an image must not stay. Should this fail, the next import tries again.
    pub async fn discard(&self) {
        if let Err(error) = self.volume.remove_file(&self.draft).await {
            tracing::debug!(target: LOG_TARGET, %error, "the unfinished file remains until the next import under this name");
        }
    }
}

/// How the names of all drafts of an image begin.
fn beginning(name: impl AsRef<OsStr>) -> String {
    let name = name.as_ref();
    let plain = name.to_str().map(|name| format!(".{name}.import-"));
    plain
        .filter(|plain| plain.len() + NUMBER_BYTES <= MAX_NAME_BYTES)
        .unwrap_or_else(|| format!(".import-{}-", &blake3::hash(name.as_encoded_bytes()).to_hex()[..16]))
}

/// Deletes drafts of this image that nobody works on.
///
/// # Errors
/// When the directory cannot be read.
pub async fn clear_left_over(volume: &Volume, image: &ImagePath) -> Outcome {
    let looking = "look for unfinished imports";
    let beginning = beginning(&image.name);
    let mut entries = volume.list(&image.directory).await.doing(looking)?;
    while let Some(entry) = entries.next().await.doing(looking)? {
        let Some(name) = entry.name().to_str() else { continue };
        let number = name.strip_prefix(&beginning);
        let is_draft = number.is_some_and(|number| !number.is_empty() && number.bytes().all(|b| b.is_ascii_digit()));
        if is_draft && entry.kind() == FileKind::Regular {
            clear(volume, &image.directory.join(name)).await;
        }
    }
    Ok(())
}

async fn clear(volume: &Volume, draft: &Path) {
    let Ok(file) = volume.open(draft, Access::Write).await else { return };
    let cleared = match file.try_lock().await {
        Ok(true) => volume.remove_file(draft).await,
        // Somebody imports into it.
        Ok(false) => Ok(()),
        Err(error) => Err(error),
    };
    let closed = file.close().await;
    if let Err(error) = cleared.and(closed) {
        tracing::debug!(target: LOG_TARGET, %error, "an unfinished import was not cleared away");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_draft_has_a_name_that_fits_and_belongs_to_one_image() {
        assert_eq!(beginning("disk.raw"), ".disk.raw.import-");
        let long = |end: &str| beginning(format!("{}{end}", "n".repeat(MAX_NAME_BYTES - 1)));
        assert!(long("a").len() + NUMBER_BYTES <= MAX_NAME_BYTES);
        assert_ne!(long("a"), long("b"));
        for beginning in [beginning("disk-1.raw"), long("a")] {
            assert!(weft_volume::is_import_draft(format!("{beginning}7").as_bytes()), "a recovery misses {beginning}");
        }
    }
}
