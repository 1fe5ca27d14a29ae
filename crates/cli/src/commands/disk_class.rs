//! `weft disk set --class`: labels a disk whose class the kernel reports wrongly, as behind many RAID controllers and in VMs.

use super::forecast::Scenario;
use super::relocation::{self, Goal, Patience};
use super::{Context, disk};
use clap::{Args, ValueEnum};
use weft_admin::{Admin, unexpected};
use weft_backup::space::Reserve;
use weft_command::Outcome;
use weft_meta::policy::Policies;
use weft_proto::admin::{AdminReply, AdminRequest};
use weft_proto::provisioning::ProvisioningChange;
use weft_types::DiskId;
use weft_types::devices::{ClassRule, DeviceClass, DiskTraits, VolumePolicy};
use weft_types::map::ClusterMap;

#[derive(Args)]
pub struct SetArguments {
    /// Id of the disk, or a unique prefix of it
    disk: String,
    /// The class that volumes go by
    #[arg(long, value_enum, ignore_case = true)]
    class: Label,
    /// Show which replicas would move, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    patience: Patience,
}

#[derive(Clone, Copy, ValueEnum)]
enum Label {
    Ssd,
    Hdd,
    /// What the kernel reports
    Auto,
}

/// Makes of `policies` what the cluster would, once the disk has these traits.
pub fn assume(map: &ClusterMap, policies: &mut Policies, disk: DiskId, traits: DiskTraits) {
    let before = policies.disks.insert(disk, traits);
    if traits.class() == Some(DeviceClass::Ssd) || before.is_some_and(|before| before.class() == traits.class()) {
        return;
    }
    for volume in &map.volumes {
        if policies.is_to_be_pinned(volume.id, map.pgs.iter().filter(|pg| pg.pg.volume == volume.id)) {
            let pinned = VolumePolicy { classes: ClassRule::PreferSsd, ..policies.of(volume.id) };
            policies.volumes.insert(volume.id, pinned);
        }
    }
}

/// As `weft disk list` shows it.
pub fn describe(traits: DiskTraits) -> String {
    let class = traits.class().map_or_else(|| "unknown".to_owned(), |class| class.to_string());
    let extras = [(traits.detected.encrypted, "+luks"), (traits.detected.external_journal, "+journal")];
    extras.into_iter().filter(|(has, _)| *has).fold(class, |text, (_, extra)| text + extra)
}

/// # Errors
/// When there is no such disk, or its replicas have nowhere to go.
pub fn set(context: Context<'_>, admin: &Admin, arguments: &SetArguments) -> Outcome {
    let disk = disk::meant(&admin.leader_status()?.map, &arguments.disk)?.id;
    let class = match arguments.class {
        Label::Ssd => Some(DeviceClass::Ssd),
        Label::Hdd => Some(DeviceClass::Hdd),
        Label::Auto => None,
    };
    let mut scenario = Scenario::read(admin)?;
    let before = scenario.wishes.policies.disks.get(&disk).copied().unwrap_or_default();
    if arguments.dry_run {
        let report = scenario.check(context, Reserve::Keep, |Scenario { map, wishes, .. }| {
            assume(map, &mut wishes.policies, disk, DiskTraits { label: class, ..before });
        })?;
        return relocation::show_foreseen(context, &report, &scenario.map);
    }
    // A label states a fact, so it is set even if replicas then have no place or no space. They stay where they are.
    context.note_change(before.label != class);
    match admin.ask(AdminRequest::Provision(ProvisioningChange::LabelDisk { disk, class }), "label the disk")? {
        AdminReply::Done => {}
        other => return Err(unexpected(&other)),
    }
    let traits = admin.provisioning()?.disks.remove(&disk).unwrap_or_default();
    let done = format!("disk {disk} has class {}", describe(traits));
    if arguments.patience.no_wait {
        return context.audience.show(&traits, |_| done.clone());
    }
    let moved = relocation::wait(admin, &Goal::AtRest)?;
    relocation::check_places(&admin.placement(Vec::new())?).map_err(|failure| {
        let sentence = format!("{done}, but {failure}");
        failure.saying(sentence)
    })?;
    relocation::show(context, &moved, &done)
}
