//! Which changes each host's definition of a VM has been through, so that `weft ha sync` undoes none unasked (design 14.6). Pure.
//!
//! A change gets a higher number than all before it, without a clock. Hosts with the same definition share their numbers.

use serde::{Deserialize, Serialize};

/// A host that has missed more changes seems to have one of its own, and `sync` asks.
const MOST_CHANGES: usize = 6;

#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct Edits {
    /// Of the whole definition, except the files of its writable disks.
    pub print: u32,
    /// Ascending.
    changes: Vec<u32>,
}

/// What this host knows about a difference from the definition that it published last.
pub(crate) enum Cause<'a> {
    /// It has followed the guest's disks.
    Itself,
    /// It differs from this other host's only in what versions of libvirt differ in.
    CopyOf(&'a Edits),
    Unknown,
}

impl Edits {
    /// What a host publishes after `before`. `others` are those of the other hosts.
    pub(crate) fn next(before: Option<&Self>, print: u32, cause: &Cause<'_>, others: &[&Self]) -> Self {
        let mut sources: Vec<&Self> = others.iter().copied().filter(|other| other.print == print).collect();
        let mut changes = Vec::new();
        match cause {
            Cause::CopyOf(source) => sources.push(source),
            Cause::Unknown if sources.is_empty() && before.is_some_and(|before| before.print != print) => {
                let highest = others.iter().copied().chain(before).filter_map(Self::last).max().unwrap_or(0);
                // The low byte tells apart the changes that two hosts make at the same moment.
                changes.push((highest | 0xff).saturating_add(1) | print & 0xff);
            }
            Cause::Itself | Cause::Unknown => {}
        }
        changes.extend(sources.into_iter().chain(before).flat_map(|edits| &edits.changes));
        changes.sort_unstable();
        changes.dedup();
        changes.drain(..changes.len().saturating_sub(MOST_CHANGES));
        Self { print, changes }
    }

    /// The number of its latest change.
    pub(crate) fn last(&self) -> Option<u32> {
        self.changes.last().copied()
    }

    /// Whether a copy of this definition would take a change away from `other`.
    #[must_use]
    pub fn would_undo(&self, other: &Self) -> bool {
        self.print != other.print && other.last().is_some_and(|last| !self.changes.contains(&last))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn define(hosts: &mut [Edits; 3], at: usize, print: u32, cause: &Cause<'_>) {
        let others: Vec<&Edits> = (0..3).filter(|other| *other != at).map(|other| &hosts[other]).collect();
        hosts[at] = Edits::next(Some(&hosts[at]), print, cause, &others);
    }

    #[test]
    fn a_copy_may_replace_only_what_its_source_has_been_through() {
        let mut hosts = [1, 1, 9].map(|print| Edits::next(None, print, &Cause::Unknown, &[]));
        let undoes = |hosts: &[Edits; 3], from: usize| hosts.each_ref().map(|other| hosts[from].would_undo(other));
        assert_eq!(undoes(&hosts, 0), [false; 3], "differences from before the protection");
        define(&mut hosts, 0, 2, &Cause::Unknown);
        assert_eq!([undoes(&hosts, 0), undoes(&hosts, 1)], [[false; 3], [true, false, false]]);
        define(&mut hosts, 1, 2, &Cause::Unknown);
        define(&mut hosts, 0, 3, &Cause::Unknown);
        assert_eq!(undoes(&hosts, 0), [false; 3], "a copy is no change, and the third host has missed it");
        define(&mut hosts, 1, 1, &Cause::Unknown);
        assert!(hosts[0].would_undo(&hosts[1]) && hosts[1].would_undo(&hosts[0]), "both were changed");
        let source = hosts[0].clone();
        define(&mut hosts, 2, 7, &Cause::CopyOf(&source));
        define(&mut hosts, 2, 8, &Cause::Itself);
        assert!(!hosts[0].would_undo(&hosts[2]), "another libvirt, and a disk that was followed");
    }
}
