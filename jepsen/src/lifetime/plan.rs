//! Which steps a life runs: drawn by its seed, or listed by name.
//!
//! Guarantees: steps are dealt from a shuffled deck, so each comes up about equally often. No pair is drawn that may lose data even if the
//! product is right.

use super::report::{Check, Outcome};
use super::steps::{self, Kind, Step};
use weft_tests::random::Random;

/// One step, or two that run at once.
pub type Steps = Vec<&'static Step>;

/// What decides whether a step can run.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    pub nodes: usize,
    pub replicas: u8,
    pub runs_earlier_release: bool,
}

/// Reads `a,b+c`: a round with step `a`, then one with `b` and `c`.
pub fn parse(list: &str) -> Outcome<Vec<Steps>> {
    let step = |name: &str| {
        let step = steps::ALL.iter().find(|step| step.name == name.trim());
        step.ok_or_else(|| Check::Rig.violated(format!("there is no step `{name}`: see --list")))
    };
    let round = |names: &str| match names.split_once('+') {
        None => Ok(vec![step(names)?]),
        Some((first, second)) => Ok(vec![step(first)?, step(second)?]),
    };
    list.split(',').map(round).collect()
}

pub fn show(steps: &[&Step]) -> String {
    steps.iter().map(|step| step.name).collect::<Vec<_>>().join("+")
}

pub fn can_run(steps: &[&Step], shape: Shape) -> bool {
    let each = |step: &&Step| (step.applies)(shape) && (step.on_earlier_release || !shape.runs_earlier_release);
    steps.iter().all(each)
        && match steps {
            [first, second] => can_pair(first, second, shape),
            _ => true,
        }
}

fn can_pair(first: &Step, second: &Step, shape: Shape) -> bool {
    let count = |kind| [first, second].iter().filter(|step| step.kind == kind).count();
    // With two replicas one goes on alone while the other is away, and its loss then is a loss of data.
    let losses_survived = usize::from(shape.replicas >= 3);
    first.name != second.name
        && count(Kind::Exclusive) == 0
        && count(Kind::Outage) <= 1
        && count(Kind::Loss) <= losses_survived
}

pub struct Deck {
    random: Random,
    cards: Steps,
}

impl Deck {
    pub const fn new(seed: u64) -> Self {
        Self { random: Random::new(seed), cards: Vec::new() }
    }

    pub fn draw(&mut self, shape: Shape) -> Steps {
        let mut round = Steps::new();
        // Most of a life belongs to the release under test.
        if shape.runs_earlier_release && self.random.index(3) == 0 {
            round.extend(steps::drawn().find(|step| step.name == steps::UPGRADE));
        } else {
            self.deal(&mut round, shape);
        }
        if self.random.index(2) == 0 {
            self.deal(&mut round, shape);
        }
        round
    }

    /// Adds the first card that fits, if a fresh deck has one.
    fn deal(&mut self, round: &mut Steps, shape: Shape) {
        let fits = |step: &&'static Step| can_run(&[round.as_slice(), &[*step]].concat(), shape);
        if !self.cards.iter().any(fits) && steps::drawn().any(|step| fits(&step)) {
            let mut fresh: Steps = steps::drawn().collect();
            while !fresh.is_empty() {
                self.cards.push(fresh.swap_remove(self.random.index(fresh.len())));
            }
        }
        if let Some(at) = self.cards.iter().position(fits) {
            round.push(self.cards.remove(at));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOUR_NODES: Shape = Shape { nodes: 4, replicas: 3, runs_earlier_release: false };

    #[test]
    fn every_step_is_drawn_alone_and_in_either_place_of_a_pair() {
        let mut deck = Deck::new(1);
        let shape = |round: usize| Shape { runs_earlier_release: round < 100, ..FOUR_NODES };
        let rounds: Vec<Steps> = (0..2000).map(|round| deck.draw(shape(round))).collect();
        for step in steps::drawn() {
            let is_drawn = |of, at: usize| rounds.iter().any(|round| round.len() == of && round[at].name == step.name);
            assert!(is_drawn(1, 0), "{}", step.name);
            assert_eq!([is_drawn(2, 0), is_drawn(2, 1)], [step.kind != Kind::Exclusive; 2], "{}", step.name);
        }
    }

    #[test]
    fn pairs_that_may_lose_data_are_refused() {
        let can = |list, replicas| can_run(&parse(list).unwrap()[0], Shape { replicas, ..FOUR_NODES });
        assert!(can("revert+pause", 3) && can("revert", 2));
        assert!(!can("revert+dead-disk", 3) && !can("revert+pause", 2));
        assert!(parse("pause,no-such-step").is_err());
    }
}
