//! The alarms that wait for one receiver: which is tried next, when it is given up, and what came of the attempts.
//!
//! Guarantees: the alarms go in order, except past one that the receiver rejects; their number and age are bounded; every failure is logged and
//! counted. Must not know: how an alarm is sent or saved.

use crate::alarms::Alarm;
use crate::mutants::{Mutant, planted};
use crate::receiver::Undelivered;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, VecDeque};
use std::sync::mpsc::SyncSender;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Users' log filters name this, so it does not follow the module path.
pub(crate) const LOG_TARGET: &str = "weft::monitor::hooks";

/// Beyond this the oldest are in the log only.
const MOST_WAITING: usize = 1024;
/// Counted from when the alarm was raised. A receiver may stay down over a holiday.
const RETRY_FOR_SECONDS: i64 = 7 * 24 * 3600;
/// An alarm that a receiver rejects must not hold up the next ones for long.
const MOST_REJECTIONS: u32 = 5;
const FIRST_PAUSE: Duration = Duration::from_secs(2);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// Of one receiver, since the monitor started.
#[derive(Clone, Default, Debug, Serialize)]
pub(crate) struct Deliveries {
    pub receiver: &'static str,
    pub delivered: u64,
    pub failed_attempts: u64,
    pub dropped: u64,
    /// Why the latest attempt failed, if it did.
    pub failure: Option<String>,
}

/// It is saved, so a later release has to read it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Queued {
    /// Seconds since 1970.
    pub raised: i64,
    pub alarm: Alarm,
}

struct Contents {
    waiting: VecDeque<Queued>,
    counted: Deliveries,
}

pub(crate) struct Outbox {
    contents: Mutex<Contents>,
    arrived: Condvar,
    /// Wakes the thread that saves the alarms, if there is one.
    changed: SyncSender<()>,
}

impl Outbox {
    pub(crate) fn new(receiver: &'static str, waiting: Vec<Queued>, changed: SyncSender<()>) -> Self {
        let contents = Contents { waiting: waiting.into(), counted: Deliveries { receiver, ..Deliveries::default() } };
        Self { contents: Mutex::new(contents), arrived: Condvar::new(), changed }
    }

    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn waiting(&self) -> Vec<Queued> {
        self.lock().waiting.iter().cloned().collect()
    }

    pub(crate) fn deliveries(&self) -> Deliveries {
        self.lock().counted.clone()
    }

    pub(crate) fn push(&self, queued: Queued) {
        let mut contents = self.lock();
        contents.waiting.push_back(queued);
        let oldest = contents.waiting.front().filter(|_| contents.waiting.len() > MOST_WAITING).cloned();
        drop(contents);
        if let Some(oldest) = oldest {
            self.give_up(&oldest, "too many alarms are waiting for delivery");
        }
        self.arrived.notify_one();
        let _ = self.changed.try_send(());
    }

    /// Waits for an alarm, and returns when that is delivered or given up.
    pub(crate) fn deliver_first(
        &self,
        mut send: impl FnMut(&Alarm) -> Result<(), Undelivered>,
        mut sleep: impl FnMut(Duration),
        now_seconds: impl Fn() -> i64,
    ) {
        let contents = self.arrived.wait_while(self.lock(), |contents| contents.waiting.is_empty());
        let first = contents.unwrap_or_else(PoisonError::into_inner).waiting[0].clone();
        let (mut pause, mut rejections, mut others_tried, mut takes_others) = (FIRST_PAUSE, 0, 0, false);
        while self.is_first(&first) {
            let Err(failed) = self.note(&first, send(&first.alarm)) else { return };
            let is_rejected = matches!(failed, Undelivered::Rejected(_));
            if (is_rejected && takes_others) || now_seconds() - first.raised >= RETRY_FOR_SECONDS {
                return self.give_up(&first, failed.why());
            }
            rejections += u32::from(is_rejected);
            takes_others = false;
            // A hook fails in the same way for a bad alarm as when its mail server is down. Only another alarm tells the two apart.
            if is_rejected && rejections >= MOST_REJECTIONS {
                let other = self.other(others_tried);
                others_tried += usize::from(other.is_some());
                takes_others = other.is_some_and(|other| self.note(&other, send(&other.alarm)).is_ok())
                    || planted(Mutant::DropAlarmInOutage);
            }
            if !takes_others {
                sleep(pause);
                pause = (2 * pause).min(LONGEST_PAUSE);
            }
        }
    }

    fn is_first(&self, queued: &Queued) -> bool {
        self.lock().waiting.front() == Some(queued)
    }

