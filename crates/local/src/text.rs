//! Text files as editors and shells save them: UTF-8, or UTF-16 with a byte order mark.

use std::io::{self, Read};
use std::path::Path;

/// A mistyped name may be that of an image, or of a device without an end.
const LIMIT_BYTES: u64 = 1 << 20;

/// # Errors
/// As [`std::fs::read`], and `InvalidData` for any other encoding.
pub fn read(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(LIMIT_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > LIMIT_BYTES {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "it is larger than 1 MiB: name another file"));
    }
    decode(&bytes).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))
}

/// The text without its byte order mark.
///
/// # Errors
/// For any other encoding.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    // UTF-32, and UTF-16 without its mark, decode without an error, as text with NULs.
    match text.find(|c| c == '\0' || is_malformed && c == char::REPLACEMENT_CHARACTER) {
        Some(at) => Err(format!("line {} is not UTF-8: save the file as UTF-8", text[..at].split('\n').count())),
        None => Ok(text.into_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_unicode_form_gives_the_same_text_and_other_encodings_are_refused() {
        let text = "name = \"büro\"\r\n";
        let marked = format!("\u{feff}{text}");
        let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        for bytes in [text.into(), marked.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
        }
        assert!(decode(b"a = 1\n# b\xfcro\n").unwrap_err().starts_with("line 2 is not UTF-8"));
        for truncated_unmarked_or_utf32 in [&b"\xff\xfea\0b"[..], b"a\0b\0", b"\xff\xfe\0\0a\0\0\0"] {
            assert!(decode(truncated_unmarked_or_utf32).unwrap_err().contains("save the file as UTF-8"));
        }
    }
}
