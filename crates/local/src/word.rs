//! One word as it arrives from a clipboard, a spreadsheet or a script that was saved on Windows.

/// Straight quotes stay in a word that comes from a variable or a unit file. A word processor makes the others.
const QUOTES: [char; 9] = ['"', '\'', '`', '“', '”', '„', '‘', '’', '‚'];

/// White space, and the characters without width that web pages and editors add.
#[must_use]
pub fn is_blank(c: char) -> bool {
    c.is_whitespace() || matches!(c, '\u{200b}' | '\u{2060}' | '\u{feff}')
}

/// What is between the quotes, if one pair encloses all of the text.
#[must_use]
pub fn unquoted(text: &str) -> Option<&str> {
    text.strip_prefix(QUOTES)?.strip_suffix(QUOTES).filter(|inner| !inner.contains(QUOTES))
}

/// Without the blanks and the pair of quotes around it. Only for values that can begin and end with neither.
#[must_use]
pub fn bare(text: &str) -> &str {
    let text = text.trim_matches(is_blank);
    unquoted(text).map_or(text, |inner| inner.trim_matches(is_blank))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blanks_and_one_pair_of_quotes_are_dropped_and_nothing_else() {
        for text in ["vms", " vms\r\n", "\u{feff}vms\u{a0}", "\"vms\"", "'vms'\r", "“vms”", "„vms“", "` vms `"]
        {
            assert_eq!(bare(text), "vms", "{text:?}");
        }
        for kept in ["a b", "'a' 'b'", "\"a", "a'", "\"", ""] {
            assert_eq!(bare(kept), kept);
        }
    }
}
