//! One flush of many groups: which have to answer, gathering what they say, one answer.
//!
//! Guarantees: the answer names every group in the order asked, each with its own result; nothing is called flushed that
//! its machine did not call so. Must not know: what makes a flush durable.

use super::Answer;
use crate::data::counters::Counters;
use crate::data::host::Replier;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Instant;
use weft_proto::data::{DataReply, FlushRequest};
use weft_types::limits::MAX_PGS_PER_VOLUME;
use weft_types::{DataError, LossGeneration, PgId};

pub(crate) struct Flushes<R> {
    gathers: HashMap<u64, Gather<R>>,
    last: u64,
}

struct Gather<R> {
    answer: Answer<R>,
    received: Instant,
    asked: Vec<PgId>,
    missing: usize,
    results: BTreeMap<PgId, Result<LossGeneration, DataError>>,
}

impl<R> Default for Flushes<R> {
    fn default() -> Self {
        Self { gathers: HashMap::new(), last: 0 }
    }
}

/// Which flush a group's answer belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FlushPart {
    gather: u64,
    pg: PgId,
}

impl FlushPart {
    pub(crate) const fn of(gather: u64, pg: PgId) -> Self {
        Self { gather, pg }
    }
}

impl<R: Replier> Flushes<R> {
    /// The number of a flush, and the groups that have to answer; none when it is answered already.
    pub(crate) fn begin(&mut self, flush: FlushRequest, answer: Answer<R>, received: Instant) -> (u64, BTreeSet<PgId>) {
        let groups: BTreeSet<PgId> = flush.pgs.iter().copied().collect();
        self.last += 1;
        if flush.pgs.len() > usize::from(MAX_PGS_PER_VOLUME) {
            answer.send(Err(DataError::Malformed));
            return (self.last, BTreeSet::new());
        }
        if groups.is_empty() {
            answer.send(Ok(DataReply::Flushed(Vec::new())));
            return (self.last, groups);
        }
        let (asked, missing, results) = (flush.pgs, groups.len(), BTreeMap::new());
        self.gathers.insert(self.last, Gather { answer, received, asked, missing, results });
        (self.last, groups)
    }

    /// Takes the answer of one group, and answers the flush when it was the last one.
    pub(crate) fn gather(
        &mut self,
        part: FlushPart,
        result: Result<LossGeneration, DataError>,
        counters: &mut Counters,
    ) {
        let Some(gather) = self.gathers.get_mut(&part.gather) else { return };
        if gather.results.insert(part.pg, result).is_none() {
            gather.missing -= 1;
        }
        if gather.missing > 0 {
            return;
        }
        let Some(gather) = self.gathers.remove(&part.gather) else { return };
        counters.flush_total.took(gather.received.elapsed());
        counters.requests_refused += u64::from(gather.results.values().any(Result::is_err));
        // Every group has answered, so the lookup finds one; a hole would have to be a refusal, never a success.
        let result = |pg: &PgId| (*pg, gather.results.get(pg).cloned().unwrap_or(Err(DataError::Malformed)));
        let all = gather.asked.iter().map(result).collect();
        gather.answer.send(Ok(DataReply::Flushed(all)));
    }
}
