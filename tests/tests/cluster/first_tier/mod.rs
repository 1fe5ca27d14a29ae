//! Clusters that `cargo xtask test` runs: the basic promises, with no guest and no browser.

mod a_flipped_byte;
mod crash_of_everything;
mod dev_lifecycle;
mod earlier_releases;
mod locks;
mod snapshot_commands;
mod two_hosts;
