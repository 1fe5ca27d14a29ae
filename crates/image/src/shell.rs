//! File names in the commands that a refusal suggests, written so that the command works when it is pasted into a shell.

use std::fmt::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// A path as one argument.
#[must_use]
pub fn quoted(path: &Path) -> String {
    word(&unambiguous(path))
}

/// A path as a value within QEMU's `--image-opts`, where a comma is written twice.
#[must_use]
pub fn quoted_option(path: &Path) -> String {
    word(&unambiguous(path).split(|byte| *byte == b',').collect::<Vec<_>>().join(&b",,"[..]))
}

/// A leading dash would be an option. A colon would be a protocol to QEMU, and a remote host to tar.
fn unambiguous(path: &Path) -> Vec<u8> {
    let bytes = path.as_os_str().as_bytes();
    let needs_directory = path.is_relative() && (bytes.starts_with(b"-") || bytes.contains(&b':'));
    if needs_directory { [b"./", bytes].concat() } else { bytes.to_vec() }
}

fn word(bytes: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/._-+,:@".contains(byte);
    match std::str::from_utf8(bytes) {
        Ok(text) if bytes.iter().all(is_plain) => text.to_owned(),
        // In a message, a backquote would end the command.
        Ok(text) if !text.contains(|c: char| c.is_control() || c == '`') => {
            format!("'{}'", text.replace('\'', r"'\''"))
        }
        _ => {
            let mut text = "$'".to_owned();
            for byte in bytes {
                let _ = if is_plain(byte) { text.write_char(char::from(*byte)) } else { write!(text, "\\x{byte:02x}") };
            }
            text + "'"
        }
    }
}
