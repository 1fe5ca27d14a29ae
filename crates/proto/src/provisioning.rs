//! Device classes, placement policies and quotas as administrators read and change them (decision 0063).

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use weft_types::devices::{ClassRule, DeviceClass, DiskTraits, VolumePolicy};
use weft_types::quota::Quota;
use weft_types::{AckMode, ChunkSize, DiskId, VolumeId};

/// What the cluster has recorded. Disks and volumes with nothing recorded are left out.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Provisioning {
    pub disks: BTreeMap<DiskId, DiskTraits>,
    pub policies: BTreeMap<VolumeId, VolumePolicy>,
    pub quotas: BTreeMap<VolumeId, Quota>,
}

impl Provisioning {
    #[must_use]
    pub fn class_of(&self, disk: DiskId) -> Option<DeviceClass> {
        self.disks.get(&disk).and_then(|traits| traits.class())
    }

    #[must_use]
    pub fn is_encrypted(&self, disk: DiskId) -> bool {
        self.disks.get(&disk).is_some_and(|traits| traits.detected.encrypted)
    }

    #[must_use]
    pub fn policy_of(&self, volume: VolumeId) -> VolumePolicy {
        self.policies.get(&volume).copied().unwrap_or_default()
    }
}

/// Each is one command of the metadata group: all of it happens, or nothing.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum ProvisioningChange {
    /// `None` goes back to the detected class.
    LabelDisk {
        disk: DiskId,
        class: Option<DeviceClass>,
    },
    CreateVolume(NewVolume),
    ChangeVolume(VolumeChange),
    /// 0 turns the trash off and empties it.
    SetTrash {
        name: String,
        keep_seconds: u64,
    },
}

/// A volume whose groups are placed by its policy from the start.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NewVolume {
    pub name: String,
    pub replicas: u8,
    pub chunk_size: ChunkSize,
    pub ack: AckMode,
    pub pg_count: u16,
    pub policy: VolumePolicy,
    pub quota: QuotaLimit,
}

/// `None` leaves a setting as it is.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct VolumeChange {
    pub name: String,
    pub replicas: Option<u8>,
    pub classes: Option<ClassRule>,
    pub encrypted: Option<bool>,
    pub quota: Option<QuotaLimit>,
}

impl VolumeChange {
    /// The policy after the change.
    #[must_use]
    pub fn applied_to(&self, policy: VolumePolicy) -> VolumePolicy {
        VolumePolicy {
            classes: self.classes.unwrap_or(policy.classes),
            encrypted: self.encrypted.unwrap_or(policy.encrypted),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub enum QuotaLimit {
    #[default]
    None,
    Bytes(u64),
}

/// A directory of the answering node that is to become a disk.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct NewDisk {
    pub path: String,
    pub class: Option<DeviceClass>,
    /// A directory on another device.
    pub journal: Option<String>,
}
