//! The record of what has passed in the full tier: one line for each test, with the hash of its inputs.
//!
//! Guarantees: a pass is written when it happens, so an interrupted run keeps it. Must not know: what the inputs are.

use blake3::Hash;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

pub struct Record {
    file: File,
    lines: Mutex<BTreeSet<String>>,
}

impl Record {
    pub fn empty(path: &Path) -> Result<Self, String> {
        fs::write(path, "").map_err(|error| format!("{}: {error}", path.display()))?;
        Self::resumed(path)
    }

    pub fn resumed(path: &Path) -> Result<Self, String> {
        let failed = |error| format!("{}: {error}", path.display());
        let file = File::options().create(true).append(true).open(path).map_err(failed)?;
        let lines = fs::read_to_string(path).map_err(failed)?.lines().map(str::to_owned).collect();
        Ok(Self { file, lines: Mutex::new(lines) })
    }

    pub fn has_passed(&self, test: &str, inputs: Hash) -> bool {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner).contains(&format!("{inputs} {test}"))
    }

    pub fn add(&self, test: &str, inputs: Hash) -> Result<(), String> {
        let line = format!("{inputs} {test}");
        (&self.file).write_all(format!("{line}\n").as_bytes()).map_err(|error| format!("recording a pass: {error}"))?;
        self.lines.lock().unwrap_or_else(PoisonError::into_inner).insert(line);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_counts_only_for_the_same_inputs_and_only_in_a_resumed_run() {
        let directory = tempfile::tempdir().unwrap();
        let (path, [old, new]) = (directory.path().join("record"), [b"old", b"new"].map(|text| blake3::hash(text)));
        Record::resumed(&path).unwrap().add("one", old).unwrap();
        let record = Record::resumed(&path).unwrap();
        assert!(record.has_passed("one", old) && !record.has_passed("one", new) && !record.has_passed("two", old));
        assert!(!Record::empty(&path).unwrap().has_passed("one", old));
    }
}
