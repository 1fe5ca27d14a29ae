//! What has to hold of a serving primary's log at the end of each batch. Checked only with debug assertions.

use super::Primary;
use super::gate::Phase;
use super::log::Log;
use crate::core::Context;

impl Primary {
    pub(super) fn debug_check_invariants(&self, cx: &Context<'_>) {
        // A planted bug has to be caught by the test that is meant for it.
        if !cfg!(debug_assertions) || crate::mutants::active().is_some() || self.gate.phase != Phase::Serving {
            return;
        }
        let Log { epoch, first, acked, readable, appended, .. } = self.log;
        let (pg, sequenced) = (cx.core.config.pg, cx.core.log_end);
        let in_order = [acked, readable, appended, sequenced];
        assert!(in_order.is_sorted(), "{pg}: acknowledged, readable, appended and sequenced are {in_order:?}");
        assert!(first.epoch == epoch && first <= sequenced, "{pg}: epoch {epoch} is served from {first}");
        assert!(cx.core.promised() >= epoch, "{pg}: the primary serves epoch {epoch} without having promised it");
        if let Some((oldest, newest)) = self.log.window.span() {
            assert!(acked < oldest && newest <= sequenced, "{pg}: {oldest} to {newest} are in flight at {in_order:?}");
        }
    }
}
