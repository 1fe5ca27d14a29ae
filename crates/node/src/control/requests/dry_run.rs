//! Dry runs: the checks of an administrative change, made by the code that would carry it out. Changes nothing.

use super::admin::{Admin, Answer, Elsewhere, refusal_to_revoke};
use crate::control::access::authorization::{Caller, access_to};
use weft_meta::dry_run::{refusal_for_protected_snapshot, refusal_of, refusal_of_rollback, refusal_of_snapshot};
use weft_meta::{Command, read};
use weft_proto::admin::{AdminReply, DryRun, SessionSummary};
use weft_proto::provisioning::NewDisk;
use weft_types::ErrorKind;
use weft_types::access::Access;

impl Admin {
    pub(super) async fn dry_run(&self, caller: &Caller, change: DryRun) -> Answer {
        let refusal = match change {
            DryRun::AddDisk { path } => self.disks.check(NewDisk { path, ..NewDisk::default() }).await.err(),
            DryRun::AddDiskWith(new) => self.disks.check(new).await.err(),
            _ if !self.leader.is_leading() => return Err(Elsewhere(self.leader.not_leader())),
            DryRun::RemoveNode { node } => self.refusal_of(Command::RemoveNode { node }).await?,
            DryRun::RemoveDisk { disk } => self.refusal_of(Command::RemoveDisk { disk }).await?,
            DryRun::SetReplicas { name, replicas } => self.refusal_of(Command::SetReplicas { name, replicas }).await?,
            DryRun::Provision(change) => self.refusal_of(Command::Provision(change)).await?,
            DryRun::DeleteVolume { name } => self.refusal_to_delete(&name).await?,
            DryRun::RevokeIdentity { member, key } => match refusal_to_revoke(caller, &member, key) {
                None => self.refusal_of(Command::RevokeIdentity { member, key }).await?,
                refusal => refusal,
            },
            DryRun::RollBack { volume, .. } | DryRun::Snapshot { volume, .. }
                if access_to(caller, &volume, &self.maps.current()).0 != Access::Write =>
            {
                Some(ErrorKind::NotPermitted)
            }
            DryRun::RollBack { volume, snapshot, path } => {
                self.current(|view| refusal_of_rollback(view, &volume, &snapshot, &path)).await?
            }
            DryRun::Snapshot { volume, name, path } => {
                self.current(|view| refusal_of_snapshot(view, &volume, &name, &path)).await?
            }
        };
        Ok(refusal.map_or(AdminReply::Done, AdminReply::Failed))
    }

    async fn refusal_of(&self, command: Command) -> Result<Option<ErrorKind>, Elsewhere> {
        self.current(|view| refusal_of(view, command)).await
    }

    /// A deletion first fences the silent mounts of the volume, so only the others prevent it.
    async fn refusal_to_delete(&self, name: &str) -> Result<Option<ErrorKind>, Elsewhere> {
        if let Some(refusal) = self.current(|view| refusal_for_protected_snapshot(view, name)).await? {
            return Ok(Some(refusal));
        }
        let (volume, mounts) = self.current(|view| Ok((read::volume(view, name)?, read::sessions(view)?))).await?;
        let Some(volume) = volume else { return Ok(Some(ErrorKind::NotFound)) };
        let silent = self.leader.status().silent_sessions;
        let prevents =
            |mount: &SessionSummary| mount.volume == volume.id && !mount.struck && !silent.contains_key(&mount.session);
        Ok(mounts.into_iter().find(prevents).map(|mount| super::admin::still_mounted(name, &mount)))
    }
}
