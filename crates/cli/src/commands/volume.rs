//! `weft volume`: create, list, inspect, change and delete volumes.

use super::heal::{self, DigestArguments, HealArguments};
use super::node::Switch;
use super::relocation::{self, Goal};
use super::replica_count::{self, SetArguments};
use super::scrub::{self, ScrubArguments};
use super::volume_policy::{self, PolicyArguments};
use super::{Consent, Context, Decision, dry_run, volume_space, volume_trash};
use crate::output::{Listing, pairs};
use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;
use weft_admin::unexpected;
use weft_client::VolumeRoom;
use weft_command::{Failure, Outcome, check_name, units};
use weft_health::{VolumeHealth, wait_until_it_serves};
use weft_meta::records::Balancing;
use weft_proto::admin::{AdminReply, AdminRequest, ClusterStatus, DryRun, VolumeSummary};
use weft_proto::provisioning::{NewVolume, ProvisioningChange};
use weft_types::devices::VolumePolicy;
use weft_types::map::{DiskRecord, DiskState, PgRecord, VolumeRecord, VolumeState};
use weft_types::quota::Quota;
use weft_types::{AckMode, ChunkSize, limits};

#[derive(Subcommand)]
pub enum VolumeCommand {
    /// Create a volume
    Create(CreateArguments),
    /// List the volumes
    List,
    /// Show what still fits into each volume, and when it will be full
    Space(volume_space::Arguments),
    /// Show how a volume is configured
    Info {
        /// Name of the volume
        name: String,
    },
    /// Show the state of a volume's replicas, and why it is not healthy
    Status {
        /// Name of the volume
        name: String,
    },
    /// Change the replicas, device classes, encryption, quota or trash of a volume while it is in use
    Set(SetArguments),
    /// Show whether the disks are balanced, and turn automatic rebalancing on or off
    Rebalance(RebalanceArguments),
    /// Delete a volume with all its files
    Delete(DeleteArguments),
    /// Show the resync of returning replicas
    Heal(HealArguments),
    /// Compare the replicas by hash
    Digest(DigestArguments),
    /// Verify every block now, compare the replicas, and repair what is damaged
    Scrub(ScrubArguments),
}

const DEFAULT_REPLICAS: u8 = 3;
const MOST_GROUPS_BY_DEFAULT: u16 = 1024;

#[derive(Args)]
pub struct CreateArguments {
    /// Name of the volume
    name: String,
    /// Copies of every chunk, each on another node [default: 3, or as many as --class lists]
    #[arg(long)]
    replica: Option<u8>,
    #[command(flatten)]
    policy: PolicyArguments,
    /// Chunk size, a power of two from 64KiB to 128MiB [default: 4MiB]
    #[arg(long, value_parser = parse_chunk_size)]
    chunk: Option<ChunkSize>,
    /// When a write is acknowledged [default: memory]
    #[arg(long, value_enum)]
    ack: Option<Ack>,
    /// How long deleted and replaced files can be undeleted, or `off` [default: 1d]
    #[arg(long, value_name = "DURATION", value_parser = volume_trash::parse)]
    trash: Option<u64>,
    /// Number of placement groups, the units in which data is spread and moved [default: by the number of disks]
    #[arg(long)]
    groups: Option<u16>,
}

#[derive(Args)]
pub struct RebalanceArguments {
    /// Whether replicas move automatically after a node or disk is added
    #[arg(long, value_enum)]
    automatic: Option<Switch>,
    /// Show what has to move, and change nothing
    #[arg(long)]
    dry_run: bool,
}

#[derive(Args)]
pub struct DeleteArguments {
    /// Name of the volume
    name: String,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Clone, Copy, ValueEnum)]
enum Ack {
    /// When it is in the memory of every in-sync replica; journals sync within 200 ms
    Memory,
    /// When it is on the disk of every in-sync replica
    Disk,
}

