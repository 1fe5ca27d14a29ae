//! How many scattered writes a checkpoint may queue at its device, and whether that device is as slow as a hard disk (design 6.7).
//!
//! Syncs of the journal and reads wait behind that queue. Must not know: clocks, files.

use crate::config::DeviceSpeed;
use std::time::Duration;

/// What the device should need for one window. With a sync behind it, that is less than a node takes for a stall.
const TARGET: Duration = Duration::from_millis(200);
const LEAST_SEEKS: usize = 8;
const FIRST_SEEKS: usize = 24;
/// More than the blocks that a checkpoint queues, so a fast device is never synced for its seeks.
const MOST_SEEKS: usize = 2 * crate::plan::QUEUED_BLOCKS;
/// A device is slow after so many windows in a row below `SLOW_BLOCKS_PER_SECOND`. Flash stalls too, now and then.
const SLOW_WINDOWS: u8 = 3;
/// It is fast again after so many in a row. A hard disk's cache absorbs one now and then.
const FAST_WINDOWS: u8 = 4;
const SLOW_BLOCKS_PER_SECOND: f64 = 500.0;
const FAST_SEEKS_PER_SECOND: f64 = 1000.0;

/// Writes that the device was waited for together.
#[derive(Clone, Copy, Default)]
pub(super) struct Queued {
    pub seeks: usize,
    pub blocks: usize,
    pub waited: Duration,
}

#[derive(Clone, Copy)]
pub(crate) struct SeekWindow {
    speed: DeviceSpeed,
    seeks: usize,
    slow_windows: u8,
    fast_windows: u8,
}

impl SeekWindow {
    pub(super) const fn new(speed: DeviceSpeed) -> Self {
        let (seeks, slow_windows) = match speed {
            DeviceSpeed::Measured => (FIRST_SEEKS, 0),
            DeviceSpeed::Fast => (MOST_SEEKS, 0),
            DeviceSpeed::Slow => (LEAST_SEEKS / 2, SLOW_WINDOWS),
        };
        Self { speed, seeks, slow_windows, fast_windows: 0 }
    }

    pub(super) const fn seeks(&self) -> usize {
        self.seeks
    }

    pub(crate) const fn is_slow(&self) -> bool {
        self.slow_windows >= SLOW_WINDOWS
    }

    /// A disk whose guests write little is neither slow nor fast.
    pub(crate) fn is_fast(&self) -> bool {
        self.speed == DeviceSpeed::Fast || self.fast_windows >= FAST_WINDOWS
    }

    pub(super) fn learn(&mut self, Queued { seeks, blocks, waited }: Queued) {
        // A quick stream tells nothing about seeks.
        if self.speed != DeviceSpeed::Measured || seeks < self.seeks && waited <= TARGET {
            return;
        }
        let per_second = |count: usize| count as f64 / waited.as_secs_f64();
        let fitting = (per_second(seeks) * TARGET.as_secs_f64()) as usize;
        self.seeks = fitting.min(2 * self.seeks).clamp(LEAST_SEEKS, MOST_SEEKS);
        let is_fast = per_second(seeks) >= FAST_SEEKS_PER_SECOND;
        self.fast_windows = if is_fast { self.fast_windows.saturating_add(1) } else { 0 };
        if waited >= TARGET / 2 && per_second(blocks) < SLOW_BLOCKS_PER_SECOND {
            self.slow_windows = self.slow_windows.saturating_add(1);
        } else if !self.is_slow() || self.fast_windows >= FAST_WINDOWS {
            self.slow_windows = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HARD_DISK: Duration = Duration::from_millis(7);
    const FLASH: Duration = Duration::from_micros(50);

    /// Returns the longest wait.
    fn scatter(window: &mut SeekWindow, seek: Duration, windows: usize) -> Duration {
        let write = |_| {
            let seeks = window.seeks().min(crate::plan::QUEUED_BLOCKS);
            let waited = Duration::from_millis(20) + seek * seeks as u32;
            window.learn(Queued { seeks, blocks: seeks, waited });
            waited
        };
        (0..windows).map(write).max().unwrap()
    }

    #[test]
    fn a_hard_disk_never_gets_a_long_queue_and_stays_slow_through_a_stream() {
        let window = &mut SeekWindow::new(DeviceSpeed::Measured);
        for _ in 0..2 {
            assert!((TARGET / 2..=TARGET).contains(&scatter(window, HARD_DISK, 20)));
            (0..100).for_each(|_| window.learn(Queued { seeks: 1, blocks: 1024, waited: Duration::from_millis(30) }));
            assert!(window.is_slow());
        }
    }

    #[test]
    fn a_hard_disk_stays_slow_when_its_cache_absorbs_a_burst() {
        let window = &mut SeekWindow::new(DeviceSpeed::Measured);
        for _ in 0..5 {
            scatter(window, HARD_DISK, 5);
            scatter(window, FLASH, 2);
            assert!(window.is_slow());
        }
    }

    #[test]
    fn flash_is_not_limited_and_recovers_from_stalls() {
        let window = &mut SeekWindow::new(DeviceSpeed::Measured);
        for (stalls, is_slow) in [(0, false), (2, false), (5, true)] {
            (0..stalls).for_each(|_| window.learn(Queued { seeks: 8, blocks: 8, waited: Duration::from_secs(1) }));
            assert_eq!(window.is_slow(), is_slow);
            assert!(!window.is_fast());
            scatter(window, FLASH, 10);
            assert!(window.seeks() > crate::plan::QUEUED_BLOCKS && !window.is_slow() && window.is_fast());
        }
    }
}
