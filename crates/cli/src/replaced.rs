//! Files that a command writes again and again under one name, such as a nightly backup. Only an earlier one is replaced.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use weft_command::{Failure, Outcome, mounts};
use weft_image::HEAD_BYTES;

/// `what` names the kind of file, and `is_earlier` recognises one by its first bytes.
///
/// # Errors
/// When the file, or the draft that is written beside it, would take the place of anything else.
pub fn check(path: &Path, what: &str, is_earlier: impl Fn(&[u8]) -> bool) -> Outcome {
    weft_image::check_regular_target(path)?;
    let mut draft = path.as_os_str().to_owned();
    draft.push(weft_local::files::NEW_SUFFIX);
    for (path, is_draft) in [(path, false), (&PathBuf::from(draft), true)] {
        let mut head = Vec::new();
        let Ok(found) = path.symlink_metadata() else { continue };
        let is_read =
            found.is_file() && File::open(path).and_then(|file| file.take(HEAD_BYTES).read_to_end(&mut head)).is_ok();
        // `mktemp` makes an empty file, and a power loss leaves a draft of zeros. But a disk image can begin with zeros too.
        let is_unused = head.is_empty() || (is_draft && weft_local::files::is_blank(&head));
        if !is_read || !(is_unused || is_earlier(&head)) {
            return Err(Failure::input(format!(
                "{} exists and is no earlier {what}: name another file, or remove that one",
                path.display()
            )));
        }
    }
    Ok(())
}

/// For a file with secrets.
///
/// # Errors
/// When it would lie on a mounted volume.
pub fn refuse_on_a_volume(path: &Path) -> Outcome {
    let Some((volume, _)) = mounts::in_volume(&mounts::normalize(path)) else { return Ok(()) };
    Err(Failure::input(format!(
        "{} lies on volume `{volume}`, where every client of that volume could read the secrets in it: name a file elsewhere",
        path.display()
    )))
}
