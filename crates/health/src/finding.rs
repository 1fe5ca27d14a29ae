//! One result of a health rule, and how severe it is.

use crate::backups;
use crate::wording::for_display;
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
        self.about == NO_LEADER || backups::hides(&self.about, about) || crate::gateways::hides(&self.about, about)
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
        Self::new(severity, about, for_display(&what))
    }
}
