//! The scrub: every replica is verified, and compared with the others of its group, once in a period (decision 0059).
//!
//! | file | subject |
//! |---|---|
//! | `state` | what is known of each replica |
//! | `schedule` | which replica is verified next, and how fast |
//! | `verify` | reads a replica from its device |
//! | `compare`, `votes` | the primary compares the replicas, and decides |
//! | `answers` | the part of the other replicas in that |
//!
//! This file starts the tasks and saves their progress. Guarantees: one verification per disk, and one comparison, at a time.

mod answers;
mod compare;
mod schedule;
mod state;
mod verify;
mod votes;

use crate::data::disks::Disks;
use crate::data::group_key::GroupKey;
use crate::data::groups::Machines;
use crate::data::host::Host;
use crate::data::settings::NodeSettings;
use crate::data::tasks::{Access, Rooms};
use crate::data::upkeep::background_work::{BackgroundWork, Occasion};
use crate::data::upkeep::budget::Paces;
use state::{DiskScrub, Replica, Shared};
use std::rc::Rc;
use std::time::Duration;
use votes::Trust;
use weft_proto::admin::{WorkPace, WorkProgress, WorkUnit};
use weft_proto::scrub::{ReplicaScrub, ScrubAction};
use weft_store::scrub::{Progress, ReplicaProgress};
use weft_types::{BootTime, DiskId, VolumeId};

const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// The kernel has written the one file back by the time that the other is replaced.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// By a secondary, in case its primary fails. Otherwise any later failover would start a comparison at full speed.
const REQUEST_KEPT: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(crate) struct Scrub {
    state: Shared,
    looked: BootTime,
}

impl Scrub {
    pub(super) fn allow(&self, paces: Paces) {
        self.state.borrow_mut().paces = paces;
    }

    /// Whether a replica is verified for an administrator who waits.
    pub(super) fn hurries(&self) -> bool {
        let hurries =
            |disk: &DiskScrub| disk.running.and_then(|pg| disk.replicas.get(&pg)).is_some_and(|it| it.verify_now);
        self.state.borrow().disks.values().any(hurries)
    }

    pub(crate) fn on_request<H: Host>(
        &self,
        machines: &mut Machines<'_, H>,
        volume: VolumeId,
        action: ScrubAction,
    ) -> Vec<ReplicaScrub> {
        self.follow_groups(machines);
        let state = &mut *self.state.borrow_mut();
        let mut all = Vec::new();
        let start = match action {
            ScrubAction::Start { trust } => Some(trust.map(|disk| Trust { disk, against_majority: false })),
            ScrubAction::StartAgainstMajority { trust } => Some(Some(Trust { disk: trust, against_majority: true })),
            ScrubAction::Status | ScrubAction::StoppedBy(_) | ScrubAction::Cancel | ScrubAction::Cancelled => None,
        };
        for (&disk, scrub) in &mut state.disks {
            for (&pg, replica) in scrub.replicas.iter_mut().filter(|(pg, _)| pg.volume == volume) {
                let is_primary = machines.map.leading.get(&pg) == Some(&disk);
                if matches!(action, ScrubAction::StoppedBy(obstacle) if replica.obstacle != Some(obstacle))
                    || action == ScrubAction::Cancelled && !replica.was_cancelled
                {
                    continue;
                }
                if let Some(trust) = start {
                    let progress = ReplicaProgress { resume: None, unrepairable_so_far: 0, ..replica.progress };
                    // A secondary would keep it until it leads, which may be long after the administrator meant it.
                    let (trust, asked) = (trust.filter(|_| is_primary), replica.asked + 1);
                    *replica =
                        Replica { progress, verify_now: true, compare_now: true, trust, asked, ..Replica::default() };
                    state.has_news = true;
                }
                replica.compare_wanted = machines.host.now();
                if action == ScrubAction::Cancel {
                    replica.was_cancelled |= replica.verify_now || is_primary && replica.compare_now;
                    // The regular round would finish a replica that is begun. It should only if damage has to be reported.
                    if replica.verify_now && replica.progress.unrepairable_so_far == 0 {
                        (replica.progress.resume, scrub.chosen, scrub.is_unsaved) = (None, None, true);
                    }
                    replica.asked += 1;
                    (replica.verify_now, replica.compare_now, replica.trust, state.has_news) =
                        (false, false, None, true);
                }
                all.push(ReplicaScrub {
                    pg,
                    disk,
                    is_primary,
                    verifies: replica.verify_now,
                    compares: replica.compare_now,
                    repaired_blocks: replica.repaired_blocks,
                    outvoted_chunks: replica.outvoted_chunks,
                    unrepairable_blocks: replica.progress.unrepairable_blocks,
                    undecided_chunks: replica.progress.undecided_chunks,
                });
            }
        }
        all
    }

