//! The options of `weft volume create` and `set` that choose a volume's disks and its quota, and what a change of them would move.

use super::forecast::Scenario;
use super::node::Switch;
use super::relocation::{self, Goal, Patience};
use super::{Context, dry_run};
use clap::Args;
use std::time::{Duration, Instant};
use weft_admin::{Admin, unexpected};
use weft_backup::space::Reserve;
use weft_command::{Failure, Outcome, units};
use weft_proto::admin::{AdminReply, AdminRequest, DryRun, PlacementReport};
use weft_proto::provisioning::{Provisioning, ProvisioningChange, QuotaLimit, VolumeChange};
use weft_types::devices::ClassChoice;
use weft_types::map::{ClusterMap, VolumeRecord};

const LEAST_QUOTA_BYTES: u64 = 1 << 20;
const COUNT_PATIENCE: Duration = Duration::from_secs(3);
const COUNT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Args, Clone, Copy)]
#[group(skip)]
pub struct PolicyArguments {
    /// Disks to use: ssd, hdd, any, prefer-ssd, or a class for each replica, as in ssd,hdd,hdd, where an SSD is the primary
    #[arg(long, value_name = "CLASS[,CLASS...]")]
    class: Option<ClassChoice>,
    /// Use only disks that are on LUKS
    #[arg(long, value_enum, num_args = 0..=1, require_equals = true, default_missing_value = "on")]
    encrypted: Option<Switch>,
    /// Limit for the sum of the file sizes, for example 2TiB, or `none`; snapshots are not counted
    #[arg(long, value_name = "SIZE", value_parser = parse_quota)]
    quota: Option<QuotaLimit>,
}

fn parse_quota(text: &str) -> Result<QuotaLimit, String> {
    if ["none", "off", "unlimited", "0"].iter().any(|word| text.trim().eq_ignore_ascii_case(word)) {
        return Ok(QuotaLimit::None);
    }
    match units::parse_bytes(text)? {
        ..LEAST_QUOTA_BYTES => Err("a quota is at least 1MiB: type its unit, as in 500GiB, or `none`".to_owned()),
        bytes => Ok(QuotaLimit::Bytes(bytes)),
    }
}

impl PolicyArguments {
    /// An earlier release does not know the others.
    pub const fn is_empty(self) -> bool {
        self.class.is_none() && self.encrypted.is_none() && self.quota.is_none()
    }

    /// What these options and `--replica` ask for.
    ///
    /// # Errors
    /// When `--class` lists another number of replicas.
    pub fn change(self, name: &str, replica: Option<u8>) -> Outcome<VolumeChange> {
        let listed = self.class.and_then(|class| class.replicas);
        if let Some((listed, replica)) = listed.zip(replica).filter(|(listed, replica)| listed != replica) {
            return Err(Failure::input(format!(
                "--class lists {listed} replicas and --replica says {replica}: leave --replica out"
            )));
        }
        Ok(VolumeChange {
            name: name.to_owned(),
            replicas: replica.or(listed),
            classes: self.class.map(|class| class.rule),
            encrypted: self.encrypted.map(|switch| switch == Switch::On),
            quota: self.quota,
        })
    }
}

