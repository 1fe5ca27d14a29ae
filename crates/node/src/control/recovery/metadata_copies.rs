//! Saves the map and a copy of the metadata to each data disk, and offers the saved map to the leader after a recovery (`docs/RECOVERY.md`).
//!
//! Guarantees: after a recovery the data thread gets no map, and the saved one is not overwritten, until the cluster has merged it; a disk
//! that hangs holds up one thread and nothing else. Must not know: the files (`crate::disk_copies`).

use crate::bridge::ToData;
use crate::control::cluster::maps::Maps;
use crate::control::data_link::DataLink;
use crate::control::exit::{Exit, ExitSignal};
use crate::control::leader::route::{Retry, Route};
use crate::control::local_node::LocalNode;
use crate::disk_copies;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use weft_meta::authority::{self, Signer};
use weft_meta::recovery::{self, saved_map};
use weft_proto::admin::{AdminReply, AdminRequest, DiskReport};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_raft::MetaGroup;
use weft_types::map::{ClusterMap, DiskState};
use weft_types::{DiskId, MapVersion};

const LOOK: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_secs(10);
const ASK_TIMEOUT: Duration = Duration::from_secs(5);
/// Between two maps that differ only in their groups, so that a failover does not compete with many syncs.
const MAP_PAUSE: Duration = Duration::from_secs(1);
const MAP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the answer to a revocation waits for the map to reach the leader's disks. A client asks again after 1.5 s.
const ANSWER_WAIT: Duration = Duration::from_millis(700);
/// One entry of the Raft log has to fit into a message.
const MAX_OFFER_BYTES: usize = 3 << 20;
/// For each MiB of the copy, which bounds what a disk writes for it to 1.5 GiB a day.
const COPY_PAUSE: Duration = Duration::from_secs(60);
const COPY_PAUSE_MAX: Duration = Duration::from_secs(3600);
const COPY_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(PartialEq, Eq)]
struct SealedFor {
    signers: Vec<Signer>,
    credentials_written: Option<SystemTime>,
    disks: Vec<DiskId>,
    only_encrypted: bool,
}

pub(crate) struct MetadataCopies {
    /// The newest map that needs no more writing.
    saved: watch::Sender<MapVersion>,
    /// When the oldest copy was written that could not be renewed.
    stale_copy: Cell<Option<SystemTime>>,
    /// What the sealed keys on the disks were made for. They are written again when any of it changes.
    sealed_for: RefCell<Option<SealedFor>>,
    /// Every disk has got a copy from this process.
    has_copied: Cell<bool>,
    local: Rc<LocalNode>,
    group: MetaGroup,
    maps: Rc<Maps>,
    data: Rc<DataLink>,
    route: Rc<Route>,
    exit: Rc<ExitSignal>,
}

/// One job at a time on each disk, each on a thread of its own: the runtime would wait for a blocking task when the node stops.
#[derive(Default)]
struct DiskJobs {
    turns: RefCell<BTreeMap<PathBuf, Arc<Semaphore>>>,
}

impl DiskJobs {
    /// For each disk the result, or `None` when it did not come in time.
    async fn run<T: Send + 'static>(
        &self,
        disks: &[DiskReport],
        patience: Duration,
        job: impl Fn(&DiskReport) -> T + Clone + Send + 'static,
    ) -> Vec<Option<T>> {
        let start = |disk: &DiskReport| {
            let mut turns = self.turns.borrow_mut();
            let turn = turns.entry(disk.path.clone().into()).or_insert_with(|| Arc::new(Semaphore::new(1)));
            let permit = Arc::clone(turn).try_acquire_owned().ok()?;
            let (job, disk, (done, result)) = (job.clone(), disk.clone(), oneshot::channel());
            let work = move || {
                let result = job(&disk);
                drop(permit);
                drop(done.send(result));
            };
            std::thread::Builder::new().name("weft-save".to_owned()).spawn(work).ok().map(|_| result)
        };
        let (started, deadline) = (disks.iter().map(start).collect::<Vec<_>>(), Instant::now() + patience);
        let mut results = Vec::new();
        for result in started {
            results.push(match result {
                Some(result) => timeout_at(deadline, result).await.ok().and_then(Result::ok),
                None => None,
            });
        }
        results
    }
}

