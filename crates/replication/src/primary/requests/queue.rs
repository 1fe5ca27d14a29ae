//! Requests that cannot be carried out yet.
//!
//! Guarantees: they are tried again in the order in which they came, their number and size are bounded, and each is told why when
//! it has waited too long. Must not know: how a request is carried out.

use crate::actions::Action;
use crate::core::Context;
use crate::events::{ClientRequest, RequestToken};
use crate::mutants::{Mutant, planted};
use crate::primary::gate::Gate;
use crate::primary::log::Log;
use crate::request::refuse;
use crate::scope::Scope;
use crate::tuning::{MAX_WAITING_BYTES, MAX_WAITING_REQUESTS, REQUEST_PATIENCE};
use std::collections::VecDeque;
use weft_types::error::NotServing;
use weft_types::{BootTime, ChunkSize, DataError};

pub(crate) struct Waiting {
    pub token: RequestToken,
    pub request: ClientRequest,
    /// Its patience goes on counting when it has to wait once more.
    pub since: BootTime,
}

#[derive(Default)]
pub(crate) struct Queue {
    waiting: VecDeque<Waiting>,
    waiting_bytes: usize,
}

impl Queue {
    /// Refuses the request when there is no room for it.
    pub fn push(&mut self, cx: &mut Context<'_>, waiting: Waiting) {
        let bytes = waiting.request.data_len();
        if self.is_full() || self.waiting_bytes + bytes > MAX_WAITING_BYTES {
            refuse(cx, waiting.token, DataError::NotServing { reason: NotServing::Overloaded });
            return;
        }
        self.push_back(waiting);
    }

    /// It was taken to be tried again, and has to wait once more.
    pub fn push_back(&mut self, waiting: Waiting) {
        self.waiting_bytes += waiting.request.data_len();
        self.waiting.push_back(waiting);
    }

    pub fn take(&mut self) -> VecDeque<Waiting> {
        self.waiting_bytes = 0;
        std::mem::take(&mut self.waiting)
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.waiting.len() >= MAX_WAITING_REQUESTS
    }

    /// Whether anything that waits changes what this changes.
    pub fn conflicts(&self, scope: Scope, chunk_size: ChunkSize) -> bool {
        self.waiting.iter().any(|w| w.request.scope(chunk_size).is_some_and(|s| s.conflicts(scope)))
    }

    /// Refuses what has waited too long, and says why.
    pub fn expire(&mut self, cx: &mut Context<'_>, log: &Log, gate: &Gate) {
        let now = cx.clock.now;
        while self.waiting.front().is_some_and(|w| now.since(w.since) >= REQUEST_PATIENCE) {
            let Some(waiting) = self.waiting.pop_front() else { return };
            self.waiting_bytes -= waiting.request.data_len();
            let reason = gate.reason_to_wait(cx, log, &waiting.request);
            refuse(cx, waiting.token, DataError::NotServing { reason });
        }
    }

    /// Requests of sessions that were struck off: refused now, so that the fence can be acknowledged (design 4.3).
    pub fn refuse_struck(&mut self, cx: &mut Context<'_>) {
        let Some(map) = cx.core.map.as_ref() else { return };
        let live = &map.cluster.live_sessions;
        let struck: Vec<RequestToken> = self
            .waiting
            .iter()
            .filter(|w| w.request.session().is_some_and(|session| !live.contains(&session)))
            .map(|w| w.token)
            .collect();
        if !struck.is_empty() && !planted(Mutant::FenceOnlyAtArrival) {
            self.waiting.retain(|w| !struck.contains(&w.token));
            self.waiting_bytes = self.waiting.iter().map(|w| w.request.data_len()).sum();
            for token in struck {
                cx.act(Action::Reply { token, result: Err(DataError::Fenced) });
            }
        }
    }
}
