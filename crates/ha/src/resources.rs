//! What the starts of all volumes share on this host: its memory, and the pace at which guests boot.

use crate::memory;
use crate::record::Memory;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A guest takes its memory while it boots, so the kernel's figure lacks it for a while.
const MEMORY_SHOWS_AFTER: Duration = Duration::from_secs(120);
/// So many guests are started within the time, so that their boots do not starve each other.
const STARTS_AT_A_TIME: usize = 4;
const BOOT_TIME: Duration = Duration::from_secs(10);
/// A VM of a higher priority that does not come must not keep the others down.
const LONGEST_YIELD: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Resources {
    /// The VMs that this host has claimed or started lately, by name.
    promised: BTreeMap<String, (Instant, Memory)>,
    starts: Vec<Instant>,
}

impl Resources {
    pub fn promise(&mut self, name: &str, memory: Memory) {
        self.promised.insert(name.to_owned(), (Instant::now(), memory));
    }

    pub fn release(&mut self, name: &str) {
        self.promised.remove(name);
    }

    pub fn free_memory(&mut self) -> Option<Memory> {
        self.promised.retain(|_, (at, _)| at.elapsed() < MEMORY_SHOWS_AFTER);
        let mut free = memory::free()?;
        self.promised.iter().for_each(|(name, (_, all))| memory::subtract(&mut free, &memory::yet_to_take(name, all)));
        Some(free)
    }

    /// Counts the start if it may begin now.
    pub fn admits_start(&mut self, name: &str, has_to_yield: bool) -> bool {
        self.starts.retain(|at| at.elapsed() < BOOT_TIME);
        let yields = has_to_yield && self.promised.get(name).is_some_and(|(at, _)| at.elapsed() < LONGEST_YIELD);
        let is_admitted = !yields && self.starts.len() < STARTS_AT_A_TIME;
        self.starts.extend(is_admitted.then(Instant::now));
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn four_guests_boot_at_a_time_and_none_before_a_more_important_one() {
        let mut host = Resources::default();
        host.promise("vm", Memory::new());
        let admitted =
            [true, false, false, false, false, false].map(|has_to_yield| host.admits_start("vm", has_to_yield));
        assert_eq!(admitted, [false, true, true, true, true, false]);
    }
}
