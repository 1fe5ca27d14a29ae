//! The order of the requests to one file (design 11.3).
//!
//! Guarantees: of two requests that overlap, if one of them writes, the later one starts when the earlier one has ended. Must not know:
//! what a request does.

use crate::mutants::{Mutant, planted};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::task::{Context, Poll, Waker};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Use {
    Read,
    Write,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct Ticket(u64);

struct Request {
    bytes: Range<u64>,
    usage: Use,
    /// Earlier requests that it waits for.
    blockers: usize,
    waker: Option<Waker>,
}

impl Request {
    fn conflicts_with(&self, other: &Self) -> bool {
        let overlaps = self.bytes.start.max(other.bytes.start) < self.bytes.end.min(other.bytes.end);
        overlaps && (self.usage == Use::Write || other.usage == Use::Write) && !planted(Mutant::OverlapFreely)
    }
}

#[derive(Default)]
struct Requests {
    last: Ticket,
    /// The budget of a service bounds their number, so they are searched one by one.
    entered: BTreeMap<Ticket, Request>,
    blocked: usize,
}

#[derive(Default)]
pub(crate) struct Order(RefCell<Requests>);

impl Order {
    pub fn enter(&self, bytes: Range<u64>, usage: Use) -> Ticket {
        let requests = &mut *self.0.borrow_mut();
        let mut request = Request { bytes, usage, blockers: 0, waker: None };
        request.blockers = requests.entered.values().filter(|earlier| earlier.conflicts_with(&request)).count();
        requests.blocked += usize::from(request.blockers > 0);
        requests.last.0 += 1;
        requests.entered.insert(requests.last, request);
        requests.last
    }

    pub fn poll_start(&self, ticket: Ticket, context: &Context<'_>) -> Poll<()> {
        match self.0.borrow_mut().entered.get_mut(&ticket) {
            Some(request) if request.blockers > 0 => {
                request.waker = Some(context.waker().clone());
                Poll::Pending
            }
            _ => Poll::Ready(()),
        }
    }

    pub fn leave(&self, ticket: Ticket) {
        let requests = &mut *self.0.borrow_mut();
        let Some(ended) = requests.entered.remove(&ticket) else { return };
        requests.blocked -= usize::from(ended.blockers > 0);
        if requests.blocked == 0 {
            return;
        }
        for (_, later) in requests.entered.range_mut(ticket..).filter(|(_, later)| later.conflicts_with(&ended)) {
            later.blockers -= 1;
            if later.blockers == 0 {
                requests.blocked -= 1;
                later.waker.take().into_iter().for_each(Waker::wake);
            }
        }
    }
}
