//! The programs that mounts, gateways and monitors run, as the leader has heard lately.
//!
//! Not replicated: a new leader gets the next reports. Guarantees: the table is bounded, and a process that has ended leaves it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;
use weft_proto::programs::{Process, Program, REPORT_EVERY};
use weft_types::BootTime;
use weft_types::limits::{MAX_LABEL_BYTES, MAX_SESSIONS};

const FORGOTTEN_AFTER: Duration = REPORT_EVERY.saturating_mul(3);
const MOST_PROCESSES: usize = 2 * MAX_SESSIONS;
const MOST_HOST_BYTES: usize = 4 * MAX_LABEL_BYTES;

#[derive(Default)]
pub(crate) struct Programs {
    heard: RefCell<BTreeMap<Process, (BootTime, Program)>>,
}

impl Programs {
    pub(crate) fn reported(&self, now: BootTime, process: Process, program: Program) {
        if matches!(&process, Process::MonitorOn(host) if host.len() > MOST_HOST_BYTES) {
            return;
        }
        let mut heard = self.heard.borrow_mut();
        if heard.len() >= MOST_PROCESSES {
            heard.retain(|_, (at, _)| now.since(*at) < FORGOTTEN_AFTER);
        }
        if heard.len() < MOST_PROCESSES || heard.contains_key(&process) {
            heard.insert(process, (now, program));
        }
    }

    pub(crate) fn lately(&self, now: BootTime) -> Vec<(Process, Program)> {
        let mut heard = self.heard.borrow_mut();
        heard.retain(|_, (at, _)| now.since(*at) < FORGOTTEN_AFTER);
        heard.iter().map(|(process, (_, program))| (process.clone(), *program)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::{NodeId, SessionId};

    #[test]
    fn the_last_word_of_a_process_counts_until_it_has_ended() {
        let (programs, start) = (Programs::default(), BootTime::ZERO);
        let (mount, monitor) = (Process::Session(SessionId(1)), Process::MonitorOf(NodeId(2)));
        let (old, new) = (Program::knowing(weft_types::FeatureLevel::OLDEST_PEER), weft_transport::program::running());
        programs.reported(start, mount.clone(), old);
        programs.reported(start, monitor.clone(), old);
        assert_eq!(programs.lately(start), [(mount.clone(), old), (monitor, old)]);

        let later = start + FORGOTTEN_AFTER;
        programs.reported(later, mount.clone(), new);
        assert_eq!(programs.lately(later), [(mount, new)]);
    }
}
