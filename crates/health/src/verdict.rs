//! Whether a cluster is healthy: what is wrong, what is about to be, and what to do about each.
//!
//! Guarantees: a problem makes `weft cluster health` fail, a warning does not; each names what it is about. A disk is a
//! problem before writes fail, and fewer than three voters are never passed over in silence (decision 0039).

use crate::backups::Backups;
use crate::finding::{Finding, NO_LEADER, Severity, without_numbers};
use crate::observation::Observation;
use crate::recovery;
use crate::volume::{VolumeHealth, is_live, serves, up_to_date};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use weft_command::units;
use weft_node::data::{inodes_left_counter, panicking_counter, too_full_counter};
use weft_node::preflight::restart;
use weft_proto::admin::{IdentitySummary, NodeReport};
use weft_types::fullness::{Fullness, used_percent};
use weft_types::limits::{DISK_NEARLY_FULL_PERCENT, KEY_LIFE_HOURS};
use weft_types::map::{ClusterMap, DiskRecord, DiskState, NodeRecord, NodeState, VolumeRecord, VolumeState};
use weft_types::{DiskId, NodeId, PgId, PgRecord};

/// From so many nodes on there are as many voters, and the group goes on when one is lost.
const REDUNDANT_VOTERS: usize = 3;
/// After a box was away its replicas catch up by themselves. What takes longer is told.
const CATCH_UP_SECONDS: i64 = 900;
/// Groups wait for a box that has just died. The alarm is about that box, unless they go on waiting.
const FAILOVER_SECONDS: i64 = 10;
/// Maintenance that lasts longer was probably forgotten.
const MAINTENANCE_SECONDS: i64 = 24 * 3600;
/// The fields of a verdict that rest on what a client cannot see. The problems that it does see are real.
const UNKNOWN_TO_CLIENTS: &[&str] = &["healthy", "may_reboot", "guests_on_nodes", "space_by_class"];

#[derive(Debug, Serialize)]
pub struct Verdict {
    pub healthy: bool,
    pub problems: Vec<String>,
    /// Nothing is broken yet.
    pub warnings: Vec<String>,
    /// Nodes of which any one may be rebooted now without stopping writes.
    pub may_reboot: Vec<String>,
    /// The images of the guests that run on the machine of a node, and would stop with it.
    pub guests_on_nodes: std::collections::BTreeMap<String, Vec<String>>,
    /// The same reasons, for programs that follow them.
    pub findings: Vec<Finding>,
    pub space_by_class: Vec<crate::ClassSpace>,
    /// The fields that say nothing, because the identity may not read what they rest on.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unknown: Vec<&'static str>,
}

impl Verdict {
    /// Whether it was made with a client's identity. Then `healthy` means only that no problem is visible.
    #[must_use]
    pub const fn is_partial(&self) -> bool {
        !self.unknown.is_empty()
    }

    /// What has to be done before a node of `may_reboot` is rebooted.
    #[must_use]
    pub fn before_reboot(&self, node: &str) -> Option<String> {
        let images = crate::hosts::enumerate(self.guests_on_nodes.get(node)?);
        Some(format!("{node} runs guests from {images}: migrate them or shut them down first"))
    }
}

