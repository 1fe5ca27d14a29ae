//! Reads a join token from the command line, a file or standard input.
//!
//! A command line is visible to every user of the machine (`ps`), so whatever starts `weft` for a person uses one of the
//! other two.

use std::io::{self, BufRead};
use std::path::Path;
use weft_command::{Failure, Outcome, text};
use weft_transport::token::Token;

/// Far more than a token has.
const MAX_LINE_BYTES: u64 = 64 << 10;

/// `-` is standard input, `@FILE` a file, and anything else the token itself. Returns the token as `weft token create` printed it.
///
/// # Errors
/// When there is nothing to read, or anything else than one token.
pub fn token(given: &str) -> Outcome<String> {
    let (source, read) = match given.strip_prefix('@') {
        Some(path) => (path, text::read(Path::new(path))),
        None if given == "-" => ("standard input", first_line(io::stdin().lock())),
        None => ("the argument", Ok(given.to_owned())),
    };
    let text = read.map_err(|error| Failure::input(format!("could not read the token from {source}: {error}")))?;
    // No message quotes the text, which is most of a secret.
    text.parse().map(|token: Token| token.to_text()).map_err(|_| {
        Failure::input(if Path::new(given).is_file() {
            format!("{given} is a file: write @{given} to read the token from it")
        } else if text.contains("weft-") {
            format!(
                "could not join: the token in {source} is cut short or has a wrong character: copy it again, on one line and with \
                 nothing around it; this attempt did not use it up"
            )
        } else {
            format!("there is no token in {source}: one begins with `weft-`, and `weft token create` prints it")
        })
    })
}

/// Whether the token is of the cluster that these credentials belong to.
pub fn is_of_same_cluster(token: &str, credentials: &weft_transport::Credentials) -> bool {
    let ours = weft_transport::ca::fingerprint(credentials.authority());
    token.parse().is_ok_and(|token: Token| token.authority_fingerprint == ours)
}

/// Reads no further, because the writer may keep its end open.
fn first_line(source: impl BufRead) -> io::Result<String> {
    let mut line = Vec::new();
    source.take(MAX_LINE_BYTES).read_until(b'\n', &mut line)?;
    text::decode(&line).map_err(io::Error::other)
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
    fn a_file_with_a_token_is_accepted_as_any_editor_saves_it() {
        let right = created();
        let marked = format!("\u{feff}\r\n  {right}\t\r\n");
        let utf16 = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for saved in [right.clone().into_bytes(), marked.into_bytes(), utf16] {
            assert_eq!(from_file(&saved).as_ref(), Ok(&right));
        }
    }

    #[test]
    fn anything_else_is_refused_with_the_cause_and_without_the_secret() {
        let right = created();
        for damaged in [
            right[..right.len() - 1].to_owned(),
            format!("{}{}", &right[..40], &right[41..]),
            format!("{}\n> {}", &right[..72], &right[72..]),
            format!("“{right}”"),
            format!("{right}\n{}", created()),
        ] {
            let why = from_file(damaged.as_bytes()).unwrap_err();
            assert!(
                why.contains("cut short") && why.contains("nothing around it") && !why.contains(&right[5..20]),
                "{why}"
            );
        }
        assert!(from_file(b"").unwrap_err().contains("there is no token in"));
        assert!(token("@/nonexistent/token").unwrap_err().to_string().contains("/nonexistent/token"));
        assert!(token("Cargo.toml").unwrap_err().to_string().contains("write @Cargo.toml"));
    }

    #[test]
    fn reading_from_a_pipe_ends_with_the_first_line() {
        let mut rest = &b"weft-abc\nnext"[..];
        assert_eq!(first_line(&mut rest).unwrap(), "weft-abc\n");
        assert_eq!(rest, b"next");
    }
}