    /// For health and metrics.
    pub(crate) fn counters(&self, now_seconds: u64, settings: &NodeSettings) -> Vec<(String, u64)> {
        let state = self.state.borrow();
        let replicas = || state.disks.values().flat_map(|disk| disk.replicas.values());
        let all = || replicas().map(|replica| replica.progress);
        let ages = || all().map(|progress| now_seconds.saturating_sub(progress.verified_at));
        let counters = [
            ("scrub_age_seconds_max", ages().max().unwrap_or(0)),
            ("scrub_overdue_replicas", ages().filter(|age| *age > settings.scrub_period.as_secs()).count() as u64),
            ("scrub_unrepairable_blocks", all().map(|progress| progress.unrepairable_blocks).sum()),
            ("scrub_undecided_chunks", all().map(|progress| progress.undecided_chunks).sum()),
            ("scrub_stopped_repairs", replicas().filter(|replica| replica.obstacle.is_some()).count() as u64),
        ];
        counters.map(|(name, value)| (name.to_owned(), value)).into()
    }

    /// Blocks.
    pub(crate) fn save_at_stop<H: Host>(&self, disks: &Disks<H>, now: weft_types::BootTime) {
        for (id, disk) in disks.healthy().filter(|(_, disk)| !disk.hangs_in_quarantine(now)) {
            let mut state = self.state.borrow_mut();
            let Some(scrub) = state.disks.get_mut(&id) else { continue };
            scrub.follow_suspects(|pg| disk.store.has_suspects(pg) || disk.store.has_repairs_in_memory());
            if let Some(progress) = take_unsaved(scrub) {
                save(&progress, &disk.disk);
            }
        }
    }

    /// Keeps one entry for each replica that the node has now.
    fn follow_groups<H: Host>(&self, machines: &mut Machines<'_, H>) {
        if machines.map.map.is_none() {
            return;
        }
        let (now_seconds, state) = (machines.host.wall_seconds(), &mut *self.state.borrow_mut());
        state.disks.retain(|id, _| machines.disks.get(*id).is_some_and(|disk| disk.failure().is_none()));
        for (id, disk) in machines.disks.healthy_mut() {
            let scrub = state.disks.entry(id).or_default();
            if let Some(Progress { serial, replicas }) = disk.scrub_progress.take() {
                scrub.serial = serial;
                scrub.replicas.extend(replicas.into_iter().map(|(pg, progress)| (pg, Replica::from_saved(progress))));
            }
            scrub.replicas.retain(|&pg, _| machines.groups.groups.contains_key(&GroupKey { pg, disk: id }));
            scrub.follow_suspects(|pg| disk.store.has_suspects(pg));
        }
        for key in machines.groups.groups.keys() {
            let Some(scrub) = state.disks.get_mut(&key.disk) else { continue };
            let replica = scrub.replicas.entry(key.pg).or_insert_with(|| {
                // Also while the scrub is turned off, or each restart would put off the warning that it is overdue.
                scrub.is_unsaved = true;
                Replica {
                    progress: ReplicaProgress { verified_at: now_seconds, ..ReplicaProgress::default() },
                    ..Replica::default()
                }
            });
            // The clock was set back, or was far ahead.
            replica.progress.verified_at = replica.progress.verified_at.min(now_seconds);
            replica.progress.compared_at = replica.progress.compared_at.min(now_seconds);
            if replica.awaits_repair
                && !replica.has_suspects
                && machines.disks.get(key.disk).is_some_and(|disk| !disk.store.seems_damaged(key.pg))
            {
                // Health would report those blocks until the next round.
                (replica.awaits_repair, replica.verify_now, replica.asked) = (false, true, replica.asked + 1);
                (replica.progress.resume, replica.progress.unrepairable_so_far) = (None, 0);
            }
            if !replica.compare_now || replica.verify_now || machines.map.leading.get(&key.pg) == Some(&key.disk) {
                replica.compare_wanted = machines.host.now();
            }
            replica.compare_now &=
                replica.trust.is_some() || machines.host.now().since(replica.compare_wanted) < REQUEST_KEPT;
            if machines.map.leading.get(&key.pg) != Some(&key.disk) && replica.progress.undecided_chunks > 0 {
                // The next primary may repair it, and this one would never hear.
                (replica.progress.undecided_chunks, replica.progress.compared_at, scrub.is_unsaved) = (0, 0, true);
                replica.obstacle = None;
            }
        }
    }

