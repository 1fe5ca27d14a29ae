//! Waits for free space in the node's own directory, without which a worker can neither vote nor register.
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

pub(crate) fn is_full(directory: &Path) -> bool {
    rustix::fs::statvfs(directory).is_ok_and(|stat| {
        let free_blocks = if rustix::process::geteuid().is_root() { stat.f_bfree } else { stat.f_bavail };
        stat.f_blocks > 0 && free_blocks * stat.f_frsize < LEAST_FREE_BYTES
            || stat.f_files > 0 && stat.f_favail < LEAST_FREE_INODES
    })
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
