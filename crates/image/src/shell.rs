//! File names in the commands that a refusal suggests, written so that the command works when it is pasted into a shell.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use weft_command::shell_word;

/// A path as one argument.
#[must_use]
pub fn quoted(path: &Path) -> String {
    shell_word(&unambiguous(path))
}

/// A path as a value within QEMU's `--image-opts`, where a comma is written twice.
#[must_use]
pub fn quoted_option(path: &Path) -> String {
    shell_word(&unambiguous(path).split(|byte| *byte == b',').collect::<Vec<_>>().join(&b",,"[..]))
}

/// A leading dash would be an option. A colon would be a protocol to QEMU, and a remote host to tar.
fn unambiguous(path: &Path) -> Vec<u8> {
    let bytes = path.as_os_str().as_bytes();
    let needs_directory = path.is_relative() && (bytes.starts_with(b"-") || bytes.contains(&b':'));
    if needs_directory { [b"./", bytes].concat() } else { bytes.to_vec() }
}
