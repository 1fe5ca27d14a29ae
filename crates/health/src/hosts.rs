//! The hypervisors: which images the guests of each mount write to, which mounts were restarted, and the findings about silent ones.

use crate::finding::{Finding, Severity};
use crate::observation::Observation;
use crate::protected_vms::ProtectedVms;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use weft_admin::Admin;
use weft_command::{shell_word, units};
use weft_proto::admin::{AdminReply, AdminRequest, LockState, SessionSummary};
use weft_proto::control::{ControlReply, ControlRequest, FencedMount, Restarts};
use weft_proto::namespace::{NamespaceReply, Query};
use weft_types::limits::{GUEST_HOST_PATIENCE, MAX_DIRECTORY_PAGE_ENTRIES};
use weft_types::map::VolumeRecord;
use weft_types::{FeatureLevel, FileKind, InodeNumber, SessionId, SessionKind, VolumeId};

/// A mount says something every few seconds.
const SILENT_HOST_MS: u64 = 15_000;
/// Pages of directories that are read in one volume to find the names of its images.
const MOST_PAGES: usize = 1000;
/// In one sentence.
const MOST_IMAGES_NAMED: usize = 64;
const RESTART_IS_NEWS_SECONDS: u64 = 3600;

#[derive(Clone, Default, Debug)]
pub struct Hosts {
    /// As `VOLUME/PATH`, sorted.
    pub images: BTreeMap<SessionId, Vec<String>>,
    /// Files with the name of an image that a mount has open for writing without a lock. They are read only beside a backup schedule.
    pub(crate) unlocked_images: Vec<String>,
    pub(crate) contested: Vec<weft_proto::admin::ContestedImage>,
    pub restarts: BTreeMap<SessionId, Restarts>,
    pub protected: ProtectedVms,
    pub deleted: BTreeMap<VolumeId, weft_proto::trash::DeletedFiles>,
    pub(crate) upkeep: Option<Result<weft_proto::upkeep::Upkeep, String>>,
    /// Each with the images that still exist, and that `weft ha` does not look after.
    fenced: Vec<(FencedMount, Vec<String>)>,
    paths: BTreeMap<(VolumeId, InodeNumber), String>,
}

impl Hosts {
    /// `None` without a metadata leader. The names of images are taken from `before` while no host is silent.
    #[must_use]
    pub fn read(admin: &Admin, observed: &Observation, before: Option<&Self>) -> Option<Self> {
        observed.status.leader?;
        let (mut hosts, volumes) = (Self::default(), &observed.status.map.volumes);
        hosts.find_images(
            admin,
            observed,
            before.filter(|_| !observed.mounts.iter().any(|mount| mount.silent_ms.is_some())),
        );
        hosts.protected = ProtectedVms::read(admin, volumes);
        if let Ok(ControlReply::SessionLives(lives)) =
            admin.control(ControlRequest::SessionLives { volume: None }, "list the mounts")
        {
            hosts.restarts = lives.into_iter().filter_map(|life| Some((life.session, life.restarts?))).collect();
        }
        if let Ok(ControlReply::FencedMounts(fenced)) =
            admin.control(ControlRequest::FencedMounts, "list the fenced mounts")
        {
            for mount in fenced {
                let Some(volume) = volumes.iter().find(|volume| volume.id == mount.volume) else { continue };
                let is_left = |image: &String| image.contains('/') && !hosts.protects(image);
                let images: Vec<String> = paths_of(admin, volume, mount.images.iter().copied().collect())
                    .into_values()
                    .filter(is_left)
                    .collect();
                hosts.fenced.extend((!images.is_empty()).then_some((mount, images)));
            }
        }
        // After a failure, each further volume would wait for its timeout too.
        hosts.deleted =
            volumes.iter().map_while(|volume| Some((volume.id, crate::deleted_files(admin, volume.id)?))).collect();
        if observed.features.used >= u64::from(FeatureLevel::SAFE_DEFAULTS.0)
            && let Ok(AdminReply::ContestedImages(images)) = admin.ask(AdminRequest::ContestedImages, "list the images")
        {
            hosts.contested = images;
            if observed.backups.iter().flat_map(|all| &all.backups).any(|backup| backup.every_seconds.is_some()) {
                hosts.unlocked_images =
                    volumes.iter().map_while(|volume| unlocked_images(admin, volume)).flatten().collect();
            }
        }
        hosts.upkeep = crate::upkeep::ask(admin, observed);
        Some(hosts)
    }

    fn protects(&self, image: &str) -> bool {
        let is_of = |vm: &weft_ha::overview::VmState| {
            vm.disks.iter().chain(&vm.side_files).any(|disk| image == format!("{}/{disk}", vm.volume))
        };
        self.protected.vms.iter().any(is_of)
    }

