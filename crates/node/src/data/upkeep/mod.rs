//! What a node does by itself, beside requests: its background work.
//!
//! All of it implements [`BackgroundWork`], and [`Upkeep`] is the list; whoever drives it or shows it knows the trait only.
//!
//! | file | work |
//! |---|---|
//! | `budget` | what resync and scrub may take, by how the `guests` fare |
//! | `resync` | shares the pace of resync among the groups that copy to a member |
//! | `scrub` | verifies every block and compares the replicas, slowly |
//! | `suspects` | verifies at once the chunks in which a bad block was met |
//! | `repair` | fetches the bad blocks of a chunk from other members, for `scrub`, `suspects` and `verification` |
//! | `verification` | verifies one replica on request; a task, and not in the list |
//! | `read_limit` | the rate limit of the reads of `scrub` and `verification` |
//! | `retired_replicas` | gives back the room of replicas that have moved to other disks |
//! | `diverged` | saves the committed writes that only a returning replica has |
//! | `aside` | saves one chunk, for `diverged` and `scrub` |
//! | `forced_catch_up` | tells a replica that an operator forced what it had missed |
//! | `reclaim` | deletes and cuts objects in all groups, for the metadata leader |
//! | `copying` | carries out copies from chunk to chunk, for clients |

mod aside;
pub(crate) mod background_work;
pub(crate) mod budget;
pub(crate) mod copying;
mod diverged;
pub(crate) mod forced_catch_up;
mod guests;
mod read_limit;
pub(crate) mod reclaim;
pub(crate) mod repair;
pub(crate) mod resync;
pub(crate) mod retired_replicas;
pub(crate) mod scrub;
mod suspects;
pub(crate) mod verification;

use super::host::Host;
use super::tasks::{Access, Rooms};
use background_work::{BackgroundWork, Occasion};
use budget::{Budget, Observed};
use copying::Copying;
use diverged::Diverged;
use forced_catch_up::ForcedCatchUp;
use reclaim::Reclaims;
use resync::Resync;
use retired_replicas::RetiredReplicas;
use scrub::Scrub;
use suspects::Suspects;
use verification::Verifications;
use weft_proto::admin::WorkReport;

/// All background work of a node.
#[derive(Default)]
pub(crate) struct Upkeep {
    pub(crate) budget: Budget,
    resync: Resync,
    pub(crate) scrub: Scrub,
    retired_replicas: RetiredReplicas,
    forced_catch_up: ForcedCatchUp,
    pub(crate) reclaims: Reclaims,
    suspects: Suspects,
    copying: Copying,
    diverged: Diverged,
}

impl Upkeep {
    pub(crate) const fn verifications(&self) -> &Verifications {
        &self.suspects.verifications
    }

    fn list<N: Access>(&mut self) -> [&mut dyn BackgroundWork<N>; 8] {
        [
            &mut self.resync,
            &mut self.scrub,
            &mut self.retired_replicas,
            &mut self.forced_catch_up,
            &mut self.reclaims,
            &mut self.suspects,
            &mut self.copying,
            &mut self.diverged,
        ]
    }

    pub(crate) fn step<N: Access>(&mut self, occasion: Occasion, rooms: &mut Rooms<'_, N::Host>, node: &N) {
        if occasion == Occasion::Tick {
            let machines = &rooms.machines;
            let (now, disks) = (machines.host.now(), machines.disks.healthy().count());
            let observed = Observed {
                requests: machines.counters.requests,
                service_time: machines.counters.read_total.total() + machines.counters.write_total.total(),
                is_disturbed: machines.map.has_resync || self.scrub.hurries() || self.verifications().are_running(now),
            };
            self.budget.look(now, observed, machines.settings);
            let paces = self.budget.paces(now, machines.settings, self.resync.copies(), disks);
            self.resync.paces = paces;
            self.scrub.allow(paces);
            self.verifications().allow(paces.on_request(disks as u64));
        }
        for work in self.list::<N>() {
            work.step(occasion, rooms, node);
        }
    }

    pub(crate) fn report<N: Access>(&mut self, rooms: &Rooms<'_, N::Host>) -> Vec<WorkReport> {
        let report = |work: &mut dyn BackgroundWork<N>| {
            let (state, progress) = work.state(rooms);
            WorkReport { work: work.name().to_owned(), state, progress, pace: work.pace(rooms.machines.settings) }
        };
        self.list::<N>().map(report).into()
    }
}
