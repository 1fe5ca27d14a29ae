//! Test support: what a message of a released protocol means stays what it is.
//!
//! Each crate with messages keeps an example of every one in `released/protocol-N.txt`: the bytes that a release has sent, and what
//! they say. Members of one protocol work side by side, so each later release of it has to read the same in them, and write the same bytes.
//! Must not know: any message.

use crate::arbitrary;
use crate::codec::{decode, encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Write};
use std::fs;
use std::path::{Path, PathBuf};

/// Values among which examples are chosen.
const CANDIDATES: u64 = 600;
/// An example is the longest up to this; it then has something in most fields.
const MAX_EXAMPLE_BYTES: usize = 90;

/// What bytes say, and the bytes that say this today.
type Read = fn(&[u8]) -> Option<(String, Vec<u8>)>;

/// A type whose values cross the wire.
#[derive(Clone, Copy)]
pub struct Message {
    name: &'static str,
    read: Read,
    candidates: fn() -> Vec<Vec<u8>>,
}

impl Message {
    #[must_use]
    pub fn of<T: Serialize + DeserializeOwned + Debug>(name: &'static str) -> Self {
        fn read<T: Serialize + DeserializeOwned + Debug>(bytes: &[u8]) -> Option<(String, Vec<u8>)> {
            let value = decode::<T>(bytes).ok()?;
            // An example is one line.
            Some((format!("{value:?}").replace('\n', " "), encode(&value).ok()?))
        }
        Self { name, read: read::<T>, candidates: || arbitrary::encodings::<T>(CANDIDATES) }
    }
}

/// The examples of one protocol.
pub struct Examples {
    path: PathBuf,
    text: String,
    /// Names of messages, each with one of its variants.
    known: BTreeSet<(String, String)>,
}

impl Examples {
    /// Of two messages with one name the first counts.
    ///
    /// # Panics
    /// When an example means something else now.
    #[must_use]
    pub fn read(manifest_dir: &str, protocol: u32, messages: &[Message]) -> Self {
        let path = Path::new(manifest_dir).join("released").join(format!("protocol-{protocol}.txt"));
        let text = fs::read_to_string(&path).unwrap_or_default();
        let mut known = BTreeSet::new();
        for line in text.lines() {
            let (name, bytes, says) =
                parts(line).unwrap_or_else(|| panic!("{}: not an example: {line}", path.display()));
            let message = messages.iter().find(|message| message.name == name);
            let message = message.unwrap_or_else(|| panic!("protocol {protocol} has a message {name}"));
            let (now, again) = (message.read)(&bytes).unwrap_or_else(|| panic!("{name} is no longer read: {says}"));
            assert_eq!(now, says, "{name} means something else in protocol {protocol}");
            assert_eq!(again, bytes, "{name} is written in another way in protocol {protocol}: {says}");
            known.insert((name.to_owned(), variant(says)));
        }
        Self { path, text, known }
    }

    /// Whether the protocol has this variant of a message.
    pub fn has(&self, name: &str, value: &impl Debug) -> bool {
        self.known.contains(&(name.to_owned(), variant(&format!("{value:?}"))))
    }
}

/// Holds messages against the examples of a protocol. With `WEFT_WRITE_RELEASED` set it adds those that are missing.
///
/// # Panics
/// When a message means something else now, or has no example.
pub fn check(manifest_dir: &str, protocol: u32, messages: &[Message]) {
    let Examples { path, mut text, known } = Examples::read(manifest_dir, protocol, messages);
    let mut missing = Vec::new();
    for message in messages {
        for (variant, (bytes, says)) in examples(message) {
            if !known.contains(&(message.name.to_owned(), variant.clone())) {
                missing.push(format!("{} {variant}", message.name));
                let _ = writeln!(text, "{} {} {says}", message.name, hex(&bytes));
            }
        }
    }
    if std::env::var_os("WEFT_WRITE_RELEASED").is_some() {
        fs::create_dir_all(path.parent().unwrap_or(&path)).and_then(|()| fs::write(&path, text)).unwrap();
        return;
    }
    let what = "run this test with WEFT_WRITE_RELEASED=1 when they are as they will be released";
    assert!(missing.is_empty(), "{} has no example of {missing:?}; {what}", path.display());
}

/// One for each variant.
fn examples(message: &Message) -> BTreeMap<String, (Vec<u8>, String)> {
    let mut best: BTreeMap<String, (Vec<u8>, String)> = BTreeMap::new();
    for bytes in (message.candidates)() {
        let Some((says, _)) = (message.read)(&bytes) else { continue };
        let rank = |bytes: &[u8]| if bytes.len() <= MAX_EXAMPLE_BYTES { bytes.len() } else { 0 };
        let kept = best.entry(variant(&says)).or_insert_with(|| (bytes.clone(), says.clone()));
        let shorter = rank(&kept.0) == 0 && bytes.len() < kept.0.len();
        if rank(&bytes) > rank(&kept.0) || shorter {
            *kept = (bytes, says);
        }
    }
    best
}

/// The first name in what a value says; of a result also the one within it.
fn variant(says: &str) -> String {
    let names = says.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty());
    let names: Vec<&str> = names.take(2).collect();
    match names[..] {
        [result @ ("Ok" | "Err"), within] => format!("{result} {within}"),
        [name, ..] => name.to_owned(),
        [] => String::new(),
    }
}

/// The name, the bytes and the rest of a line.
#[must_use]
pub fn parts(line: &str) -> Option<(&str, Vec<u8>, &str)> {
    let (name, rest) = line.split_once(' ')?;
    let (digits, says) = rest.split_once(' ')?;
    let bytes = (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok());
    Some((name, bytes.collect::<Option<_>>()?, says))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;
    use std::panic::catch_unwind;

    #[derive(Serialize, Deserialize, Debug)]
    struct Released {
        first: u8,
        second: u8,
    }

    #[derive(Serialize, Deserialize, Debug)]
    struct Exchanged {
        second: u8,
        first: u8,
    }

    #[test]
    fn a_message_that_means_something_else_is_noticed() {
        let directory = std::env::temp_dir().join(format!("weft-released-{}", std::process::id()));
        fs::create_dir_all(directory.join("released")).unwrap();
        let held = |line: &str, message: Message| {
            fs::write(directory.join("released/protocol-1.txt"), line).unwrap();
            catch_unwind(|| check(directory.to_str().unwrap(), 1, &[message])).is_ok()
        };
        let line = "pair 0102 Released { first: 1, second: 2 }\n";
        assert!(held(line, Message::of::<Released>("pair")));
        assert!(!held(line, Message::of::<Exchanged>("pair")), "fields in another order");
        assert!(!held(line, Message::of::<u8>("pair")), "another type");
        assert!(!held("", Message::of::<Released>("pair")), "no example");
        fs::remove_dir_all(&directory).unwrap();
    }
}