/// Whether the data thread may act on this map. With an older one it would delete the volumes that only its saved map knows.
pub(crate) fn is_merged_into(group: &MetaGroup, map: &ClusterMap) -> bool {
    let is_heard =
        |record: recovery::RecoveryRecord| record.heard.get(&group.node()).is_some_and(|at| *at <= map.version);
    group.read(|view| recovery::last(view)).is_ok_and(|record| record.is_none_or(is_heard))
}

impl MetadataCopies {
    pub(crate) fn new(
        local: Rc<LocalNode>,
        group: MetaGroup,
        maps: Rc<Maps>,
        data: Rc<DataLink>,
        route: Rc<Route>,
        exit: Rc<ExitSignal>,
    ) -> Self {
        Self {
            saved: watch::Sender::default(),
            stale_copy: Cell::new(None),
            sealed_for: RefCell::default(),
            has_copied: Cell::new(false),
            local,
            group,
            maps,
            data,
            route,
            exit,
        }
    }

    /// Zero while the copies are renewed as planned.
    pub(crate) fn copy_age(&self) -> Duration {
        self.stale_copy.get().and_then(|written| written.elapsed().ok()).unwrap_or_default()
    }

    /// A node that replays its log, or has a store from before a recovery, has maps that are not the cluster's any more.
    fn is_current(&self, map: &ClusterMap) -> bool {
        map.nodes.iter().any(|known| known.id == self.local.id && Some(known.incarnation) == self.local.incarnation())
    }

    async fn disks(&self) -> Option<Vec<DiskReport>> {
        Some(self.data.ask(ASK_TIMEOUT, |reply| ToData::Report { reply }).await?.disks)
    }

    fn has_encrypted_volume(&self) -> bool {
        let policies = self.group.read(|view| weft_meta::provisioning::policies(view));
        policies.is_ok_and(|policies| policies.volumes.values().any(|policy| policy.encrypted))
    }

    async fn active_disks(&self) -> Option<Vec<DiskReport>> {
        let (mut disks, map) = (self.disks().await?, self.maps.current());
        disks.retain(|disk| map.disks.iter().any(|known| known.id == disk.disk && known.state == DiskState::Active));
        Some(disks)
    }

    /// For what a recovery must not undo: gives the map that is applied now a moment to reach this node's disks.
    pub(crate) async fn until_map_is_saved(&self, asked: Instant) {
        let Ok(version) = self.group.read(|view| weft_meta::read::map_version(view)) else { return };
        let mut saved = self.saved.subscribe();
        drop(timeout_at(asked + ANSWER_WAIT, saved.wait_for(|saved| *saved >= version)).await);
    }

    pub(crate) async fn keep_map(self: Rc<Self>) {
        let (jobs, mut maps, mut written) = (DiskJobs::default(), self.maps.watch(), None::<Arc<ClusterMap>>);
        let mut written_policies = None;
        loop {
            let map = maps.borrow_and_update().clone();
            let policies = self.group.read(|view| weft_meta::provisioning::policies(view)).ok();
            if !self.is_current(&map) {
                sleep(LOOK).await;
            } else if !is_merged_into(&self.group, &map) {
                if let Err(why) = self.offer(&jobs).await {
                    tracing::info!(%why, "the saved map is offered again");
                }
                sleep(LOOK).await;
            } else if written.as_ref().is_none_or(|written| differs(written, &map)) || written_policies != policies {
                let is_written = self.write_map(&jobs).await;
                self.saved.send_replace(map.version);
                written = is_written.then(|| Arc::clone(&map));
                written_policies = policies;
                let pause = if is_written { MAP_PAUSE } else { RETRY };
                drop(timeout(pause, maps.wait_for(|now| differs_urgently(&map, now))).await);
            } else {
                self.saved.send_replace(map.version);
                if maps.changed().await.is_err() {
                    return;
                }
            }
        }
    }

