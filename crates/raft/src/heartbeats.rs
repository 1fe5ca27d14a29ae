//! Raft's heartbeats rest while quorum rounds tell every voter the same.
//!
//! Guarantees: heartbeats are back before a voter could miss its leader, also when a round hangs. Members that do not
//! vote take no part in rounds, and still get a heartbeat from time to time. Nothing that is safe depends on this.

use crate::group::Timing;
use crate::types::TypeConfig;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// A learner that has missed a commit hears of it after so long.
const TO_ALL_EVERY: Duration = Duration::from_secs(2);

/// `rounds` tells when the last round began that a majority has answered. This ends with it.
pub(crate) async fn run(raft: openraft::Raft<TypeConfig>, timing: Timing, mut rounds: watch::Receiver<Instant>) {
    while rounds.changed().await.is_ok() {
        raft.runtime_config().heartbeat(false);
        let mut to_all = Instant::now();
        // No voter stands before twice the promise has passed.
        while let Ok(Ok(())) = timeout_at(last_began(&mut rounds) + timing.promise(), rounds.changed()).await {
            if to_all.elapsed() >= TO_ALL_EVERY {
                to_all = Instant::now();
                // It fails only when Raft has ended.
                drop(raft.trigger().heartbeat().await);
            }
        }
        raft.runtime_config().heartbeat(true);
    }
}

fn last_began(rounds: &mut watch::Receiver<Instant>) -> Instant {
    *rounds.borrow_and_update()
}
