//! What began and what ended, told once.
//!
//! Pure: `look(findings) -> alarms`. Guarantees: what lasts is told once when it has been seen twice, again when a warning becomes a problem, and once when it is over; what went away at once
//! is not told at all. Must not know: who is told.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use weft_command::Failure;
use weft_health::{Finding, Severity};

/// Who does not tell leaves it to another monitor. After so long that one has done it.
const TOLD_BY_ANOTHER_SECONDS: i64 = 30;

/// A monitor that has just started tells nothing for so long, unless all was well since.
const WAKING_SECONDS: i64 = 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Began,
    Over,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Alarm {
    pub state: State,
    pub severity: Severity,
    pub about: String,
    pub what: String,
    /// Seconds since 1970.
    pub since: i64,
    pub node: Option<String>,
    pub path: Option<String>,
}

impl Alarm {
    pub fn of(finding: &Finding, state: State, since: i64) -> Self {
        let Finding { about, severity, what, node, path, .. } = finding.clone();
        Self { state, severity, about, what, since, node, path }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Open {
    finding: Finding,
    since: i64,
    /// It was there at the last look.
    there: bool,
    /// The last look could not see whether it is still there.
    hidden: bool,
    /// It has lasted long enough for an alarm, whichever monitor sends that.
    raised: bool,
    told: Told,
    /// A value that wavers around a limit is not told again and again.
    was_problem: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Told {
    /// It was seen once.
    NotYet,
    /// Another monitor may have.
    Elsewhere,
    Here,
}

#[derive(Default)]
pub struct Alarms {
    open: BTreeMap<String, Open>,
    /// When it looked first, until it saw no problem.
    woke: Option<i64>,
    was_well: bool,
}

const SILENCE: &str = "the cluster does not answer";

/// Nobody answers.
pub fn silence(failure: &Failure) -> Finding {
    Finding::new(Severity::Problem, SILENCE, format!("{SILENCE}: {failure}"))
}

impl Alarms {
    /// Takes in what is wrong now. `tells`: this monitor is the one that tells.
    pub fn look(&mut self, now: i64, findings: &[Finding], tells: bool) -> Vec<Alarm> {
        let woke = *self.woke.get_or_insert(now);
        // A warning may stand for months.
        self.was_well |= findings.iter().all(|finding| finding.severity != Severity::Problem || finding.planned);
        // Boxes that start together are not all there in the first moment.
        let tells = tells && (self.was_well || now - woke >= WAKING_SECONDS);
        let mut alarms = Vec::new();
        for finding in findings {
            let is_problem = finding.severity == Severity::Problem;
            match self.open.get_mut(&finding.about) {
                None => {
                    let open = Open {
                        finding: finding.clone(),
                        since: now,
                        there: true,
                        hidden: false,
                        raised: false,
                        told: Told::NotYet,
                        was_problem: is_problem,
                    };
                    self.open.insert(finding.about.clone(), open);
                }
                Some(open) => {
                    let was_planned = std::mem::replace(&mut open.finding, finding.clone()).planned;
                    open.there = true;
                    if finding.planned {
                        continue;
                    }
                    // What is left when maintenance ends begins then, and has the usual time to pass.
                    if was_planned && open.told == Told::NotYet {
                        open.since = now;
                        continue;
                    }
                    let is_worse = is_problem && !std::mem::replace(&mut open.was_problem, true);
                    if open.told != Told::NotYet && !is_worse {
                        continue;
                    }
                    if (0..finding.passes_within_seconds).contains(&(now - open.since)) {
                        continue;
                    }
                    open.raised = true;
                    if tells {
                        open.told = Told::Here;
                        alarms.push(open.alarm(State::Began));
                    } else if open.told == Told::NotYet && now - open.since > TOLD_BY_ANOTHER_SECONDS {
                        open.told = Told::Elsewhere;
                    }
                }
            }
        }
        self.open.retain(|about, open| {
            // While nobody answers, nothing is known to be over.
            let is_found = findings.iter().any(|finding| finding.about == *about);
            open.hidden = !is_found && findings.iter().any(|finding| finding.about == SILENCE || finding.hides(about));
            if is_found || open.hidden {
                return true;
            }
            // Once more, should it have been missing by chance.
            if std::mem::replace(&mut open.there, false) {
                return true;
            }
            if open.told == Told::Here || (open.told == Told::Elsewhere && tells) {
                alarms.push(open.alarm(State::Over));
            }
            false
        });
        alarms
    }

    /// What is wrong now, and since when.
    pub fn open(&self) -> Vec<(Finding, i64)> {
        let known = self.open.values().filter(|open| open.there && !open.hidden);
        known.map(|open| (open.finding.clone(), open.since)).collect()
    }

    /// The alarms that have begun and are not over.
    pub fn raised(&self) -> Vec<Finding> {
        let raised = self.open.values().filter(|open| open.raised && !open.finding.planned);
        raised.map(|open| open.finding.clone()).collect()
    }
}

impl Open {
    fn alarm(&self, state: State) -> Alarm {
        Alarm::of(&self.finding, state, self.since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finding(about: &str, what: &str) -> Finding {
        Finding::new(Severity::Problem, about, what)
    }

    fn told(alarms: &[Alarm]) -> Vec<(State, &str, i64)> {
        alarms.iter().map(|alarm| (alarm.state, alarm.what.as_str(), alarm.since)).collect()
    }

    #[test]
    fn what_lasts_is_told_once_when_it_begins_and_once_when_it_is_over() {
        let mut alarms = Alarms::default();
        alarms.look(8, &[], true);
        let down = |s| [finding("box2", &format!("down for {s} s"))];
        assert!(alarms.look(10, &down(0), true).is_empty(), "it may be over in a moment");
        assert_eq!(told(&alarms.look(12, &down(2), true)), [(State::Began, "down for 2 s", 10)]);
        assert!(alarms.look(14, &down(4), true).is_empty());
        assert_eq!(alarms.open().len(), 1);
        assert!(alarms.look(16, &[], true).is_empty());
        assert!(alarms.look(18, &down(8), true).is_empty(), "it was missing by chance");
        assert!(alarms.look(20, &[], true).is_empty());
        assert_eq!(told(&alarms.look(22, &[], true)), [(State::Over, "down for 8 s", 10)]);
        assert!(alarms.look(24, &[], true).is_empty() && alarms.open().is_empty());
    }

    #[test]
    fn a_warning_that_becomes_a_problem_is_told_again_once() {
        let mut alarms = Alarms::default();
        alarms.look(0, &[], true);
        let (filling, full) =
            (Finding { severity: Severity::Warning, ..finding("disk", "86 %") }, finding("disk", "96 %"));
        let looks = [&filling, &filling, &full, &filling, &full].into_iter().zip(1..);
        let all: Vec<_> = looks.flat_map(|(found, now)| alarms.look(now, std::slice::from_ref(found), true)).collect();
        assert_eq!(told(&all), [(State::Began, "86 %", 1), (State::Began, "96 %", 1)]);
    }

    #[test]
    fn a_dead_box_is_not_called_well_because_the_others_have_died_too() {
        let mut alarms = Alarms::default();
        alarms.look(0, &[], true);
        let found = |now| if now < 3 { finding("box2", "down") } else { silence(&Failure::failed("no")) };
        let all: Vec<_> = (1..9).flat_map(|now| alarms.look(now, &[found(now)], true)).collect();
        assert_eq!(told(&all), [(State::Began, "down", 1), (State::Began, "the cluster does not answer: no", 3)]);
    }

    #[test]
    fn without_a_leader_an_alarm_is_neither_over_nor_shown_as_current() {
        let mut alarms = Alarms::default();
        alarms.look(0, &[], true);
        let found = |now| if now < 3 { finding("box2", "down") } else { finding("metadata leader", "none") };
        let all: Vec<_> = (1..9).flat_map(|now| alarms.look(now, &[found(now)], true)).collect();
        assert_eq!(told(&all), [(State::Began, "down", 1), (State::Began, "none", 3)]);
        assert_eq!((alarms.open().len(), alarms.raised().len()), (1, 2));
    }

    #[test]
    fn what_maintenance_causes_is_an_alarm_only_if_it_outlasts_the_maintenance() {
        let mut alarms = Alarms::default();
        let lacking = |planned| [Finding { planned, passes_within_seconds: 900, ..finding("copies", "missing") }];
        assert!((0..2000).all(|now| alarms.look(now, &lacking(true), true).is_empty()));
        assert!((2000..2900).all(|now| alarms.look(now, &lacking(false), true).is_empty()));
        assert!(alarms.raised().is_empty());
        assert_eq!(told(&alarms.look(2900, &lacking(false), true)), [(State::Began, "missing", 2000)]);
    }

    #[test]
    fn boxes_that_start_together_are_no_alarm_and_one_that_stays_away_is() {
        let mut alarms = Alarms::default();
        let both = [finding("box2", "down"), finding("box3", "down")];
        assert!([0, 2, 4].into_iter().all(|now| alarms.look(now, &both, true).is_empty()));
        let told: Vec<_> = (3..15).flat_map(|look| alarms.look(2 * look, &both[..1], true)).collect();
        assert_eq!(
            told.iter().map(|alarm| (alarm.state, alarm.about.as_str())).collect::<Vec<_>>(),
            [(State::Began, "box2")]
        );
    }

    #[test]
    fn a_standing_warning_does_not_delay_the_alarm_for_a_dead_box() {
        let mut alarms = Alarms::default();
        let filling = Finding { severity: Severity::Warning, ..finding("disk", "86 %") };
        alarms.look(0, std::slice::from_ref(&filling), true);
        let both = [filling, finding("box2", "down")];
        let all: Vec<_> = [2, 4].into_iter().flat_map(|now| alarms.look(now, &both, true)).collect();
        assert_eq!(told(&all), [(State::Began, "86 %", 0), (State::Began, "down", 2)]);
    }

    #[test]
    fn copies_that_are_being_made_wake_nobody_unless_it_takes_long() {
        let mut alarms = Alarms::default();
        let lacking = [Finding { passes_within_seconds: 900, ..finding("copies", "3 are missing") }];
        assert!((0..450).all(|look| alarms.look(2 * look, &lacking, true).is_empty()));
        assert_eq!(alarms.look(900, &lacking, true).len(), 1);
    }

    #[test]
    fn of_several_monitors_one_tells_also_when_the_leader_dies() {
        let (mut old, mut new) = (Alarms::default(), Alarms::default());
        old.look(-2, &[], true);
        new.look(-2, &[], false);
        let full = [finding("disk", "full")];
        for now in [0, 2, 40] {
            assert_eq!(old.look(now, &full, true).len(), usize::from(now == 2));
            assert!(new.look(now, &full, false).is_empty());
        }
        // The box of the first one dies, and the second one leads.
        let both = [full[0].clone(), finding("box1", "down")];
        assert!(new.look(42, &both, true).is_empty());
        assert_eq!(told(&new.look(44, &both, true)), [(State::Began, "down", 42)]);
        new.look(46, &[], true);
        assert_eq!(new.look(48, &[], true).len(), 2, "both are over");
    }
}
