//! Faults that wait for a step of the protocol in some group, such as the start of a resync, and then hit replicas by
//! their role in it.
//!
//! Must not know: the expected outcome.

use super::fault::Fault;
use super::injection;
use crate::cluster::Cluster;
use crate::plan::targeted_scenarios::operators::away;
use crate::workloads::Workloads;
use crate::world::{US, World};
use weft_types::{DiskId, NodeId, PgId};

#[derive(Default)]
pub struct Triggers {
    armed: Vec<Armed>,
}

impl Triggers {
    pub fn arm(&mut self, moment: Moment, blows: Blows) {
        self.armed.push(Armed { moment, blows });
    }
}

/// A step of the protocol in a group or a session, for which a fault can wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Moment {
    /// A member began to be copied to.
    Resyncing,
    /// It takes part in the log, and the first blocks are compared.
    Copying,
    /// A copied member was taken into the set.
    Promoted,
    /// A member that was not level was recognised as level again.
    Caught,
    /// A new primary hears the promise of a member.
    Promising,
    /// A new primary has levelled its members.
    Levelled,
    /// A member was not levelled, or lost what it had not synced.
    Flawed,
    /// A primary is asked to make room for another.
    Moving,
    Struck,
    Truncated,
    Flushed,
    Written,
}

impl Moment {
    const fn counter(self) -> &'static str {
        match self {
            Self::Resyncing => "faults when a resync began",
            Self::Copying => "faults when a resync compared blocks",
            Self::Promoted => "faults when a replica joined the set",
            Self::Caught => "faults when a replica caught up",
            Self::Promising => "faults when a replica promised",
            Self::Levelled => "faults when peering ended",
            Self::Flawed => "faults when a replica fell behind",
            Self::Moving => "faults when a primary was to move",
            Self::Struck => "faults when a session was evicted",
            Self::Truncated => "faults when a truncation was answered",
            Self::Flushed => "faults when a flush was answered",
            Self::Written => "faults when a write was answered",
        }
    }
}

/// A node, by its role at that moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    Primary,
    /// Whom the moment is about, or some backup.
    Subject,
    /// One of the others.
    Other,
    /// The node that leads the metadata group.
    Leader,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum How {
    Crash,
    PowerCut,
    PowerCutOfAll,
    /// Nothing gets from this one to that one.
    Silence,
    Isolate,
    BreakLinks,
    Pause,
    SlowDisk,
    Deafen,
    Fill,
    /// Its disk has so many KiB of room from now on.
    Fit,
    Evict,
    Move,
    /// The primary reaches clients, and no other node.
    Alone,
    /// The power goes within one of the next changes of the disk.
    PowerCutWithin,
    /// An operator stops it and removes it.
    Remove,
    /// Bits of several files flip there.
    Rot,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Blow {
    pub after_us: u64,
    pub how: How,
    pub who: Role,
    pub to: Role,
    pub ms: u64,
}

pub type Blows = [Option<Blow>; 3];

/// Faults that wait for their moment.
#[derive(Clone, Copy, Debug)]
struct Armed {
    moment: Moment,
    blows: Blows,
}

/// Reports a step of the protocol, and schedules the first armed faults that wait for it.
pub fn fire(world: &mut World, moment: Moment, pg: Option<PgId>, subject: Option<DiskId>) {
    let Some(at) = world.faults.triggers.armed.iter().position(|ambush| ambush.moment == moment) else { return };
    if world.faults.are_over() {
        return;
    }
    let Armed { blows, .. } = world.faults.triggers.armed.remove(at);
    let map = std::sync::Arc::clone(world.cluster.map());
    let any = map.pgs.get(world.random.below(map.pgs.len().max(1) as u64) as usize);
    let Some(record) = map.pgs.iter().find(|record| Some(record.pg) == pg).or(any) else { return };
    world.report.count("ambushes");
    world.report.count(moment.counter());
    world.report.say(|| format!("ambush at {moment:?} of group {}", record.pg));
    for blow in blows.into_iter().flatten() {
        let Some(fault) = resolve(&world.cluster, &world.workloads, blow, record, subject) else { continue };
        world.after(blow.after_us * US, "ambush", move |world| {
            if !world.faults.are_over() {
                injection::inject(world, fault);
            }
        });
    }
}

/// The node of a member in a role.
pub(super) fn node_in_role(
    cluster: &Cluster,
    role: Role,
    record: &weft_types::PgRecord,
    subject: Option<DiskId>,
) -> Option<NodeId> {
    let primary = record.primary_member().map(|member| member.node);
    let backups = || record.members.iter().filter(|member| Some(member.node) != primary);
    let named = subject.filter(|disk| Some(*disk) != record.primary);
    let subject = backups().find(|m| named.is_none_or(|disk| m.disk == disk)).or(backups().next()).map(|m| m.node);
    match role {
        Role::Primary => primary,
        Role::Subject => subject,
        Role::Leader => cluster.leader(),
        Role::Other => backups().map(|member| member.node).find(|node| Some(*node) != subject),
    }
}

fn resolve(
    cluster: &Cluster,
    workloads: &Workloads,
    blow: Blow,
    record: &weft_types::PgRecord,
    subject: Option<DiskId>,
) -> Option<Fault> {
    let node = node_in_role(cluster, blow.who, record, subject)?.0;
    let (to, ms) = (node_in_role(cluster, blow.to, record, subject).map(|node| node.0), blow.ms);
    Some(match blow.how {
        How::Crash => Fault::Crash { node, parent: ms % 2 == 0, back_ms: ms },
        How::PowerCut => Fault::PowerCut { node, back_ms: ms },
        How::PowerCutOfAll => Fault::PowerCutOfAll { back_ms: ms },
        How::Silence => {
            let to = to.filter(|to| *to != node)?;
            Fault::Partition { from: node, to, both: ms % 2 == 0, heal_ms: ms }
        }
        How::Isolate => Fault::Isolate { node, heal_ms: ms },
        How::BreakLinks => Fault::BreakLinks { node },
        How::Pause => Fault::Pause { node, ms },
        How::SlowDisk => Fault::SlowDisk { node, times: 300, ms },
        How::Deafen => Fault::Deafen { node, ms },
        How::Fill => Fault::Full { node, ms },
        How::Fit => Fault::Fit { node, room_kib: ms },
        How::Evict => Fault::Evict { client: ms % workloads.clients().len().max(1) as u64 },
        How::Alone => {
            Fault::Split { group: u64::from(record.pg.index), role: Role::Primary, clients: u64::MAX, heal_ms: ms }
        }
        How::PowerCutWithin => Fault::PowerCutWithin { node, operations: ms, back_ms: 20 * ms },
        How::Remove => Fault::RemoveNode { node, away: away(ms) },
        How::Rot => Fault::Rot { node, choice: cluster.now() },
        How::Move => Fault::MovePrimary { choice: u64::from(record.pg.index) | ms << 8 },
    })
}
