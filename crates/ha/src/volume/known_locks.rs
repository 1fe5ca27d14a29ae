//! Finds out up to which of QEMU's write locks the live definition of a guest is complete (design 14.5).
//!
//! QEMU also locks files that no definition names, such as the target of a backup. Only this tells them from the target of a pivot.
//! Guarantees: a definition that is read after a result shows every block job whose target was locked up to that result.

use super::Follower;
use crate::libvirt::{self, Version};
use crate::record::{KnownLocks, Vm};
use crate::writers::Writers;
use std::time::{Duration, Instant, SystemTime};
use weft_command::mount_status::MountStatus;
use weft_types::ErrorKind;

/// The agent polls at this interval, because QEMU also takes locks without libvirt's knowledge.
const ASK_EVERY: Duration = Duration::from_secs(10);

/// What the agent knows of one guest's locks.
pub(super) struct Asked {
    at: Instant,
    changed_at: Option<SystemTime>,
    known: Option<KnownLocks>,
}

impl Follower {
    /// For a guest that runs on `mount`.
    pub(super) async fn known_locks(
        &mut self,
        name: &str,
        vm: &Vm,
        mount: &MountStatus,
    ) -> Result<Option<KnownLocks>, ErrorKind> {
        let (session, changed_at) = (mount.session, libvirt::changed_at(name, Version::Live));
        let asked = self.asked_locks.get(name);
        let mut known = asked.and_then(|asked| asked.known).filter(|known| known.session == session);
        if asked.is_some_and(|asked| asked.changed_at == changed_at && asked.at.elapsed() < ASK_EVERY) {
            return Ok(known);
        }
        let history = Writers { client: &self.client, mount_point: &mount.mount_point }.history(vm, session).await?;
        let up_to = history.iter().map(|lock| lock.request).max();
        if known.is_none_or(|known| known.up_to < up_to) && libvirt::has_finished_changes(name).await {
            self.definitions.remove(&(name.to_owned(), Version::Live));
            known = Some(KnownLocks { session, up_to });
        }
        self.asked_locks.insert(name.to_owned(), Asked { at: Instant::now(), changed_at, known });
        Ok(known)
    }
}
