//! `weft disk`: what nodes store on, and how it comes and goes while everything runs.

use super::forecast::{Force, Scenario};
use super::node_info::Descriptions;
use super::relocation::{self, Goal};
use super::{Consent, Context, Decision, disk_class, disk_journal, dry_run, node, status_to_list};
use crate::output::Listing;
use clap::{Args, Subcommand};
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use weft_admin::{Admin, unexpected};
use weft_backup::space::Reserve;
use weft_command::{Failure, Outcome, units};
use weft_node::data::format_counter;
use weft_node::devices::stack::Stack;
use weft_proto::admin::{AdminReply, AdminRequest, DiskReport, DryRun, PlacementReport};
use weft_proto::provisioning::NewDisk;
use weft_types::devices::{DeviceClass, DiskTraits};
use weft_types::map::{ClusterMap, DiskRecord, DiskState, NodeRecord, NodeState};
use weft_types::{DiskId, ErrorKind};

/// A node hears within a lease that a disk was taken out.
const LET_GO_PATIENCE: Duration = Duration::from_secs(10);
const LET_GO_PAUSE: Duration = Duration::from_millis(200);

#[derive(Subcommand)]
pub enum DiskCommand {
    /// List the disks, and what is on them
    List {
        /// Include removed disks
        #[arg(long)]
        all: bool,
    },
    /// Add a disk to a running node: an empty directory, preferably on its own file system
    Add {
        /// Name or number of the node
        node: String,
        /// Absolute path of the directory on that node
        path: PathBuf,
        #[command(flatten)]
        options: DiskOptions,
        /// Show which replicas would move to the disk, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Label a disk as ssd or hdd where the detected class is wrong
    Set(disk_class::SetArguments),
    /// Move the journal of a disk to another device, on its machine and while its node is stopped
    MoveJournal(disk_journal::MoveArguments),
    /// Move all replicas from a disk to others, and keep it empty
    Drain(DrainArguments),
    /// Drain a disk and remove it from the cluster; its directory is not wiped
    Remove(RemoveArguments),
    /// Replace a disk with a new one on the same node
    Replace {
        /// Id of the disk, or a unique prefix of it
        disk: String,
        /// An empty directory on the same node
        #[arg(long, value_name = "PATH")]
        with: PathBuf,
        #[command(flatten)]
        options: DiskOptions,
        #[command(flatten)]
        consent: Consent,
    },
}

#[derive(Args, Clone)]
pub struct DiskOptions {
    /// Label the new disk as ssd or hdd [default: as detected, or the label of the disk that it replaces]
    #[arg(long)]
    class: Option<DeviceClass>,
    /// Keep its journal in this directory of the node, on an SSD that several disks may share
    #[arg(long, value_name = "DIR")]
    journal: Option<String>,
}

impl DiskOptions {
    /// `None` for a plain disk, which an earlier release can add too.
    fn new_disk(&self, path: &str) -> Option<NewDisk> {
        let new = NewDisk { path: path.to_owned(), class: self.class, journal: self.journal.clone() };
        (new.class.is_some() || new.journal.is_some()).then_some(new)
    }
}

#[derive(Args)]
pub struct DrainArguments {
    /// Id of the disk, or a unique prefix of it
    disk: String,
    #[command(flatten)]
    how: relocation::Drain,
}

#[derive(Args)]
pub struct RemoveArguments {
    /// Id of the disk, or a unique prefix of it
    disk: String,
    #[command(flatten)]
    force: Force,
    #[command(flatten)]
    consent: Consent,
}

/// # Errors
/// As the cluster says.
pub fn run(context: Context<'_>, command: &DiskCommand) -> Outcome {
    match command {
        DiskCommand::List { all } => list(context, &context.connect()?, *all),
        DiskCommand::Add { node, path, options, dry_run } => {
            let admin = context.connect()?;
            let map = admin.leader_status()?.map;
            let node = node::meant(&map.nodes, node)?;
            if let Some(disk) = existing(&admin, (&map, node), path, options)? {
                context.note_change(false);
                return show_added(context, disk, format!("{} has disk {disk} at {}", node.name, path.display()));
            }
            if *dry_run {
                check_add(&admin, node, path, options)?;
                return relocation::foresee_disk(context, &admin, (node, check_place(node, path)?), options.class);
            }
            let before = admin.provisioning()?;
            let disk = add(&admin, node, path, options)?;
            let after = admin.provisioning().unwrap_or_else(|_| before.clone());
            for name in map.volumes.iter().filter(|v| before.policy_of(v.id) != after.policy_of(v.id)).map(|v| &v.name)
            {
                eprintln!(
                    "weft: volume {name} stays on SSDs; `weft volume set {name} --class any` lets it use all disks"
                );
            }
            super::disk_threads::advise(&admin, node);
            let is_off = admin.placement(Vec::new()).is_ok_and(|placement| !placement.automatic);
            let when = if is_off { "after `weft volume rebalance --automatic on`" } else { "automatically" };
            context.note_change(true);
            show_added(
                context,
                disk,
                format!("{} has disk {disk} at {}; replicas move to it {when}", node.name, path.display()),
            )
        }
        DiskCommand::Set(arguments) => disk_class::set(context, &context.connect()?, arguments),
        DiskCommand::MoveJournal(arguments) => disk_journal::move_journal(context, arguments),
        DiskCommand::Drain(arguments) => {
            let admin = context.connect()?;
            let map = admin.leader_status()?.map;
            let disk = meant(&map, &arguments.disk)?;
            let name = format!("disk {}", disk.id);
            let done = format!("{name} is empty");
            drain(context, &admin, arguments.how, &Drained { record: disk, name, disks: vec![disk.id], done }, &map)
        }
        DiskCommand::Remove(arguments) => {
            let admin = context.connect()?;
            let map = admin.leader_status()?.map;
            let disk = meant(&map, &arguments.disk)?;
            let what = format!("moves all replicas from disk {} to others and takes it out of the cluster", disk.id);
            let report = check_remove(context, &admin, disk, arguments.force.reserve())?;
            if arguments.consent.decide_beside_report(context, &what)? == Decision::OnlySay {
                return context.audience.show(&report, |report| relocation::describe(report, &map));
            }
            remove(&admin, disk, &map)?;
            context.audience.show(disk, |disk| format!("disk {} is out of the cluster", disk.id))
        }
        DiskCommand::Replace { disk, with, options, consent } => {
            replace(context, &context.connect()?, (disk, with), options, *consent)
        }
    }
}

#[derive(Serialize)]
struct Shown {
    id: DiskId,
    node: String,
    state: String,
    replicas: usize,
    total_bytes: u64,
    free_bytes: Option<u64>,
    path: Option<String>,
    class: Option<DeviceClass>,
    encrypted: bool,
    external_journal: bool,
    /// The disk's own directory unless the journal is external. `None` when it is not known.
    journal_directory: Option<String>,
    journal_bytes: Option<u64>,
    /// The layers below its file system. `None` when the node does not answer.
    stack: Option<Stack>,
    #[serde(flatten)]
    latency: super::latency::DiskLatency,
    /// `None` when the node does not answer.
    format: Option<u64>,
    /// Always `null`: a disk that serves has no migration before it. Scripts test this field.
    conversion: (),
    #[serde(skip)]
    traits: Option<DiskTraits>,
    /// The fields that this identity cannot know.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    unknown: &'static [&'static str],
}

const UNKNOWN_TO_CLIENTS: &[&str] = &[
    "replicas",
    "free_bytes",
    "path",
    "journal_directory",
    "journal_bytes",
    "class",
    "encrypted",
    "external_journal",
    "stack",
    "sync_us",
    "stalled_ms",
    "quarantine",
    "format",
    "conversion",
];

/// What a node's counters say of one of its disks.
struct Counted {
    format: Option<u64>,
    stack: Stack,
}

fn reports(admin: &Admin) -> Outcome<Vec<(DiskReport, Counted)>> {
    let replies = admin.ask_live_nodes(&AdminRequest::NodeReport)?.into_iter();
    // The disks of a node that does not answer are shown without what only it knows.
    let reports = replies.filter_map(|(_, reply)| match reply {
        Ok(AdminReply::Node(report)) => {
            let counter = |name| report.counters.iter().find(|(counter, _)| *counter == name).map(|(_, value)| *value);
            let counted = |disk| Counted {
                format: counter(format_counter(disk)),
                stack: Stack::from_counters(&report.counters, disk),
            };
            Some(report.disks.iter().map(|disk| (disk.clone(), counted(disk.disk))).collect::<Vec<_>>())
        }
        _ => None,
    });
    Ok(reports.flatten().collect())
}

fn list(context: Context<'_>, admin: &Admin, all: bool) -> Outcome {
    let (status, reports) = (status_to_list(admin)?, reports(admin)?);
    let map = &status.map;
    // A cluster without a leader cannot answer this. The list is of use all the same.
    let placement = admin.placement(Vec::new()).unwrap_or_else(|why| {
        let note = format!("disks that are drained are shown as active ({why})");
        eprintln!("weft: {}", crate::rights::advised(&note, context.cluster));
        PlacementReport::default()
    });
    let provisioning = status.leader.and_then(|_| admin.provisioning().ok()).unwrap_or_default();
    let sickness = weft_health::sickness(admin, &status);
    let descriptions = Descriptions::ask(admin, &status);
    let shown = |disk: &DiskRecord| {
        let journal = descriptions.journal_of(disk.id);
        let traits = provisioning.disks.get(&disk.id).copied();
        let (report, counted) = reports
            .iter()
            .find(|(report, _)| report.disk == disk.id)
            .map(|(report, counted)| (report, counted))
            .unzip();
        let state = match disk.state {
            DiskState::Active if status.leader.is_none() && report.is_none() => "unknown",
            DiskState::Active if placement.drained.contains(&disk.id) => "drained",
            DiskState::Active => "active",
            DiskState::Missing => "MISSING",
            DiskState::Failed => "FAILED",
            DiskState::Removed => "removed",
        };
        Shown {
            id: disk.id,
            node: map.nodes.iter().find(|node| node.id == disk.node).map_or_else(String::new, |node| node.name.clone()),
            state: state.to_owned(),
            replicas: map.pgs.iter().filter(|pg| pg.member(disk.id).is_some()).count(),
            total_bytes: report.map_or(disk.capacity_bytes, |report| report.total_bytes),
            free_bytes: report.map(|report| report.free_bytes),
            path: report.map(|report| report.path.clone()),
            class: provisioning.class_of(disk.id),
            encrypted: provisioning.is_encrypted(disk.id),
            external_journal: traits.is_some_and(|traits| traits.detected.external_journal),
            journal_directory: journal
                .and_then(|journal| journal.directory.clone().or(report.map(|report| report.path.clone()))),
            journal_bytes: journal.map(|journal| journal.size_bytes),
            latency: super::latency::DiskLatency::of(&sickness, disk),
            stack: counted.map(|counted| counted.stack.clone()),
            format: counted.and_then(|counted| counted.format),
            conversion: (),
            traits,
            unknown: if admin.is_client() { UNKNOWN_TO_CLIENTS } else { &[] },
        }
    };
    let disks: Vec<Shown> =
        map.disks.iter().filter(|disk| all || disk.state != DiskState::Removed).map(shown).collect();
    context.audience.show(&disks, |disks| {
        let mut headings =
            vec!["disk", "node", "state", ">replicas", ">size", ">free", "path", "class", ">latency", "quarantine"];
        let is_elsewhere = |disk: &Shown| {
            disk.external_journal || disk.journal_directory.is_some() && disk.journal_directory != disk.path
        };
        let has_journals = disks.iter().any(is_elsewhere);
        headings.extend(has_journals.then_some("journal in"));
        let has_layers = disks.iter().flat_map(|disk| &disk.stack).any(|stack| !stack.layers.is_empty());
        headings.extend(has_layers.then_some("layers"));
        let mut table = Listing::new(&headings, "no disks");
        for disk in disks {
            let unknown = || if admin.is_client() { crate::rights::UNKNOWN } else { "-" }.to_owned();
            let journal = has_journals.then(|| disk.journal_directory.clone().unwrap_or("unknown".to_owned()));
            let cells = [
                disk.id.to_string().chars().take(8).collect(),
                disk.node.clone(),
                disk.state.clone(),
                if admin.is_client() { unknown() } else { disk.replicas.to_string() },
                units::bytes(disk.total_bytes),
                disk.free_bytes.map_or_else(unknown, units::bytes),
                disk.path.clone().unwrap_or_else(unknown),
                disk.traits.map_or_else(unknown, disk_class::describe),
                disk.latency.cell(),
                disk.latency.quarantine.map_or_else(unknown, str::to_owned),
            ];
            let layers = has_layers.then(|| disk.stack.as_ref().map_or_else(unknown, Stack::to_string));
            table.row(cells.into_iter().chain(journal).chain(layers));
        }
        table.finish()
    })
}

/// The disk whose id begins so.
///
/// # Errors
/// When there is none, or several.
pub fn meant<'m>(map: &'m ClusterMap, text: &str) -> Outcome<&'m DiskRecord> {
    let there = map.disks.iter().filter(|disk| disk.state != DiskState::Removed);
    let found: Vec<&DiskRecord> = there.filter(|disk| disk.id.to_string().starts_with(text)).collect();
    match found.as_slice() {
        [disk] if !text.is_empty() => Ok(disk),
        [] => Err(Failure::input(format!("there is no disk `{text}`: see `weft disk list`"))),
        _ => Err(Failure::input(format!("the ids of {} disks begin with `{text}`: give a longer prefix", found.len()))),
    }
}