/// Rows for `weft volume info`.
pub fn describe(volume: &VolumeRecord, provisioning: &Provisioning) -> [(&'static str, String); 3] {
    let policy = provisioning.policy_of(volume.id);
    let quota = provisioning.quotas.get(&volume.id).map_or_else(
        || "none".to_owned(),
        |quota| {
            let counting = if quota.is_counting { " so far" } else { "" };
            format!("{}, {} provisioned{counting}", units::bytes(quota.limit_bytes), units::bytes(quota.used_bytes))
        },
    );
    let encrypted = if policy.encrypted { "only encrypted disks" } else { "not required" };
    [("class", policy.classes.text(volume.replicas)), ("encryption", encrypted.to_owned()), ("quota", quota)]
}

/// # Errors
/// When the cluster would refuse the change.
pub fn check(admin: &Admin, change: &VolumeChange) -> Outcome {
    let doing = format!("change volume `{}`", change.name);
    dry_run::check(admin, DryRun::Provision(ProvisioningChange::ChangeVolume(change.clone())), &doing)
}

/// Whether the change gives the volume another class, encryption or quota.
///
/// # Errors
/// When the cluster does not answer.
pub fn differs(admin: &Admin, volume: &VolumeRecord, change: &VolumeChange) -> Outcome<bool> {
    let provisioning = admin.provisioning()?;
    let policy = provisioning.policy_of(volume.id);
    let quota =
        provisioning.quotas.get(&volume.id).map_or(QuotaLimit::None, |quota| QuotaLimit::Bytes(quota.limit_bytes));
    Ok(change.applied_to(policy) != policy || change.quota.is_some_and(|wanted| wanted != quota))
}

/// What would move. Changes nothing.
///
/// # Errors
/// When that has no place, or no space.
pub fn foresee(
    context: Context<'_>,
    admin: &Admin,
    volume: &VolumeRecord,
    change: &VolumeChange,
) -> Outcome<(PlacementReport, ClusterMap)> {
    let mut scenario = Scenario::read(admin)?;
    let report = scenario.check(context, Reserve::Keep, |Scenario { map, wishes, .. }| {
        wishes.policies.volumes.insert(volume.id, change.applied_to(wishes.policies.of(volume.id)));
        for pg in map.pgs.iter_mut().filter(|pg| pg.pg.volume == volume.id) {
            pg.replicas = change.replicas.unwrap_or(pg.replicas);
        }
    })?;
    Ok((report, scenario.map))
}

/// # Errors
/// When the cluster refuses the change, or replicas have nowhere to go.
pub fn apply(context: Context<'_>, admin: &Admin, change: &VolumeChange, patience: Patience) -> Outcome {
    let request = AdminRequest::Provision(ProvisioningChange::ChangeVolume(change.clone()));
    let volume = match admin.ask(request, &format!("change volume `{}`", change.name))? {
        AdminReply::Volume(volume) => volume,
        other => return Err(unexpected(&other)),
    };
    let provisioning = if change.quota.is_some() { counted(admin, &volume)? } else { admin.provisioning()? };
    if let Some(quota) = provisioning.quotas.get(&volume.id).filter(|quota| quota.used_bytes > quota.limit_bytes) {
        eprintln!(
            "weft: warning: the files of volume {} exceed its quota by {}: no image can be created or grow, and a guest on a \
             qcow2 gets ENOSPC",
            volume.name,
            units::bytes(quota.used_bytes - quota.limit_bytes)
        );
    }
    let [(_, class), (_, encryption), (_, quota)] = describe(&volume, &provisioning);
    let done = format!(
        "volume {}: {} replicas; class {class}; encryption: {encryption}; quota: {quota}",
        volume.name, volume.replicas
    );
    let moves = change.replicas.is_some() || change.classes.is_some() || change.encrypted.is_some();
    if patience.no_wait || !moves {
        return context.audience.show(&volume, |_| done.clone());
    }
    let moved = relocation::wait(admin, &Goal::AtRest)?;
    relocation::check_places(&admin.placement(Vec::new())?)?;
    relocation::show(context, &moved, &done)
}

/// The leader adds up the file sizes after a volume gets its first quota. Returns the sum so far if that takes long.
fn counted(admin: &Admin, volume: &VolumeRecord) -> Outcome<Provisioning> {
    let began = Instant::now();
    loop {
        let provisioning = admin.provisioning()?;
        let is_counting = provisioning.quotas.get(&volume.id).is_some_and(|quota| quota.is_counting);
        if !is_counting || began.elapsed() >= COUNT_PATIENCE {
            return Ok(provisioning);
        }
        std::thread::sleep(COUNT_PAUSE);
    }
}
