//! Which of two networks carries the replication to one peer (design 12.5). Pure: the caller probes both, and gives the time.
//!
//! Guarantees: a network is left only for one that has been answering; one that has failed is used again only after `RETURN_AFTER` of health.
//! Must not know: connections.

use crate::mutants::{Mutant, planted};
use std::time::Duration;
use weft_types::BootTime;

pub const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// Shorter than a primary's patience with a silent backup, so that no replica goes out of sync.
const SILENCE: Duration = Duration::from_millis(500);
const RETURN_AFTER: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Network {
    #[default]
    Client,
    Replication,
}

impl Network {
    pub const BOTH: [Self; 2] = [Self::Client, Self::Replication];

    const fn other(self) -> Self {
        match self {
            Self::Client => Self::Replication,
            Self::Replication => Self::Client,
        }
    }
}

/// A series of answers without a gap of `SILENCE`.
#[derive(Clone, Copy)]
struct Answers {
    first: BootTime,
    last: BootTime,
}

#[derive(Default)]
pub struct NetworkChoice {
    in_use: Network,
    answers: [Option<Answers>; 2],
    /// The replication network went silent while the peer answered on the other one.
    has_failed: bool,
}

impl NetworkChoice {
    #[must_use]
    pub const fn in_use(&self) -> Network {
        self.in_use
    }

    pub fn answered(&mut self, network: Network, now: BootTime) {
        let first = self.current(network, now).map_or(now, |answers| answers.first);
        self.answers[network as usize] = Some(Answers { first, last: now });
    }

    fn current(&self, network: Network, now: BootTime) -> Option<Answers> {
        self.answers[network as usize].filter(|answers| now.since(answers.last) < SILENCE)
    }

    /// For how long the network has been answering; `None` if it is silent.
    #[must_use]
    pub fn healthy_for(&self, network: Network, now: BootTime) -> Option<Duration> {
        self.current(network, now).map(|answers| answers.last.since(answers.first))
    }

    /// Every `PROBE_INTERVAL`. Returns the network to switch to.
    pub fn look(&mut self, now: BootTime) -> Option<Network> {
        let (used, standby) = (self.current(self.in_use, now), self.current(self.in_use.other(), now));
        let healthy_for = standby.map(|answers| answers.last.since(answers.first));
        let switches = match (used, self.in_use) {
            // The peer is down or busy, which says nothing about a network.
            (None, _) if standby.is_none() => {
                self.has_failed = false;
                false
            }
            (None, _) => healthy_for >= Some(SILENCE) && !planted(Mutant::NeverFallBack),
            (Some(_), Network::Client) if self.has_failed && !planted(Mutant::ReturnAtOnce) => {
                healthy_for >= Some(RETURN_AFTER)
            }
            (Some(_), Network::Client) => standby.is_some(),
            (Some(_), Network::Replication) => false,
        };
        if !switches {
            return None;
        }
        let went_silent = self.answers[Network::Replication as usize].map(|answers| answers.last);
        self.has_failed = self.in_use == Network::Replication && standby.map(|answers| answers.first) <= went_silent;
        self.in_use = self.in_use.other();
        Some(self.in_use)
    }
}

#[cfg(test)]
mod tests {
    use super::Network::{Client, Replication};
    use super::*;
    use crate::mutants::plant;

    /// The switches of one minute, with their times in milliseconds.
    fn switches(answers: impl Fn(Network, u64) -> bool) -> Vec<(u64, Network)> {
        let mut choice = NetworkChoice::default();
        let look = |ms: u64| {
            let now = BootTime::from_millis(ms + 1000);
            Network::BOTH
                .into_iter()
                .filter(|network| answers(*network, ms))
                .for_each(|network| choice.answered(network, now));
            choice.look(now).map(|network| (ms, network))
        };
        (0..60_000).step_by(100).filter_map(look).collect()
    }

    #[test]
    fn a_flapping_network_is_left_at_once_and_used_again_after_half_a_minute_of_health() {
        let flapping = || switches(|network, ms| network == Client || !(2000..9000).contains(&ms) || ms % 2000 >= 1000);
        let expected = [(0, Replication), (2400, Client), (39_000, Replication)];
        assert_eq!(flapping(), expected);
        for mutant in [Mutant::NeverFallBack, Mutant::ReturnAtOnce] {
            plant(Some(mutant));
            assert_ne!(flapping(), expected, "{mutant:?}");
        }
    }

    #[test]
    fn a_restart_of_the_peer_is_no_failure_of_a_network() {
        assert_eq!(switches(|_, ms| !(2000..5000).contains(&ms)), [(0, Replication)]);
        let late = switches(|network, ms| !(2000..if network == Client { 5000 } else { 6000 }).contains(&ms));
        assert_eq!(late, [(0, Replication), (5500, Client), (6000, Replication)]);
    }

    #[test]
    fn a_network_that_has_failed_is_better_than_a_silent_one() {
        let both = switches(|network, ms| if network == Client { ms < 8000 } else { !(2000..4000).contains(&ms) });
        assert_eq!(both, [(0, Replication), (2400, Client), (8400, Replication)]);
    }
}
