//! Asks the metadata leader about the write locks of a guest's QEMU, for `whereabouts` to judge (design 14.5).

use crate::layout::Drive;
use crate::paths::{self, End};
use crate::record::{Lives, Vm};
use crate::{store, whereabouts};
use std::collections::BTreeMap;
use std::path::Path;
use weft_client::Client;
use weft_proto::namespace::{NamespaceReply, Query};
use weft_proto::pins::TakenLock;
use weft_types::{ErrorKind, InodeNumber, SessionId};

/// The locks of one volume.
#[derive(Clone, Copy)]
pub(crate) struct Writers<'a> {
    pub client: &'a Client,
    pub mount_point: &'a Path,
}

impl Writers<'_> {
    async fn inode_of(self, path: impl AsRef<Path>) -> Result<Option<InodeNumber>, ErrorKind> {
        let (ask, volume) = (store::asking(self.client), self.client.volume().id);
        let walked = paths::walk(&ask, volume, Some(self.mount_point), path.as_ref()).await?;
        Ok(walked.inodes.last().copied().filter(|_| walked.end == End::Found))
    }

    /// `None` while the cluster is not upgraded.
    async fn ask(self, query: Query) -> Result<Option<NamespaceReply>, ErrorKind> {
        match store::query(&store::asking(self.client), self.client.volume().id, query).await {
            Err(ErrorKind::NotSupported) => Ok(None),
            reply => reply.map(Some),
        }
    }

    /// The write locks that the QEMU of the VM's disks has taken through `session`.
    pub async fn history(self, vm: &Vm, session: SessionId) -> Result<Vec<TakenLock>, ErrorKind> {
        let mut all = Vec::new();
        for disk in &vm.disks {
            if let Some(inode) = self.inode_of(disk).await?
                && let Some(NamespaceReply::LockHistory(locks)) =
                    self.ask(Query::LockHistory { inode, session }).await?
            {
                all.extend(locks);
            }
        }
        Ok(all)
    }

    /// As [`whereabouts::unknown_image`], for the guest of `session`.
    pub async fn unknown_image(self, vm: &Vm, session: SessionId) -> Result<Option<InodeNumber>, ErrorKind> {
        let history = self.history(vm, session).await?;
        if whereabouts::unknown_image(vm, session, &history, &[]).is_none() {
            return Ok(None);
        }
        let layers = vm.layout.iter().flat_map(|layout| &layout.0).flat_map(Drive::layers);
        let mut named = Vec::new();
        for path in layers.map(|layer| Path::new(&layer.path)).chain(vm.footprint.files.keys().map(AsRef::as_ref)) {
            named.extend(self.inode_of(path).await?);
        }
        Ok(whereabouts::unknown_image(vm, session, &history, &named))
    }

    /// Why the disks of a guest whose host is gone may lack writes. `None` also while a holder is not fenced.
    pub async fn doubt(self, vm: &Vm, lives: &Lives) -> Result<Option<String>, ErrorKind> {
        let sessions: Vec<_> = vm.holders().map(|holder| holder.session).collect();
        if !whereabouts::is_unaccounted(vm) || sessions.iter().any(|session| lives.get(*session).is_some()) {
            return Ok(None);
        }
        let (mut locks, mut unknown_image) = (BTreeMap::new(), None);
        for layer in vm.layout.iter().flat_map(|layout| &layout.0).flat_map(Drive::layers) {
            let Some(inode) = self.inode_of(&layer.path).await? else { continue };
            for &session in &sessions {
                if let Some(NamespaceReply::WriteLock(lock)) = self.ask(Query::WriteLock { inode, session }).await? {
                    locks.insert((layer.path.as_str(), session), lock);
                }
            }
        }
        for &session in &sessions {
            unknown_image = unknown_image.or(self.unknown_image(vm, session).await?);
        }
        let lock_of = |path: &str, session| locks.get(&(path, session)).copied().flatten();
        Ok(whereabouts::doubt_after_loss(vm, lock_of, unknown_image))
    }
}
