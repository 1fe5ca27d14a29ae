//! Reads a join token from the command line, a file or standard input, in whatever form a terminal, a mail or Windows left it.
//!
//! A command line is visible to every user of the machine (`ps`), so whatever starts `weft` for a person uses one of the
//! other two.

use std::fs::File;
use std::io::{BufRead, BufReader, IsTerminal};
use std::path::Path;
use weft_command::{Failure, Outcome};
use weft_transport::token::Token;

/// Enough for a mail around the token.
const MAX_INPUT_BYTES: u64 = 64 << 10;
const PREFIX: &str = "weft";
/// More than a token with the most addresses has.
const MAX_TOKEN_DIGITS: usize = 512;
/// The text around a token may use the word too.
const MAX_CANDIDATES: usize = 32;

/// `-` is standard input, `@FILE` a file, and anything else the token itself. Returns the token as `weft token create` printed it.
///
/// # Errors
/// When there is nothing to read, or no complete token in it.
pub fn token(given: &str) -> Outcome<String> {
    let token = match given.strip_prefix('@') {
        Some(path) => {
            let file = File::open(path).map_err(|error| unreadable(path, &error))?;
            read(BufReader::new(file), path, false)
        }
        None if given == "-" => read(std::io::stdin().lock(), "standard input", std::io::stdin().is_terminal()),
        None => find(given.as_bytes()).ok_or_else(|| {
            if Path::new(given).is_file() {
                return Failure::input(format!("{given} is a file: write @{given} to read the token from it"));
            }
            no_token(given.as_bytes(), "the argument")
        }),
    };
    token.map(|token| token.to_text())
}

/// Whether the token is of the cluster that these credentials belong to.
pub fn is_of_same_cluster(token: &str, credentials: &weft_transport::Credentials) -> bool {
    find(token.as_bytes())
        .is_some_and(|token| token.authority_fingerprint == weft_transport::ca::fingerprint(credentials.authority()))
}

/// Stops at the line that completes a token, because the writer may keep its end open.
fn read(source: impl BufRead, name: &str, is_terminal: bool) -> Outcome<Token> {
    let (mut source, mut text) = (source.take(MAX_INPUT_BYTES), Vec::new());
    loop {
        let start = text.len();
        let length = source.read_until(b'\n', &mut text).map_err(|error| unreadable(name, &error))?;
        if length == 0 || (is_terminal && start > 0 && text[start..].trim_ascii().is_empty()) {
            return Err(no_token(&text, name));
        }
        if let Some(token) = find(&text) {
            return Ok(token);
        }
        if is_terminal && start == 0 {
            eprintln!("the token is not complete: paste the rest, or enter an empty line to stop");
        }
    }
}

/// Dropping all else undoes line breaks, quotes, byte order marks and UTF-16 alike.
fn letters_and_digits(text: &[u8]) -> String {
    text.iter().filter(|byte| byte.is_ascii_alphanumeric()).map(|byte| char::from(byte.to_ascii_lowercase())).collect()
}

/// The first token in the text. Its checksum tells where it ends, and that nothing was lost.
pub(super) fn find(text: &[u8]) -> Option<Token> {
    let text = letters_and_digits(text);
    text.match_indices(PREFIX).take(MAX_CANDIDATES).find_map(|(at, _)| {
        let digits = &text[at + PREFIX.len()..];
        (1..=digits.len().min(MAX_TOKEN_DIGITS)).find_map(|end| format!("{PREFIX}-{}", &digits[..end]).parse().ok())
    })
}

fn unreadable(name: &str, error: &std::io::Error) -> Failure {
    Failure::input(format!("could not read the token from {name}: {error}"))
}

/// Does not quote the text, which is most of a secret.
fn no_token(text: &[u8], name: &str) -> Failure {
    Failure::input(if letters_and_digits(text).contains(PREFIX) {
        format!(
            "could not join: the token in {name} is cut short or has a wrong character: copy it again, whole; this attempt did not use it up"
        )
    } else {
        format!("there is no token in {name}: one begins with `weft-`, and `weft token create` prints it")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn created() -> String {
        let addresses = ["[fd00:1:2:3:4:5:6:7]:65535".parse().unwrap(); weft_transport::token::MAX_TOKEN_ADDRESSES];
        Token::create([7; 32], &addresses).unwrap().to_text()
    }

    fn from_file(contents: &[u8]) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), contents).unwrap();
        token(&format!("@{}", file.path().display())).map_err(|failure| failure.to_string())
    }

    #[test]
    fn a_complete_token_is_accepted_however_it_was_pasted() {
        let right = created();
        let wrapped = |between: &str| {
            let lines: Vec<_> = right.as_bytes().chunks(72).map(String::from_utf8_lossy).collect();
            lines.join(between)
        };
        for text in [
            format!("\u{feff}\r\n  {right}\t\r\n"),
            format!("{right}\n{}", created()),
            format!("{{\"id\": \"0123\", \"token\": \"{right}\"}}"),
            format!("# weft token create --role client\n“{right}”.\nRegards"),
            right.to_uppercase().replace('-', "\u{2011}"),
            wrapped("\r\n"),
            wrapped("\n> "),
            wrapped("\u{200b}"),
        ] {
            assert_eq!(token(&text).unwrap(), right, "{text}");
            let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
            for saved in [text.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                assert_eq!(from_file(&saved).as_ref(), Ok(&right), "{text}");
            }
        }
    }

    #[test]
    fn anything_else_is_refused_with_the_cause_and_without_the_secret() {
        let right = created();
        for damaged in [right[..right.len() - 1].to_owned(), format!("{}{}", &right[..40], &right[41..])] {
            let why = from_file(damaged.as_bytes()).unwrap_err();
            assert!(why.contains("cut short") && !why.contains(&right[5..20]), "{why}");
        }
        assert!(from_file(b"").unwrap_err().contains("there is no token in"));
        assert!(token("@/nonexistent/token").unwrap_err().to_string().contains("/nonexistent/token"));
        assert!(token("Cargo.toml").unwrap_err().to_string().contains("write @Cargo.toml"));
    }

    #[test]
    fn reading_ends_with_the_token_or_with_an_empty_line_on_a_terminal() {
        let right = created();
        let typed = format!("{}\n\n{}\nnext", &right[..50], &right[50..]);
        let mut rest = typed.as_bytes();
        assert_eq!(read(&mut rest, "input", false).unwrap().to_text(), right);
        assert_eq!(rest, b"next");
        assert!(read(typed.as_bytes(), "input", true).is_err());
    }
}