/// # Errors
/// As the commands say.
pub fn run(context: Context<'_>, command: &VolumeCommand) -> Outcome {
    match command {
        VolumeCommand::Create(arguments) => create(context, arguments),
        VolumeCommand::List => list(context),
        VolumeCommand::Space(arguments) => volume_space::run(context, arguments),
        VolumeCommand::Info { name } => info(context, name),
        VolumeCommand::Status { name } => status(context, name),
        VolumeCommand::Set(arguments) => replica_count::set(context, arguments),
        VolumeCommand::Rebalance(arguments) => rebalance(context, arguments),
        VolumeCommand::Delete(arguments) => delete(context, arguments),
        VolumeCommand::Heal(arguments) => heal::run(context, arguments),
        VolumeCommand::Digest(arguments) => heal::digest(context, arguments),
        VolumeCommand::Scrub(arguments) => scrub::run(context, arguments),
    }
}

fn create(context: Context<'_>, arguments: &CreateArguments) -> Outcome {
    check_name("volume", &arguments.name)?;
    let wanted = arguments.policy.change(&arguments.name, arguments.replica)?;
    let replicas = wanted.replicas.unwrap_or(DEFAULT_REPLICAS);
    if replicas == 0 || replicas > limits::MAX_REPLICAS {
        return Err(Failure::input(format!(
            "--replica {replicas} is out of range: 1 to {} copies are possible",
            limits::MAX_REPLICAS
        )));
    }
    if let Some(groups) = arguments.groups
        && (groups == 0 || groups > limits::MAX_PGS_PER_VOLUME)
    {
        return Err(Failure::input(format!(
            "--groups {groups} is out of range: 1 to {} are possible",
            limits::MAX_PGS_PER_VOLUME
        )));
    }
    let admin = context.connect()?;
    let ack = arguments.ack.map(|ack| match ack {
        Ack::Memory => AckMode::Memory,
        Ack::Disk => AckMode::Disk,
    });
    let mut existing = admin.volumes()?.into_iter().map(|volume| volume.record);
    if let Some(record) = existing.find(|it| it.name == arguments.name && it.state == VolumeState::Active) {
        return accept_existing(context, &admin, &record, (arguments, &wanted, ack));
    }
    let (chunk_size, ack) = (arguments.chunk.unwrap_or(ChunkSize::DEFAULT), ack.unwrap_or(AckMode::Memory));
    let groups = match arguments.groups {
        Some(groups) => groups,
        None => groups_for(&admin.leader_status()?.map.disks, replicas),
    };

    let record = if arguments.policy.is_empty() {
        admin.create_volume(&arguments.name, replicas, chunk_size, ack, groups)?
    } else {
        let (policy, quota) = (wanted.applied_to(VolumePolicy::default()), wanted.quota.unwrap_or_default());
        let new = NewVolume { name: wanted.name, replicas, chunk_size, ack, pg_count: groups, policy, quota };
        let doing = format!("create volume `{}`", new.name);
        match admin.ask(AdminRequest::Provision(ProvisioningChange::CreateVolume(new)), &doing)? {
            AdminReply::Volume(record) => record,
            other => return Err(unexpected(&other)),
        }
    };
    let keep_seconds = arguments.trash.unwrap_or(weft_proto::trash::USUAL_KEEP_SECONDS);
    if keep_seconds > 0
        && let Err(why) = admin.give_trash(&record.name, keep_seconds)
    {
        eprintln!("weft: warning: {why}; repeat that with `weft volume set {} --trash 1d`", record.name);
    }
    let serves = wait_until_it_serves(&admin, &record)?;
    context.note_change(true);
    context.audience.show(&record, |record| {
        let created = format!("created volume {} with {} replicas; ", record.name, record.replicas);
        if serves {
            format!("{created}mount it with `weft mount {} DIR`", record.name)
        } else {
            format!("{created}not all of it serves yet: see `weft volume status {}`", record.name)
        }
    })
}

