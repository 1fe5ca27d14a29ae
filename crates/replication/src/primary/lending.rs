//! What each part of a primary is lent of the others.

use super::Primary;
use super::flush::{self, Flushes};
use super::peering::{self, Peering};
use super::reads::{self, Reads};
use super::recovery::{self, Recovery};
use super::repair::{self, Repairs};
use super::requests::{self, Requests};
use super::resync::{self, Resync};
use super::rewrite::{self, Rewrites};

impl Primary {
    pub(super) fn lend_to_peering(&mut self) -> (&mut Peering, peering::Needs<'_>) {
        let needs =
            peering::Needs { log: &mut self.log, members: &mut self.members, set_changes: &mut self.set_changes };
        (&mut self.peering, needs)
    }

    pub(super) fn lend_to_requests(&mut self) -> (&mut Requests, requests::Needs<'_>) {
        let needs = requests::Needs {
            log: &mut self.log,
            members: &self.members,
            store_reads: &mut self.store_reads,
            gate: &mut self.gate,
        };
        (&mut self.requests, needs)
    }

    pub(super) fn lend_to_reads(&mut self) -> (&mut Reads, reads::Needs<'_>) {
        let needs = reads::Needs { log: &self.log, store_reads: &mut self.store_reads, gate: &self.gate };
        (&mut self.reads, needs)
    }

    pub(super) fn lend_to_flushes(&mut self) -> (&mut Flushes, flush::Needs<'_>) {
        let needs = flush::Needs { log: &mut self.log, members: &mut self.members, gate: &self.gate };
        (&mut self.flushes, needs)
    }

    pub(super) fn lend_to_repairs(&mut self) -> (&mut Repairs, repair::Needs<'_>) {
        let needs = repair::Needs { log: &mut self.log, members: &self.members, store_reads: &mut self.store_reads };
        (&mut self.repairs, needs)
    }

    pub(super) fn lend_to_rewrites(&mut self) -> (&mut Rewrites, rewrite::Needs<'_>) {
        let needs = rewrite::Needs {
            log: &mut self.log,
            members: &self.members,
            store_reads: &mut self.store_reads,
            bytes_per_second: self.resync.bytes_per_second,
        };
        (&mut self.rewrites, needs)
    }

    pub(super) fn lend_to_resync(&mut self) -> (&mut Resync, resync::Needs<'_>) {
        let needs = resync::Needs {
            log: &mut self.log,
            members: &mut self.members,
            set_changes: &mut self.set_changes,
            store_reads: &mut self.store_reads,
        };
        (&mut self.resync, needs)
    }

    pub(super) fn lend_to_recovery(&mut self) -> (&mut Recovery, recovery::Needs<'_>) {
        let needs = recovery::Needs {
            phase: self.gate.phase,
            log: &mut self.log,
            members: &mut self.members,
            set_changes: &mut self.set_changes,
            store_reads: &mut self.store_reads,
        };
        (&mut self.gate.recovery, needs)
    }
}
