//! `weft vm list` and `info`: each directory with disks, its host, space and I/O, and how it is protected.
//!
//! Guarantees: what could not be found out is shown as unknown.

use super::PROGRAM;
use crate::commands::{Context, ha, links};
use crate::output::{Listing, pairs};
use crate::place::Place;
use crate::sessions::{Sessions, fail_with};
use crate::{guests, locate, rights};
use futures_util::future::join;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use weft_command::{Failure, Outcome, units};
use weft_ha::overview::VmState;
use weft_health::vms::{self, Disk, Io, Job, Protection, Vm};
use weft_volume::Volume;

const UNKNOWN: &str = "?";
const ESTIMATES: &str =
    "space is for each replica; ~ marks an estimate of the split between a VM and its snapshots, whose sum is counted";

/// `hosts` and `io` are `None` when they are unknown.
#[derive(Serialize)]
struct Row {
    #[serde(flatten)]
    vm: Vm,
    hosts: Option<BTreeSet<String>>,
    io: Option<Io>,
    ha: Option<Protection>,
}

/// What the cluster is asked once for all volumes.
struct Facts<'c> {
    context: Context<'c>,
    protected: Vec<VmState>,
    /// A client's identity may not read this.
    io: Option<BTreeMap<String, Io>>,
}

impl<'c> Facts<'c> {
    fn read(context: Context<'c>) -> Outcome<Self> {
        let admin = context.connect()?;
        let volumes: Vec<_> = admin.volumes()?.into_iter().map(|volume| volume.record).collect();
        let io = weft_health::activity(&admin, &volumes).map(|images| vms::io_by_vm(&images));
        if let Err(why) = &io {
            eprintln!("weft: {}", rights::advised(&format!("hosts and I/O are unknown: {why}"), context.cluster));
        }
        Ok(Self { context, protected: ha::protected(context)?, io: io.ok() })
    }

    async fn rows(&self, name: &str, volume: &Volume) -> Outcome<Vec<Row>> {
        let identity = locate::identity_directory(self.context.cluster)?;
        let (all, writers) = join(vms::read(name, volume), guests::writers(&identity, volume)).await;
        let row = |vm: Vm| Row {
            hosts: writers.as_ref().ok().map(|writers| {
                let locks = vm.disks.iter().filter_map(|disk| writers.get(&disk.inode)).flatten();
                locks.map(|lock| lock.host.clone()).collect()
            }),
            io: self.io.as_ref().map(|all| all.get(&vm.vm).copied().unwrap_or_default()),
            ha: vm.protection(&self.protected),
            vm,
        };
        Ok(all?.into_iter().map(row).collect())
    }
}

/// The age of the newest copy, with `!` if one of the jobs fails.
fn age_cell(age_seconds: Option<u64>, jobs: &[Job]) -> String {
    let none = if jobs.is_empty() { "none" } else { "not yet" };
    let mark = if jobs.iter().any(|job| job.trouble.is_some()) { " !" } else { "" };
    age_seconds.map_or_else(|| none.to_owned(), units::seconds) + mark
}

fn joined<'a>(names: impl IntoIterator<Item = &'a String>, none: &str) -> String {
    let names: Vec<&str> = names.into_iter().map(String::as_str).collect();
    if names.is_empty() { none.to_owned() } else { names.join(", ").replace(char::is_control, "?") }
}

impl Row {
    fn host(&self) -> String {
        self.hosts.as_ref().map_or_else(|| UNKNOWN.to_owned(), |hosts| joined(hosts, "-"))
    }

    /// Its own, that of its snapshots, and the shared.
    fn space(&self) -> [String; 3] {
        let Some(space) = self.vm.space else { return [UNKNOWN; 3].map(str::to_owned) };
        let mark = if space.snapshots_bytes > 0 { "~" } else { "" };
        let [own, snapshots] =
            [space.own_bytes, space.snapshots_bytes].map(|bytes| mark.to_owned() + &units::bytes(bytes));
        [own, snapshots, units::bytes(space.shared_bytes)]
    }

