//! Groups led here whose writes make no progress, whatever the cause, while they hold much of the write budget (design 5.14).
//!
//! Their writes are given back to the clients. The primary still has them, and its first success with one ends the stall. Guarantees: a group
//! whose oldest write keeps changing is never stalled, however long its queue. Must not know: requests, and why a primary waits.

use crate::mutants::{Mutant, planted};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use weft_replication::RequestToken;
use weft_types::error::NotServing;
use weft_types::limits::{MAX_IO_BYTES, MAX_REQUESTS_PER_CONNECTION};
use weft_types::{BootTime, DataError, PgId};

/// Longer than a primary waits for a silent secondary. Shorter than it lets a request wait, for that refusal would look like progress.
pub(crate) const STALLED_AFTER: Duration = Duration::from_millis(1500);
/// By then the primary has sequenced or refused a probe, and a client that still has a write has sent it again.
const PROBE_LASTS: Duration = Duration::from_secs(2);

/// A write that a primary has not answered, with the bytes of its data.
pub(super) type Write = (RequestToken, PgId, usize);

#[derive(Clone, Copy, Default)]
pub(super) struct Bounds {
    /// What large writes may take of the write budget.
    pub(super) large_bytes: usize,
    /// Writes that were given back may be in the journal, where no checkpoint frees them.
    pub(super) given_back_bytes: usize,
    /// Probes wait in the memory of their primaries.
    pub(super) probe_bytes: usize,
}

impl Bounds {
    /// Whether so many writes with so much data could keep others out of the budget, or out of their connection.
    pub(super) const fn is_much(&self, count: usize, bytes: usize) -> bool {
        count > MAX_REQUESTS_PER_CONNECTION / 4 || (bytes > 0 && bytes + MAX_IO_BYTES > self.large_bytes / 2)
    }
}

/// The unanswered writes of one group.
struct Backlog {
    oldest: RequestToken,
    oldest_since: BootTime,
    count: usize,
    bytes: usize,
}

struct Stall {
    /// Writes that the primary has yet to answer, with their bytes.
    given_back: BTreeMap<RequestToken, usize>,
    probe_bytes: usize,
    changed: BootTime,
}

#[derive(Default)]
pub(super) struct StalledGroups {
    pub(super) bounds: Bounds,
    backlogs: BTreeMap<PgId, Backlog>,
    stalls: BTreeMap<PgId, Stall>,
}

impl StalledGroups {
    /// At every tick. Returns the writes to give back.
    pub(super) fn look(&mut self, writes: &[Write], now: BootTime) -> BTreeSet<RequestToken> {
        self.stalls.retain(|_, stall| {
            let is_recent = now.since(stall.changed) < PROBE_LASTS;
            if !is_recent {
                stall.probe_bytes = 0;
            }
            is_recent || !stall.given_back.is_empty()
        });
        self.measure(writes, now);
        let is_stuck = |backlog: &Backlog| now.since(backlog.oldest_since) >= STALLED_AFTER;
        let stuck: Vec<_> = self.backlogs.iter().filter(|(_, backlog)| is_stuck(backlog)).collect();
        let (count, bytes) = stuck.iter().fold((0, 0), |sum, (_, one)| (sum.0 + one.count, sum.1 + one.bytes));
        let mut tokens = BTreeSet::new();
        if !self.bounds.is_much(count, bytes) || planted(Mutant::StalledGroupKeepsBudget) {
            return tokens;
        }
        let mut given_back_bytes: usize = self.stalls.values().flat_map(|stall| stall.given_back.values()).sum();
        for (pg, backlog) in stuck {
            if given_back_bytes + backlog.bytes > self.bounds.given_back_bytes && !planted(Mutant::GiveBackUnbounded) {
                continue;
            }
            given_back_bytes += backlog.bytes;
            let of_group = writes.iter().filter(|(_, of, _)| of == pg);
            let given_back: BTreeMap<_, _> = of_group.map(|(token, _, bytes)| (*token, *bytes)).collect();
            tracing::info!(%pg, writes = given_back.len(), "a group makes no progress: its writes wait at their clients");
            tokens.extend(given_back.keys().copied());
            self.stalls.insert(*pg, Stall { given_back, probe_bytes: 0, changed: now });
        }
        tokens
    }

    fn measure(&mut self, writes: &[Write], now: BootTime) {
        let before = std::mem::take(&mut self.backlogs);
        for &(token, pg, bytes) in writes {
            let empty = Backlog { oldest: token, oldest_since: now, count: 0, bytes: 0 };
            let backlog = self.backlogs.entry(pg).or_insert(empty);
            backlog.oldest = backlog.oldest.min(token);
            backlog.count += 1;
            backlog.bytes += bytes;
        }
        for (pg, backlog) in &mut self.backlogs {
            if let Some(earlier) = before.get(pg)
                && (earlier.oldest == backlog.oldest || planted(Mutant::BusyIsStalled))
            {
                backlog.oldest_since = earlier.oldest_since;
            }
        }
    }

    pub(super) fn contains(&self, pg: PgId) -> bool {
        self.stalls.contains_key(&pg)
    }

