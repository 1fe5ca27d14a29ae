//! Queues alarms for their receivers, retries deliveries, and counts the results.
//!
//! Guarantees: polling the cluster waits for no receiver, and no receiver for another; each gets its alarms in order; queues and
//! retries are bounded; every failure is logged and counted. Must not know: why there is an alarm.

use crate::alarms::Alarm;
use crate::receiver::{Receiver, Undelivered};
use serde::Serialize;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use weft_command::{Outcome, While};

/// Users' log filters name this, so it does not follow the module path.
const LOG_TARGET: &str = "weft::monitor::hooks";

/// Alarms that wait for one receiver. More are in the log only.
const MOST_WAITING: usize = 256;
/// Counted from when the alarm was raised. The outage that caused it may also have cut off the receiver.
const RETRY_FOR: Duration = Duration::from_secs(3600);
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

#[derive(Clone)]
struct Counted(Arc<Mutex<Deliveries>>);

impl Counted {
    fn lock(&self) -> MutexGuard<'_, Deliveries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn drop_alarm(&self, alarm: &Alarm, why: &str) {
        let receiver = {
            let mut counted = self.lock();
            counted.dropped += 1;
            counted.receiver
        };
        tracing::error!(target: LOG_TARGET, receiver, what = alarm.what, why, "an alarm was dropped");
    }
}

struct Queue {
    alarms: SyncSender<(Instant, Alarm)>,
    counted: Counted,
}

pub struct Hooks(Vec<Queue>);

impl Hooks {
    /// # Errors
    /// When a thread cannot be started.
    pub fn start(receivers: Vec<Receiver>) -> Outcome<Self> {
        let start = |receiver: Receiver| {
            let (alarms, waiting) = sync_channel::<(Instant, Alarm)>(MOST_WAITING);
            let counted = Counted(Arc::new(Mutex::new(Deliveries { receiver: receiver.kind(), ..Default::default() })));
            let queue = Queue { alarms, counted: counted.clone() };
            let work = move || {
                for (raised, alarm) in waiting {
                    deliver(&alarm, raised.elapsed(), &counted, || receiver.send(&alarm), std::thread::sleep);
                }
            };
            std::thread::Builder::new().name("weft-hooks".into()).spawn(work).doing("start a thread").map(|_| queue)
        };
        receivers.into_iter().map(start).collect::<Outcome<_>>().map(Self)
    }

    pub(crate) fn tell(&self, alarm: &Alarm) {
        for queue in &self.0 {
            if queue.alarms.try_send((Instant::now(), alarm.clone())).is_err() {
                queue.counted.drop_alarm(alarm, "too many alarms are waiting for delivery");
            }
        }
    }

    pub(crate) fn deliveries(&self) -> Vec<Deliveries> {
        self.0.iter().map(|queue| queue.counted.lock().clone()).collect()
    }
}

fn deliver(
    alarm: &Alarm,
    mut waited: Duration,
    counted: &Counted,
    mut attempt: impl FnMut() -> Result<(), Undelivered>,
    mut sleep: impl FnMut(Duration),
) {
    let (mut pause, mut rejections, receiver) = (FIRST_PAUSE, 0, counted.lock().receiver);
    while let Err(failed) = attempt() {
        let error = failed.why();
        tracing::error!(target: LOG_TARGET, receiver, error, "the {receiver} did not accept an alarm");
        counted.lock().failed_attempts += 1;
        counted.lock().failure = Some(error.to_owned());
        rejections += u32::from(matches!(failed, Undelivered::Rejected(_)));
        if rejections >= MOST_REJECTIONS || waited >= RETRY_FOR {
            return counted.drop_alarm(alarm, error);
        }
        sleep(pause);
        waited += pause;
        pause = (2 * pause).min(LONGEST_PAUSE);
    }
    let mut counted = counted.lock();
    counted.delivered += 1;
    counted.failure = None;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alarms::State;
    use weft_health::{Finding, Severity};

    /// With a receiver that fails so many times. Delivered, failed attempts, dropped, and the minutes that it took.
    fn after(failures: usize, how: fn(String) -> Undelivered) -> [u64; 4] {
        let alarm = Alarm::of(&Finding::new(Severity::Problem, "a", "b"), State::Began, 0);
        let (counted, mut slept, mut left) = (Counted(Arc::default()), Duration::ZERO, 0..failures);
        let attempt = || left.next().map_or(Ok(()), |_| Err(how("no".to_owned())));
        deliver(&alarm, Duration::ZERO, &counted, attempt, |pause| slept += pause);
        let counted = counted.lock();
        assert_eq!(counted.failure.is_some(), counted.delivered == 0);
        [counted.delivered, counted.failed_attempts, counted.dropped, slept.as_secs() / 60]
    }

    #[test]
    fn an_alarm_outlasts_an_outage_of_its_receiver_and_retries_end() {
        assert_eq!(after(0, Undelivered::Unavailable), [1, 0, 0, 0]);
        assert_eq!(after(30, Undelivered::Unavailable), [1, 30, 0, 26]);
        assert_eq!(after(usize::MAX, Undelivered::Unavailable), [0, 65, 1, 60]);
        assert_eq!(after(4, Undelivered::Rejected), [1, 4, 0, 0]);
        assert_eq!(after(usize::MAX, Undelivered::Rejected), [0, 5, 1, 0]);
    }
}