    fn cells(&self) -> impl Iterator<Item = String> {
        let newest = |jobs: &[Job]| age_cell(jobs.iter().filter_map(|job| job.age_seconds).min(), jobs);
        let iops = self.io.as_ref().map(|io| format!("{:.0}", io.reads_per_second + io.writes_per_second));
        [self.vm.vm.clone(), self.host(), self.vm.disks.len().to_string()].into_iter().chain(self.space()).chain([
            iops.unwrap_or_else(|| UNKNOWN.to_owned()),
            age_cell(self.vm.snapshot_age_seconds, &self.vm.schedules),
            newest(&self.vm.backups),
            newest(&self.vm.replications),
            self.ha.as_ref().map_or_else(|| "-".to_owned(), |ha| joined(&ha.standbys, "none !")),
        ])
    }

    fn describe(&self) -> String {
        let [own, snapshots, shared] = self.space();
        let mut lines = vec![("vm", self.vm.vm.clone()), ("runs on", self.host())];
        let disk =
            |disk: &Disk| format!("{}, {}", disk.name.replace(char::is_control, "?"), units::bytes(disk.size_bytes));
        lines.extend(self.vm.disks.iter().map(|it| ("disk", disk(it))));
        lines.push(("space", format!("{own} its own, {snapshots} in snapshots, {shared} shared")));
        lines.push((
            "I/O",
            self.io.as_ref().map_or_else(
                || UNKNOWN.to_owned(),
                |io| {
                    let [read, written] = [io.read_bytes_per_second, io.written_bytes_per_second].map(units::bytes);
                    format!(
                        "{:.0} reads/s of {read}/s, {:.0} writes/s of {written}/s",
                        io.reads_per_second, io.writes_per_second
                    )
                },
            ),
        ));
        let newest = self.vm.snapshot_age_seconds.map(|age| format!(", the newest {} old", units::seconds(age)));
        lines.push(("snapshots", format!("{}{}", self.vm.snapshots, newest.unwrap_or_default())));
        for (kind, jobs) in
            [("schedule", &self.vm.schedules), ("backup", &self.vm.backups), ("replica", &self.vm.replications)]
        {
            lines.extend(jobs.is_empty().then(|| (kind, "none".to_owned())));
            for Job { what, age_seconds, trouble, .. } in jobs {
                let age =
                    age_seconds.map_or_else(|| "no copy yet".to_owned(), |age| format!("{} old", units::seconds(age)));
                let trouble = trouble.as_ref().map(|why| format!("; FAILS: {why}")).unwrap_or_default();
                lines.push((kind, format!("{}: {age}{trouble}", what.replace(char::is_control, "?"))));
            }
        }
        let protection = |ha: &Protection| {
            format!("{}, {}; standbys: {}", joined([&ha.name], ""), ha.state.name(), joined(&ha.standbys, "none"))
        };
        lines.push(("weft ha", self.ha.as_ref().map_or_else(|| "not protected".to_owned(), protection)));
        format!("{}\n{ESTIMATES}", pairs(&lines))
    }
}

pub fn list(context: Context<'_>, only: Option<&str>) -> Outcome {
    let (facts, mut rows) = (Facts::read(context)?, Vec::new());
    let troubles = Sessions::new(context, PROGRAM)?.in_each(only, async |name, volume| {
        rows.extend(facts.rows(name, volume).await?);
        Ok(())
    })?;
    context.audience.show(&rows, |rows| {
        let headings = [
            "vm",
            "host",
            ">disks",
            ">own",
            ">snapshots",
            ">shared",
            ">IOPS",
            ">snapshot",
            ">backup",
            ">replica",
            "standbys",
        ];
        let mut table = Listing::new(
            &headings,
            "no VMs: a VM is a directory with its disks; `weft replicate status` lists those that are only received",
        )
        .compact()
        .without_rules();
        rows.iter().for_each(|row| table.row(row.cells()));
        let legend = format!(
            "\n{ESTIMATES}\nsnapshot, backup and replica give the age of the newest; for a !, see `weft vm info`"
        );
        table.finish() + if rows.is_empty() { "" } else { &legend }
    })?;
    fail_with(&troubles)
}

pub fn info(context: Context<'_>, typed: &OsStr) -> Outcome {
    let (typed, facts) = (Place::parse(typed)?, Facts::read(context)?);
    Sessions::new(context, PROGRAM)?.in_volume(&typed.volume, async |volume| {
        let vm = links::follow(volume, &typed).await?.to_string();
        let row = facts.rows(&typed.volume, volume).await?.into_iter().find(|row| row.vm.vm == vm);
        let row = row.ok_or_else(|| Failure::input(format!("{vm} is no directory with disks: see `weft vm list`")))?;
        context.audience.show(&row, Row::describe)
    })
}