    /// Whether every disk has it.
    async fn write_map(&self, jobs: &DiskJobs) -> bool {
        let Some(disks) = self.active_disks().await else { return false };
        let only_encrypted = self.has_encrypted_volume();
        let Ok((map, signers)) = self
            .group
            .read(|view| Ok::<_, weft_meta::StateError>((Arc::new(saved_map::of(view)?), authority::signers(view)?)))
        else {
            return false;
        };
        let credentials = std::fs::metadata(crate::identity::credentials_file(&self.local.layout));
        let wanted = SealedFor {
            signers,
            credentials_written: credentials.and_then(|file| file.modified()).ok(),
            disks: disks.iter().map(|disk| disk.disk).collect(),
            only_encrypted,
        };
        // A map or a copy loses its key only when that is safe in `identity/`.
        let mut sealed = None;
        if self.sealed_for.borrow().as_ref() != Some(&wanted) {
            let (layout, signers) = (self.local.layout.clone(), wanted.signers.clone());
            match tokio::task::spawn_blocking(move || crate::authority_keys::save(&layout, &signers)).await {
                Ok(Ok(bytes)) => sealed = Some(Arc::new(bytes)),
                failed => {
                    tracing::warn!(?failed, "the keys of the certificate authority could not be saved");
                    return false;
                }
            }
        }
        let write = move |disk: &DiskReport| {
            let written = disk_copies::is_withheld_from(disk.path.as_ref(), only_encrypted).and_then(|is_withheld| {
                if is_withheld {
                    return Ok(());
                }
                let path = disk.path.as_ref();
                sealed.iter().try_for_each(|sealed| disk_copies::write_sealed_keys(path, sealed))?;
                disk_copies::write_map(path, &map)
            });
            written.inspect_err(|error| tracing::warn!(path = %disk.path, %error, "the map could not be saved")).is_ok()
        };
        let is_written = jobs.run(&disks, MAP_TIMEOUT, write).await.iter().all(|written| *written == Some(true));
        self.sealed_for.replace(is_written.then_some(wanted));
        is_written
    }

    async fn offer(&self, jobs: &DiskJobs) -> Result<(), String> {
        let record = self.group.read(|view| recovery::last(view)).map_err(|error| error.to_string())?;
        let Some(record) = record.filter(|record| !record.heard.contains_key(&self.local.id)) else { return Ok(()) };
        let (disks, cluster) =
            (self.disks().await.ok_or("the data thread does not answer")?, self.maps.current().cluster);
        let read = move |disk: &DiskReport| {
            if let Err(error) = disk_copies::set_copy_aside(disk.path.as_ref()) {
                tracing::warn!(path = %disk.path, %error, "the copy of the metadata from before the recovery is not kept");
            }
            disk_copies::read_map(disk.path.as_ref(), cluster)
        };
        let maps = jobs.run(&disks, MAP_TIMEOUT, read).await;
        if !maps.is_empty() && maps.iter().all(Option::is_none) {
            return Err("no disk answers".to_owned());
        }
        let newest = maps.into_iter().flatten().flatten().max_by_key(|(version, _)| *version);
        let had_map = newest.is_some();
        let saved = newest.filter(|(version, _)| *version > record.merged).map(|(_, map)| map);
        let bytes: usize = saved.iter().flat_map(|map| &map.records).map(|(key, value)| key.len() + value.len()).sum();
        if bytes > MAX_OFFER_BYTES {
            let why = "this node has a newer map than the one that the cluster was recovered with, and it is too large to send: \
                       stop all nodes, and run `weft cluster recover` on this one";
            self.exit.end(Exit::NeedsAPerson(why.to_owned()));
            return Err(why.to_owned());
        }
        let request = ControlRequest::Admin(AdminRequest::OfferMap { had_map, saved });
        match self.route.ask_leader(request, ASK_TIMEOUT, Retry::Always).await? {
            ControlReply::Admin(reply) if *reply == AdminReply::Done => Ok(()),
            other => Err(format!("{other:?}")),
        }
    }