    /// Whether it belongs to a protected VM that no host could start. That VM has a finding of its own.
    fn is_stranded(&self, image: &str) -> bool {
        let mut stranded = self.protected.vms.iter().filter(|vm| vm.standbys.is_empty());
        stranded.any(|vm| vm.disks.iter().any(|disk| image == format!("{}/{disk}", vm.volume)))
    }

    fn find_images(&mut self, admin: &Admin, observed: &Observation, before: Option<&Self>) {
        for volume in observed
            .status
            .map
            .volumes
            .iter()
            .filter(|volume| observed.mounts.iter().any(|mount| mount.volume == volume.id))
        {
            let Ok(AdminReply::Locks(mut locks)) =
                admin.ask(AdminRequest::ListLocks { volume: Some(volume.id) }, "list the locks")
            else {
                // Each further volume would wait for its timeout too.
                return;
            };
            locks.retain(|lock| lock.state == LockState::Held && lock.range.is_of_writing_guest());
            let known = |inode: InodeNumber| Some((inode, before?.paths.get(&(volume.id, inode))?.clone()));
            let inodes: BTreeSet<InodeNumber> = locks.iter().map(|lock| lock.inode).collect();
            let all_known: Option<BTreeMap<_, _>> = inodes.iter().copied().map(known).collect();
            let paths = all_known.unwrap_or_else(|| paths_of(admin, volume, inodes));
            for lock in &locks {
                self.images.entry(lock.session).or_default().extend(paths.get(&lock.inode).cloned());
            }
            self.paths.extend(paths.into_iter().map(|(inode, path)| ((volume.id, inode), path)));
        }
        for images in self.images.values_mut() {
            images.sort();
            images.dedup();
        }
    }
}

fn unlocked_images(admin: &Admin, volume: &VolumeRecord) -> Option<Vec<String>> {
    let request = ControlRequest::Query { volume: volume.id, query: Query::UnlockedImages };
    let ControlReply::Namespace(reply) = admin.control(request, "find the images").ok()? else { return None };
    let Ok(NamespaceReply::Inodes(inodes)) = *reply else { return None };
    let paths = paths_of(admin, volume, inodes.into_iter().collect()).into_values();
    Some(paths.filter(|path| weft_meta::writers::is_named_as_image(path.as_bytes())).collect())
}

/// No inode knows its name, so the directories are read from the root down.
fn paths_of(admin: &Admin, volume: &VolumeRecord, mut missing: BTreeSet<InodeNumber>) -> BTreeMap<InodeNumber, String> {
    let (mut paths, mut pages) = (BTreeMap::new(), VecDeque::from([(InodeNumber::ROOT, volume.name.clone(), 0)]));
    for _ in 0..MOST_PAGES {
        let Some((inode, directory, after)) = pages.pop_front().filter(|_| !missing.is_empty()) else { break };
        let query = Query::ReadDirectory { inode, after, max_entries: MAX_DIRECTORY_PAGE_ENTRIES };
        let Ok(ControlReply::Namespace(reply)) =
            admin.control(ControlRequest::Query { volume: volume.id, query }, "find the images")
        else {
            break;
        };
        let Ok(NamespaceReply::Directory { entries, complete, .. }) = *reply else { continue };
        for entry in &entries {
            let (file, name) =
                (&entry.record.attributes, String::from_utf8_lossy(&entry.name).replace(char::is_control, "?"));
            if file.kind == FileKind::Directory && pages.len() < MOST_PAGES {
                pages.push_back((file.inode, format!("{directory}/{name}"), 0));
            } else if missing.remove(&file.inode) {
                paths.insert(file.inode, format!("{directory}/{name}"));
            }
        }
        pages.extend(entries.last().filter(|_| !complete).map(|last| (inode, directory, last.cookie)));
    }
    paths.extend(missing.into_iter().map(|inode| (inode, format!("inode {inode} of {}", volume.name))));
    paths
}

pub(crate) fn enumerate(images: &[String]) -> String {
    let (named, others) = images.split_at(images.len().min(MOST_IMAGES_NAMED));
    let more =
        if others.is_empty() { String::new() } else { format!(" and {} more (`weft image list`)", others.len()) };
    named.join(", ") + &more
}

pub(crate) fn findings(observed: &Observation) -> impl Iterator<Item = Finding> {
    // A dead gateway has a session for each service, and one more that is reported. The sessions of `weft ha` have their host's mount.
    let is_reported = |mount: &&SessionSummary| {
        !mount.struck
            && SessionKind::of(&mount.mount_point) == SessionKind::Ordinary
            && !mount.mount_point.starts_with("weft ha")
    };
    let of_mounts = observed
        .mounts
        .iter()
        .filter(is_reported)
        .flat_map(|mount| [silence(observed, mount), restarts(observed, mount)]);
    of_mounts
        .flatten()
        .chain(observed.hosts.iter().flat_map(|hosts| hosts.protected.findings().chain(hosts.fenced.iter().map(fence))))
        .chain(observed.hosts.iter().flat_map(|hosts| crate::deleted::findings(observed, &hosts.deleted)))
}

