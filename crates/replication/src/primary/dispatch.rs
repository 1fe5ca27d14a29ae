//! Clients' requests: which part each goes to.

use super::Primary;
use super::reads::ReadKind;
use super::recovery::Again;
use super::requests::Waiting;
use crate::core::Context;
use crate::events::{ClientRequest, RequestToken};
use crate::request::refuse;
use weft_types::DataError;
use weft_types::error::NotServing;

impl Primary {
    pub fn on_request(&mut self, cx: &mut Context<'_>, token: RequestToken, request: ClientRequest) {
        let since = cx.clock.now;
        if let Some(request) = self.attempt(cx, token, request) {
            self.requests.queue.push(cx, Waiting { token, request, since });
        }
    }

    /// Tries everything that waits again, in the order it came.
    pub(super) fn retry_waiting(&mut self, cx: &mut Context<'_>) {
        for Waiting { token, request, since } in self.requests.queue.take() {
            if let Some(request) = self.attempt(cx, token, request) {
                self.requests.queue.push_back(Waiting { token, request, since });
            }
        }
    }

    /// Carries a request out, or gives it back when it has to wait.
    fn attempt(&mut self, cx: &mut Context<'_>, token: RequestToken, request: ClientRequest) -> Option<ClientRequest> {
        let (session, kind) = match request.bare() {
            ClientRequest::Tidy(tidy) => {
                let (requests, needs) = &mut self.lend_to_requests();
                return (!requests.tidy.attempt(cx, needs, token, tidy)).then_some(request);
            }
            ClientRequest::ListChunks(list) => (None, ReadKind::Chunks(list.clone())),
            ClientRequest::Survey(survey) => (None, ReadKind::Survey(survey.clone())),
            ClientRequest::Read(read) => (Some(read.session), ReadKind::Bytes(read.clone())),
            ClientRequest::Table(read) => (Some(read.session), ReadKind::Table(read.clone())),
            ClientRequest::Presence { chunk } => (None, ReadKind::Presence(*chunk)),
            ClientRequest::ObjectExtent { object, generation } => (None, ReadKind::Extent(*object, *generation)),
            ClientRequest::Flush { session } => {
                let (flushes, needs) = &mut self.lend_to_flushes();
                return (!flushes.attempt(cx, needs, token, *session)).then_some(request);
            }
            ClientRequest::Again { .. } => return self.attempt_again(cx, token, request),
            ClientRequest::SentAll { .. } => {
                let (recovery, needs) = &mut self.lend_to_recovery();
                return recovery.on_sent_all(cx, needs, token, request);
            }
            // Only what is sent again may say so.
            _ if request.is_again() => return refuse(cx, token, DataError::Malformed),
            _ => {
                let (requests, needs) = &mut self.lend_to_requests();
                return requests.attempt(cx, needs, token, request);
            }
        };
        let (reads, needs) = &mut self.lend_to_reads();
        (!reads.attempt(cx, needs, token, session, kind, request.lineage())).then_some(request)
    }

    /// A change that was acknowledged before a loss, and is sent again.
    fn attempt_again(
        &mut self,
        cx: &mut Context<'_>,
        token: RequestToken,
        request: ClientRequest,
    ) -> Option<ClientRequest> {
        let ClientRequest::Again { written, position, change } = &request else { return None };
        let (recovery, needs) = &mut self.lend_to_recovery();
        let piece = match recovery.take(cx, needs, token, (*written, *position, change)) {
            Again::Nothing => return None,
            Again::Wait => return Some(request),
            Again::Do(piece) => piece,
        };
        let (requests, needs) = &mut self.lend_to_requests();
        if requests.attempt(cx, needs, piece.token, piece.change).is_some() {
            self.gate.recovery.put_off(piece.token);
            return Some(request);
        }
        self.gate.recovery.carried_out(cx, piece.log_end);
        if piece.token != token {
            return refuse(cx, token, DataError::NotServing { reason: NotServing::Overloaded });
        }
        None
    }
}
