//! The table of steps. To add one, write a function in `accidents` or `commands` and give it a row in [`ALL`].
//!
//! An accident draws a `victim`, calls `impair`, does its harm, calls `endure`, and ends what can be ended. What is left is repaired by
//! `operator`, according to the `Damage` of the machine. A command types what the manual says, and has to get done whatever happens beside it.

mod accidents;
mod commands;
mod gateway;
mod guests;
mod old_metadata;
mod provisioning;
mod repository;
mod restore;
mod sabotage;
mod sickness;
mod trash;

use super::plan::Shape;
use super::report::Outcome;
use super::round::Turn;

pub const UPGRADE: &str = "upgrade";
const FEWEST_NODES: usize = 3;
const MOST_NODES: usize = 5;

/// Accidents are in the order in which they end within a pair.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// An accident to all nodes.
    Outage,
    /// An accident to one node, which keeps what it had synced.
    Fault,
    /// An accident in which one node loses data or metadata.
    Loss,
    Command,
    /// Never in a pair: a procedure with all nodes stopped, the loss of a rack, or the crash of a mount, which fails an fsync if all nodes lose power with it.
    Exclusive,
    /// Breaks a promise on purpose, to show that a check notices. Never drawn.
    Sabotage,
}

impl Kind {
    pub const fn is_accident(self) -> bool {
        matches!(self, Self::Outage | Self::Fault | Self::Loss)
    }
}

pub struct Step {
    pub name: &'static str,
    pub about: &'static str,
    pub kind: Kind,
    pub run: fn(&mut Turn<'_>) -> Outcome,
    pub applies: fn(Shape) -> bool,
    /// Whether it is also drawn before the upgrade. Faults of the earlier release cannot be fixed.
    pub on_earlier_release: bool,
}

const fn step(name: &'static str, kind: Kind, run: fn(&mut Turn<'_>) -> Outcome, about: &'static str) -> Step {
    Step { name, about, kind, run, applies: |_| true, on_earlier_release: false }
}

impl Step {
    const fn only_if(self, applies: fn(Shape) -> bool) -> Self {
        Self { applies, ..self }
    }

    const fn on_any_release(self) -> Self {
        Self { on_earlier_release: true, ..self }
    }
}

use Kind::{Command, Exclusive, Fault, Loss, Outage, Sabotage};