pub fn judge(observed: &Observation) -> Verdict {
    let map = &observed.status.map;
    let mut findings = Vec::new();
    let mut add = |finding: Finding| findings.push(finding);
    if observed.status.leader.is_none() {
        add(no_leader(observed));
    } else {
        for node in map.nodes.iter().filter(|node| node.state == NodeState::Down) {
            let finding = Finding::new(Severity::Problem, format!("node {}", node.name), down(observed, node));
            add(Finding { planned: observed.is_in_maintenance(node.id), ..finding.on(&node.name) });
        }
        for (volume, (_, health)) in map.volumes.iter().zip(&observed.volumes) {
            of_volume(observed, volume, health).into_iter().for_each(&mut add);
        }
    }
    lost_disks(observed).for_each(&mut add);
    crate::damaged_disks::findings(observed).for_each(&mut add);
    restart_obstacles(observed).for_each(&mut add);
    for (node, report) in &observed.reports {
        crate::data_threads::findings(name_of(&observed.status.map, *node), report).into_iter().for_each(&mut add);
        troubled_groups(name_of(map, *node), report).for_each(&mut add);
        crate::shutdowns::finding(name_of(map, *node), report).into_iter().for_each(&mut add);
        crate::system_disks::finding(name_of(map, *node), report).into_iter().for_each(&mut add);
        crate::system_disks::lack_of_space(name_of(map, *node), report).into_iter().for_each(&mut add);
        crate::client_network::finding(name_of(map, *node), report, |id| name_of(map, id))
            .into_iter()
            .for_each(&mut add);
    }
    crate::sickness::findings(observed).into_iter().for_each(&mut add);
    crate::slow_disks::findings(observed).into_iter().for_each(&mut add);
    full_disks(observed).for_each(&mut add);
    crate::disk_layout::findings(observed).into_iter().for_each(&mut add);
    crate::images::findings(observed).into_iter().for_each(&mut add);
    crate::rebuilds::findings(observed).into_iter().for_each(&mut add);
    crate::provisioning::findings(observed).into_iter().for_each(&mut add);
    match voters(map) {
        Voters::Redundant => {}
        Voters::AsFewAsNodes(what) => add(Finding::new(Severity::Warning, "voters", what)),
        Voters::TooFew(what) => add(Finding::new(Severity::Problem, "voters", what)),
    }
    crate::failure_domains::findings(observed).into_iter().for_each(&mut add);
    for id in observed.placement.iter().flat_map(|placement| &placement.in_maintenance) {
        let name = map.nodes.iter().find(|node| node.id == *id).map_or("?", |node| node.name.as_str());
        let what = format!(
            "{name} is in maintenance: its replicas are not rebuilt elsewhere until `weft node maintenance off {name}`"
        );
        let finding = Finding::new(Severity::Warning, format!("maintenance of {name}"), what).on(name);
        add(Finding { passes_within_seconds: MAINTENANCE_SECONDS, ..finding });
    }
    let homeless = observed.placement.as_ref().map_or(0, |placement| placement.without_place.len());
    if homeless > 0 {
        let what =
            format!("replicas of {homeless} placement groups are to go elsewhere, and no disk can take them: add one");
        let key = "replicas of # placement groups are to go elsewhere, and no disk can take them: add one";
        add(Finding::new(Severity::Warning, key, what));
    }
    observed.backups.iter().flat_map(Backups::findings).for_each(&mut add);
    observed.gateways.iter().flat_map(crate::Gateways::findings).for_each(&mut add);
    recovery::findings(observed).into_iter().for_each(&mut add);
    clocks(observed).into_iter().for_each(&mut add);
    crate::hosts::findings(observed).for_each(&mut add);
    crate::upkeep::findings(observed).into_iter().for_each(&mut add);
    ending_identities(observed).for_each(&mut add);
    crate::programs::findings(observed).into_iter().for_each(&mut add);
    map.nodes.iter().flat_map(|node| crate::volatile::findings(observed, node.id)).for_each(&mut add);
    observed.is_partial().then(partial_view).into_iter().for_each(&mut add);
    let may_reboot = may_reboot(observed);
    let of =
        |severity| findings.iter().filter(|f| f.severity == severity).map(|f| f.what.clone()).collect::<Vec<String>>();
    let (problems, warnings) = (of(Severity::Problem), of(Severity::Warning));
    let is_unknown = |field: &&str| observed.is_partial() && (*field != "healthy" || problems.is_empty());
    Verdict {
        unknown: UNKNOWN_TO_CLIENTS.iter().copied().filter(is_unknown).collect(),
        healthy: problems.is_empty(),
        problems,
        warnings,
        may_reboot,
        guests_on_nodes: crate::hosts::guests_on_nodes(observed),
        findings,
        space_by_class: crate::space_by_class(observed),
    }
}

pub(crate) fn name_of(map: &ClusterMap, node: NodeId) -> &str {
    map.nodes.iter().find(|known| known.id == node).map_or("?", |known| known.name.as_str())
}

pub(crate) fn names_of(map: &ClusterMap, nodes: impl IntoIterator<Item = NodeId>) -> String {
    let names: BTreeSet<&str> = nodes.into_iter().map(|node| name_of(map, node)).collect();
    Vec::from_iter(names).join(", ")
}

fn partial_view() -> Finding {
    let what = format!(
        "a client's identity cannot see the nodes' reports, maintenance, quotas, hosts, gateways, protected VMs or the volumes \
         of others: {}",
        weft_admin::identity::ADMINISTER_ON_A_NODE
    );
    // A monitor on a host may have been given this identity on purpose.
    Finding { planned: true, ..Finding::new(Severity::Warning, "client identity", what) }
}

fn no_leader(observed: &Observation) -> Finding {
    // A node that refuses a client its report is not silent.
    let silent = observed.unknown_nodes.iter().copied().filter(|_| !observed.is_partial());
    let silent = names_of(&observed.status.map, silent);
    let mut what = "the metadata group has no leader: most of its voters are down".to_owned();
    if !silent.is_empty() {
        what += &format!("; no answer from {silent}");
    }
    Finding::new(Severity::Problem, NO_LEADER, what + ". The state of the volumes is unknown").on(&silent)
}

fn of_volume(observed: &Observation, volume: &VolumeRecord, health: &VolumeHealth) -> Vec<Finding> {
    let (map, name) = (&observed.status.map, &volume.name);
    let groups = || map.pgs.iter().filter(|group| group.pg.volume == volume.id);
    let short = || groups().filter(|group| up_to_date(group, map) < usize::from(group.replicas));
    let absent = short().flat_map(|group| &group.members).filter(|m| !(m.is_level() && is_live(m.node, map)));
    // Scripts turn maintenance on and expect health to pass for as long as the node runs.
    let all_absent_run = absent.clone().all(|member| is_live(member.node, map));
    let nodes = names_of(map, absent.map(|member| member.node));
    let only_for_maintenance = short().filter(|group| serves(group, map)).all(|group| {
        let counted = group.boxes_with(|m| observed.is_in_maintenance(m.node) || m.is_level() && is_live(m.node, map));
        counted >= usize::from(group.replicas)
    });
    let lacking = health.lacking(volume);
    let mut findings = Vec::new();
    for reason in &health.of_groups {
        let key = format!("volume {}: {}", without_numbers(name), reason.key);
        let what = format!("volume {name}: {}", reason.text);
        let mut finding = Finding::new(Severity::Problem, key, what).on(&nodes).at(name);
        if !nodes.is_empty() {
            finding.what += &format!(" (affected replicas are on {nodes})");
        }
        if Some(reason) == lacking.as_ref() {
            (finding.passes_within_seconds, finding.planned) = (CATCH_UP_SECONDS, only_for_maintenance);
            if only_for_maintenance && all_absent_run {
                finding.severity = Severity::Warning;
            }
        }
        findings.push(finding);
    }
    if volume.replicas == 1 && volume.state == VolumeState::Active {
        let what = format!(
            "volume {name} keeps only one copy of its data, so a failed disk loses files: with two or more nodes, run \
             `weft volume set {name} --replica 2`"
        );
        findings.push(Finding::new(Severity::Warning, format!("copies of {name}"), what).at(name));
    }
    findings
}

