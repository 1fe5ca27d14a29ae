//! The pages of a bucket's listings, whatever keys they hold. The library's listing fails at the first key that is no valid path. No I/O.
//!
//! Guarantees: only a key that Weft cannot have written is left out. A page that is not understood is never taken for an empty one.

use crate::bucket::{Listed, is_own_name};
use jiff::Timestamp;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use roxmltree::{Document, Node};

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

pub(super) fn parameter(name: &str, value: impl AsRef<[u8]>) -> String {
    format!("&{name}={}", percent_encode(value.as_ref(), RESERVED))
}

pub(super) fn text<'x>(parent: Node<'x, '_>, name: &str) -> Option<&'x str> {
    parent.children().find(|child| child.tag_name().name() == name)?.text()
}

/// Empty, or with a slash at its end.
pub(super) fn as_directory(prefix: &str) -> String {
    prefix.split('/').filter(|part| !part.is_empty()).flat_map(|part| [part, "/"]).collect()
}

/// A server that ignores `encoding-type` lists characters that XML forbids. They become spaces, which no name of Weft's has.
pub(super) fn well_formed(xml: &str) -> String {
    let is_forbidden = |c: char| matches!(c, '\0'..' ' | '\u{fffe}' | '\u{ffff}');
    let after_forbidden = |piece: &str| {
        let (number, rest) = piece.split_once(';')?;
        let code = number.strip_prefix('x').map_or_else(|| number.parse(), |hex| u32::from_str_radix(hex, 16)).ok()?;
        char::from_u32(code).is_none_or(is_forbidden).then(|| format!(" {rest}"))
    };
    let mut pieces = xml.split("&#");
    let mut mended = pieces.next().unwrap_or_default().to_owned();
    mended.extend(pieces.map(|piece| after_forbidden(piece).unwrap_or_else(|| format!("&#{piece}"))));
    mended.replace(is_forbidden, " ")
}

/// How the keys of one page are written.
pub(super) struct Keys<'p> {
    is_encoded: bool,
    prefix: &'p str,
}

impl<'p> Keys<'p> {
    pub fn of(page: Node<'_, '_>, prefix: &'p str) -> Self {
        Self { is_encoded: text(page, "EncodingType") == Some("url"), prefix }
    }

    /// `None`: it lacks the prefix that was asked for. That also shows a server that encodes otherwise than it says.
    pub fn decode(&self, key: &str) -> Option<Vec<u8>> {
        let (decoded, plain) = (percent_decode_str(&key.replace('+', " ")).collect(), key.as_bytes().to_vec());
        let readings: [Vec<u8>; 2] = if self.is_encoded { [decoded, plain] } else { [plain, decoded] };
        readings.into_iter().find(|key| key.starts_with(self.prefix.as_bytes()))
    }
}

/// The name of a key within the repository at `top`. `None`: the object is foreign.
pub(super) fn own_name<'k>(key: &'k [u8], top: &str) -> Option<&'k str> {
    str::from_utf8(key).ok()?.strip_prefix(top).filter(|name| is_own_name(name))
}

/// A listing of the current objects below a prefix of the repository.
pub(crate) struct Objects {
    top: String,
    /// Begins with `top`.
    prefix: String,
    after: String,
    pub found: Vec<Listed>,
}

impl Objects {
    pub fn new(top: &str, prefix: &str) -> Self {
        let top = as_directory(top);
        Self { prefix: format!("{top}{}", as_directory(prefix)), top, after: String::new(), found: Vec::new() }
    }

    pub fn query(&self) -> String {
        format!("list-type=2&encoding-type=url{}{}", parameter("prefix", &self.prefix), self.after)
    }

    /// Returns whether another page follows. `None`: it is no listing, or does not advance.
    pub fn take(&mut self, xml: &str) -> Option<bool> {
        let xml = well_formed(xml);
        let document = Document::parse(xml.trim_start()).ok()?;
        let page = Some(document.root_element()).filter(|root| root.tag_name().name().starts_with("List"))?;
        let keys = Keys::of(page, &self.prefix);
        for entry in page.children().filter(|entry| entry.tag_name().name() == "Contents") {
            let key = keys.decode(text(entry, "Key")?)?;
            let Some(name) = own_name(&key, &self.top) else { continue };
            let modified_seconds = text(entry, "LastModified")?.parse::<Timestamp>().ok()?.as_second();
            self.found.push(Listed {
                name: name.to_owned(),
                bytes: text(entry, "Size")?.parse().ok()?,
                modified_seconds,
            });
        }
        let token = match (text(page, "IsTruncated"), text(page, "NextContinuationToken")) {
            (Some("false"), _) | (None, None) => return Some(false),
            (_, token) => token?,
        };
        (std::mem::replace(&mut self.after, parameter("continuation-token", token)) != self.after).then_some(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(keys: &[&str], end: &str) -> String {
        let rest = "</Key><Size>7</Size><LastModified>2026-01-01T00:00:00.000Z</LastModified></Contents>";
        let entries: String = keys.iter().flat_map(|key| ["<Contents><Key>", key, rest]).collect();
        format!("<ListBucketResult>{entries}{end}</ListBucketResult>")
    }

    #[test]
    fn foreign_keys_are_left_out_however_the_server_writes_them() {
        let mut objects = Objects::new("a b+", "packs");
        let more = "<EncodingType>url</EncodingType><NextContinuationToken>t+=</NextContinuationToken>";
        let encoded = ["a+b%2B/packs/1", "a+b%2B/packs/%01", "a+b%2B/packs/%FF", "a%20b%2B%2Fpacks%2F2"];
        assert_eq!(objects.take(&page(&encoded, more)), Some(true));
        assert!(objects.query().ends_with("encoding-type=url&prefix=a%20b%2B%2Fpacks%2F&continuation-token=t%2B%3D"));
        for wrong in [page(&[], more), page(&[], "<IsTruncated>true</IsTruncated>"), page(&["x"], ""), "<html/>".into()]
        {
            assert_eq!(objects.take(&wrong), None, "{wrong}");
        }
        let plain = ["&#x1;", "\u{2}", "/x", "../x", "", "%34", "&#51;"].map(|name| format!("a b+/packs/{name}"));
        assert_eq!(objects.take(&page(&plain.each_ref().map(String::as_str), "")), Some(false));
        assert_eq!(objects.found.iter().map(|one| &one.name).collect::<Vec<_>>(), ["packs/1", "packs/2", "packs/3"]);
    }
}
