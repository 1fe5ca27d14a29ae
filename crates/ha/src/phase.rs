//! The owner and the state of a protected VM, and the flat fields in which its record stores them (ON-DISK.md).

use crate::record::{Halt, Holder};
use serde::{Deserialize, Serialize};

/// A migration may be under way in each phase, so its destination is a field of [`crate::record::Vm`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(from = "Stored", into = "Stored")]
pub enum Phase {
    /// `has_run`: the guest of its last owner was seen to run.
    Unowned {
        has_run: bool,
    },
    /// The host has claimed the VM, and no agent has seen its guest run.
    Starting(Holder),
    Started(Holder, Condition),
}

/// The state of a guest whose QEMU runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Condition {
    Working,
    /// QEMU has stopped the guest, and libvirt knows no reason.
    Stalled,
    Halted(Halt),
}

impl Condition {
    pub(crate) const fn of(halt: Option<Halt>, is_stalled: bool) -> Self {
        match halt {
            Some(halt) => Self::Halted(halt),
            None if is_stalled => Self::Stalled,
            None => Self::Working,
        }
    }
}

impl Phase {
    /// After a migration to `owner`.
    pub(crate) fn moved_to(&self, owner: Holder) -> Self {
        match *self {
            Self::Started(_, condition) => Self::Started(owner, condition),
            Self::Unowned { .. } | Self::Starting(_) => Self::Starting(owner),
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Stored {
    owner: Option<Holder>,
    has_started: bool,
    #[serde(default)]
    halt: Option<Halt>,
    #[serde(default)]
    is_stalled: bool,
}

impl From<Stored> for Phase {
    fn from(Stored { owner, has_started, halt, is_stalled }: Stored) -> Self {
        match owner {
            None => Self::Unowned { has_run: has_started },
            Some(owner) if has_started => Self::Started(owner, Condition::of(halt, is_stalled)),
            Some(owner) => Self::Starting(owner),
        }
    }
}

impl From<Phase> for Stored {
    fn from(phase: Phase) -> Self {
        let (owner, has_started, condition) = match phase {
            Phase::Unowned { has_run } => (None, has_run, Condition::Working),
            Phase::Starting(owner) => (Some(owner), false, Condition::Working),
            Phase::Started(owner, condition) => (Some(owner), true, condition),
        };
        let halt = if let Condition::Halted(halt) = condition { Some(halt) } else { None };
        Self { owner, has_started, halt, is_stalled: condition == Condition::Stalled }
    }
}