/// What can be known without looking at the directory. Gives the path as text.
fn check_place<'p>(node: &NodeRecord, path: &'p Path) -> Outcome<&'p str> {
    if node.state != NodeState::Live {
        return Err(Failure::input(format!(
            "{} is not live: start it, or name the directory in its node.toml",
            node.name
        )));
    }
    path.to_str().ok_or_else(|| Failure::input("the path is not valid UTF-8: choose another directory"))
}

/// The active disk that a repeated `weft disk add` has made.
fn existing(
    admin: &Admin,
    (map, node): (&ClusterMap, &NodeRecord),
    path: &Path,
    options: &DiskOptions,
) -> Outcome<Option<DiskId>> {
    check_place(node, path)?;
    let Ok(AdminReply::Node(report)) = admin.ask_node(node, AdminRequest::NodeReport) else { return Ok(None) };
    let is_active = |disk: DiskId| map.disks.iter().any(|known| known.id == disk && known.state == DiskState::Active);
    let Some(disk) = report.disks.iter().find(|it| Path::new(&it.path) == path && is_active(it.disk)).map(|it| it.disk)
    else {
        return Ok(None);
    };
    let has_class = options.class.is_none() || admin.provisioning()?.class_of(disk) == options.class;
    let has_journal = |wanted: &String| {
        let descriptions = admin.status().map(|status| Descriptions::ask(admin, &status));
        descriptions.is_ok_and(|all| {
            all.journal_of(disk)
                .and_then(|it| it.directory.as_deref())
                .is_some_and(|it| Path::new(it).starts_with(wanted))
        })
    };
    Ok((has_class && options.journal.as_ref().is_none_or(has_journal)).then_some(disk))
}

