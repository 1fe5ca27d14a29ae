//! The rules that judge a server, before a deployment and in a running cluster. Pure.
//!
//! A check *fails* where Weft would lose data or not work, and *warns* where it would work worse.

use crate::facts::{Directory, Entry, Facts};
use crate::protocol::{Port, Reached};
use serde::Serialize;
use std::path::Path;
use weft_command::{shell_word, units};

const LEAST_KERNEL: (u32, u32) = (5, 14);
/// As in `weft cluster health`.
const CLOCK_TOLERANCE_MS: i64 = 1000;
/// Flash takes less, and a hard disk without a protected cache takes more.
const SLOW_SYNC_US: u64 = 5_000;
/// A commit of the metadata takes two syncs.
const SLOW_METADATA_SYNC_US: u64 = 50_000;
const TESTED_FILESYSTEMS: [&str; 2] = ["ext4", "xfs"];
/// They are remote or lack what the store needs. So is everything on FUSE.
const UNFIT_FILESYSTEMS: [&str; 10] = ["nfs", "nfs4", "cifs", "smb3", "9p", "ceph", "vfat", "exfat", "ntfs", "ntfs3"];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Grade {
    Ok,
    Warning,
    Failed,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Subject {
    Ssh,
    System,
    Kernel,
    Clock,
    Directory,
    Sync,
    Ports,
    Mtu,
    Services,
    Proxmox,
    Health,
}

impl std::fmt::Display for Subject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Check {
    pub server: String,
    pub subject: Subject,
    pub grade: Grade,
    /// What was found, and what to do unless it is fine.
    pub what: String,
}

/// The checks of one server.
pub(crate) struct Findings {
    server: String,
    pub checks: Vec<Check>,
}

/// What a directory is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Use {
    Metadata,
    NewDisk,
    /// That of a node without named disks, which is created in the node's directory.
    DefaultDisk,
    Disk,
    Journal,
}

/// A node as one server reaches it.
pub(crate) struct Route {
    pub to: String,
    pub reached: Reached,
}

/// How far a clock is ahead of the command's, at least and at most.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockOffset {
    pub least_ms: i64,
    pub most_ms: i64,
}

impl Findings {
    pub fn of(server: &str) -> Self {
        Self { server: server.to_owned(), checks: Vec::new() }
    }

    pub fn add(&mut self, subject: Subject, grade: Grade, what: impl Into<String>) {
        self.checks.push(Check { server: self.server.clone(), subject, grade, what: what.into() });
    }

