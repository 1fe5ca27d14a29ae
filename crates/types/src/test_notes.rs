//! What tests report to the test command besides passing and failing: the bugs that they plant, and that they could not run.
//!
//! A note is one line of a file that all test processes append to: its kind, its text and the test's name, separated by tabs.

use std::fs::OpenOptions;
use std::io::Write;

/// Names the file. Without it, notes are dropped.
pub const FILE_VARIABLE: &str = "WEFT_TEST_NOTES";

/// Reports that the current test cannot run on this machine, which fails CI.
pub fn skipped(why: &str) {
    eprintln!("SKIPPED: {why}");
    append("skipped", why);
}

/// Reports that the current test plants `bug`, which the source file `file` defines.
pub fn planted(file: &str, bug: &dyn std::fmt::Debug) {
    append("planted", &format!("{file} {bug:?}"));
}

fn append(kind: &str, text: &str) {
    let Some(path) = std::env::var_os(FILE_VARIABLE) else { return };
    let of_thread = || std::thread::current().name().unwrap_or_default().to_owned();
    let test = std::env::var("NEXTEST_TEST_NAME").unwrap_or_else(|_| of_thread());
    // One write, so that the lines of several processes do not mix.
    let line = format!("{kind}\t{text}\t{test}\n");
    let written =
        OpenOptions::new().create(true).append(true).open(&path).and_then(|mut file| file.write_all(line.as_bytes()));
    // A lost note would hide a skipped test.
    assert!(written.is_ok(), "{}: {written:?}", path.display());
}
