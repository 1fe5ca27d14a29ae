//! `weft ha run`: the threads that guard this host's guests and mounts, and one task for each volume that is mounted here.

use crate::network::Network;
use crate::volume::{Shared, VolumeKey, follow};
use crate::{guard, hook, remount};
use rustix::fs::{FlockOperation, flock};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::task::JoinHandle;
use weft_command::mount_status::MountStatus;
use weft_command::{Failure, Outcome, While};

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A host that is shut down waits for no cluster that is gone.
const CLOSE_PATIENCE: Duration = Duration::from_secs(3);

/// Runs until `stop` ends. Guests keep running then. Must run in a `LocalSet`.
///
/// # Errors
/// When this is not root, or another agent runs on this host.
pub async fn run(stop: impl Future<Output = ()>) -> Outcome {
    if !rustix::process::geteuid().is_root() {
        return Err(Failure::failed("`weft ha run` needs root: run `sudo systemctl enable --now weft-ha`"));
    }
    let lock = guard::make_directory().and_then(|()| File::create(Path::new(guard::DIRECTORY).join("lock")));
    let lock = lock.doing(format!("write to {}", guard::DIRECTORY))?;
    flock(&lock, FlockOperation::NonBlockingLockExclusive)
        .map_err(|_| Failure::failed("`weft ha run` runs on this host already: see `systemctl status weft-ha`"))?;
    let (network, used) = (Arc::<Network>::default(), Arc::<Mutex<BTreeSet<VolumeKey>>>::default());
    let (for_network, for_mounts) = (Arc::clone(&network), Arc::clone(&used));
    let is_used = move |mount: &MountStatus| {
        for_mounts.lock().unwrap_or_else(PoisonError::into_inner).contains(&VolumeKey::of(mount))
    };
    let threads = [
        start("weft-guard", || guard::keep())?,
        start("weft-network", move || for_network.keep())?,
        start("weft-mounts", move || remount::keep(is_used))?,
    ];
    let mut stop = std::pin::pin!(stop);
    tokio::select! {
        installed = hook::install() => installed.doing("install libvirt's hook")?,
        () = &mut stop => {
            network.end();
            return Ok(());
        }
    }
    let shared = Rc::new(Shared::new(Arc::clone(&network), used));
    let mut volumes = BTreeMap::<VolumeKey, JoinHandle<()>>::new();
    tracing::info!("running");
    loop {
        if threads.iter().any(std::thread::JoinHandle::is_finished) {
            return Err(Failure::failed("a thread of the agent has ended: see the log"));
        }
        volumes.retain(|_, task| !task.is_finished());
        for mount in MountStatus::attached().unwrap_or_default() {
            if mount.has_process() {
                let task = || tokio::task::spawn_local(follow(Rc::clone(&shared), mount.clone()));
                volumes.entry(VolumeKey::of(&mount)).or_insert_with(task);
            }
        }
        if tokio::time::timeout(LOOK_EVERY, &mut stop).await.is_ok() {
            break;
        }
    }
    volumes.values().for_each(JoinHandle::abort);
    network.end();
    // An unclosed session ends by its lease.
    let _ = tokio::time::timeout(CLOSE_PATIENCE, shared.close_sessions()).await;
    tracing::info!("stopped: the guests of this host keep running, and are not frozen if it is cut off");
    Ok(())
}

fn start(name: &str, life: impl FnOnce() + Send + 'static) -> Outcome<std::thread::JoinHandle<()>> {
    std::thread::Builder::new().name(name.to_owned()).spawn(life).doing("start a thread")
}