    pub fn system(&mut self, facts: &Facts, mounts: bool) {
        let lacks = [
            (facts.architecture.is_none(), "it has no dpkg: install Weft by hand, as INSTALL.md describes"),
            (!facts.has_systemd, "it does not run systemd: install Weft by hand, as INSTALL.md describes"),
            (
                mounts && !facts.has_fuse,
                "it has no /dev/fuse: run `modprobe fuse`, or pass the device to the container",
            ),
        ];
        for (_, what) in lacks.into_iter().filter(|(is_lacking, _)| *is_lacking) {
            self.add(Subject::System, Grade::Failed, what);
        }
        for setting in facts.fuse_timeouts.iter().filter(|_| mounts) {
            let what = format!(
                "the kernel aborts a mount for good when a request waits longer than {setting} allows: set it to 0"
            );
            self.add(Subject::Kernel, Grade::Warning, what);
        }
        let mut numbers = facts.kernel.split(|c: char| !c.is_ascii_digit()).map(|number| number.parse().unwrap_or(0));
        let (kernel, (major, minor)) = (&facts.kernel, LEAST_KERNEL);
        if (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)) < LEAST_KERNEL {
            self.add(Subject::Kernel, Grade::Failed, format!("Linux {kernel}: install {major}.{minor} or later"));
        } else {
            self.add(Subject::Kernel, Grade::Ok, format!("Linux {kernel}"));
        }
    }

    /// Against the median of all clocks, so that one wrong clock is not blamed on the others.
    pub fn clock(&mut self, facts: &Facts, own: ClockOffset, all: &[ClockOffset]) {
        let mut sorted = all.to_vec();
        sorted.sort_by_key(|offset| offset.least_ms + offset.most_ms);
        let median = sorted.get(sorted.len() / 2).copied().unwrap_or(own);
        let (ahead_ms, behind_ms) = (own.least_ms - median.most_ms, median.least_ms - own.most_ms);
        let advice = "install chrony or systemd-timesyncd";
        if ahead_ms.max(behind_ms) > CLOCK_TOLERANCE_MS {
            let side = if ahead_ms > 0 { "ahead of" } else { "behind" };
            let apart = units::seconds(ahead_ms.max(behind_ms).unsigned_abs() / 1000);
            self.add(Subject::Clock, Grade::Warning, format!("{apart} {side} the other servers: {advice}"));
        } else if facts.is_clock_synchronised == Some(false) {
            self.add(Subject::Clock, Grade::Warning, format!("no time service sets it: {advice}"));
        } else if all.len() > 1 {
            self.add(Subject::Clock, Grade::Ok, "within 1 s of the other servers");
        }
    }

    /// Of one server: its node's directory, its disks and their journals.
    pub fn directories(&mut self, all: &[(Use, Directory)]) {
        let is_disk = |purpose| matches!(purpose, Use::NewDisk | Use::DefaultDisk | Use::Disk);
        for (at, (purpose, directory)) in all.iter().enumerate() {
            let mut earlier = all[..at].iter().filter(|(other, _)| is_disk(*other) && is_disk(*purpose));
            let neighbour = earlier.find(|(_, other)| other.device == directory.device).map(|(_, other)| other);
            let (grade, what) = judge_directory(*purpose, directory, neighbour);
            self.add(Subject::Directory, grade, what);
            let has_own_journal = *purpose != Use::Disk || directory.journal.is_none();
            if let Some(sync_us) = directory.sync_us.filter(|_| grade != Grade::Failed && has_own_journal) {
                self.sync(*purpose, &directory.path, sync_us);
            }
        }
    }

    fn sync(&mut self, purpose: Use, path: &Path, sync_us: u64) {
        let what = format!("{}: {:.1} ms", path.display(), sync_us as f64 / 1000.0);
        let (limit_us, advice) = match purpose {
            Use::Metadata => (SLOW_METADATA_SYNC_US, "file operations and failovers will be slow; put it on an SSD"),
            _ => (SLOW_SYNC_US, "each fsync of a guest waits as long; put the journal on flash (CLASSES.md)"),
        };
        if sync_us > limit_us {
            self.add(Subject::Sync, Grade::Warning, format!("{what}: {advice}"));
        } else {
            self.add(Subject::Sync, Grade::Ok, what);
        }
    }

    pub fn mount_point(&mut self, volume: &str, found: &Directory) {
        let directory = &found.path;
        let trouble = match found.entry {
            _ if found.trouble.is_some() => found.trouble.as_deref(),
            // It was mounted by hand, and only lacks its line in /etc/fstab.
            _ if found.mount_point == found.resolved && found.source == format!("weft:{volume}") => None,
            _ if found.mount_point == found.resolved => Some("a file system is mounted there"),
            Entry::Absent | Entry::EmptyDirectory => None,
            _ => Some("it is not an empty directory"),
        };
        if let Some(why) = trouble {
            let what = format!("{}: {why}: free it, or deploy with another --mount-point", directory.display());
            self.add(Subject::Directory, Grade::Failed, what);
        }
    }

    pub fn routes(&mut self, routes: &[Route]) {
        let (before, mut mtus) = (self.checks.len(), Vec::new());
        for Route { to, reached } in routes.iter().filter(|route| !route.reached.closed.is_empty()) {
            let ports = Vec::from_iter(reached.closed.iter().map(Port::to_string)).join(", ");
            let what = format!("it does not reach {to} at {ports}: open them in the firewalls on the way");
            if reached.closed.iter().any(|port| matches!(port, Port::Udp(_))) {
                self.add(Subject::Ports, Grade::Failed, what);
            } else {
                self.add(Subject::Ports, Grade::Warning, format!("{what}; without TCP, Weft is slower"));
            }
        }
        if self.checks.len() == before && !routes.is_empty() {
            let names = Vec::from_iter(routes.iter().map(|route| route.to.as_str())).join(", ");
            self.add(Subject::Ports, Grade::Ok, format!("it reaches {names}"));
        }
        for (to, mtu, passes) in
            routes.iter().filter_map(|one| Some((&one.to, one.reached.mtu?, one.reached.passes_full_frames)))
        {
            if passes {
                mtus.push(mtu);
            } else {
                let what = format!(
                    "its MTU is {mtu}, and frames of that size do not reach {to}: set one MTU on all servers and switch ports"
                );
                self.add(Subject::Mtu, Grade::Failed, what);
            }
        }
        if !mtus.is_empty() && mtus.len() == routes.len() {
            mtus.sort_unstable();
            mtus.dedup();
            let sizes = Vec::from_iter(mtus.iter().map(u32::to_string)).join(" and ");
            self.add(Subject::Mtu, Grade::Ok, format!("frames of {sizes} bytes arrive"));
        }
    }
}

