//! A set of small numbers, with the next-fit search that slots and pages are allocated by.

use std::ops::Range;

#[derive(Default)]
pub(super) struct BitSet(Vec<u64>);

impl BitSet {
    /// Whether that has changed anything.
    pub(super) fn set(&mut self, number: u32, is_member: bool) -> bool {
        let (word, bit) = ((number / u64::BITS) as usize, 1 << (number % u64::BITS));
        if self.contains(number) == is_member {
            return false;
        }
        self.0.resize(self.0.len().max(word + 1), 0);
        self.0[word] ^= bit;
        true
    }

    pub(super) fn contains(&self, number: u32) -> bool {
        self.word_of(number) >> (number % u64::BITS) & 1 == 1
    }

    fn word_of(&self, number: u32) -> u64 {
        self.0.get((number / u64::BITS) as usize).copied().unwrap_or(0)
    }

    /// The lowest number of the range that is a member, or that is none.
    pub(super) fn first(&self, range: Range<u32>, is_member: bool) -> Option<u32> {
        let mut at = range.start;
        while at < range.end {
            let matching = if is_member { self.word_of(at) } else { !self.word_of(at) } >> (at % u64::BITS);
            if matching != 0 {
                return Some(at + matching.trailing_zeros()).filter(|found| *found < range.end);
            }
            at = (at | (u64::BITS - 1)).checked_add(1)?;
        }
        None
    }

    /// As [`Self::first`] below `end`, but it begins at `from` and wraps around.
    pub(super) fn next_fit(&self, from: u32, end: u32, is_member: bool) -> Option<u32> {
        self.first(from..end, is_member).or_else(|| self.first(0..from.min(end), is_member))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::Random;
    use std::collections::BTreeSet;

    #[test]
    fn a_search_finds_what_a_walk_through_all_numbers_finds() {
        let (mut random, mut bits, mut plain) = (Random::new(5), BitSet::default(), BTreeSet::new());
        for step in 0..5000 {
            let [number, from, end] = [200, 300, 300].map(|bound| random.below(bound) as u32);
            let is_member = step / 1250 % 2 == 0;
            assert_eq!(
                bits.set(number, is_member),
                if is_member { plain.insert(number) } else { plain.remove(&number) }
            );
            for wanted in [false, true] {
                let walked = (from..end).chain(0..end).find(|number| plain.contains(number) == wanted);
                assert_eq!(bits.next_fit(from, end, wanted), walked);
            }
        }
    }
}