    /// The later alarms in turn, but only the first of each subject, so that no end overtakes its beginning.
    fn other(&self, turn: usize) -> Option<Queued> {
        let contents = self.lock();
        let mut subjects = BTreeSet::new();
        let others: Vec<&Queued> =
            contents.waiting.iter().skip(1).filter(|other| subjects.insert(other.alarm.about.clone())).collect();
        Some(others[turn.checked_rem(others.len())?].clone())
    }

    fn note(&self, queued: &Queued, outcome: Result<(), Undelivered>) -> Result<(), Undelivered> {
        match &outcome {
            Ok(()) => {
                let mut contents = self.lock();
                contents.counted.delivered += 1;
                contents.counted.failure = None;
                drop(contents);
                self.remove(queued);
            }
            Err(failed) => self.note_failure(failed.why()),
        }
        outcome
    }

    pub(crate) fn note_failure(&self, error: &str) {
        let receiver = {
            let mut contents = self.lock();
            contents.counted.failed_attempts += 1;
            contents.counted.failure = Some(error.to_owned());
            contents.counted.receiver
        };
        tracing::error!(target: LOG_TARGET, receiver, error, "the {receiver} did not accept an alarm");
    }

    fn give_up(&self, queued: &Queued, why: &str) {
        self.remove(queued);
        let receiver = {
            let mut contents = self.lock();
            contents.counted.dropped += 1;
            contents.counted.receiver
        };
        tracing::error!(target: LOG_TARGET, receiver, what = queued.alarm.what, why, "an alarm was dropped");
    }

    fn remove(&self, queued: &Queued) {
        self.lock().waiting.retain(|other| other != queued);
        let _ = self.changed.try_send(());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alarms::State;
    use crate::mutants::plant;
    use std::cell::Cell;
    use weft_health::{Finding, Severity};

    const DAY: i64 = 24 * 3600;

    fn outbox_with(subjects: &[&str]) -> Outbox {
        let outbox = Outbox::new("hook", Vec::new(), std::sync::mpsc::sync_channel(1).0);
        for about in subjects {
            let alarm = Alarm::of(&Finding::new(Severity::Problem, *about, "what"), State::Began, 0);
            outbox.push(Queued { raised: 0, alarm });
        }
        outbox
    }

    /// What arrives of the alarms a, b and c, and the seconds until none is left. The receiver is asked with a subject and the time.
    fn arrivals(fails: impl Fn(&str, i64) -> bool, how: fn(String) -> Undelivered) -> (String, i64) {
        let (outbox, now, mut arrived) = (outbox_with(&["a", "b", "c"]), Cell::new(0), String::new());
        while !outbox.waiting().is_empty() {
            let send = |alarm: &Alarm| {
                if fails(&alarm.about, now.get()) {
                    return Err(how("no".to_owned()));
                }
                arrived.push_str(&alarm.about);
                Ok(())
            };
            outbox.deliver_first(send, |pause| now.set(now.get() + pause.as_secs().cast_signed()), || now.get());
        }
        let counted = outbox.deliveries();
        assert_eq!([counted.delivered, counted.dropped], [arrived.len() as u64, 3 - arrived.len() as u64]);
        (arrived, now.get())
    }

    #[test]
    fn an_alarm_outlasts_an_outage_of_its_receiver_and_retries_end() {
        for how in [Undelivered::Unavailable as fn(String) -> Undelivered, Undelivered::Rejected] {
            assert_eq!(arrivals(|_, _| false, how), ("abc".to_owned(), 0));
            assert_eq!(arrivals(|_, now| now < 3 * DAY, how).0, "abc");
            let (arrived, seconds) = arrivals(|_, _| true, how);
            assert_eq!((arrived.as_str(), seconds / DAY), ("", 7));
        }
        plant(Some(Mutant::DropAlarmInOutage));
        assert_eq!(arrivals(|_, now| now < 3 * DAY, Undelivered::Rejected).0, "");
    }

    #[test]
    fn an_alarm_that_the_receiver_rejects_does_not_hold_up_the_next_ones() {
        assert_eq!(arrivals(|about, _| about == "a", Undelivered::Rejected), ("bc".to_owned(), 30));
    }

    #[test]
    fn a_full_outbox_drops_its_oldest_alarm() {
        let subjects: Vec<String> = (0..=MOST_WAITING).map(|number| number.to_string()).collect();
        let outbox = outbox_with(&subjects.iter().map(String::as_str).collect::<Vec<_>>());
        let waiting = outbox.waiting();
        assert_eq!((waiting.len(), waiting[0].alarm.about.as_str()), (MOST_WAITING, "1"));
        assert_eq!(outbox.deliveries().dropped, 1);
    }
}