    /// A stalled group takes a write only as a probe, when its primary has no other one left.
    pub(super) fn refuses(&self, pg: PgId, bytes: usize) -> bool {
        self.stalls.get(&pg).is_some_and(|stall| {
            let probe_bytes: usize = self.stalls.values().map(|other| other.probe_bytes).sum();
            !stall.given_back.is_empty() || probe_bytes + bytes > self.bounds.probe_bytes
        })
    }

    /// The primary of a stalled group has this write, which is given back at once.
    pub(super) fn probe_with(&mut self, (token, pg, bytes): Write, now: BootTime) {
        let given_back = BTreeMap::from([(token, bytes)]);
        self.stalls.insert(pg, Stall { given_back, probe_bytes: bytes, changed: now });
    }

    /// A primary has answered a write that was given back.
    pub(super) fn answered(&mut self, token: RequestToken, error: Option<&DataError>, now: BootTime) {
        // Not `Truncating`: the truncation may wait for a write that the stall keeps out.
        let has_waited_in_vain = matches!(
            error,
            Some(DataError::NotServing {
                reason: NotServing::Overloaded
                    | NotServing::BelowMinimum
                    | NotServing::NoLease
                    | NotServing::Peering(_)
            })
        );
        self.stalls.retain(|_, stall| {
            if stall.given_back.remove(&token).is_none() {
                return true;
            }
            (stall.probe_bytes, stall.changed) = (0, now);
            has_waited_in_vain
        });
    }

    /// At every new map.
    pub(super) fn keep_only(&mut self, is_led: impl Fn(PgId) -> bool) {
        self.stalls.retain(|pg, _| is_led(*pg));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::plant;
    use weft_types::VolumeId;

    const MS: fn(u64) -> BootTime = BootTime::from_millis;
    const MIB: usize = 1 << 20;

    fn pg(index: u16) -> PgId {
        PgId { volume: VolumeId(1), index }
    }

    fn groups() -> StalledGroups {
        let bounds = Bounds { large_bytes: 16 * MIB, given_back_bytes: 40 * MIB, probe_bytes: MIB };
        StalledGroups { bounds, ..StalledGroups::default() }
    }

    fn writes(index: u16, tokens: std::ops::Range<u64>, bytes: usize) -> Vec<Write> {
        tokens.map(|token| (RequestToken(token), pg(index), bytes)).collect()
    }

    /// How many of these writes are given back when none is answered from then on.
    fn given_back(groups: &mut StalledGroups, writes: &[Write], from_ms: u64) -> usize {
        assert!(groups.look(writes, MS(from_ms)).is_empty());
        groups.look(writes, MS(from_ms) + STALLED_AFTER).len()
    }

    #[test]
    fn an_overloaded_node_gives_no_write_back() {
        let gives_back = |mutant| {
            plant(mutant);
            let mut groups = groups();
            // Each write waits for 16 s.
            (0..60).any(|second| !groups.look(&writes(0, second..second + 16, MIB), MS(1000 * second)).is_empty())
        };
        assert!(!gives_back(None));
        assert!(gives_back(Some(Mutant::BusyIsStalled)), "the planted bug has no effect");
    }

    #[test]
    fn stuck_writes_are_given_back_only_if_they_could_keep_others_out() {
        assert_eq!(given_back(&mut groups(), &writes(0, 0..4, MIB), 0), 0);
        assert_eq!(given_back(&mut groups(), &writes(0, 0..16, MIB), 0), 16);
        assert_eq!(given_back(&mut groups(), &writes(0, 0..1000, 512), 0), 1000);
    }

    #[test]
    fn writes_that_were_given_back_cannot_fill_the_journal() {
        let rounds = |mutant| {
            plant(mutant);
            let mut groups = groups();
            [0, 1, 2].map(|index: u16| {
                let first = 16 * u64::from(index);
                given_back(&mut groups, &writes(index, first..first + 16, MIB), 1000 * first)
            })
        };
        assert_eq!(rounds(None), [16, 16, 0]);
        assert_eq!(rounds(Some(Mutant::GiveBackUnbounded)), [16, 16, 16]);
    }

    #[test]
    fn a_group_whose_primary_has_refused_all_writes_is_probed_with_one_at_a_time() {
        let refusal = |reason| DataError::NotServing { reason };
        for end in [None, Some(refusal(NotServing::Truncating))] {
            let mut groups = groups();
            assert_eq!(given_back(&mut groups, &writes(0, 0..16, MIB), 0), 16);
            for token in 0..16 {
                assert!(groups.refuses(pg(0), MIB) && !groups.refuses(pg(1), MIB));
                groups.answered(RequestToken(token), Some(&refusal(NotServing::Overloaded)), MS(2000));
            }
            assert!(groups.contains(pg(0)) && !groups.refuses(pg(0), MIB));
            groups.probe_with((RequestToken(16), pg(0), MIB), MS(2100));
            assert!(groups.look(&[], MS(60_000)).is_empty() && groups.refuses(pg(0), MIB));
            groups.answered(RequestToken(16), end.as_ref(), MS(60_000));
            assert!(!groups.contains(pg(0)));
        }
    }
}