/// A repeated command succeeds if the volume is as its options say.
fn accept_existing(
    context: Context<'_>,
    admin: &weft_admin::Admin,
    record: &VolumeRecord,
    (arguments, wanted, ack): (&CreateArguments, &weft_proto::provisioning::VolumeChange, Option<AckMode>),
) -> Outcome {
    let trash = || volume_trash::of(admin, record).map(|trash| trash.keep_seconds);
    let differences = [
        ("--replica", wanted.replicas.is_some_and(|replicas| replicas != record.replicas)),
        ("--chunk", arguments.chunk.is_some_and(|chunk| chunk != record.chunk_size)),
        ("--ack", ack.is_some_and(|ack| ack != record.ack)),
        ("--groups", arguments.groups.is_some_and(|groups| groups != record.pg_count)),
        ("--trash", arguments.trash.is_some_and(|seconds| trash() != Some(seconds))),
        (
            "--class, --encrypted or --quota",
            !arguments.policy.is_empty() && volume_policy::differs(admin, record, wanted)?,
        ),
    ];
    let name = &record.name;
    if let Some((option, _)) = differences.into_iter().find(|(_, differs)| *differs) {
        return Err(Failure::input(format!(
            "volume `{name}` exists already, with another {option}: see `weft volume info {name}` and `weft volume set`"
        )));
    }
    admin.require_administrator(&format!("create volume `{name}`"))?;
    context.note_change(false);
    context.audience.show(record, |record| format!("volume {name} exists, with {} replicas", record.replicas))
}

/// As many that every disk gets some 32 replicas: one more or fewer is little then, also when the cluster has grown to three times its size.
/// Each costs its disk's node something while nothing happens (docs/LIMITS.md).
fn groups_for(disks: &[DiskRecord], replicas: u8) -> u16 {
    const REPLICAS_PER_DISK: usize = 32;
    let disks = disks.iter().filter(|disk| disk.state == DiskState::Active).count();
    let wanted = disks * REPLICAS_PER_DISK / usize::from(replicas).max(1);
    let power_below = wanted.checked_ilog2().map_or(0, |log| 1 << log);
    u16::try_from(power_below).unwrap_or(u16::MAX).clamp(limits::DEFAULT_PGS_PER_VOLUME, MOST_GROUPS_BY_DEFAULT)
}

fn list(context: Context<'_>) -> Outcome {
    let admin = context.connect()?;
    let (volumes, status) = (admin.volumes()?, admin.status()?);
    if admin.is_client() {
        crate::rights::say_only_own_volumes(context.cluster);
    }
    context.audience.show(&volumes, |volumes| {
        let mut table = Listing::new(
            &["volume", ">replicas", ">chunk", "ack", ">files", "state"],
            "no volumes yet: create one with `weft volume create NAME`",
        );
        for volume in volumes {
            let record = &volume.record;
            table.row([
                record.name.clone(),
                record.replicas.to_string(),
                units::bytes(record.chunk_size.bytes().into()),
                ack_name(record.ack).to_owned(),
                content(volume.inodes).to_string(),
                VolumeHealth::of(record, &status).summary(),
            ]);
        }
        let trashes =
            volumes.iter().map_while(|volume| Some((&volume.record.name, volume_trash::of(&admin, &volume.record)?)));
        let notes = trashes
            .filter(|(_, trash)| trash.files > 0)
            .map(|(name, trash)| format!("\nthe trash of {name} has {}", volume_trash::contents(trash)));
        table.finish() + &notes.collect::<String>()
    })
}

#[derive(Serialize)]
struct VolumeInfo {
    #[serde(flatten)]
    summary: VolumeSummary,
    /// These three are missing for an identity that may not read them.
    #[serde(skip_serializing_if = "Option::is_none")]
    class: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    encrypted: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    quota: Option<Quota>,
    #[serde(skip_serializing_if = "Option::is_none")]
    trash: Option<weft_proto::trash::Trash>,
    /// Tells a quota that could not be read from none.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    unknown: &'static [&'static str],
}