    fn verify_on<N: Access>(&self, id: DiskId, machines: &mut Machines<'_, N::Host>, node: &N) {
        let (now, settings, state) = (machines.host.now(), machines.settings, &mut *self.state.borrow_mut());
        let disks = state.disks.len() as u64;
        let (Some(scrub), Some(disk)) = (state.disks.get_mut(&id), machines.disks.get(id)) else { return };
        let ready = || scrub.replicas.iter().filter(|(_, replica)| now >= replica.verify_after);
        let asked_for =
            ready().find(|(_, replica)| replica.verify_now).map(|(&pg, _)| (pg, state.paces.on_request(disks)));
        let next = asked_for.or_else(|| {
            let replicas = ready().map(|(&pg, it)| schedule::Replica {
                pg,
                bytes: disk.store.bytes_to_scrub(pg),
                progress: it.progress,
            });
            let next =
                schedule::next(replicas.collect(), machines.host.wall_seconds(), settings.scrub_period.as_secs())?;
            let pace = settings.scrub_bytes_per_second.unwrap_or(next.bytes_per_second).min(state.paces.scrub);
            (pace > 0).then_some((next.pg, pace))
        });
        machines.counters.scrub_rounds += u64::from(scrub.chosen.is_some() && next.is_none());
        (scrub.chosen, scrub.bytes_per_second) = (next.map(|next| next.0), next.map_or(0, |next| next.1));
        if let (None, Some(pg)) = (scrub.running, scrub.chosen) {
            scrub.running = Some(pg);
            machines.host.spawn(verify::replica(node.clone(), Rc::clone(&self.state), GroupKey { pg, disk: id }));
        }
        if now.since(scrub.saved) >= SAVE_INTERVAL.min(settings.scrub_period / 4)
            && let Some(progress) = take_unsaved(scrub)
        {
            scrub.saved = now;
            let files = disk.disk.clone();
            drop(machines.disks.run_for_task(id, move || save(&progress, &files)));
        }
    }

    fn compare_next<N: Access>(&self, machines: &Machines<'_, N::Host>, node: &N) {
        let (now, settings, state) = (machines.host.now(), machines.settings, &mut *self.state.borrow_mut());
        if state.compares {
            return;
        }
        let due_before = machines.host.wall_seconds().saturating_sub(settings.scrub_period.as_secs() / 2);
        let is_due = |replica: &Replica| {
            let is_old = replica.progress.compared_at <= due_before && settings.scrub_bytes_per_second != Some(0);
            now >= replica.compare_after && (replica.compare_now || is_old)
        };
        let replicas = state
            .disks
            .iter()
            .flat_map(|(&disk, scrub)| scrub.replicas.iter().map(move |(&pg, it)| (GroupKey { pg, disk }, it)));
        let mut due: Vec<_> =
            replicas.filter(|(key, replica)| is_due(replica) && machines.map.goes_on_leading(*key)).collect();
        due.sort_by_key(|(_, replica)| (!replica.compare_now, replica.progress.compared_at));
        if let Some(panel) = due.into_iter().find_map(|(key, _)| compare::panel(machines, key)) {
            state.compares = true;
            machines.host.spawn(compare::group(node.clone(), Rc::clone(&self.state), panel));
        }
    }
}

