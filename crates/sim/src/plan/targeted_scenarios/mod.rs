//! Scenarios that are targeted at one rule each: the execution that breaks it, repeated, and mostly with no other fault beside it.
//!
//! Each is a function that may change the mix, and returns its faults with their times. `catalog` lists them. Must not know: the
//! expected outcome.

pub mod disks;
pub mod forced;
pub mod full;
pub mod group;
pub mod leftovers;
pub mod logs;
pub mod members;
pub mod moved;
pub mod operators;
pub mod pairs;
pub mod repairs;
pub mod rest;
pub mod rules;
pub mod shells;
pub mod sickness;
pub mod sizes;
pub mod space;
pub mod strays;

use super::mix::Mix;
use crate::faults::fault::Fault;
use crate::world::MS;

/// The same fault so many times, so long after each other, in a run that is long enough and has no others.
fn again_and_again(mix: &mut Mix, times: u64, pause_ns: u64, mut fault: impl FnMut(u64) -> Fault) -> Vec<(u64, Fault)> {
    mix.alone = true;
    let at = |time| 500 * MS + time * pause_ns;
    mix.faulty_ns = mix.faulty_ns.max(at(times));
    (0..times).map(|time| (at(time), fault(time))).collect()
}
