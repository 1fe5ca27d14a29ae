//! The volatile write cache of a [`crate::medium::Medium`]: a power cut takes back a random part of the sectors that no flush has covered.

use crate::medium::SECTOR_BYTES;
use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use weft_tests::random::Random;

#[derive(Default)]
pub enum Power {
    #[default]
    On,
    /// It fails before the write or flush that finds no requests left.
    Failing {
        requests_left: usize,
        random: Random,
    },
    Off {
        lost_sectors: usize,
    },
}

#[derive(Default)]
pub struct WriteCache {
    pub power: Power,
    /// What the unflushed sectors held at the last flush.
    flushed: BTreeMap<u64, Vec<u8>>,
}

impl WriteCache {
    /// False when the power is off.
    pub fn admit_write(&mut self, backing: &File, sectors: Range<u64>) -> bool {
        let has_power = self.admit(backing);
        for sector in sectors.filter(|_| has_power) {
            self.flushed.entry(sector).or_insert_with(|| {
                let mut bytes = vec![0; SECTOR_BYTES as usize];
                backing.read_exact_at(&mut bytes, sector * SECTOR_BYTES).unwrap();
                bytes
            });
        }
        has_power
    }

    /// False when the power is off.
    pub fn flush(&mut self, backing: &File) -> bool {
        let has_power = self.admit(backing);
        self.flushed.clear();
        has_power
    }

    fn admit(&mut self, backing: &File) -> bool {
        match &mut self.power {
            Power::On => true,
            Power::Off { .. } => false,
            Power::Failing { requests_left: 0, random } => {
                let percent = [100, 90, 50, 10][random.index(4)];
                let lost = std::mem::take(&mut self.flushed).into_iter().filter(|_| random.index(100) < percent);
                let lost_sectors =
                    lost.inspect(|(sector, bytes)| backing.write_all_at(bytes, sector * SECTOR_BYTES).unwrap()).count();
                self.power = Power::Off { lost_sectors };
                false
            }
            Power::Failing { requests_left, .. } => {
                *requests_left -= 1;
                true
            }
        }
    }
}