fn fence((FencedMount { host, mount_point, seconds_ago, .. }, images): &(FencedMount, Vec<String>)) -> Finding {
    let what = format!(
        "the mount at {mount_point} on {host} was fenced {} ago, and the guests that ran from {} have not been started again: destroy them there if they still run (`virsh destroy` or `qm stop`), run `weft unmount --force {}` and mount it again, and start them",
        units::seconds(*seconds_ago),
        enumerate(images),
        shell_word(mount_point.as_bytes())
    );
    Finding::new(Severity::Warning, format!("fence of {host} {mount_point}"), what).on(host).at(mount_point)
}

fn silence(observed: &Observation, mount: &SessionSummary) -> Option<Finding> {
    let (host, place) = (&mount.host, &mount.mount_point);
    let silent = units::seconds(mount.silent_ms.filter(|ms| *ms > SILENT_HOST_MS)? / 1000);
    if SessionKind::is_of_gateway(place) {
        let what =
            format!("the gateway on {host} is silent for {silent}: `weft gateway list` shows where its services are");
        return Some(Finding::new(Severity::Warning, format!("host {host} {place}"), what).on(host));
    }
    let mut what =
        format!("host {host} is silent for {silent}, with a mount at {place}: if it is dead, start its VMs elsewhere");
    if let Some(hosts) = &observed.hosts {
        let images = hosts.images.get(&mount.session).into_iter().flatten().cloned();
        let (protected, others): (Vec<_>, Vec<_>) =
            images.partition(|image| hosts.protects(image) && !hosts.is_stranded(image));
        what += &match (&others[..], &protected[..]) {
            ([], []) => "; no guest there has locked an image".to_owned(),
            ([], _) => format!("; `weft ha` restarts all of them, which ran from {}", enumerate(&protected)),
            (_, []) => format!("; they ran from {}", enumerate(&others)),
            _ => format!(
                "; they ran from {}, and `weft ha` restarts those of {}",
                enumerate(&others),
                enumerate(&protected)
            ),
        };
        let holds_snapshots = mount.silent_ms.is_some_and(|ms| u128::from(ms) < GUEST_HOST_PATIENCE.as_millis());
        if holds_snapshots && !others.is_empty() {
            what += &format!(
                "; snapshots and backups that include them fail until it has been silent for {} minutes, or until `weft client evict {}`",
                GUEST_HOST_PATIENCE.as_secs() / 60,
                mount.session
            );
        }
    }
    Some(Finding::new(Severity::Warning, format!("host {host} {place}"), what).on(host).at(place))
}

fn restarts(observed: &Observation, mount: &SessionSummary) -> Option<Finding> {
    let (host, place) = (&mount.host, &mount.mount_point);
    let Restarts { count, last_seconds_ago } = *observed.hosts.as_ref()?.restarts.get(&mount.session)?;
    let times = if count == 1 { "once".to_owned() } else { format!("{count} times") };
    let what = format!(
        "the process of the mount at {place} on {host} was restarted {times}, last {} ago: `weft events` and the mount's log say why",
        units::seconds(last_seconds_ago)
    );
    let finding = Finding::new(Severity::Warning, format!("restarts of {host} {place}"), what).on(host).at(place);
    (last_seconds_ago < RESTART_IS_NEWS_SECONDS && mount.silent_ms.is_none()).then_some(finding)
}

/// The images of the guests that run on the machine of each node, by the node's name. Nodes without guests are left out.
pub(crate) fn guests_on_nodes(observed: &Observation) -> BTreeMap<String, Vec<String>> {
    let Some(hosts) = &observed.hosts else { return BTreeMap::new() };
    let guests = |node: &weft_types::map::NodeRecord| {
        let counters =
            observed.reports.iter().filter(|(id, _)| *id == node.id).flat_map(|(_, report)| &report.counters);
        let reported = counters.filter(|(name, _)| name == weft_node::HOST_NAME_COUNTER).map(|(_, hash)| *hash).next();
        // A node of an earlier release reports none, and is mostly named after its machine.
        let is_there = |mount: &&SessionSummary| match reported {
            Some(hash) => hash == weft_node::host_name_hash(&mount.host),
            None => mount.host.split('.').next() == node.name.split('.').next(),
        };
        let mounts = observed
            .mounts
            .iter()
            .filter(is_there)
            .filter(|mount| SessionKind::of(&mount.mount_point) == SessionKind::Ordinary);
        let images: Vec<String> =
            mounts.filter_map(|mount| hosts.images.get(&mount.session)).flatten().cloned().collect();
        (!images.is_empty()).then(|| (node.name.clone(), images))
    };
    observed.status.map.nodes.iter().filter_map(guests).collect()
}
