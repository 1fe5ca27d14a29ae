//! Reports and waits for free space in the node's own directory, without which a worker can neither vote nor register.
//!
//! A node that exited would stay down after the space is freed. Must not know: why the worker ended.

use std::path::Path;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// A start may rebuild the applied metadata. ext4 counts up to 16 MiB as free that no file gets.
const LEAST_FREE_BYTES: u64 = 32 << 20;
const LEAST_FREE_INODES: u64 = 16;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(PartialEq, Eq)]
pub(crate) enum Waited {
    HasSpace,
    Stopped,
}

/// What is free and what there is in all, as the names of a node's counters.
pub const BYTES_COUNTERS: [&str; 2] = ["directory_free_bytes", "directory_bytes"];
pub const INODES_COUNTERS: [&str; 2] = ["directory_free_inodes", "directory_inodes"];

/// The free and the total bytes, and the same of inodes. A file system without a limit has a total of 0.
fn space_of(directory: &Path) -> [[u64; 2]; 2] {
    rustix::fs::statvfs(directory).map_or([[0; 2]; 2], |stat| {
        let free_blocks = if rustix::process::geteuid().is_root() { stat.f_bfree } else { stat.f_bavail };
        [[free_blocks * stat.f_frsize, stat.f_blocks * stat.f_frsize], [stat.f_favail, stat.f_files]]
    })
}

pub(crate) fn counters(directory: &Path) -> impl Iterator<Item = (String, u64)> {
    let limited =
        [BYTES_COUNTERS, INODES_COUNTERS].into_iter().zip(space_of(directory)).filter(|(_, [_, all])| *all > 0);
    limited.flat_map(|(names, values)| names.map(str::to_owned).into_iter().zip(values))
}

pub(crate) fn is_full(directory: &Path) -> bool {
    let mut space = space_of(directory).into_iter().zip([LEAST_FREE_BYTES, LEAST_FREE_INODES]);
    space.any(|([free, all], least)| all > 0 && free < least)
}

pub(crate) async fn wait_for_space(directory: &Path) -> std::io::Result<Waited> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    tracing::error!(
        directory = %directory.display(),
        "the node waits for free bytes and inodes in its directory: delete other files there (see `df` and `df -i`)"
    );
    while is_full(directory) {
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            _ = terminate.recv() => return Ok(Waited::Stopped),
            _ = interrupt.recv() => return Ok(Waited::Stopped),
        }
    }
    Ok(Waited::HasSpace)
}