fn show_added(context: Context<'_>, disk: DiskId, text: String) -> Outcome {
    context.audience.show(&serde_json::json!({ "id": disk.to_string() }), |_| text)
}

fn add(admin: &Admin, node: &NodeRecord, path: &Path, options: &DiskOptions) -> Outcome<DiskId> {
    let path = check_place(node, path)?.to_owned();
    match admin
        .ask_node(node, options.new_disk(&path).map_or(AdminRequest::AddDisk { path }, AdminRequest::AddDiskWith))
    {
        Ok(AdminReply::Disk { disk }) => Ok(disk),
        Ok(other) => Err(unexpected(&other)),
        Err(why) => Err(not_added(node, &why)),
    }
}

fn check_add(admin: &Admin, node: &NodeRecord, path: &Path, options: &DiskOptions) -> Outcome {
    let path = check_place(node, path)?.to_owned();
    dry_run::ask(admin, node, options.new_disk(&path).map_or(DryRun::AddDisk { path }, DryRun::AddDiskWith))?
        .map_err(|why| not_added(node, &why))
}

fn not_added(node: &NodeRecord, why: &ErrorKind) -> Failure {
    Failure::failed(format!("could not make a disk on {}: {why}", node.name))
}

/// The checks before [`remove`], and what it would move. A disk that fails must be able to go, even if not all of it fits elsewhere.
fn check_remove(context: Context<'_>, admin: &Admin, disk: &DiskRecord, reserve: Reserve) -> Outcome<PlacementReport> {
    if disk.state != DiskState::Active {
        dry_run::check(admin, DryRun::RemoveDisk { disk: disk.id }, "take the disk out of the cluster")?;
        return admin.placement(vec![disk.id]);
    }
    let sickness = weft_health::sickness(admin, &admin.leader_status()?);
    let is_failing = super::latency::DiskLatency::of(&sickness, disk).quarantine.is_some();
    check_drain(context, admin, &[disk.id], if is_failing { Reserve::Use } else { reserve })
}

