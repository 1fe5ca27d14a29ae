//! Asks the metadata leader what became of the locks of a guest whose host is gone, for `whereabouts` to judge (design 14.5).

use crate::layout::Drive;
use crate::paths::{self, End};
use crate::record::{Lives, Vm};
use crate::{store, whereabouts};
use std::collections::BTreeMap;
use std::path::Path;
use weft_client::Client;
use weft_proto::namespace::{NamespaceReply, Query};
use weft_types::ErrorKind;

/// `None` also while a holder is not fenced, and while the cluster is not upgraded.
pub(crate) async fn doubt(
    client: &Client,
    mount_point: &Path,
    vm: &Vm,
    lives: &Lives,
) -> Result<Option<String>, ErrorKind> {
    let sessions: Vec<_> = vm.owner.iter().chain(&vm.target).map(|holder| holder.session).collect();
    if !whereabouts::is_unaccounted(vm) || sessions.iter().any(|session| lives.get(*session).is_some()) {
        return Ok(None);
    }
    let (ask, volume, mut locks) = (store::asking(client), client.volume().id, BTreeMap::new());
    for layer in vm.layout.iter().flat_map(|layout| &layout.0).flat_map(Drive::layers) {
        let walked = paths::walk(&ask, volume, Some(mount_point), Path::new(&layer.path)).await?;
        let Some(&inode) = walked.inodes.last().filter(|_| walked.end == End::Found) else { continue };
        for &session in &sessions {
            match store::query(&ask, volume, Query::WriteLock { inode, session }).await {
                Ok(NamespaceReply::WriteLock(lock)) => drop(locks.insert((layer.path.as_str(), session), lock)),
                Ok(_) | Err(ErrorKind::NotSupported) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(whereabouts::doubt_after_loss(vm, |path, session| locks.get(&(path, session)).copied().flatten()))
}
