//! Requests to the metadata group to change the set of members.
//!
//! Owns: what was asked for at the current version of the set. Guarantees: a change is compare-and-set on epoch and set version,
//! and is asked for again until the map shows a newer set, which settles every request made at the older one (design 5.3). Must
//! not know: why a change is wanted.

use crate::actions::{Action, Report};
use crate::core::Context;
use crate::tuning::{CHANGE_RETRY, MAX_BACKOFF_DOUBLINGS};
use weft_proto::control::{ChangeSetRequest, SetChange};
use weft_types::{BootTime, Epoch, SetVersion};

pub(crate) struct SetChanges {
    epoch: Epoch,
    pub set_version: SetVersion,
    asked: Vec<Asked>,
}

struct Asked {
    change: SetChange,
    at: BootTime,
    times: u32,
}

impl Asked {
    /// What may be refused for long (the group may not shrink) is asked less and less often, so that a degraded group does
    /// not busy Raft. The others only get lost, and somebody waits for them.
    fn due(&self, now: BootTime) -> bool {
        let may_be_refused_for_long = matches!(
            self.change,
            SetChange::Remove { .. } | SetChange::BeginSync { .. } | SetChange::AcceptLoss { .. }
        );
        let doublings = if may_be_refused_for_long { self.times.min(MAX_BACKOFF_DOUBLINGS) } else { 0 };
        now.since(self.at) >= CHANGE_RETRY * (1 << doublings)
    }
}

impl SetChanges {
    pub const fn new(epoch: Epoch, set_version: SetVersion) -> Self {
        Self { epoch, set_version, asked: Vec::new() }
    }

    /// When the set has a newer version, whatever was asked has been granted or can never be.
    pub fn on_map(&mut self, set_version: SetVersion) {
        if set_version > self.set_version {
            self.set_version = set_version;
            self.asked.clear();
        }
    }

    /// The leader admits a replica in quarantine as soon as the group needs it.
    pub fn forget_refused_resyncs(&mut self) {
        self.asked.retain(|asked| !matches!(asked.change, SetChange::BeginSync { .. }));
    }

    /// Asks for a change unless the same was asked a moment ago.
    pub fn ask(&mut self, cx: &mut Context<'_>, change: SetChange) {
        let now = cx.clock.now;
        match self.asked.iter_mut().find(|asked| asked.change == change) {
            Some(asked) if !asked.due(now) => return,
            Some(asked) => {
                asked.at = now;
                asked.times += 1;
            }
            None => {
                // Once, however often it is asked for.
                match change {
                    SetChange::Remove { disk } => cx.report(Report::RemovalRequested { disk }),
                    SetChange::AcceptLoss { .. } => cx.report(Report::LossAccepted { end: cx.core.log_end }),
                    _ => {}
                }
                self.asked.push(Asked { change: change.clone(), at: now, times: 0 });
            }
        }
        let config = cx.core.config;
        cx.act(Action::RequestChange(ChangeSetRequest {
            pg: config.pg,
            epoch: self.epoch,
            set_version: self.set_version,
            requester: config.disk,
            incarnation: config.incarnation,
            change,
        }));
    }

    pub fn was_repeated(&self, change: &SetChange) -> bool {
        self.asked.iter().any(|asked| asked.change == *change && asked.times > 0)
    }

    /// A candidate counts until a newer set is known, so its promotion is asked for until then (design 5.7).
    pub fn ask_again(&mut self, cx: &mut Context<'_>) {
        let promotion = self.asked.iter().find(|asked| matches!(asked.change, SetChange::Promote { .. }));
        if let Some(change) = promotion.map(|asked| asked.change.clone()) {
            self.ask(cx, change);
        }
    }
}