fn take_unsaved(scrub: &mut DiskScrub) -> Option<Progress> {
    std::mem::take(&mut scrub.is_unsaved).then(|| {
        scrub.serial += 1;
        Progress { serial: scrub.serial, replicas: scrub.replicas.iter().map(|(pg, it)| (*pg, it.to_save())).collect() }
    })
}

fn save(progress: &Progress, disk: &impl weft_store::Disk) {
    if let Err(error) = progress.save(disk) {
        tracing::warn!(%error, "the progress of the scrub is not saved: after a restart it reads some replicas again");
    }
}

impl<N: Access> BackgroundWork<N> for Scrub {
    fn name(&self) -> &'static str {
        "scrub"
    }

    fn state(&self, rooms: &Rooms<'_, N::Host>) -> (String, Option<WorkProgress>) {
        let (state, settings) = (self.state.borrow(), rooms.machines.settings);
        if state.disks.values().all(|disk| disk.chosen.is_none()) {
            let words = match () {
                () if state.compares => "compares replicas",
                () if settings.scrub_bytes_per_second == Some(0) => "turned off",
                () => "rests until the next round",
            };
            return (words.to_owned(), None);
        }
        let lately = rooms.machines.host.wall_seconds().saturating_sub(settings.scrub_period.as_secs() / 2);
        let replicas = || state.disks.values().flat_map(|disk| disk.replicas.values());
        let is_done = |it: &Replica| it.progress.was_verified && it.progress.verified_at > lately && !it.verify_now;
        let done_on =
            |disk: &DiskScrub| disk.replicas.iter().filter(|(pg, it)| disk.chosen != Some(**pg) && is_done(it)).count();
        let done = state.disks.values().map(done_on).sum::<usize>() as u64;
        let progress = WorkProgress { done, total: replicas().count() as u64, unit: WorkUnit::Groups };
        ("verifies every block".to_owned(), Some(progress))
    }

    fn pace(&self, settings: &NodeSettings) -> WorkPace {
        let running =
            self.state.borrow().disks.values().map(|disk| disk.bytes_per_second).max().filter(|pace| *pace > 0);
        WorkPace::BytesPerSecondAndDisk(
            running.or(settings.scrub_bytes_per_second).unwrap_or(schedule::USUAL_BYTES_PER_SECOND),
        )
    }

    fn step(&mut self, occasion: Occasion, Rooms { machines, requests }: &mut Rooms<'_, N::Host>, node: &N) {
        for (request, answer) in requests.for_scrub.drain(..) {
            let (node, state) = (node.clone(), Rc::clone(&self.state));
            machines.host.spawn(async move { answer.send(answers::answer(&node, &state, request).await) });
        }
        if occasion != Occasion::Tick || !machines.run.is_running() {
            return;
        }
        let now = machines.host.now();
        if now.since(self.looked) >= LOOK_INTERVAL {
            self.looked = now;
            self.follow_groups(machines);
        } else if !self.state.borrow().has_news {
            return;
        }
        self.state.borrow_mut().has_news = false;
        let disks: Vec<DiskId> = self.state.borrow().disks.keys().copied().collect();
        disks.into_iter().for_each(|disk| self.verify_on(disk, machines, node));
        self.compare_next(machines, node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::{ClusterId, NodeId, PgId};

    #[test]
    fn a_scrub_that_is_turned_off_becomes_overdue() {
        let settings = NodeSettings { scrub_bytes_per_second: Some(0), ..NodeSettings::new(ClusterId(1), NodeId(1)) };
        let (scrub, pg) = (Scrub::default(), PgId { volume: VolumeId(1), index: 0 });
        scrub.state.borrow_mut().disks.entry(DiskId(1)).or_default().replicas.insert(pg, Replica::default());
        let is_overdue = |now| scrub.counters(now, &settings).contains(&("scrub_overdue_replicas".to_owned(), 1));
        assert!(!is_overdue(settings.scrub_period.as_secs()));
        assert!(is_overdue(settings.scrub_period.as_secs() + 1));
    }
}