/// Only what the nodes themselves confirm counts: the map calls a node live until a leader has committed its death.
fn may_reboot(observed: &Observation) -> Vec<String> {
    let mut map = observed.status.map.clone();
    if observed.status.leader.is_none() || observed.reports.iter().any(|(_, report)| report.applied > map.version) {
        return Vec::new();
    }
    for node in &mut map.nodes {
        let stays = |report: &NodeReport| report.lease_held && !crate::shutdowns::is_under_way(report);
        if node.state == NodeState::Live && !report_of(observed, node.id).is_some_and(stays) {
            node.state = NodeState::Down;
        }
    }
    // The leader leaves a hung replica in its set when the group cannot do without it.
    map.pgs.iter_mut().for_each(|pg| pg.members.retain(|member| !crate::sickness::hangs(observed, member.disk)));
    // A volume with a single replica gets through no reboot, which matters only while a client has it open.
    map.pgs.retain(|pg| pg.replicas > 1 || observed.mounts.iter().any(|mount| mount.volume == pg.pg.volume));
    let may = |node: &&NodeRecord| node.state == NodeState::Live && loses_nothing(&map, node.id);
    let nodes = map.nodes.iter().filter(may).filter(|node| restart_obstacle(observed, node.id).is_none());
    let nodes = nodes.filter(|node| crate::volatile::findings(observed, node.id).is_empty());
    nodes.map(|node| node.name.clone()).collect()
}

pub(crate) fn report_of(observed: &Observation, node: NodeId) -> Option<&NodeReport> {
    observed.reports.iter().find(|(id, _)| *id == node).map(|(_, report)| report)
}

/// Why a node that runs would not start again.
fn restart_obstacle(observed: &Observation, node: NodeId) -> Option<&'static str> {
    let counters = &report_of(observed, node)?.counters;
    if let Some((_, code)) = counters.iter().find(|(name, _)| name == restart::COUNTER) {
        return restart::explain(*code);
    }
    let is_lost = |disk: &DiskRecord| matches!(disk.state, DiskState::Failed | DiskState::Missing);
    let has_lost_disk = observed.status.map.disks.iter().any(|disk| disk.node == node && is_lost(disk));
    has_lost_disk.then_some("its release does not start with a dead disk; replace the disk first")
}

fn restart_obstacles(observed: &Observation) -> impl Iterator<Item = Finding> {
    observed.status.map.nodes.iter().filter_map(|node| {
        let what =
            format!("{} would not start again after a reboot: {}", node.name, restart_obstacle(observed, node.id)?);
        let finding = Finding::new(Severity::Warning, format!("restart of {}", node.name), what).on(&node.name);
        Some(Finding { planned: observed.is_in_maintenance(node.id), ..finding })
    })
}

/// Empty if the node has not answered.
pub(crate) fn disk_path(observed: &Observation, disk: DiskId) -> &str {
    let mut reports = observed.reports.iter().flat_map(|(_, report)| &report.disks);
    reports.find(|report| report.disk == disk).map_or("", |report| &report.path)
}

/// A disk with its node, and with its path if the node has answered.
pub(crate) fn disk_name(observed: &Observation, disk: &DiskRecord) -> String {
    let path = match disk_path(observed, disk.id) {
        "" => String::new(),
        path => format!(" ({path})"),
    };
    format!("disk {}{path} of {}", short(disk.id), name_of(&observed.status.map, disk.node))
}

pub(crate) fn of_disk(observed: &Observation, disk: &DiskRecord, finding: Finding) -> Finding {
    finding.on(name_of(&observed.status.map, disk.node)).at(disk_path(observed, disk.id))
}

pub(crate) fn disk_counter(observed: &Observation, disk: &DiskRecord, name: fn(DiskId) -> String) -> Option<u64> {
    let name = name(disk.id);
    report_of(observed, disk.node)?.counters.iter().find(|(counter, _)| *counter == name).map(|(_, value)| *value)
}

fn lost_disks(observed: &Observation) -> impl Iterator<Item = Finding> {
    observed.status.map.disks.iter().filter_map(|disk| {
        let (short, name) = (short(disk.id), disk_name(observed, disk));
        let is_journal_apart = observed.provisioning.disks.get(&disk.id).is_some_and(|traits| traits.detected.external_journal);
        let journal = if is_journal_apart { " --journal DIR" } else { "" };
        let is_last = |pg: &PgRecord| pg.in_sync().map(|member| member.disk).eq([disk.id]);
        let replace = if observed.status.map.pgs.iter().any(is_last) {
            "it has the only in-sync replica of some data, so see \"All in-sync replicas of some data are lost\" in RECOVERY.md"
                .to_owned()
        } else {
            format!("`weft disk replace {short} --with PATH{journal} --yes` replaces it with an empty directory on the same node")
        };
        let what = match disk.state {
            DiskState::Failed => format!("{name} failed: {replace}"),
            DiskState::Missing if disk_counter(observed, disk, too_full_counter).is_some() => format!(
                "{name} has no free bytes or inodes to be opened (`df` and `df -i` show which): delete other programs' files on its \
                 file system or make it larger, and restart the node"
            ),
            DiskState::Missing if disk_counter(observed, disk, panicking_counter).is_some() => format!(
                "{name} is left out, because an internal error on it stopped its node three times: report the panic in the node's \
                 log. A restart of the node tries it again; otherwise {replace}"
            ),
            DiskState::Missing if is_journal_apart => format!(
                "{name} is missing or unreadable, or its journal on another device is (`weft disk list` shows where): mount both and \
                 restart the node. If they are mounted, `weft events` gives the reason. If one is dead, {replace}"
            ),
            DiskState::Missing => {
                format!("{name} is missing or unreadable: mount it and restart the node. If it is mounted, `weft events` gives the reason. If it is dead, {replace}")
            }
            DiskState::Active | DiskState::Removed => return None,
        };
        let rebuild = crate::rebuilds::outlook(observed, |lost| lost.id == disk.id);
        let finding = Finding::new(Severity::Problem, format!("disk {short}"), format!("{what}{rebuild}"));
        let finding = of_disk(observed, disk, finding);
        Some(Finding { planned: observed.is_in_maintenance(disk.node), ..finding })
    })
}