    pub(crate) async fn keep_copy(self: Rc<Self>) {
        let (jobs, mut written) = (DiskJobs::default(), None);
        loop {
            let map = self.maps.current();
            // Until the check has run, the metadata are worse than the copy that the disks may have.
            let is_checked =
                || self.group.read(|view| recovery::unchecked(view)).is_ok_and(|volumes| volumes.is_empty());
            let has_saved_map = *self.saved.borrow() != MapVersion::default();
            if !(self.is_current(&map) && is_merged_into(&self.group, &map) && is_checked() && has_saved_map) {
                sleep(MAP_PAUSE).await;
                continue;
            }
            let (applied, mut pause) = (Some(self.group.status().applied), COPY_PAUSE);
            if written != applied {
                match self.write_copy(&jobs).await {
                    Ok(bytes) => {
                        written = applied;
                        self.stale_copy.set(None);
                        let mib = u32::try_from(bytes >> 20).unwrap_or(u32::MAX);
                        pause = COPY_PAUSE.saturating_mul(mib).clamp(COPY_PAUSE, COPY_PAUSE_MAX);
                    }
                    Err((why, copy_time)) => {
                        tracing::warn!(%why, "the copy of the metadata could not be saved");
                        let since = self.stale_copy.get().into_iter().chain(copy_time).min();
                        self.stale_copy.set(since.or_else(|| Some(SystemTime::now())));
                    }
                }
            }
            sleep(pause).await;
        }
    }

    /// The size of the copy; or why a disk has no new one, and when its old one was written.
    async fn write_copy(&self, jobs: &DiskJobs) -> Result<u64, (String, Option<SystemTime>)> {
        let disks = self.active_disks().await.ok_or_else(|| ("the data thread does not answer".to_owned(), None))?;
        if disks.is_empty() {
            return Ok(0);
        }
        let (snapshot, bytes) = self.group.newest_snapshot().await.map_err(|why| (why, None))?;
        let (snapshot, only_encrypted) = (Arc::new(snapshot), self.has_encrypted_volume());
        let has_old_copies = !self.has_copied.get();
        let write = move |disk: &DiskReport| {
            // Guests need the last free space more.
            let written = if disk.free_bytes / 2 < bytes {
                Err(std::io::ErrorKind::StorageFull.into())
            } else {
                disk_copies::is_withheld_from(disk.path.as_ref(), only_encrypted).and_then(|is_withheld| {
                    if is_withheld {
                        return Ok(());
                    }
                    disk_copies::write_copy(disk.path.as_ref(), &snapshot)?;
                    if has_old_copies { disk_copies::remove_keys_from_copies(disk.path.as_ref()) } else { Ok(()) }
                })
            };
            written.map_err(|error| (format!("{}: {error}", disk.path), disk_copies::copy_time(disk.path.as_ref())))
        };
        for (disk, written) in disks.iter().zip(jobs.run(&disks, COPY_TIMEOUT, write).await) {
            written.unwrap_or_else(|| Err((format!("{} does not answer", disk.path), None)))?;
        }
        self.has_copied.set(true);
        Ok(bytes)
    }
}

fn differs_urgently(before: &ClusterMap, now: &ClusterMap) -> bool {
    before.listed != now.listed || before.authorities != now.authorities || before.volumes != now.volumes
}

fn differs(before: &ClusterMap, now: &ClusterMap) -> bool {
    differs_urgently(before, now) || before.nodes != now.nodes || before.disks != now.disks || before.pgs != now.pgs
}
