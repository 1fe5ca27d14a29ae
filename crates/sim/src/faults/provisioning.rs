//! Nodes describe their disks, and an operator changes the volume's classes, encryption and quota at random (design 12).
//!
//! When the faults end the volume may use all disks again, so that it can heal. Must not know: which replica moves when.

use crate::VOLUME;
use crate::cluster::metadata;
use crate::failure::Oracle;
use crate::plan::one_of;
use crate::workloads::limited_files::QUOTA_BYTES;
use crate::world::{MS, World};
use weft_meta::{Command, provisioning, quota};
use weft_proto::provisioning::{ProvisioningChange, QuotaLimit, VolumeChange};
use weft_types::devices::{ClassRule, Detected, DeviceClass, VolumePolicy};
use weft_types::map::DiskState;

const LOOK: u64 = 400 * MS;

pub fn start(world: &mut World) {
    for command in commands(world) {
        if let Some(leader) = world.cluster.leader() {
            metadata::propose(world, leader, world.cluster.term(), command, Box::new(|_, _| {}));
        }
    }
    if let Ok(Some(what)) = quota::audit(world.cluster.view()) {
        world.report.fail(Oracle::Room, what);
    }
    world.after(LOOK, "provisioning", start);
}

fn commands(world: &mut World) -> Vec<Command> {
    let Ok(recorded) = provisioning::report(world.cluster.view()) else { return Vec::new() };
    let change = |change: VolumeChange| {
        Command::Provision(ProvisioningChange::ChangeVolume(VolumeChange { name: VOLUME.to_owned(), ..change }))
    };
    let policy = |classes, encrypted| {
        change(VolumeChange { classes: Some(classes), encrypted: Some(encrypted), ..VolumeChange::default() })
    };
    if world.faults.are_over() {
        let is_open = |policy: &VolumePolicy| policy.classes == ClassRule::Any && !policy.encrypted;
        return Vec::from_iter((!recorded.policies.values().all(is_open)).then(|| policy(ClassRule::Any, false)));
    }
    let mut commands = Vec::new();
    if world.mix.classes {
        let map = std::sync::Arc::clone(world.cluster.map());
        for disk in map.disks.iter().filter(|disk| disk.state == DiskState::Active) {
            if !recorded.disks.contains_key(&disk.id) || world.random.chance(3) {
                let class = Some(one_of(&mut world.random, &[DeviceClass::Ssd, DeviceClass::Hdd, DeviceClass::Hdd]));
                let detected = Detected { class, encrypted: world.random.chance(80), external_journal: false };
                commands.push(Command::DescribeDisk { node: disk.node, disk: disk.id, detected, label: None });
            }
        }
        if world.random.chance(25) {
            let rules = [
                ClassRule::Only(DeviceClass::Hdd),
                ClassRule::Mixed { ssd_replicas: 1 },
                ClassRule::PreferSsd,
                ClassRule::Any,
            ];
            commands.push(policy(one_of(&mut world.random, &rules), world.random.chance(40)));
        }
    }
    if world.mix.quotas && world.random.chance(if recorded.quotas.is_empty() { 40 } else { 5 }) {
        let quota = Some(if recorded.quotas.is_empty() { QuotaLimit::Bytes(QUOTA_BYTES) } else { QuotaLimit::None });
        commands.push(change(VolumeChange { quota, ..VolumeChange::default() }));
    }
    commands
}