/// What a node that is down means for those who use its volumes.
fn down(observed: &Observation, node: &NodeRecord) -> String {
    let map = &observed.status.map;
    let silent = observed.status.last_heartbeat_ms.iter().find(|(id, _)| *id == node.id).map(|(_, ms)| ms / 1000);
    let since = silent.filter(|s| *s > 0).map_or_else(String::new, |s| format!(" for {}", units::seconds(s)));
    let live = |id: NodeId| map.nodes.iter().any(|n| n.id == id && n.state == NodeState::Live);
    let copies = |pg: &PgRecord| pg.boxes_with(|member| member.is_level() && live(member.node));
    let effect = match map.pgs.iter().map(copies).min() {
        None => String::new(),
        Some(0) => ". Some data cannot be reached".to_owned(),
        Some(_) if map.pgs.iter().any(|pg| copies(pg) < usize::from(pg.min_in_sync)) => {
            ". Some writes are blocked".to_owned()
        }
        Some(1) => ". Reads and writes continue; some data has only one copy left".to_owned(),
        Some(left) => format!(". Reads and writes continue; {left} copies of everything are left"),
    };
    let effect = if observed.is_partial() && !effect.is_empty() {
        format!("{effect} (in this identity's volumes)")
    } else {
        effect
    };
    let advice = if observed.is_in_maintenance(node.id) {
        " (in maintenance)".to_owned()
    } else if let Some(leader) = observed.status.leader.filter(|_| observed.down_and_running.contains(&node.id)) {
        let leader = name_of(map, leader);
        format!(
            ", although it runs: unless it is just starting, check its system disk and its path to the leader {leader}"
        )
    } else if observed.is_partial() {
        ": unless it is in maintenance, start it again, or replace it".to_owned()
    } else {
        ": start it again, or replace it".to_owned()
    };
    let rebuild = crate::rebuilds::outlook(observed, |disk| disk.node == node.id);
    format!("{} is down{since}{advice}{effect}{rebuild}", node.name)
}

/// Milliseconds by which clocks may differ. Times of files come from them, and nothing else.
const CLOCK_TOLERANCE_MS: i64 = 1000;

/// Only a difference that no slow answer explains.
fn clocks(observed: &Observation) -> Option<Finding> {
    let name = |id: &NodeId| observed.status.map.nodes.iter().find(|n| n.id == *id).map_or("?", |n| n.name.as_str());
    let at_most = |(node, ahead): &(NodeId, i64)| (*node, ahead + observed.clock_doubts_ms.get(node).unwrap_or(&0));
    let (first, last) = (
        observed.clocks_ahead_ms.iter().map(at_most).min_by_key(|(_, ahead)| *ahead)?,
        observed.clocks_ahead_ms.iter().max_by_key(|(_, ahead)| *ahead)?,
    );
    let apart_ms = last.1 - first.1;
    (apart_ms > CLOCK_TOLERANCE_MS).then(|| {
        let (behind, ahead, seconds) = (name(&first.0), name(&last.0), apart_ms as f64 / 1000.0);
        let what =
            format!("the clock of {ahead} is {seconds:.1} s ahead of that of {behind}: let chrony or ntpd set both");
        Finding::new(Severity::Warning, "clocks", what).on(&format!("{ahead}, {behind}"))
    })
}

/// An identity that nobody uses for a year opens nothing any more.
const ENDING_HOURS: u64 = 30 * 24;

fn ending_identities(observed: &Observation) -> impl Iterator<Item = Finding> {
    // A key that was renewed ends sooner than a year after its last use, and nobody needs it any more.
    let is_renewed = |identity: &IdentitySummary| identity.unheard_hours + identity.hours_left < KEY_LIFE_HOURS;
    let ending =
        move |identity: &&IdentitySummary| (1..ENDING_HOURS).contains(&identity.hours_left) && !is_renewed(identity);
    observed.identities.iter().filter(ending).map(|identity| {
        let (member, days) = (&identity.member, identity.hours_left.div_ceil(24));
        let what = format!(
            "{member} has not been used for a long time and expires in {days} days: run any command with it to renew \
             it, such as `weft identity renew`"
        );
        Finding::new(Severity::Warning, format!("identity {member} {}", identity.key), what)
    })
}

/// As people type it.
pub(crate) fn short(disk: DiskId) -> String {
    disk.to_string().chars().take(8).collect()
}