#[rustfmt::skip]
pub static ALL: &[Step] = &[
    step("join", Command, commands::join, "a new node joins").only_if(|shape| shape.nodes < MOST_NODES).on_any_release(),
    step("drain", Command, commands::drain, "a node is drained, stopped and removed").only_if(|shape| shape.nodes > FEWEST_NODES),
    step("replace-disk", Command, commands::replace_disk, "a working disk is replaced"),
    step("replica-count", Command, commands::replica_count, "the volume goes from three replicas to two, or back").on_any_release(),
    step("maintenance", Command, commands::maintenance, "a node is rebooted in maintenance").on_any_release(),
    step("rotate-ca", Command, commands::rotate_ca, "the certificate authority is replaced"),
    step("revoke", Command, commands::revoke, "a third host joins, mounts, and is revoked").on_any_release(),
    step("snapshot", Command, commands::snapshot, "a snapshot is taken; older ones may be deleted").on_any_release(),
    step("flatten", Command, repository::flatten, "a writer's image is flattened under it"),
    step("shrink", Command, repository::shrink, "a file is cut between snapshots that are deleted"),
    step("repository", Command, repository::back_up, "an image is backed up twice, pruned, verified and restored"),
    step("gateway", Command, gateway::serve, "an NBD service is created, moved, failed over and deleted"),
    step("guest-locks", Command, guests::silent_host, "a third host locks for a guest, and outlasts its own silence under snapshots"),
    step("scrub", Command, commands::scrub, "the volume is scrubbed, and no replica differs"),
    step("data-threads", Command, commands::data_threads, "a node restarts with another number of data threads"),
    step("salvage", Command, commands::salvage, "the disk of a stopped node is read without the cluster, and shows no damage"),
    step("classes", Command, provisioning::classes, "disks are labelled, and the volume prefers, then requires, a class"),
    step("quota", Command, provisioning::quota, "the volume gets a quota, which refuses a large image"),
    step("trash", Command, trash::undelete, "the volume gets a trash, and an image is deleted and undeleted"),
    step("limits", Command, provisioning::limits, "the writers run under a default I/O limit"),
    step("move-journal", Command, provisioning::move_journal, "a journal moves to another file system, and back"),
    step("second-network", Command, provisioning::second_network, "all nodes get a replication network, and one loses it"),
    step("failure-domains", Command, provisioning::failure_domains, "the nodes are put into three racks, and taken out again"),
    step("no-quarantine", Exclusive, sickness::no_quarantine, "quarantine is turned off, a disk is slow, and it is turned on again"),
    step("backup", Command, restore::backup, "the metadata are saved"),
    step(UPGRADE, Command, commands::upgrade, "nodes, then mounts, get the release under test").only_if(|shape| shape.runs_earlier_release).on_any_release(),
    step("restore", Exclusive, restore::restore, "all nodes lose their metadata, and go on from a backup"),
    step("old-metadata", Exclusive, old_metadata::meet_every_work, "as restore, after each kind of work has changed a file since the backup"),
    step("new-subnet", Exclusive, commands::new_subnet, "all nodes move to other addresses"),
    step("crash-mount", Exclusive, accidents::crash_mount, "the workers of mounts are killed, or stand still"),
    step("lose-rack", Exclusive, provisioning::lose_rack, "one of three racks loses power").only_if(|shape| shape.replicas == 3),
    step("crash", Fault, accidents::crash, "a node's worker is killed, or its supervisor too").on_any_release(),
    step("reboot", Fault, accidents::reboot, "a node shuts down, and boots with another boot id").on_any_release(),
    step("power-cut", Fault, accidents::power_cut, "a node loses power, and what it had not synced").on_any_release(),
    step("pause", Fault, accidents::pause, "a node's processes stand still").on_any_release(),
    step("starve", Fault, accidents::starve, "a node gets the processor only in short bursts"),
    step("partition", Fault, accidents::partition, "a node is cut off: wholly, one way, from all nodes, or from one"),
    step("hung-disk", Fault, sickness::hung_disk, "the device of a data disk stops answering, without an error"),
    step("slow-disk", Fault, sickness::slow_disk, "the device of a data disk works only for moments"),
    step("packet-loss", Fault, sickness::packet_loss, "a node's link loses a fifth of its packets"),
    step("flapping-link", Fault, sickness::flapping_link, "a node's link fails and returns, again and again"),
    step("half-cut-host", Fault, sickness::half_cut_host, "a host and one node are cut off from each other, one way or both"),
    step("full-disk", Fault, accidents::full_disk, "another program fills a file system of a node"),
    step("new-address", Fault, accidents::new_address, "a node comes back at another address"),
    step("reboot-all", Outage, accidents::reboot_all, "all nodes shut down and boot"),
    step("power-cut-all", Outage, accidents::power_cut_all, "all nodes lose power at once"),
    step("revert", Loss, accidents::revert, "a node starts from an earlier copy of its directory, with or without its disk"),
    step("wipe", Loss, accidents::wipe, "a node's metadata are deleted"),
    step("dead-disk", Loss, accidents::dead_disk, "a data disk answers EIO, and is gone after a reboot"),
    step("system-eio", Loss, accidents::system_eio, "the file system of a node's directory answers EIO until a reboot"),
    step("replace-node", Loss, accidents::replace_node, "a node dies for good, is removed, and a new one joins"),
    step("sabotage-data", Sabotage, sabotage::data, "acknowledged writes are undone"),
    step("sabotage-panic", Sabotage, sabotage::panic, "a node's program panics once"),
    step("sabotage-hang", Sabotage, sabotage::hang, "a mount stops answering"),
    step("sabotage-recovery", Sabotage, sabotage::recovery, "a node stays down"),
    step("sabotage-health", Sabotage, sabotage::health, "health calls a cluster with a paused node healthy"),
    step("sabotage-advice", Sabotage, sabotage::advice, "health advises a reboot that stops the writers"),
    step("sabotage-access", Sabotage, sabotage::access, "an identity that counts as revoked still works"),
];

/// The steps that seeds draw.
pub fn drawn() -> impl Iterator<Item = &'static Step> {
    ALL.iter().filter(|step| step.kind != Sabotage)
}
