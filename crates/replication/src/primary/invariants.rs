//! What has to hold of a serving primary's log and in-sync set. Released programs check it too (design 18).

use super::Primary;
use super::gate::Phase;
use super::log::Log;
use crate::core::Context;
use weft_types::{LogPosition, invariant};

impl Primary {
    /// At the end of each batch.
    pub(super) fn check_invariants(&self, cx: &Context<'_>) {
        if self.gate.phase != Phase::Serving {
            return;
        }
        let Log { epoch, first, acked, readable, appended, .. } = self.log;
        let (pg, sequenced) = (cx.core.config.pg, cx.core.log_end);
        let in_order = [acked, readable, appended, sequenced];
        invariant!(in_order.is_sorted(), "{pg}: acknowledged, readable, appended and sequenced are {in_order:?}");
        invariant!(first.epoch == epoch && first <= sequenced, "{pg}: epoch {epoch} is served from {first}");
        invariant!(cx.core.promised() >= epoch, "{pg}: the primary serves epoch {epoch} without having promised it");
        if let Some((oldest, newest)) = self.log.window.span() {
            invariant!(
                acked < oldest && newest <= sequenced,
                "{pg}: {oldest} to {newest} are in flight at {in_order:?}"
            );
        }
    }

    /// Before the entries up to `acked` count as acknowledged.
    pub(super) fn check_acknowledged(&self, cx: &Context<'_>, acked: LogPosition) {
        let pg = cx.core.config.pg;
        invariant!(acked <= self.log.appended, "{pg}: {acked} is acknowledged before the primary has it");
        for peer in self.members.peers.iter().filter(|peer| peer.is_in_sync()) {
            invariant!(acked <= peer.acked, "{pg}: {acked} is acknowledged, and {} is in sync without it", peer.disk);
        }
    }
}