/// What keeps several groups of a node from serving is said once.
fn troubled_groups(name: &str, report: &NodeReport) -> impl Iterator<Item = Finding> {
    let mut by_reason: BTreeMap<&str, Vec<PgId>> = BTreeMap::new();
    for (pg, why) in &report.troubled_pgs {
        by_reason.entry(why).or_default().push(*pg);
    }
    by_reason.into_iter().map(move |(why, groups)| {
        let (key, groups) = match groups.as_slice() {
            [pg] => ("group #.# on node #", format!("group {pg}")),
            several => ("# groups on node #", format!("{} groups", several.len())),
        };
        // The reason is part of the node's report, which has no other name for it.
        let key = format!("{key}: {}", without_numbers(why));
        let finding = Finding::new(Severity::Problem, key, format!("{groups} on {name}: {why}"));
        Finding { passes_within_seconds: FAILOVER_SECONDS, ..finding.on(name) }
    })
}

/// Disks that fill up, with what to do.
fn full_disks(observed: &Observation) -> impl Iterator<Item = Finding> {
    let map = &observed.status.map;
    map.disks.iter().filter(|disk| disk.state == DiskState::Active).filter_map(move |disk| {
        let (_, free) = observed.status.free_bytes.iter().find(|(id, _)| *id == disk.id)?;
        let used = used_percent(disk.capacity_bytes, *free);
        let short = short(disk.id);
        let inodes = disk_counter(observed, disk, inodes_left_counter).map_or_else(String::new, |left| {
            format!(", and it is short of inodes, with {left} left for new chunks (see `df -i`)")
        });
        let what = format!("{} is {used} % full, {} are free{inodes}", disk_name(observed, disk), units::bytes(*free));
        let remedy = crate::disk_layout::remedy_for_space(observed, disk);
        let advice = match Fullness::of(used) {
            Fullness::Ample => return None,
            Fullness::Filling => remedy,
            Fullness::NearlyFull => format!(
                "free up space now: {remedy}; when it is full, writes fail and guests are paused until space is freed"
            ),
        };
        let severity = if used >= DISK_NEARLY_FULL_PERCENT { Severity::Problem } else { Severity::Warning };
        let finding = Finding::new(severity, format!("room of disk {short}"), format!("{what}: {advice}"));
        Some(of_disk(observed, disk, finding))
    })
}

enum Voters {
    Redundant,
    /// With one or two nodes there is nobody else who could vote.
    AsFewAsNodes(String),
    TooFew(String),
}

fn voters(map: &ClusterMap) -> Voters {
    let known: Vec<&NodeRecord> = map.nodes.iter().filter(|n| n.state != NodeState::Removed).collect();
    let voters: Vec<&str> = known.iter().filter(|n| n.voter).map(|n| n.name.as_str()).collect();
    // One that has joined and never ran is no node yet.
    let nodes = known.iter().filter(|n| n.voter || n.state != NodeState::Joined).count();
    let lost = match voters.as_slice() {
        [only] if nodes == 1 => format!(
            "the metadata group has one voter, {only}: when it is lost, no file can be opened, made or locked until it is back, \
             and names and sizes are gone if it never is"
        ),
        [only] => format!(
            "the metadata group has one voter, {only}: when it is lost, no file can be opened, made or locked until \
             it is back, or the cluster is recovered from another node (`weft cluster recover --dir`)"
        ),
        [_, _] => format!(
            "the metadata group has two voters, {}: when either is lost, no file can be opened, made or locked until it is back",
            voters.join(" and ")
        ),
        _ => return Voters::Redundant,
    };
    if nodes < REDUNDANT_VOTERS {
        Voters::AsFewAsNodes(format!("{lost}; add nodes until there are three"))
    } else {
        Voters::TooFew(format!(
            "{lost}; other nodes become voters as soon as three nodes are up and have caught up: start those that are \
             down"
        ))
    }
}

