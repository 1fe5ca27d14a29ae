//! The file that names the guests that may be frozen on this host, and their thaw.
//!
//! Guarantees: a VM stays named until a thaw has succeeded or its QEMU has ended. Must not know: how a guest is reached.

use super::{MOST_FROZEN, Target, is_timeout};
use futures_util::future::join_all;
use rustix::fs::{FlockOperation, flock};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use weft_command::{Failure, Outcome, While};

const THAW_ATTEMPTS: usize = 3;
/// For a frozen guest that is too slow to answer. The snapshot's command waits for this and one more attempt.
const SLOW_THAW_PATIENCE: Duration = Duration::from_secs(120);
const SLOW_THAW_PAUSE: Duration = Duration::from_secs(1);
/// For the lock of a freeze that has just been killed.
const EXIT_PATIENCE: Duration = Duration::from_secs(2);

/// It is locked while this process may freeze or thaw.
pub struct State {
    /// The programs that freeze inherit its lock.
    pub file: File,
    /// Only this process has the lock of this one.
    _owner: File,
    /// Those that earlier freezes could not thaw.
    stuck: Vec<Target>,
}

fn path() -> PathBuf {
    PathBuf::from(std::env::var_os("WEFT_FREEZE_STATE").unwrap_or_else(|| "/run/weft-frozen".into()))
}

fn owner_path() -> PathBuf {
    path().with_extension("owner")
}

async fn locked(path: &Path, patience: Duration) -> Outcome<Option<File>> {
    let opened = fs::OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path);
    let (file, began) = (opened.doing(format!("open {}", path.display()))?, Instant::now());
    while flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        if began.elapsed() >= patience {
            return Ok(None);
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(Some(file))
}

fn noted() -> Outcome<Vec<Target>> {
    Ok(serde_json::from_slice(&fs::read(path()).doing("read the frozen guests")?).unwrap_or_default())
}

/// `weft guest thaw`.
pub async fn thaw_abandoned() -> Outcome {
    let Some(owner) = locked(&owner_path(), EXIT_PATIENCE).await? else {
        eprintln!("weft: a freeze is under way on this host, and thaws its guests itself");
        return Ok(());
    };
    let mut file = locked(&path(), EXIT_PATIENCE).await?;
    if file.is_none() {
        // A program of the killed freeze still waits for its guest. The other guests must not wait with it.
        let targets = noted()?;
        join_all(targets.iter().map(|target| target.order("thaw", None))).await;
        file = locked(&path(), MOST_FROZEN).await?;
    }
    let waits = || {
        Failure::failed(
            "a guest is still being frozen for a command that was killed: type `weft guest thaw` again later",
        )
    };
    State { file: file.ok_or_else(waits)?, _owner: owner, stuck: Vec::new() }.thaw(noted()?, &[]).await.map(drop)
}

impl State {
    /// Waits for the freeze that is under way, and thaws what earlier ones have left.
    pub async fn take() -> Outcome<Self> {
        let busy = || Failure::failed("another freeze on this host does not end: see `ps -C weft`");
        let owner = locked(&owner_path(), 2 * MOST_FROZEN).await?.ok_or_else(busy)?;
        let file = locked(&path(), MOST_FROZEN).await?.ok_or_else(busy)?;
        let mut state = Self { file, _owner: owner, stuck: Vec::new() };
        // A guest that cannot be thawed must not keep the others from their snapshots.
        let _ = state.thaw(noted()?, &[]).await;
        state.stuck = noted()?.into_iter().filter(|target| target.age().is_some()).collect();
        Ok(state)
    }

    pub fn is_stuck(&self, target: &Target) -> bool {
        self.stuck.contains(target)
    }

    pub fn write(&self, targets: &[Target]) -> Outcome {
        let all: Vec<_> = targets.iter().chain(self.stuck.iter().filter(|stuck| !targets.contains(stuck))).collect();
        let text = serde_json::to_vec(&all).doing("note the frozen guests")?;
        self.file.set_len(0).and_then(|()| self.file.write_all_at(&text, 0)).doing("note the frozen guests")
    }

    /// Also those whose freeze has failed: it may have taken effect. What cannot be thawed stays noted.
    /// The attempts go on for minutes while one of `awaited` is only slow. Returns those in which nothing was frozen.
    pub async fn thaw(&mut self, mut targets: Vec<Target>, awaited: &[Target]) -> Outcome<Vec<Target>> {
        self.stuck.retain(|stuck| !targets.contains(stuck));
        let mut last: Outcome = Ok(());
        let (began, mut attempts, mut is_slow) = (Instant::now(), 0, false);
        let mut unfrozen = Vec::new();
        while attempts < THAW_ATTEMPTS || is_slow && began.elapsed() < SLOW_THAW_PATIENCE {
            if attempts >= THAW_ATTEMPTS {
                tokio::time::sleep(SLOW_THAW_PAUSE).await;
            }
            attempts += 1;
            let outcomes = join_all(targets.iter().map(|target| target.order("thaw", None))).await;
            let found_thawed = targets.iter().zip(&outcomes).filter(|(_, outcome)| matches!(outcome, Ok(Some(0))));
            unfrozen.extend(found_thawed.map(|(target, _)| target.clone()));
            let outcomes = outcomes.into_iter().map(|outcome| outcome.map(drop));
            let (left, failures): (Vec<_>, Vec<_>) =
                targets.into_iter().zip(outcomes).filter(|(_, outcome)| outcome.is_err()).unzip();
            is_slow = left
                .iter()
                .zip(&failures)
                .any(|(target, outcome)| awaited.contains(target) && outcome.as_ref().is_err_and(is_timeout));
            (targets, last) = (left, failures.into_iter().collect());
        }
        self.write(&targets)?;
        last.map(|()| unfrozen).map_err(|why| {
            Failure::failed(format!("{why}; a guest may still be frozen, so type `weft guest thaw` on that host"))
        })
    }
}
