//! What a disk is made of, and what a volume requires of its disks (decision 0063).
//!
//! Must not know: how a class is detected, or how replicas are placed.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The kind of device under a disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
#[serde(rename_all = "lowercase")]
pub enum DeviceClass {
    Ssd,
    Hdd,
}

impl fmt::Display for DeviceClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(if *self == Self::Ssd { "ssd" } else { "hdd" })
    }
}

impl FromStr for DeviceClass {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.trim().to_ascii_lowercase().as_str() {
            "ssd" => Ok(Self::Ssd),
            "hdd" => Ok(Self::Hdd),
            _ => Err(format!("`{}` is not a device class: type ssd or hdd", text.escape_debug())),
        }
    }
}

/// Why the thin or deduplicating pool below a disk holds back changes (design 6.11).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub enum PoolPressure {
    /// Checkpoints have many zeros of earlier fills to write, so further fills wait.
    Zeroing,
    /// Overwrites need space too, so all writes are refused.
    Full,
}

/// What a node finds out about the devices under one of its disks.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Detected {
    /// `None` where the kernel names no block device, as for ZFS.
    pub class: Option<DeviceClass>,
    /// The data, the journal and the node's own directory are all on dm-crypt.
    pub encrypted: bool,
    /// The journal is outside the disk's directory.
    pub external_journal: bool,
}

/// What the cluster has recorded of a disk.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct DiskTraits {
    pub detected: Detected,
    /// Set by the operator; overrides the detected class.
    pub label: Option<DeviceClass>,
}

impl DiskTraits {
    #[must_use]
    pub fn class(self) -> Option<DeviceClass> {
        self.label.or(self.detected.class)
    }
}

/// On which classes of disks the replicas of each placement group lie.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub enum ClassRule {
    /// All disks, until the cluster changes it to [`Self::PreferSsd`].
    #[default]
    Unset,
    /// All disks, by the operator's choice.
    Any,
    Only(DeviceClass),
    /// So many replicas on SSDs, one of which is the primary, and the others on hard disks.
    Mixed {
        ssd_replicas: u8,
    },
    /// The volume was wholly on SSDs when another kind of disk came. Only a repair or a drain that finds no SSD uses another disk.
    PreferSsd,
}

impl ClassRule {
    /// How many of a group's replicas have to be on SSDs and on hard disks; `None` where any disk will do.
    #[must_use]
    pub fn counts(self, replicas: u8) -> Option<ClassCounts> {
        let ssd = match self {
            Self::Unset | Self::Any | Self::PreferSsd => return None,
            Self::Only(DeviceClass::Ssd) => replicas,
            Self::Only(DeviceClass::Hdd) => 0,
            Self::Mixed { ssd_replicas } => ssd_replicas.min(replicas),
        };
        Some(ClassCounts { ssd: ssd.into(), hdd: (replicas - ssd).into() })
    }

    /// As `--class` takes it, for a volume with so many replicas.
    #[must_use]
    pub fn text(self, replicas: u8) -> String {
        match (self, self.counts(replicas)) {
            (Self::Only(class), _) => class.to_string(),
            (_, Some(ClassCounts { ssd, hdd })) => [vec!["ssd"; ssd], vec!["hdd"; hdd]].concat().join(","),
            (Self::PreferSsd, _) => "prefer-ssd".to_owned(),
            _ => "any".to_owned(),
        }
    }
}

/// Replicas of one placement group, by class.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClassCounts {
    pub ssd: usize,
    pub hdd: usize,
}

impl ClassCounts {
    #[must_use]
    pub const fn of(self, class: DeviceClass) -> usize {
        match class {
            DeviceClass::Ssd => self.ssd,
            DeviceClass::Hdd => self.hdd,
        }
    }
}

/// The value of `--class`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClassChoice {
    pub rule: ClassRule,
    /// A list names a class for each replica.
    pub replicas: Option<u8>,
}

impl FromStr for ClassChoice {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let rule = |rule: ClassRule| Ok(Self { rule, replicas: None });
        match text.trim().to_ascii_lowercase().as_str() {
            "any" => return rule(ClassRule::Any),
            "prefer-ssd" => return rule(ClassRule::PreferSsd),
            _ => {}
        }
        let refusal = || {
            format!(
                "`{}` is not a class: type ssd, hdd, any, or one for each replica, as in ssd,hdd,hdd",
                text.escape_debug()
            )
        };
        let classes: Vec<DeviceClass> =
            text.split(',').map(str::parse).collect::<Result<_, _>>().map_err(|_| refusal())?;
        let replicas = u8::try_from(classes.len()).map_err(|_| refusal())?;
        let ssd_replicas = classes.iter().filter(|class| **class == DeviceClass::Ssd).count() as u8;
        let rule = match ssd_replicas {
            0 => ClassRule::Only(DeviceClass::Hdd),
            all if all == replicas => ClassRule::Only(DeviceClass::Ssd),
            _ => ClassRule::Mixed { ssd_replicas },
        };
        Ok(Self { rule, replicas: (replicas > 1).then_some(replicas) })
    }
}

/// What a volume requires of its disks.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct VolumePolicy {
    pub classes: ClassRule,
    /// Only encrypted disks.
    pub encrypted: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_are_read_as_people_type_them_and_shown_in_a_form_that_is_read_again() {
        let read = |text: &str| text.parse::<ClassChoice>().map(|choice| (choice.rule, choice.replicas));
        assert_eq!(read(" SSD"), Ok((ClassRule::Only(DeviceClass::Ssd), None)));
        assert_eq!(read("hdd, SSD, hdd"), Ok((ClassRule::Mixed { ssd_replicas: 1 }, Some(3))));
        assert_eq!(read("hdd,hdd"), Ok((ClassRule::Only(DeviceClass::Hdd), Some(2))));
        for wrong in ["", "ssd,", "tape", "any,ssd", &"ssd,".repeat(300)] {
            assert!(read(wrong).unwrap_err().contains("ssd,hdd,hdd"), "{wrong}");
        }
        for text in ["any", "prefer-ssd", "ssd", "hdd", "ssd,ssd,hdd"] {
            assert_eq!(read(text).unwrap().0.text(3), text);
        }
    }
}