fn info(context: Context<'_>, name: &str) -> Outcome {
    let admin = context.connect()?;
    let (summary, provisioning) = (admin.volume(name)?, admin.provisioning().ok());
    let policy = provisioning.as_ref().map(|known| known.policy_of(summary.record.id));
    let info = VolumeInfo {
        class: policy.map(|policy| policy.classes.text(summary.record.replicas)),
        encrypted: policy.map(|policy| policy.encrypted),
        quota: provisioning.as_ref().and_then(|known| known.quotas.get(&summary.record.id).copied()),
        unknown: if provisioning.is_some() { &[] } else { &["class", "encrypted", "quota"] },
        trash: volume_trash::of(&admin, &summary.record),
        summary,
    };
    context.audience.show(&info, |VolumeInfo { summary: VolumeSummary { record, inodes }, .. }| {
        let mut rows = vec![
            ("volume", record.name.clone()),
            ("id", record.id.to_string()),
            ("replicas", record.replicas.to_string()),
            ("writes wait below", format!("{} in-sync replicas", record.min_in_sync)),
            ("chunk size", units::bytes(record.chunk_size.bytes().into())),
            ("acknowledge", ack_name(record.ack).to_owned()),
            ("placement groups", record.pg_count.to_string()),
            ("files, directories", content(*inodes).to_string()),
            ("state", if record.state == VolumeState::Active { "active" } else { "being deleted" }.to_owned()),
        ];
        rows.extend(provisioning.iter().flat_map(|known| volume_policy::describe(record, known)));
        if admin.is_client() {
            rows.push(("class, encryption, quota", "unknown to a client's identity".to_owned()));
        }
        rows.extend(info.trash.map(|trash| ("trash", volume_trash::describe(trash))));
        pairs(&rows)
    })
}

#[derive(Serialize)]
struct VolumeStatus {
    volume: VolumeRecord,
    health: VolumeHealth,
    /// What can be written before the first of its disks is full.
    room: VolumeRoom,
    groups: Vec<PgRecord>,
}

fn status(context: Context<'_>, name: &str) -> Outcome {
    let admin = context.connect()?;
    let (volume, status) = (admin.volume(name)?.record, admin.status()?);
    let health = VolumeHealth::of(&volume, &status);
    let groups = status.map.pgs.iter().filter(|g| g.pg.volume == volume.id).cloned().collect();
    let room = VolumeRoom::of(&volume, &status.map, &status.free_bytes);
    context.audience.show(&VolumeStatus { volume, health, room, groups }, |shown| {
        let mut table = Listing::new(
            &["node", ">leads", ">in sync", ">unclean or behind", ">syncing", ">out"],
            "no placement groups",
        );
        for node in &status.map.nodes {
            let members: Vec<_> = shown.groups.iter().flat_map(|g| &g.members).filter(|m| m.node == node.id).collect();
            let leads = shown.groups.iter().filter(|g| g.primary_member().is_some_and(|m| m.node == node.id)).count();
            let in_state = |wanted: fn(&weft_types::map::MemberState) -> bool| {
                members.iter().filter(|m| wanted(&m.state)).count().to_string()
            };
            use weft_types::map::MemberState::{InSync, Syncing};
            table.row([
                node.name.clone(),
                leads.to_string(),
                in_state(|s| matches!(s, InSync { lossy: false, behind: false })),
                in_state(|s| matches!(s, InSync { lossy, behind } if *lossy || *behind)),
                in_state(|s| matches!(s, Syncing)),
                in_state(|s| s.is_out()),
            ]);
        }
        let (name, health, room) = (&shown.volume.name, shown.health.summary(), room_of(&shown.room, &status));
        let mut text = format!("volume {name}: {health}\n{room}\n\n{}", table.finish());
        for reason in &shown.health.reasons {
            text.push_str("\n- ");
            text.push_str(reason);
        }
        text
    })
}

/// Room in a sentence, with the disk that ends it.
fn room_of(room: &VolumeRoom, status: &ClusterStatus) -> String {
    let free = format!("space: {} free of {}", units::bytes(room.free_bytes), units::bytes(room.total_bytes));
    let disk = status.map.disks.iter().find(|disk| Some(disk.id) == room.first_full);
    let node = disk.and_then(|disk| status.map.nodes.iter().find(|node| node.id == disk.node));
    let (Some(disk), Some(node)) = (disk, node) else {
        return "space: unknown, because none of the volume's disks has reported".to_owned();
    };
    let short: String = disk.id.to_string().chars().take(8).collect();
    format!("{free}; disk {short} of {} will be full first", node.name)
}

