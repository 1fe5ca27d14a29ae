//! Spreads transfers out, so that they stay below a number of bytes per second.

use std::num::NonZeroU64;
use std::time::Duration;
use tokio::time::Instant;
use weft_volume::Compression;

/// Compression tells what it has saved soon after a write is admitted.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);
/// What an idle sender may catch up on. It also makes up for timers that are late.
const BURST: Duration = Duration::from_millis(100);

pub struct RateLimit {
    bytes_per_second: Option<NonZeroU64>,
    /// When all that was admitted has been paid for.
    due: Instant,
    /// With the savings that were credited so far.
    compression: Option<(Compression, u64)>,
}

impl RateLimit {
    #[must_use]
    pub fn new(bytes_per_second: Option<NonZeroU64>) -> Self {
        Self { bytes_per_second, due: Instant::now(), compression: None }
    }

    /// Only the bytes that are left after compression count.
    #[must_use]
    pub fn after(self, compression: &Compression) -> Self {
        Self { compression: Some((compression.clone(), compression.saved_bytes())), ..self }
    }

    /// Waits until what was admitted before is paid for.
    pub async fn admit(&mut self, bytes: usize) {
        let Some(rate) = self.bytes_per_second else { return };
        let time_of = |bytes: u64| Duration::from_secs_f64(bytes as f64 / rate.get() as f64);
        loop {
            if let Some((compression, credited)) = &mut self.compression {
                let saved = compression.saved_bytes();
                self.due =
                    self.due.checked_sub(time_of(saved - std::mem::replace(credited, saved))).unwrap_or(self.due);
            }
            let now = Instant::now();
            if self.due <= now {
                self.due = self.due.max(now.checked_sub(BURST).unwrap_or(now)) + time_of(bytes as u64);
                return;
            }
            tokio::time::sleep_until(self.due.min(now + LOOK_INTERVAL)).await;
        }
    }
}
