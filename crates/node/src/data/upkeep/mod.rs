//! What a node does by itself, beside requests: its background work.
//!
//! All of it implements [`BackgroundWork`], and [`Upkeep`] is the list; whoever drives it or shows it knows the trait only.
//!
//! | file | work |
//! |---|---|
//! | `budget` | what resync and scrub may take, and how much less beside guests |
//! | `resync` | shares the pace of resync among the groups that copy to a member |
//! | `scrub`, `repair` | verifies every block, slowly; fetches those that are bad from other members |
//! | `verification` | verifies one replica at once, on request; a task, and not in the list |
//! | `retired_replicas` | gives back the room of replicas that have moved to other disks |
//! | `forced_catch_up` | tells a replica that an operator forced what it had missed |
//! | `reclaim` | deletes and cuts objects in all groups, for the metadata leader |
//! | `copying` | carries out copies from chunk to chunk, for clients |

pub(crate) mod background_work;
pub(crate) mod budget;
pub(crate) mod copying;
pub(crate) mod forced_catch_up;
pub(crate) mod reclaim;
pub(crate) mod repair;
pub(crate) mod resync;
pub(crate) mod retired_replicas;
pub(crate) mod scrub;
pub(crate) mod verification;

use super::counters::Counters;
use super::host::Host;
use super::jobs::BlockRead;
use super::tasks::{Access, Rooms};
use background_work::{BackgroundWork, Occasion};
use budget::Budget;
use copying::Copying;
use forced_catch_up::ForcedCatchUp;
use reclaim::Reclaims;
use repair::Repairs;
use resync::Resync;
use retired_replicas::RetiredReplicas;
use scrub::Scrub;
use weft_proto::admin::WorkReport;
use weft_replication::ReadOutcome;

/// All background work of a node.
#[derive(Default)]
pub(crate) struct Upkeep {
    budget: Budget,
    resync: Resync,
    scrub: Scrub,
    retired_replicas: RetiredReplicas,
    forced_catch_up: ForcedCatchUp,
    pub(crate) reclaims: Reclaims,
    repairs: Repairs,
    copying: Copying,
}

impl Upkeep {
    fn list<N: Access>(&mut self) -> [&mut dyn BackgroundWork<N>; 7] {
        [
            &mut self.resync,
            &mut self.scrub,
            &mut self.retired_replicas,
            &mut self.forced_catch_up,
            &mut self.reclaims,
            &mut self.repairs,
            &mut self.copying,
        ]
    }

    pub(crate) fn step<N: Access>(&mut self, occasion: Occasion, rooms: &mut Rooms<'_, N::Host>, node: &N) {
        if occasion == Occasion::Tick {
            let machines = &rooms.machines;
            let (now, disks) = (machines.host.now(), machines.disks.healthy().count());
            self.budget.look(now, machines.counters.requests);
            let paces = self.budget.paces(now, machines.settings, self.resync.copies(), disks);
            (self.resync.paces, self.scrub.pace) = (paces, paces.scrub);
        }
        for work in self.list::<N>() {
            work.step(occasion, rooms, node);
        }
        self.repairs.want(self.scrub.take_bad_blocks());
    }

    pub(crate) fn report<N: Access>(&mut self, rooms: &Rooms<'_, N::Host>) -> Vec<WorkReport> {
        let report = |work: &mut dyn BackgroundWork<N>| {
            let (state, progress) = work.state(rooms);
            WorkReport { work: work.name().to_owned(), state, progress, pace: work.pace(rooms.machines.settings) }
        };
        self.list::<N>().map(report).into()
    }

    /// A read of the scrub came back.
    pub(crate) fn scrub_read(&mut self, read: &BlockRead, outcome: ReadOutcome, counters: &mut Counters) {
        self.scrub.read_done(read, outcome, counters);
        self.repairs.want(self.scrub.take_bad_blocks());
    }
}
