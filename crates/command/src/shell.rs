//! Text in the commands that a message suggests.

use std::fmt::Write;

/// The bytes as one argument for a shell.
#[must_use]
pub fn shell_word(bytes: &[u8]) -> String {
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
