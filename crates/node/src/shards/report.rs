//! One report of a node from those of its shards.

use weft_proto::admin::{NodeReport, WorkPace, WorkProgress, WorkReport};

/// Counters add up, but for those that name a largest value.
pub(super) fn add_report(mut all: NodeReport, one: NodeReport) -> NodeReport {
    all.applied = all.applied.min(one.applied);
    all.lease_held &= one.lease_held;
    for (name, value) in one.counters {
        match all.counters.iter_mut().find(|(known, _)| *known == name) {
            Some((_, most)) if name.ends_with("_max") || name.ends_with("_most") => *most = value.max(*most),
            Some((_, sum)) => *sum = sum.saturating_add(value),
            None => all.counters.push((name, value)),
        }
    }
    all.disks.extend(one.disks);
    all.disks.sort_by_key(|disk| disk.disk);
    all.troubled_pgs.extend(one.troubled_pgs);
    all.troubled_pgs.sort();
    all.replicas.extend(one.replicas);
    all
}

/// Every shard lists the same kinds of work in the same order. The words are those of a shard that is at work.
pub(super) fn add_work(mut all: Vec<WorkReport>, one: Vec<WorkReport>) -> Vec<WorkReport> {
    for (all, one) in all.iter_mut().zip(one) {
        if all.progress.is_none() && (one.progress.is_some() || all.state == "idle") {
            all.state = one.state;
        }
        all.progress = match (all.progress, one.progress) {
            (Some(a), Some(b)) => Some(WorkProgress { done: a.done + b.done, total: a.total + b.total, ..a }),
            (a, b) => a.or(b),
        };
        all.pace = match (all.pace, one.pace) {
            (WorkPace::BytesPerSecond(a), WorkPace::BytesPerSecond(b)) => WorkPace::BytesPerSecond(a + b),
            (WorkPace::BytesPerSecondAndDisk(a), WorkPace::BytesPerSecondAndDisk(b)) => {
                WorkPace::BytesPerSecondAndDisk(a.max(b))
            }
            (first, _) => first,
        };
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_add_up_and_largest_values_do_not() {
        let report = |value, lease_held| {
            let counters = ["requests", "turn_us_max"].map(|name| (name.to_owned(), value)).into();
            NodeReport { counters, lease_held, ..NodeReport::default() }
        };
        let all = add_report(report(3, true), report(4, false));
        assert_eq!(all.counters, [("requests".to_owned(), 7), ("turn_us_max".to_owned(), 4)]);
        assert!(!all.lease_held);
    }
}