fn check_drain(context: Context<'_>, admin: &Admin, disks: &[DiskId], reserve: Reserve) -> Outcome<PlacementReport> {
    Scenario::read(admin)?.check(context, reserve, |scenario| scenario.wishes.drained.extend(disks))
}

fn set_drained(admin: &Admin, disks: Vec<DiskId>, drain: bool) -> Outcome {
    match admin.ask(AdminRequest::DrainDisks { disks, drain }, "change the replica placement")? {
        AdminReply::Done => Ok(()),
        other => Err(unexpected(&other)),
    }
}

/// A disk or a node whose replicas are to go elsewhere.
pub struct Drained<'m, T> {
    pub record: &'m T,
    pub name: String,
    pub disks: Vec<DiskId>,
    /// What is said in the end.
    pub done: String,
}

/// # Errors
/// When replicas have nowhere to go: then nothing was changed.
pub fn drain<T: Serialize>(
    context: Context<'_>,
    admin: &Admin,
    how: relocation::Drain,
    what: &Drained<'_, T>,
    map: &ClusterMap,
) -> Outcome {
    let drained = admin.placement(Vec::new())?.drained;
    if how.off {
        set_drained(admin, what.disks.clone(), false)?;
        context.note_change(what.disks.iter().any(|disk| drained.contains(disk)));
        return context.audience.show(what.record, |_| format!("{} accepts replicas again", what.name));
    }
    let report = check_drain(context, admin, &what.disks, how.force.reserve())?;
    if how.dry_run {
        return context.audience.show(&report, |report| relocation::describe(report, map));
    }
    set_drained(admin, what.disks.clone(), true)?;
    context.note_change(!what.disks.iter().all(|disk| drained.contains(disk)));
    if how.patience.no_wait {
        return context.audience.show(what.record, |_| format!("replicas are moving off {}", what.name));
    }
    let moved = relocation::wait(admin, &Goal::Empty(what.disks.iter().copied().collect()))?;
    relocation::show(context, &moved, &what.done)
}