fn rebalance(context: Context<'_>, arguments: &RebalanceArguments) -> Outcome {
    let admin = context.connect()?;
    let wanted = arguments.automatic.map(|switch| switch == Switch::On);
    if let Some(automatic) = wanted.filter(|_| !arguments.dry_run) {
        context.note_change(admin.placement(Vec::new())?.automatic != automatic);
        match admin.ask(AdminRequest::SetBalancing { automatic }, "change how replicas move")? {
            AdminReply::Done => {}
            other => return Err(unexpected(&other)),
        }
    }
    let (mut report, map) = (admin.placement(Vec::new())?, admin.status()?.map);
    if let Some(automatic) = wanted.filter(|automatic| *automatic != report.automatic) {
        let mut scenario = super::forecast::Scenario::read(&admin)?;
        scenario.wishes.balancing = if automatic { Balancing::Automatic } else { Balancing::Off };
        report = scenario.report();
    }
    if arguments.dry_run || !report.automatic {
        return context.audience.show(&report, |report| {
            let how = if report.automatic {
                "automatically"
            } else {
                "only when an administrator drains a disk, until `weft volume rebalance --automatic on`"
            };
            let verb = if arguments.dry_run && wanted.is_some() { "would move" } else { "move" };
            format!("{}; replicas {verb} {how}", relocation::describe(report, &map))
        });
    }
    let moved = relocation::wait(&admin, &Goal::AtRest)?;
    relocation::show(context, &moved, "the disks are balanced")
}

fn delete(context: Context<'_>, arguments: &DeleteArguments) -> Outcome {
    let admin = context.connect()?;
    let volume = admin.volume(&arguments.name)?;
    super::gateway::check_no_services(&admin, &volume.record.name)?;
    let what = format!(
        "deletes volume {} permanently, with the {} files and directories in it and its snapshots",
        arguments.name,
        content(volume.inodes)
    );
    let doing = format!("delete volume `{}`", arguments.name);
    if arguments.consent.dry_run {
        dry_run::check(&admin, DryRun::DeleteVolume { name: arguments.name.clone() }, &doing)?;
    }
    if arguments.consent.decide(context, &what)? == Decision::OnlySay {
        return Ok(());
    }
    let request = AdminRequest::DeleteVolume { name: arguments.name.clone() };
    match admin.ask(request, &doing)? {
        AdminReply::Done => context.audience.show(&volume, |v| {
            format!("deleted volume {}; remove its line from /etc/fstab on each host that has one", v.record.name)
        }),
        other => Err(unexpected(&other)),
    }
}

/// Files and directories of a volume that users made; the root is none of them.
const fn content(inodes: u64) -> u64 {
    inodes.saturating_sub(1)
}

const fn ack_name(ack: AckMode) -> &'static str {
    match ack {
        AckMode::Memory => "memory",
        AckMode::Disk => "disk",
    }
}

fn parse_chunk_size(text: &str) -> Result<ChunkSize, String> {
    let bytes = units::parse_bytes(text)?;
    let bytes = u32::try_from(bytes).map_err(|_| format!("a chunk size is at most 128 MiB, not {text}"))?;
    ChunkSize::new(bytes).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::{DiskId, NodeId};

    #[test]
    fn a_volume_has_as_many_groups_as_its_cluster_needs_to_be_level() {
        let groups = |active: u32, replicas| {
            let disk = |id: u32| DiskRecord {
                id: DiskId(id.into()),
                node: NodeId(1),
                capacity_bytes: 1 << 40,
                state: if id < active { DiskState::Active } else { DiskState::Removed },
            };
            groups_for(&(0..active + 5).map(disk).collect::<Vec<_>>(), replicas)
        };
        assert_eq!([0, 1, 3, 4, 6].map(|disks| groups(disks, 3)), [32, 32, 32, 32, 64]);
        assert_eq!([24, 96, 1000].map(|disks| groups(disks, 3)), [256, 1024, 1024]);
        assert_eq!([2, 24].map(|disks| groups(disks, 2)), [32, 256]);
    }
}