/// Whether every group keeps its minimum of level members, and the metadata group its majority, without this node.
pub fn loses_nothing(map: &ClusterMap, without: NodeId) -> bool {
    let live = |id: NodeId| id != without && map.nodes.iter().any(|n| n.id == id && n.state == NodeState::Live);
    let groups = map.pgs.iter().all(|g| g.boxes_with(|m| m.is_level() && live(m.node)) >= usize::from(g.min_in_sync));
    let voters = map.nodes.iter().filter(|n| n.voter);
    let (all, left) = voters.fold((0, 0), |(all, left), n| (all + 1, left + usize::from(live(n.id))));
    groups && left * 2 > all
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::handover::Handovers;
    use weft_proto::admin::SessionSummary;
    use weft_proto::admin::{ClusterStatus, DiskReport, PlacementReport};
    use weft_types::map::{Member, MemberState};
    use weft_types::{
        AckMode, ChunkSize, ClusterId, Epoch, Incarnation, LossGeneration, MapVersion, SetVersion, VolumeId,
    };

    /// Live nodes of which the first few vote, each with a disk of 100 GiB of which so much is used.
    pub(crate) fn cluster(nodes: u64, voters: u64, used_percent: u64) -> Observation {
        let node = |id: u64| NodeRecord {
            id: NodeId(id),
            name: format!("box{id}"),
            incarnation: Incarnation(1),
            state: NodeState::Live,
            control_address: ([127, 0, 0, 1], 1).into(),
            data_address: ([127, 0, 0, 1], 2).into(),
            failure_domain: Vec::new(),
            voter: id <= voters,
        };
        let disk = |id: u64| DiskRecord {
            id: DiskId(u128::from(id)),
            node: NodeId(id),
            capacity_bytes: 100 << 30,
            state: DiskState::Active,
        };
        let map = ClusterMap {
            cluster: ClusterId(1),
            version: MapVersion(1),
            nodes: (1..=nodes).map(node).collect(),
            disks: (1..=nodes).map(disk).collect(),
            volumes: Vec::new(),
            pgs: Vec::new(),
            live_sessions: Vec::new(),
            forced: Vec::new(),
            recoveries: Vec::new(),
            listed: Vec::new(),
            authorities: Vec::new(),
        };
        let free_bytes = (1..=nodes).map(|id| (DiskId(u128::from(id)), (100 - used_percent) << 30)).collect();
        let (leader, answering) = (Some(NodeId(1)), NodeId(1));
        let status = ClusterStatus { map, leader, answering, last_heartbeat_ms: Vec::new(), free_bytes };
        Observation {
            programs: Vec::new(),
            unknown: &[],
            provisioning: Default::default(),
            features: crate::features::Features::default(),
            status,
            reports: Vec::new(),
            volumes: Vec::new(),
            placement: None,
            rebuilds: Vec::new(),
            sickness: weft_proto::sickness::SicknessReport::default(),
            clocks_ahead_ms: Vec::new(),
            clock_doubts_ms: BTreeMap::new(),
            mounts: Vec::new(),
            identities: Vec::new(),
            unknown_nodes: Vec::new(),
            down_and_running: Vec::new(),
            unanswered: Vec::new(),
            backups: None,
            gateways: None,
            hosts: None,
        }
    }

    #[test]
    fn one_voter_or_two_are_never_healthy_without_a_warning() {
        let of = |nodes, voters| judge(&cluster(nodes, voters, 0));
        for (nodes, voters) in [(1, 1), (2, 1), (2, 2)] {
            let verdict = of(nodes, voters);
            assert!(verdict.healthy && verdict.problems.is_empty(), "as it was meant to be: {verdict:?}");
            assert!(verdict.warnings.len() == 1 && verdict.warnings[0].contains("add nodes"), "{verdict:?}");
        }
        for (nodes, voters) in [(3, 1), (4, 2)] {
            assert!(!of(nodes, voters).healthy, "{voters} of {nodes} nodes vote");
        }
        for (nodes, voters) in [(3, 3), (5, 5), (5, 3)] {
            let verdict = of(nodes, voters);
            assert!(verdict.healthy && verdict.warnings.is_empty(), "{verdict:?}");
        }
    }

    /// Three voters that have all answered, and hold their leases.
    fn answering() -> Observation {
        let mut counters = vec![(restart::COUNTER.to_owned(), 0)];
        counters.extend(weft_transport::program::running().counters());
        let report = NodeReport { applied: MapVersion(1), lease_held: true, counters, ..NodeReport::default() };
        Observation { reports: (1..=3).map(|id| (NodeId(id), report.clone())).collect(), ..cluster(3, 3, 0) }
    }

    /// With a volume of two groups that have replicas on the first nodes, after `change`.
    pub(crate) fn with_volume(replicas: u8, change: impl FnOnce(&mut Observation)) -> Observation {
        let (mut observed, id, min_in_sync) = (answering(), VolumeId(1), replicas.min(2));
        let member = |node: u64| Member {
            disk: DiskId(node.into()),
            node: NodeId(node),
            incarnation: Incarnation(1),
            state: MemberState::InSync { lossy: false, behind: false },
        };
        let group = |index| PgRecord {
            pg: PgId { volume: id, index },
            epoch: Epoch(1),
            epoch_since: MapVersion(1),
            primary: Some(DiskId(1)),
            levelled_epoch: Epoch(1),
            set_version: SetVersion(1),
            members: (1..=replicas.into()).map(member).collect(),
            loss_generation: LossGeneration(0),
            min_in_sync,
            replicas,
            pending_move: None,
        };
        let volume = VolumeRecord {
            id,
            name: "vms".to_owned(),
            replicas,
            min_in_sync,
            chunk_size: ChunkSize::new(4 << 20).unwrap(),
            ack: AckMode::Memory,
            pg_count: 2,
            state: VolumeState::Active,
        };
        (observed.status.map.pgs, observed.status.map.volumes) = (vec![group(0), group(1)], vec![volume.clone()]);
        change(&mut observed);
        observed.volumes = vec![(volume.name.clone(), VolumeHealth::of(&volume, &observed.status))];
        observed
    }

    #[test]
    fn a_client_is_told_what_it_cannot_know_and_still_sees_a_problem() {
        let seen = |state| {
            judge(&with_volume(3, |observed| {
                (observed.unknown, observed.reports) = (crate::observation::UNKNOWN_TO_CLIENTS, Vec::new());
                observed.status.map.nodes[2].state = state;
            }))
        };
        let (quiet, broken) = (seen(NodeState::Live), seen(NodeState::Down));
        assert!(quiet.unknown.contains(&"healthy") && quiet.unknown.contains(&"may_reboot"), "{quiet:?}");
        assert!(quiet.warnings.concat().contains("as root on a node"), "{quiet:?}");
        assert!(!broken.healthy && broken.is_partial() && !broken.unknown.contains(&"healthy"), "{broken:?}");
        assert!(!judge(&with_volume(3, |_| {})).is_partial());
    }

    #[test]
    fn a_volume_with_one_copy_has_a_warning() {
        let of = |replicas| judge(&with_volume(replicas, |_| {}));
        assert!(of(1).healthy && of(1).warnings.concat().contains("volume vms keeps only one copy"));
        assert!(of(2).healthy && of(2).warnings.is_empty());
    }

    #[test]
    fn without_a_leader_nothing_is_concluded_from_the_map() {
        let observed = with_volume(3, |observed| {
            observed.status.map.nodes[1].state = NodeState::Down;
            (observed.status.leader, observed.unknown_nodes) = (None, vec![NodeId(2), NodeId(3)]);
        });
        let (findings, volume) = (judge(&observed).findings, &observed.volumes[0].1);
        assert_eq!(findings.iter().map(|f| f.node.as_deref()).collect::<Vec<_>>(), [Some("box2, box3")]);
        assert!(volume.summary().starts_with("unknown") && (volume.full, volume.unknown) == (0, 2));
    }

    #[test]
    fn no_node_may_reboot_while_the_other_replicas_hang() {
        let may_reboot = |hung: &[u128]| {
            let vitals = |disk: &u128| weft_proto::sickness::DiskVitals {
                disk: DiskId(*disk),
                work: Default::default(),
                stalled_ms: 9000,
            };
            judge(&with_volume(3, |observed| observed.sickness.disks = hung.iter().map(vitals).collect())).may_reboot
        };
        assert_eq!(may_reboot(&[3]), ["box3"]);
        assert_eq!(may_reboot(&[1, 2, 3]), [""; 0]);
    }

    #[test]
    fn a_node_that_is_down_and_answers_is_not_to_be_started() {
        let mut observed = Observation { down_and_running: vec![NodeId(2)], ..cluster(3, 3, 0) };
        observed.status.map.nodes[1].state = NodeState::Down;
        let problems = judge(&observed).problems;
        assert!(
            problems[0].starts_with("box2 is down, although it runs") && problems[0].ends_with("leader box1"),
            "{problems:?}"
        );
    }

    #[test]
    fn maintenance_excuses_only_what_that_node_causes_and_is_never_healthy_while_it_is_down() {
        let unplanned = |in_maintenance: u64, change: fn(&mut ClusterMap)| {
            let verdict = judge(&with_volume(3, |observed| {
                let in_maintenance = vec![NodeId(in_maintenance)];
                observed.placement = Some(PlacementReport { in_maintenance, ..PlacementReport::default() });
                observed.status.map.nodes[2].state = NodeState::Down;
                change(&mut observed.status.map);
            }));
            assert!(!verdict.healthy);
            let found = verdict.findings.into_iter().filter(|f| f.severity == Severity::Problem && !f.planned);
            found.map(|finding| finding.node.unwrap()).collect::<Vec<_>>()
        };
        assert!(unplanned(3, |_| {}).is_empty());
        assert_eq!(unplanned(2, |_| {}), ["box3", "box3"], "the node, and its replicas");
        assert!(unplanned(3, |map| map.pgs[0].members[1].state = MemberState::Out).contains(&"box2, box3".to_owned()));
    }

    #[test]
    fn handovers_that_end_are_healthy_and_one_that_hangs_or_lacks_a_replica_is_not() {
        let moving = |index: usize, state| {
            with_volume(3, |observed| {
                let group = &mut observed.status.map.pgs[index];
                (group.epoch, group.members[2].state) = (Epoch(2), state);
                observed.reports[0].1.troubled_pgs = vec![(group.pg, "it has not taken the lead yet".to_owned())];
            })
        };
        let in_sync = MemberState::InSync { lossy: false, behind: false };
        let after_group_0 = |mut second: Observation| {
            let mut handovers = Handovers::default();
            assert!(!handovers.have_ended(&mut moving(0, in_sync)));
            (handovers.have_ended(&mut second), judge(&second).healthy)
        };
        assert_eq!(after_group_0(with_volume(3, |_| {})), (true, true));
        assert_eq!(after_group_0(moving(1, in_sync)), (true, true));
        assert_eq!(after_group_0(moving(0, in_sync)), (false, false));
        assert_eq!(after_group_0(moving(1, MemberState::Out)), (true, false));
    }

    #[test]
    fn a_reboot_is_advised_only_from_a_current_map_and_for_a_node_that_comes_back() {
        let advice = |change: fn(&mut Observation)| {
            let mut observed = answering();
            change(&mut observed);
            judge(&observed).may_reboot.join(" ")
        };
        assert_eq!(advice(|_| {}), "box1 box2 box3");
        assert_eq!(advice(|observed| observed.status.leader = None), "");
        assert_eq!(
            advice(|observed| observed.reports.truncate(2)),
            "",
            "box3 is dead, and the map does not say so yet"
        );
        assert_eq!(advice(|observed| observed.reports[0].1.lease_held = false), "");
        assert_eq!(advice(|observed| observed.reports[0].1.applied = MapVersion(2)), "");
        assert_eq!(advice(|observed| observed.reports[1].1.counters[0].1 = 1), "box1 box3");
        assert_eq!(advice(|observed| observed.status.map.disks[1].state = DiskState::Failed), "box1 box2 box3");
        let earlier_release = |observed: &mut Observation| {
            observed.status.map.disks[1].state = DiskState::Failed;
            observed.reports[1].1.counters.clear();
        };
        assert_eq!(advice(earlier_release), "box1 box3");
    }

    #[test]
    fn a_failed_or_missing_disk_is_named_with_node_and_path() {
        for state in [DiskState::Failed, DiskState::Missing] {
            let mut observed = answering();
            observed.status.map.disks[1].state = state;
            observed.reports[1].1.disks = vec![DiskReport {
                disk: DiskId(2),
                path: "/srv/weft/b".to_owned(),
                filesystem: String::new(),
                total_bytes: 0,
                free_bytes: 0,
                journal_used_bytes: 0,
                journal_total_bytes: 0,
            }];
            let problems = judge(&observed).problems.concat();
            assert!(problems.contains("(/srv/weft/b) of box2") && problems.contains("weft disk replace"), "{problems}");
        }
    }

    #[test]
    fn a_lost_disk_with_the_last_replica_is_not_to_be_replaced_at_once() {
        for (replicas, advice) in [(1, "RECOVERY.md"), (2, "weft disk replace")] {
            let observed = with_volume(replicas, |observed| observed.status.map.disks[0].state = DiskState::Missing);
            let problems = judge(&observed).problems;
            assert!(problems.iter().any(|what| what.contains("is missing") && what.contains(advice)), "{problems:?}");
        }
    }

    #[test]
    fn what_many_groups_wait_for_is_said_once() {
        let mut observed = cluster(3, 3, 0);
        let group = |index| PgId { volume: VolumeId(1), index };
        let troubled_pgs = vec![
            (group(0), "writes wait".to_owned()),
            (group(1), "no primary".to_owned()),
            (group(2), "writes wait".to_owned()),
        ];
        observed.reports = vec![(NodeId(2), NodeReport { troubled_pgs, ..NodeReport::default() })];
        assert_eq!(judge(&observed).problems, ["group 1.1 on box2: no primary", "2 groups on box2: writes wait"]);
        assert_eq!(judge(&observed).findings[1].about, "# groups on node #: writes wait");
        assert!(
            judge(&observed).findings.iter().all(|finding| finding.passes_within_seconds > 0),
            "a failover wakes nobody"
        );
    }

    #[test]
    fn an_identity_is_spoken_of_in_its_last_month() {
        let warnings_after = |days: u64, unheard_hours: u64| {
            let (member, key, rights) =
                ("client-hv1".to_owned(), weft_types::KeyId(1), weft_types::access::Rights::default());
            let identities = vec![IdentitySummary { member, key, rights, unheard_hours, hours_left: days * 24 }];
            judge(&Observation { identities, ..cluster(3, 3, 0) }).warnings
        };
        let warnings = |days: u64| warnings_after(days, KEY_LIFE_HOURS - days * 24);
        assert!(warnings_after(29, KEY_LIFE_HOURS / 3).is_empty(), "it was renewed");
        assert_eq!([31, 29, 0].map(|days| warnings(days).len()), [0, 1, 0]);
        assert!(warnings(29)[0].contains("in 29 days: run any command with it"));
    }

    #[test]
    fn disks_are_spoken_of_before_they_are_full() {
        let of = |used| judge(&cluster(3, 3, used));
        assert!(of(84).healthy && of(84).warnings.is_empty());
        let filling = of(85);
        assert!(filling.healthy && filling.warnings.len() == 3);
        assert!(filling.warnings[1].contains("of box2 is 85 % full, 15.0 GiB are free: "), "{filling:?}");
        let full = of(95);
        assert!(!full.healthy && full.problems.len() == 3 && full.problems[0].contains("free up space now"));
    }

    #[test]
    fn an_answer_that_comes_late_is_no_wrong_clock() {
        let warnings = |ahead_ms, doubt_ms| {
            let clocks_ahead_ms = vec![(NodeId(1), 0), (NodeId(2), ahead_ms)];
            let clock_doubts_ms = BTreeMap::from([(NodeId(1), 2), (NodeId(2), doubt_ms)]);
            judge(&Observation { clocks_ahead_ms, clock_doubts_ms, ..cluster(3, 3, 0) }).warnings.concat()
        };
        assert_eq!(warnings(-2500, 2502), "");
        assert!(warnings(-2500, 0).starts_with("the clock of box1 is 2.5 s ahead of that of box2"));
        assert!(warnings(-5500, 2500).starts_with("the clock of box1 is 3.0 s ahead of that of box2"));
        // A delay makes no clock look fast.
        assert!(warnings(2500, 4000).starts_with("the clock of box2 is 2.5 s ahead of that of box1"));
    }

    #[test]
    fn what_a_person_has_to_know_is_told_with_its_effect_and_stays_about_the_same() {
        let mut observed = cluster(3, 3, 0);
        observed.status.map.nodes[1].state = NodeState::Down;
        observed.status.last_heartbeat_ms = vec![(NodeId(2), 65_000)];
        observed.clocks_ahead_ms = vec![(NodeId(1), -20), (NodeId(3), 3200)];
        let mount = |silent_ms| SessionSummary {
            session: weft_types::SessionId(1),
            volume: VolumeId(1),
            host: "hv1".to_owned(),
            mount_point: "/mnt/vms".to_owned(),
            struck: false,
            silent_ms,
        };
        observed.mounts = vec![mount(None), mount(Some(9000)), mount(Some(40_000))];
        let verdict = judge(&observed);
        assert_eq!(verdict.problems, ["box2 is down for 1m 5s: start it again, or replace it"]);
        assert_eq!(verdict.warnings.len(), 2, "{verdict:?}");
        assert!(verdict.warnings[0].starts_with("the clock of box3 is 3.2 s ahead of that of box1"));
        assert!(verdict.warnings[1].starts_with("host hv1 is silent for 40s"));
        observed.status.last_heartbeat_ms = vec![(NodeId(2), 99_000)];
        assert_eq!(judge(&observed).findings[0].about, verdict.findings[0].about);
        assert_eq!(without_numbers("12 groups of 32 wait"), without_numbers("7 groups of 32 wait"));
    }
}
