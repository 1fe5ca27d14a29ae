//! One result of a health rule, and how severe it is.

use crate::wording::for_display;
use serde::Serialize;
pub use weft_types::Severity;

/// Something that a person has to know.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Finding {
    /// Stays the same as long as it lasts, whatever its numbers are.
    pub about: String,
    pub severity: Severity,
    /// One sentence, with what to do.
    pub what: String,
    /// It goes away by itself within this time in most cases: nobody is woken for it before.
    #[serde(skip)]
    pub passes_within_seconds: i64,
}

impl Finding {
    pub(crate) fn new(severity: Severity, about: impl Into<String>, what: impl Into<String>) -> Self {
        Self { about: about.into(), severity, what: what.into(), passes_within_seconds: 0 }
    }

    /// About what it says, but for numbers.
    pub(crate) fn of(severity: Severity, what: String) -> Self {
        let mut about = String::new();
        for c in what.chars() {
            match c {
                '0'..='9' if about.ends_with('#') => {}
                '0'..='9' => about.push('#'),
                other => about.push(other),
            }
        }
        Self { about, severity, what: for_display(&what), passes_within_seconds: 0 }
    }
}
