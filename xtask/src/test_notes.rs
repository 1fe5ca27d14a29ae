//! Reads what tests have reported through `weft_types::test_notes`: the bugs that they planted, and that they could not run.

use crate::command::target_directory;
use crate::planted_bugs::Catches;
use std::fs;
use std::io::Write as _;
use std::path::PathBuf;

/// As in `weft_types::test_notes`. This program does not depend on that crate, because every build would wait for it.
pub const FILE_VARIABLE: &str = "WEFT_TEST_NOTES";

/// The file of this run. It is removed when this is dropped.
pub struct NotesFile(pub PathBuf);

impl NotesFile {
    pub fn create() -> Result<Self, String> {
        let path = target_directory().join(format!("test-notes-{}", std::process::id()));
        fs::write(&path, "").map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(Self(path))
    }

    pub fn add_skipped(&self, tests: &[&str], why: &str) -> Result<(), String> {
        let lines: String = tests.iter().map(|test| format!("skipped\t{why}\t{test}\n")).collect();
        let file = fs::File::options().append(true).open(&self.0);
        file.and_then(|mut file| file.write_all(lines.as_bytes()))
            .map_err(|error| format!("{}: {error}", self.0.display()))
    }

    pub fn read(&self) -> Result<Notes, String> {
        let text = fs::read_to_string(&self.0).map_err(|error| format!("{}: {error}", self.0.display()))?;
        Ok(Notes::parse(&text))
    }
}

impl Drop for NotesFile {
    fn drop(&mut self) {
        // A file that stays does no harm.
        let _ = fs::remove_file(&self.0);
    }
}

#[derive(Default)]
pub struct Notes {
    pub catches: Catches,
    /// Each test with its reason.
    pub skipped: Vec<String>,
}

impl Notes {
    fn parse(text: &str) -> Self {
        let mut notes = Self::default();
        for line in text.lines() {
            match line.splitn(3, '\t').collect::<Vec<_>>()[..] {
                ["planted", bug, test] => {
                    notes.catches.entry(bug.to_owned()).or_default().insert(test.to_owned());
                }
                ["skipped", why, test] => notes.skipped.push(format!("{test}: {why}")),
                _ => notes.skipped.push(line.to_owned()),
            }
        }
        notes
    }

    pub fn has_skipped(&self, test: &str) -> bool {
        self.skipped.iter().any(|note| note.strip_prefix(test).is_some_and(|rest| rest.starts_with(": ")))
    }

    /// # Errors
    /// When a test could not run.
    pub fn require_no_skip(&self) -> Result<(), String> {
        if self.skipped.is_empty() {
            return Ok(());
        }
        Err(format!("every test has to run, and these could not:\n  {}", self.skipped.join("\n  ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skipped_test_fails_ci_and_a_planted_bug_does_not() {
        assert_eq!(FILE_VARIABLE, weft_types::test_notes::FILE_VARIABLE);
        let notes = Notes::parse("planted\ta.rs One\tfirst\n");
        assert_eq!(notes.require_no_skip(), Ok(()));
        assert!(notes.catches["a.rs One"].contains("first"));
        let why = Notes::parse("skipped\tno root\tsecond\n").require_no_skip().unwrap_err();
        assert!(Notes::parse("skipped\tno root\tsecond\n").has_skipped("second") && !notes.has_skipped("first"));
        assert!(why.ends_with("second: no root"), "{why}");
    }
}