fn remove(admin: &Admin, disk: &DiskRecord, map: &ClusterMap) -> Outcome {
    // What failed holds nothing that could move; its replicas are made anew elsewhere.
    if disk.state == DiskState::Active {
        set_drained(admin, vec![disk.id], true)?;
        relocation::wait(admin, &Goal::Empty([disk.id].into()))?;
    }
    match admin.ask(AdminRequest::RemoveDisk { disk: disk.id }, "take the disk out of the cluster")? {
        AdminReply::Done => {}
        other => return Err(unexpected(&other)),
    }
    let Some(node) = map.nodes.iter().find(|node| node.id == disk.node && node.state == NodeState::Live) else {
        return Ok(());
    };
    let by = Instant::now() + LET_GO_PATIENCE;
    loop {
        match admin.ask_node(node, AdminRequest::LetGoOfDisk { disk: disk.id }) {
            Ok(AdminReply::Done) => return Ok(()),
            // It has yet to hear that the disk is out.
            _ if Instant::now() < by => std::thread::sleep(LET_GO_PAUSE),
            Ok(other) => return Err(unexpected(&other)),
            Err(why) => {
                eprintln!(
                    "weft: {} still lists the directory in its node.toml ({why}): remove it from that file",
                    node.name
                );
                return Ok(());
            }
        }
    }
}

fn replace(
    context: Context<'_>,
    admin: &Admin,
    (text, with): (&str, &PathBuf),
    options: &DiskOptions,
    consent: Consent,
) -> Outcome {
    let map = admin.leader_status()?.map;
    let disk = meant(&map, text)?;
    let node = map.nodes.iter().find(|node| node.id == disk.node);
    let node = node.ok_or_else(|| Failure::failed(format!("the cluster map has no node for disk {}", disk.id)))?;
    let what =
        format!("adds {} as a disk on {} and takes disk {} out of the cluster", with.display(), node.name, disk.id);
    let former = admin.provisioning()?.disks.remove(&disk.id).unwrap_or_default();
    if former.detected.external_journal && options.journal.is_none() {
        eprintln!(
            "weft: warning: the old disk has its journal on another device, and the new one gets none without --journal DIR"
        );
    }
    let options = &DiskOptions { class: options.class.or(former.label), ..options.clone() };
    if consent.dry_run {
        check_add(admin, node, with, options)?;
        // The replicas of an active disk have a place in any case: the new disk.
        if disk.state != DiskState::Active {
            check_remove(context, admin, disk, Reserve::Use)?;
        }
    }
    if consent.decide(context, &what)? == Decision::OnlySay {
        return Ok(());
    }
    let new = add(admin, node, with, options)?;
    if disk.state == DiskState::Active {
        check_remove(context, admin, disk, Reserve::Keep).map_err(|why| {
            Failure::failed(format!(
                "disk {new} was added, and the old one stays until `weft disk remove`, because {why}"
            ))
        })?;
    }
    remove(admin, disk, &map)?;
    context.audience.show(&new.to_string(), |new| format!("disk {new} has replaced disk {}", disk.id))
}
