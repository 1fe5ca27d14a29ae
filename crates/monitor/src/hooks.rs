//! Gives each alarm to the outbox of every receiver, and runs the threads that deliver and save them.
//!
//! Guarantees: polling the cluster waits for no receiver, no receiver for another, and neither for the disk. Must not know: why there is an alarm.

use crate::alarms::{Alarm, State};
use crate::mutants::{Mutant, planted};
pub(crate) use crate::outbox::Deliveries;
use crate::outbox::{Outbox, Queued};
use crate::receiver::Receiver;
use crate::spool::Spool;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use weft_command::{Failure, Outcome, While};
use weft_health::{Finding, Severity};
use weft_proto::programs::Process;
use weft_proto::upkeep::Report;

pub struct Hooks(Vec<Arc<Outbox>>);

impl Hooks {
    /// Undelivered alarms are kept in `state`. A receiver that cannot work is an alarm itself: the others, the page and the metrics go on.
    ///
    /// # Errors
    /// When a thread cannot be started.
    pub fn start(receivers: Vec<Receiver>, state: Option<&Path>) -> Outcome<Self> {
        let (mut outboxes, mut alarms) = (Vec::new(), Vec::new());
        for receiver in receivers {
            let broken = receiver.check().err().filter(|_| !planted(Mutant::HideBrokenHook));
            let outbox = start_outbox(receiver, state)?;
            if let Some(failure) = broken {
                outbox.note_failure(&failure.to_string());
                alarms.push(alarm_about(&failure));
            }
            outboxes.push(outbox);
        }
        let hooks = Self(outboxes);
        alarms.iter().for_each(|alarm| hooks.tell(alarm));
        Ok(hooks)
    }

    pub(crate) fn tell(&self, alarm: &Alarm) {
        for outbox in &self.0 {
            outbox.push(Queued { raised: now_seconds(), alarm: alarm.clone() });
        }
    }

    /// For health. A failure counts while an alarm waits, so it ends when the receiver works again.
    pub(crate) fn report(&self, monitor: Process) -> Report {
        const MOST_CHARACTERS: usize = 200;
        let mut waiting = self.0.iter().filter(|outbox| !outbox.waiting().is_empty()).map(|outbox| outbox.deliveries());
        let failure = waiting.find_map(|counted| {
            Some(format!("{}: {}", counted.receiver, counted.failure?).chars().take(MOST_CHARACTERS).collect())
        });
        Report::Alarms { monitor, has_receivers: !self.0.is_empty(), failure }
    }

    pub(crate) fn deliveries(&self) -> Vec<Deliveries> {
        self.0.iter().map(|outbox| outbox.deliveries()).collect()
    }
}

fn now_seconds() -> i64 {
    jiff::Timestamp::now().as_second()
}

fn alarm_about(failure: &Failure) -> Alarm {
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let what = format!("the monitor on {host} started with a hook that it could not run: {failure}");
    Alarm::of(&Finding::new(Severity::Warning, format!("hook on {host}"), what).on(&host), State::Began, now_seconds())
}

fn start_outbox(receiver: Receiver, state: Option<&Path>) -> Outcome<Arc<Outbox>> {
    let spool = state.map(|directory| Spool::new(directory, receiver.kind()));
    let (changed, changes) = sync_channel(1);
    let outbox = Arc::new(Outbox::new(receiver.kind(), spool.as_ref().map(Spool::load).unwrap_or_default(), changed));
    let thread = |name: &str| std::thread::Builder::new().name(name.into());
    if let Some(spool) = spool {
        let outbox = Arc::clone(&outbox);
        let save = move || changes.iter().for_each(|()| spool.save(&outbox.waiting()));
        thread("weft-spool").spawn(save).doing("start a thread")?;
    }
    let delivering = Arc::clone(&outbox);
    let deliver = move || {
        loop {
            delivering.deliver_first(|alarm| receiver.send(alarm), std::thread::sleep, now_seconds);
        }
    };
    let _: std::thread::JoinHandle<()> = thread("weft-hooks").spawn(deliver).doing("start a thread")?;
    Ok(outbox)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::plant;
    use std::time::{Duration, Instant};

    fn wait_until(what: &str, condition: impl Fn() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(120);
        while !condition() {
            assert!(Instant::now() < deadline, "in vain: {what}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    #[test]
    fn an_undelivered_alarm_outlives_a_restart_of_the_monitor() {
        let delivered = |mutant| {
            let state = tempfile::tempdir().unwrap();
            let start = |hook: &str| Hooks::start(vec![Receiver::Program(hook.into())], Some(state.path())).unwrap();
            let saved = || Spool::new(state.path(), "hook").load().len();
            let alarm = |about: &str| Alarm::of(&Finding::new(Severity::Problem, about, "down"), State::Began, 0);
            start("/bin/false").tell(&alarm("before"));
            wait_until("the alarm is saved", || saved() == 1);
            plant(mutant);
            let hooks = start("/bin/true");
            plant(None);
            hooks.tell(&alarm("after"));
            wait_until("nothing is left", || hooks.0[0].waiting().is_empty() && saved() == 0);
            hooks.deliveries()[0].delivered
        };
        assert_eq!(delivered(None), 2);
        assert_eq!(delivered(Some(Mutant::ForgetAlarmsAtRestart)), 1);
    }

    #[test]
    fn a_hook_that_cannot_be_run_is_an_alarm_and_stops_nothing() {
        let is_reported = |mutant| {
            plant(mutant);
            let directory = tempfile::tempdir().unwrap();
            let hooks = Hooks::start(vec![Receiver::Program(directory.path().join("missing"))], None).unwrap();
            let is_alarm = hooks.0[0].waiting().iter().any(|queued| queued.alarm.what.contains("there is no program"));
            [is_alarm, hooks.deliveries()[0].failure.is_some()]
        };
        assert_eq!(is_reported(None), [true; 2]);
        assert_eq!(is_reported(Some(Mutant::HideBrokenHook)), [false; 2]);
    }
}