fn judge_directory(purpose: Use, found: &Directory, neighbour: Option<&Directory>) -> (Grade, String) {
    let (path, filesystem) = (found.path.display(), found.filesystem.as_str());
    let word = shell_word(found.path.as_os_str().as_encoded_bytes());
    let is_new = matches!(purpose, Use::NewDisk | Use::DefaultDisk);
    let failed = |what: &str| (Grade::Failed, format!("{path}: {what}"));
    let warning = |what: &str| (Grade::Warning, format!("{path}: {what}"));
    match found.entry {
        _ if found.trouble.is_some() => failed(found.trouble.as_deref().unwrap_or_default()),
        _ if found.unmounted.is_some() => (Grade::Failed, found.unmounted.clone().unwrap_or_default()),
        Entry::BlockDevice => failed(&format!(
            "this is a device, and Weft formats nothing: run `mkfs.xfs {word}` if it is unused, mount it from /etc/fstab, and name that directory"
        )),
        Entry::Other => failed("it is not a directory"),
        Entry::Absent if purpose == Use::NewDisk => failed(
            "it does not exist: mount the disk's file system there, or write --disk HOST:DIR for the servers that have it",
        ),
        Entry::Absent | Entry::EmptyDirectory if matches!(purpose, Use::Disk | Use::Journal) => {
            failed("the node's files are not there: mount its file system, and restart the node")
        }
        Entry::UsedDirectory if is_new => failed("it is not empty, and a disk is made only of an empty directory"),
        _ if found.is_in_memory => failed("it is in memory, and a reboot would empty it: use a directory on a disk"),
        _ if UNFIT_FILESYSTEMS.contains(&filesystem) || filesystem.starts_with("fuse") => {
            failed(&format!("it is on {filesystem}: use a local ext4 or XFS file system"))
        }
        _ if neighbour.is_some_and(|other| {
            found.resolved.starts_with(&other.resolved) || other.resolved.starts_with(&found.resolved)
        }) =>
        {
            failed("it overlaps another disk of this server: name separate directories")
        }
        _ if neighbour.is_some() && is_new => failed(
            "it shares its file system with another disk, so its free space would count twice: use one disk for each",
        ),
        _ if found.stack.has_unreadable_pool() && is_new => {
            failed("it is on a pool whose free space cannot be read: check `lvs` and `dmsetup status`")
        }
        _ if found.stack.pool_kind().is_some() && purpose == Use::Metadata => warning(&format!(
            "it is on {}, and the node stops when that pool is full: move it to a thick volume",
            found.stack
        )),
        _ if !TESTED_FILESYSTEMS.contains(&filesystem) => {
            warning(&format!("it is on {filesystem}, and Weft is tested only on ext4 and XFS"))
        }
        _ if !found.is_mounted_at_boot => warning(&format!(
            "{} would not be mounted after a reboot: add it to /etc/fstab",
            found.mount_point.display()
        )),
        _ if neighbour.is_some() => warning(
            "it shares its file system with another disk, so its free space counts twice: use one disk for each",
        ),
        _ if found.mount_point.parent().is_none() && !matches!(purpose, Use::Metadata | Use::Journal) => {
            warning(&format!(
                "it is on the root file system ({} free), which images and logs can fill for each other: give it one of its own",
                units::bytes(found.free_bytes)
            ))
        }
        _ if !found.stack.layers.is_empty() => {
            (Grade::Ok, format!("{path}: {filesystem} on {}, {} free", found.stack, units::bytes(found.free_bytes)))
        }
        _ => (Grade::Ok, format!("{path}: {filesystem}, {} free", units::bytes(found.free_bytes))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn graded(subject: Subject, judge: impl FnOnce(&mut Findings)) -> Vec<(Grade, String)> {
        let mut findings = Findings::of("node1");
        judge(&mut findings);
        findings
            .checks
            .into_iter()
            .filter(|check| check.subject == subject)
            .map(|check| (check.grade, check.what))
            .collect()
    }

    fn good_disk() -> Directory {
        Directory {
            path: "/srv/a".into(),
            resolved: "/srv/a".into(),
            mount_point: "/srv/a".into(),
            entry: Entry::EmptyDirectory,
            filesystem: "xfs".into(),
            is_mounted_at_boot: true,
            sync_us: Some(300),
            ..Directory::default()
        }
    }

    #[test]
    fn a_directory_that_would_lose_data_fails_and_a_poor_one_warns() {
        type Change = fn(&mut Directory);
        let cases: [(Change, Grade, &str); 10] = [
            (|_| {}, Grade::Ok, "xfs"),
            (|disk| disk.is_in_memory = true, Grade::Failed, "in memory"),
            (|disk| disk.entry = Entry::BlockDevice, Grade::Failed, "formats nothing"),
            (|disk| disk.entry = Entry::Absent, Grade::Failed, "does not exist"),
            (|disk| disk.entry = Entry::UsedDirectory, Grade::Failed, "not empty"),
            (|disk| disk.filesystem = "nfs4".into(), Grade::Failed, "nfs4"),
            (|disk| disk.unmounted = Some("not mounted".into()), Grade::Failed, "not mounted"),
            (|disk| disk.filesystem = "btrfs".into(), Grade::Warning, "tested only"),
            (|disk| disk.is_mounted_at_boot = false, Grade::Warning, "after a reboot"),
            (|disk| disk.mount_point = "/".into(), Grade::Warning, "root file system"),
        ];
        for (change, grade, says) in cases {
            let mut disk = good_disk();
            change(&mut disk);
            let found = graded(Subject::Directory, |findings| findings.directories(&[(Use::NewDisk, disk)]));
            assert!(found[0].0 == grade && found[0].1.contains(says), "{found:?}");
        }
        let twice = [(Use::NewDisk, good_disk()), (Use::NewDisk, good_disk())];
        assert_eq!(graded(Subject::Directory, |findings| findings.directories(&twice))[1].0, Grade::Failed);
        let slow = [(Use::NewDisk, Directory { sync_us: Some(12_000), ..good_disk() })];
        assert_eq!(graded(Subject::Sync, |findings| findings.directories(&slow))[0].0, Grade::Warning);
    }

    #[test]
    fn a_mount_point_may_have_its_own_volume_on_it_and_no_other() {
        let mounted = Directory { source: "weft:vms".into(), entry: Entry::UsedDirectory, ..good_disk() };
        let failures = |volume| graded(Subject::Directory, |findings| findings.mount_point(volume, &mounted)).len();
        assert_eq!([failures("vms"), failures("iso")], [0, 1]);
    }

    #[test]
    fn kernels_are_compared_by_number() {
        for (kernel, grade) in
            [("5.4.0-150", Grade::Failed), ("5.14.0-70.el9", Grade::Ok), ("6.1.0-18-amd64", Grade::Ok)]
        {
            let facts = Facts { kernel: kernel.into(), ..Facts::default() };
            assert_eq!(graded(Subject::Kernel, |findings| findings.system(&facts, true))[0].0, grade, "{kernel}");
        }
    }

    #[test]
    fn only_the_clock_that_is_wrong_beyond_doubt_is_named() {
        let all = [(0, 20), (-3000, 10), (90_000, 90_020)].map(|(least_ms, most_ms)| ClockOffset { least_ms, most_ms });
        let grades =
            all.map(|own| graded(Subject::Clock, |findings| findings.clock(&Facts::default(), own, &all))[0].0);
        assert_eq!(grades, [Grade::Ok, Grade::Ok, Grade::Warning]);
    }

    #[test]
    fn closed_udp_ports_and_dropped_frames_fail_and_closed_tcp_ports_warn() {
        let grades = |subject, closed: &[Port], passes_full_frames| {
            let reached = Reached { closed: closed.to_vec(), mtu: Some(9000), passes_full_frames };
            let found = graded(subject, |findings| findings.routes(&[Route { to: "node2".into(), reached }]));
            Vec::from_iter(found.into_iter().map(|(grade, _)| grade))
        };
        assert_eq!(grades(Subject::Ports, &[], true), [Grade::Ok]);
        assert_eq!(grades(Subject::Ports, &[Port::Tcp(7401)], true), [Grade::Warning]);
        assert_eq!(grades(Subject::Ports, &[Port::Tcp(7401), Port::Udp(7402)], true), [Grade::Failed]);
        assert_eq!([grades(Subject::Mtu, &[], true), grades(Subject::Mtu, &[], false)], [[Grade::Ok], [Grade::Failed]]);
    }
}
