//! The description of a guest's writable disks that hosts pass through the volume, in place of XML (design 14.6). Pure.
//!
//! Guarantees: a description that passes [`Drive::check`] names only files below the volume's root, and only settings from a fixed list.

use crate::mutants::{Mutant, planted};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Component, Path};

/// Other formats can name further files in their headers.
pub(crate) const FORMATS: [&str; 2] = ["raw", "qcow2"];
/// The attributes of `<driver>` that a disk takes along to a standby.
pub(crate) const DRIVER_SETTINGS: [&str; 7] =
    ["cache", "io", "discard", "detect_zeroes", "error_policy", "rerror_policy", "queues"];
pub(crate) const BUS: &str = "bus";
pub(crate) const SERIAL: &str = "serial";
const MOST_WORD_BYTES: usize = 64;

/// One file of a backing chain.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Layer {
    /// Within the volume.
    pub path: String,
    pub format: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum ChainEnd {
    Complete,
    /// The last layer may have a backing file: one outside the volume, or one that libvirt has not looked for yet.
    Open,
    /// The disk needs more than files and formats, such as a key. Also what a later release has written.
    #[serde(other)]
    Opaque,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Drive {
    /// Such as `vda`.
    pub device: String,
    /// The file that the guest writes to.
    pub top: Layer,
    /// Its backing files in the volume, the nearest first.
    pub bases: Vec<Layer>,
    pub end: ChainEnd,
    pub settings: BTreeMap<String, String>,
}

fn is_word(text: &str) -> bool {
    (1..=MOST_WORD_BYTES).contains(&text.len()) && text.chars().all(|c| c.is_ascii_alphanumeric() || "_-.+".contains(c))
}

impl Drive {
    pub fn layers(&self) -> impl Iterator<Item = &Layer> {
        std::iter::once(&self.top).chain(&self.bases)
    }

    /// # Errors
    /// Why no definition may be made from it.
    pub(crate) fn check(&self) -> Result<(), String> {
        let is_inside = |layer: &Layer| {
            let mut names = Path::new(&layer.path).components().peekable();
            names.peek().is_some()
                && names.all(|name| matches!(name, Component::Normal(_)) || planted(Mutant::FollowOutOfVolume))
                && !layer.path.contains(char::is_control)
        };
        let is_known = |name: &str| DRIVER_SETTINGS.contains(&name) || [BUS, SERIAL].contains(&name);
        let is_plain = self.end != ChainEnd::Opaque
            && is_word(&self.device)
            && self.layers().all(|layer| is_inside(layer) && FORMATS.contains(&layer.format.as_str()))
            && self.settings.iter().all(|(name, value)| is_known(name) && is_word(value));
        if is_plain { Ok(()) } else { Err(format!("{} is more than plain raw or qcow2 files", self.device)) }
    }

    /// Whether a start with this drive of a definition reads what the guest last had in `recorded`.
    pub(crate) fn conforms_to(&self, recorded: &Self) -> bool {
        let is_unlisted = |drive: &Self| match drive.end {
            ChainEnd::Complete => false,
            ChainEnd::Open => drive.bases.is_empty(),
            ChainEnd::Opaque => true,
        };
        // After a snapshot, libvirt's definition lists only the former top, and finds the rest in its header.
        let is_shorter = self.end == ChainEnd::Open && recorded.bases.starts_with(&self.bases);
        self.top == recorded.top
            && (is_unlisted(self)
                || is_shorter
                || is_unlisted(recorded)
                || (&self.bases, self.end) == (&recorded.bases, recorded.end))
    }
}

/// The writable disks of a guest that are in one volume.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
#[serde(transparent)]
pub struct Layout(pub Vec<Drive>);

impl Layout {
    /// As `Vm::disks`.
    #[must_use]
    pub fn disks(&self) -> Vec<String> {
        let mut disks: Vec<String> = self.0.iter().map(|drive| drive.top.path.clone()).collect();
        disks.sort();
        disks
    }

    pub(crate) fn drive(&self, device: &str) -> Option<&Drive> {
        self.0.iter().find(|drive| drive.device == device)
    }

    pub(crate) fn has_file(&self, path: &str) -> bool {
        self.0.iter().flat_map(Drive::layers).any(|layer| layer.path == path)
    }

    /// As [`Drive::conforms_to`], for all drives.
    #[must_use]
    pub fn conforms_to(&self, recorded: &Self) -> bool {
        self.0.len() == recorded.0.len() && recorded.0.iter().all(|it| self.0.iter().any(|own| own.conforms_to(it)))
    }

    /// Whether it has the drives of `recorded` with the same files, except for some that were attached or detached.
    #[must_use]
    pub fn only_adds_or_removes(&self, recorded: &Self) -> bool {
        let fits = |own: &Drive| match recorded.drive(&own.device) {
            Some(last) => own.top == last.top || planted(Mutant::AdmitFormerFile),
            None => !recorded.has_file(&own.top.path),
        };
        self.0.iter().all(fits) && self.0.iter().any(|own| recorded.drive(&own.device).is_some())
    }

    /// Each chain that is not complete goes on as in `recorded` below its last file.
    pub(crate) fn continued_by(&self, recorded: &Self) -> Self {
        let continued = |own: &Drive| {
            let (mut drive, last) = (own.clone(), own.bases.last().unwrap_or(&own.top));
            let with_last = |other| Some((other, Drive::layers(other).position(|layer| layer == last)?));
            if let Some((other, at)) = recorded.0.iter().find_map(with_last).filter(|_| own.end != ChainEnd::Complete) {
                drive.bases.extend_from_slice(&other.bases[at..]);
                drive.end = if own.end == ChainEnd::Opaque { own.end } else { other.end };
            }
            drive
        };
        Self(self.0.iter().map(continued).collect())
    }

    /// With the backing chains of `recorded`, which the definition of a stopped VM need not list.
    pub(crate) fn with_chains_of(&self, recorded: &Self) -> Self {
        let with_chain = |own: &Drive| match recorded.0.iter().find(|last| last.top == own.top) {
            Some(last) => Drive { bases: last.bases.clone(), end: last.end, ..own.clone() },
            None => own.clone(),
        };
        Self(self.0.iter().map(with_chain).collect())
    }
}
