//! Whether a start of one VM on a host would succeed, the one reason if not, and how the host's record has that.

use crate::definition::Definition;
use crate::memory;
use crate::record::{Host, Memory, Obstacle, shortened};

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Readiness {
    Ready,
    /// The host would try, and health warns with this text, which follows its name.
    Doubtful(String),
    Unchecked,
    /// An earlier release reads only the kind. The text follows the name of the host.
    Hindered(Obstacle, Option<String>),
}

impl From<Obstacle> for Readiness {
    fn from(obstacle: Obstacle) -> Self {
        Self::Hindered(obstacle, None)
    }
}

impl Readiness {
    pub const fn would_start(&self) -> bool {
        matches!(self, Self::Ready | Self::Doubtful(_))
    }

    pub fn with_memory(self, definition: &Definition, free: Option<&Memory>) -> Self {
        match free.and_then(|free| memory::lack(free, &definition.memory)) {
            Some(lack) if self.would_start() => Self::Hindered(Obstacle::NoMemory, Some(lack)),
            _ => self,
        }
    }

    /// The readiness that the host has published last.
    pub fn as_in(report: &Host, name: &str) -> Self {
        match (report.vms.get(name), report.reasons.get(name).cloned()) {
            (None, _) => Self::Unchecked,
            (Some(None), doubt) => doubt.map_or(Self::Ready, Self::Doubtful),
            (Some(Some(obstacle)), reason) => Self::Hindered(*obstacle, reason),
        }
    }

    pub fn add_to(self, report: &mut Host, name: &str) {
        let (obstacle, reason) = match self {
            Self::Ready => (None, None),
            Self::Doubtful(doubt) => (None, Some(doubt)),
            Self::Unchecked => return,
            Self::Hindered(obstacle, reason) => (Some(obstacle), reason),
        };
        report.vms.insert(name.to_owned(), obstacle);
        report.reasons.extend(reason.map(|reason| (name.to_owned(), shortened(&reason))));
    }
}
