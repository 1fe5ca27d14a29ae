//! One result of a health rule, and how severe it is.

use crate::backups;
use serde::Serialize;
pub use weft_types::Severity;

pub(crate) const NO_LEADER: &str = "metadata leader";

/// Something that a person has to know.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Finding {
    /// Stays the same as long as it lasts, whatever its numbers are.
    pub about: String,
    pub severity: Severity,
    /// One sentence, with what to do.
    pub what: String,
    /// The name of the node that it concerns, or of several with `, ` between them.
    pub node: Option<String>,
    /// The disk's directory, the mountpoint, or `VOLUME[/PATH]`.
    pub path: Option<String>,
    /// Only a node in maintenance causes it, so it raises no alarm.
    pub planned: bool,
    /// It goes away by itself within this time in most cases: nobody is woken for it before.
    #[serde(skip)]
    pub passes_within_seconds: i64,
}

impl Finding {
    #[must_use]
    pub fn new(severity: Severity, about: impl Into<String>, what: impl Into<String>) -> Self {
        let (about, what) = (about.into(), what.into());
        Self { about, severity, what, node: None, path: None, planned: false, passes_within_seconds: 0 }
    }

    #[must_use]
    pub fn on(self, node: &str) -> Self {
        Self { node: (!node.is_empty()).then(|| node.to_owned()), ..self }
    }

    #[must_use]
    pub fn at(self, path: &str) -> Self {
        Self { path: (!path.is_empty()).then(|| path.to_owned()), ..self }
    }

    /// Whether this finding leaves it unknown if the one with the key `about` has ended.
    #[must_use]
    pub fn hides(&self, about: &str) -> bool {
        self.about == NO_LEADER
            || backups::hides(&self.about, about)
            || crate::upkeep::hides(&self.about, about)
            || crate::gateways::hides(&self.about, about)
            || crate::protected_vms::hides(&self.about, about)
    }
}

/// One reason why a volume is not healthy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Reason {
    /// The end of its finding's key. Receivers of alarms match on it, so it stays as it is when the text is reworded.
    pub key: String,
    pub text: String,
}

/// A name or a node's report as some keys have it: with `#` for each number.
pub(crate) fn without_numbers(text: &str) -> String {
    let mut masked = String::new();
    for c in text.chars() {
        match c {
            '0'..='9' if masked.ends_with('#') => {}
            '0'..='9' => masked.push('#'),
            other => masked.push(other),
        }
    }
    masked
}
